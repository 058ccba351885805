//! Judges labels by the out-of-fold predictions of linear probes, and measures what more labels would bring.

use common::review::LearningCurve;
use protocol::SplitMix64;
use scoring::difference::Difference;
use scoring::{ImageGroups, Objective, OutputStats, Targets, Truth, moments};
use tch::{Kind, Tensor};
use worker_control::TrainError;

use crate::inference::values;
use crate::probe::folds::stratified_folds;
use crate::probe::logistic::{ALONE, LinearProbe, Samples};

/// The share of the images, those with the most doubtful labels, from which the second probe does not learn.
const DISTRUSTED: f64 = 0.1;
/// A prediction disputes a number if it misses it by more than this many standard deviations of the target.
const DISPUTED_ERROR: f64 = 0.5;
/// A learning curve needs this many groups, so that a quarter of them fills the folds.
const MIN_GROUPS: usize = 40;

/// The labels of some images. The methods take a row of features or outputs for each.
pub struct Labelled {
    pub objective: Objective,
    pub outputs: usize,
    /// The class or the stratum of each image.
    pub labels: Vec<u32>,
    pub targets: Vec<Targets>,
    pub groups: Vec<u32>,
}

/// The out-of-fold outputs of a probe that learns from all labels. The further probes on its features take its penalty.
pub struct FirstOpinion<'a> {
    features: &'a Tensor,
    outputs: Tensor,
    inverse_penalty: f64,
}

impl Labelled {
    pub fn first_opinion<'a>(&self, features: &'a Tensor) -> Result<FirstOpinion<'a>, TrainError> {
        let probe = self.probe(features, &vec![true; self.labels.len()])?;
        let search = probe.cross_validate()?;
        Ok(FirstOpinion {
            features,
            outputs: self.unstandardized(&probe.out_of_fold(&search)),
            inverse_penalty: search.inverse_penalty,
        })
    }

    /// Predicts each image with a probe that has seen neither its group nor the labels that the `first` doubts most.
    pub fn second_opinion(&self, first: &FirstOpinion<'_>) -> Result<Tensor, TrainError> {
        let mut teaches = vec![true; self.labels.len()];
        let suspects = by_decreasing(&self.doubts(&first.outputs));
        for at in &suspects[..(DISTRUSTED * suspects.len() as f64) as usize] {
            teaches[*at] = false;
        }
        self.out_of_fold(first, &teaches)
    }

    /// Returns how strongly the `outputs` contradict each image's label. A value is positive if they dispute it.
    pub fn doubts(&self, outputs: &Tensor) -> Vec<f32> {
        let doubts = match self.objective {
            Objective::SingleLabel => {
                let given = self.classes().unsqueeze(1);
                outputs.scatter_value(1, &given, f64::from(f32::MIN))
                    - outputs.gather(1, &given, false)
            }
            Objective::MultiLabel => outputs * (self.dense_targets() * -2.0 + 1.0),
            Objective::Regression => {
                let [_, deviation] = self.scale();
                (outputs - self.dense_targets()).abs() / deviation - DISPUTED_ERROR
            }
        };
        values(
            &doubts
                .nan_to_num(f64::from(f32::MIN), None, None)
                .amax([1], false),
        )
    }

    /// Scores all images with probes that learn from a quarter, a half and all of the groups.
    pub(super) fn learning_curve(
        &self,
        first: &FirstOpinion<'_>,
    ) -> Result<Option<LearningCurve>, TrainError> {
        let mut groups = self.groups.clone();
        groups.sort_unstable();
        groups.dedup();
        if groups.len() < MIN_GROUPS {
            return Ok(None);
        }
        let mut ranks = Vec::from_iter(0..groups.len());
        SplitMix64::new(0).shuffle(&mut ranks);
        let with_one_in = |parts: usize| {
            let teaches = |group: &u32| {
                ranks[groups.partition_point(|other| other < group)].is_multiple_of(parts)
            };
            self.out_of_fold(first, &Vec::from_iter(self.groups.iter().map(teaches)))
        };
        let half = with_one_in(2)?;
        let first_doubling = self.difference(&with_one_in(4)?, &half);
        let last_doubling = self.difference(&half, &first.outputs);
        Ok(
            (first_doubling.is_defined() && last_doubling.is_defined()).then_some(LearningCurve {
                labels: self.labels.len(),
                with_quarter: first_doubling.before,
                last_doubling,
            }),
        )
    }

    fn difference(&self, before: &Tensor, after: &Tensor) -> Difference {
        let groups = ImageGroups::new(&self.groups);
        if self.objective.has_classes() {
            let hits =
                |outputs| Vec::from_iter(self.doubts(outputs).iter().map(|doubt| *doubt < 0.0));
            return Difference::of_accuracies(&hits(before), &hits(after), &groups);
        }
        let stats = moments(self.targets.iter(), self.outputs);
        let truth = Truth {
            objective: self.objective,
            labels: &[],
            targets: &self.targets,
            stats: &stats,
        };
        Difference::of_outputs(truth, &values(before), &values(after), &groups)
    }

    /// Returns the out-of-fold logits or numbers of all images, from probes that learn only where an image `teaches`.
    fn out_of_fold(
        &self,
        first: &FirstOpinion<'_>,
        teaches: &[bool],
    ) -> Result<Tensor, TrainError> {
        let probe = self.probe(first.features, teaches)?;
        let search = probe.cross_validate_with(first.inverse_penalty)?;
        Ok(self.unstandardized(&probe.out_of_fold(&search)))
    }

    fn unstandardized(&self, outputs: &Tensor) -> Tensor {
        let [mean, deviation] = self.scale();
        outputs * deviation + mean
    }

    fn probe(
        &self,
        features: &Tensor,
        teaches: &[bool],
    ) -> Result<LinearProbe<'static>, TrainError> {
        let [mean, deviation] = self.scale();
        let targets = match self.objective.has_classes() {
            true => self.classes(),
            false => (self.dense_targets() - &mean) / &deviation,
        };
        let folds = stratified_folds(self.objective, &self.labels, &self.groups);
        let mut samples = Samples::new(
            self.objective,
            features.shallow_clone(),
            &targets,
            &folds,
            &[],
        );
        samples.weights = Tensor::from_slice(teaches).to_kind(Kind::Float);
        LinearProbe::new(samples, self.outputs as i64, ALONE)
    }

    /// Returns the mean and the standard deviation of each regression target, and otherwise 0 and 1.
    fn scale(&self) -> [Tensor; 2] {
        if self.objective != Objective::Regression {
            return [0_f32, 1.0].map(Tensor::from);
        }
        let stats = moments(self.targets.iter(), self.outputs);
        let row = |of: fn(&OutputStats) -> f64| {
            Tensor::from_slice(&Vec::from_iter(stats.iter().map(of))).to_kind(Kind::Float)
        };
        [
            row(|stats| stats.mean),
            row(|stats| if stats.std > 0.0 { stats.std } else { 1.0 }),
        ]
    }

    fn classes(&self) -> Tensor {
        Tensor::from_slice(&Vec::from_iter(self.labels.iter().copied().map(i64::from)))
    }

    fn dense_targets(&self) -> Tensor {
        let cells = self
            .targets
            .iter()
            .flat_map(|row| (0..self.outputs as u32).map(|output| row.get(output)));
        Tensor::from_slice(&Vec::from_iter(cells))
            .view([self.targets.len() as i64, self.outputs as i64])
    }
}

