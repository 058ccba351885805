//! Looks up the results of the trials, compares their losses, and records which of them a decision has used.

use super::{Choice, Space, Trial, TrialKind, TrialResult, TrialScore};

/// The share of the baseline's loss that is added to two losses before their ratio is taken, so that losses near zero
/// compare as equal.
const LOSS_EPSILON: f64 = 0.02;
/// The share of the baseline's loss below which another model has little to gain.
const NEGLIGIBLE_LOSS: f64 = 0.05;
/// The factor by which a loss must be lower than another to be clearly ahead of it.
pub(super) const CLEAR_MARGIN: f64 = 1.5;
/// The factor by which a loss must be lower than another for the difference not to count as noise.
pub(super) const NOISE_MARGIN: f64 = 1.1;
/// The forward passes per image of the augmentation ablation: unchanged, flipped horizontally, flipped vertically, and
/// with an affine transform.
pub(super) const ABLATION_PASSES: f64 = 4.0;

/// A value that follows from the results of trials, or else the trial whose result is missing.
pub(super) type Found<T> = Result<T, Trial>;

pub(super) struct Evidence<'a> {
    results: &'a [TrialResult],
    /// The numbers of the sample's training and validation images that the trials use.
    pub(super) images: [usize; 2],
    /// The loss of a model that ignores the images.
    baseline: f64,
    /// The results that have been read.
    pub(super) used: Vec<TrialResult>,
}

impl<'a> Evidence<'a> {
    /// Starts with the result of the `pilot`, which is then the first that is used.
    pub(super) fn new(results: &'a [TrialResult], pilot: Trial, images: [usize; 2]) -> Found<Self> {
        let mut evidence = Self {
            results,
            images,
            baseline: 0.0,
            used: Vec::new(),
        };
        evidence.baseline = evidence.result(pilot)?.baseline_loss;
        Ok(evidence)
    }

    pub(super) fn sample_size(&self) -> usize {
        self.images.iter().sum()
    }

    pub(super) fn score(&mut self, choice: &Choice, kind: TrialKind) -> Found<TrialScore> {
        self.result(Trial {
            choice: choice.clone(),
            kind,
            images: self.images,
        })
    }

    pub(super) fn result(&mut self, trial: Trial) -> Found<TrialScore> {
        let Some(result) = self.results.iter().find(|result| result.trial == trial) else {
            return Err(trial);
        };
        if !self.used.iter().any(|used| used.trial == trial) {
            self.used.push(result.clone());
        }
        Ok(result.score)
    }

    /// Scores the probe on all stages that has the backbone and the image size of `tuning`.
    pub(super) fn all_stages(&mut self, tuning: &Choice) -> Found<TrialScore> {
        let probe = Choice {
            fine_tuning: None,
            ..tuning.clone()
        };
        self.score(&probe, TrialKind::AllStages)
    }

    /// Returns whether `loss` is lower than `other` by `factor`. NaN is higher than any number.
    pub(super) fn is_lower_by(&self, loss: f64, other: f64, factor: f64) -> bool {
        let epsilon = LOSS_EPSILON * self.baseline;
        (ordered(loss) + epsilon) * factor < ordered(other) + epsilon
    }

    /// Returns whether `loss` is below 2 % of the baseline's loss, where ratios of losses mean nothing.
    pub(super) fn is_near_zero(&self, loss: f64) -> bool {
        loss < LOSS_EPSILON * self.baseline
    }

    /// Returns whether `loss` is so far below the baseline's that another backbone has little to gain.
    pub(super) fn is_negligible(&self, loss: f64) -> bool {
        loss < NEGLIGIBLE_LOSS * self.baseline
    }

    /// Returns the work of the trials so far.
    pub(super) fn spent(&self, space: &Space) -> f64 {
        let work = |TrialResult { trial, .. }: &TrialResult| {
            let passes = if trial.kind == TrialKind::AllStages {
                ABLATION_PASSES
            } else {
                1.0
            };
            passes * trial.images.iter().sum::<usize>() as f64 * space.forward(&trial.choice)
        };
        self.used.iter().map(work).sum()
    }
}

/// Returns a loss that compares as higher than any number if it is NaN.
pub(super) fn ordered(loss: f64) -> f64 {
    if loss.is_nan() { f64::INFINITY } else { loss }
}