/// Returns the indices of `scores`, that of the highest first.
pub fn by_decreasing(scores: &[f32]) -> Vec<usize> {
    let mut order = Vec::from_iter(0..scores.len());
    order.sort_by(|one, other| scores[*other].total_cmp(&scores[*one]));
    order
}

#[cfg(test)]
mod tests {
    use tch::kind::FLOAT_CPU;

    use super::*;

    fn labelled(objective: Objective, outputs: usize, labels: Vec<u32>) -> Labelled {
        let targets = |label: &u32| match objective {
            Objective::SingleLabel => Targets::default(),
            Objective::MultiLabel => Targets::from_iter([(*label, 1.0)]),
            Objective::Regression => {
                Targets::from_iter([(0, 1000.0 + *label as f32), (1, f32::NAN)])
            }
        };
        Labelled {
            objective,
            outputs,
            targets: labels.iter().map(targets).collect(),
            groups: (0..labels.len() as u32).collect(),
            labels,
        }
    }

    #[test]
    fn a_wrong_label_comes_first_in_every_task() {
        let features = Tensor::eye(2, FLOAT_CPU).repeat([30, 4]);
        let mut labels = [0, 1].repeat(30);
        labels[17] = 0;
        for objective in Objective::ALL {
            let images = labelled(objective, 2, labels.clone());
            let first = images.first_opinion(&features).unwrap();
            let doubts = images.doubts(&images.second_opinion(&first).unwrap());
            let order = by_decreasing(&doubts);
            assert!(
                order[0] == 17 && doubts[17] > 0.0 && doubts[order[1]] < 0.0,
                "{objective}: {doubts:?}"
            );
        }
    }

    #[test]
    fn the_curve_rises_only_while_labels_are_scarce() {
        let is_rising = |classes: u32| {
            let features =
                Tensor::eye(classes.into(), FLOAT_CPU).repeat([(120 / classes).into(), 1]);
            let images = labelled(
                Objective::SingleLabel,
                classes as usize,
                (0..120).map(|at| at % classes).collect(),
            );
            images
                .learning_curve(&images.first_opinion(&features).unwrap())
                .unwrap()
                .unwrap()
                .last_doubling
                .is_improvement()
        };
        assert_eq!([is_rising(40), is_rising(2)], [Some(true), None]);
    }
}
