//! Fits the image sizes and the epochs of `--recipe auto` to its budget. Of all trials, only the pilot affects them.

use super::budget::{Budget, OVERHEAD};
use super::{
    Augmentations, Backbone, Choice, Constraints, Effort, FineTuning, Job, Space, Strategy, Trial,
    TrialKind, TrialResult, TrialScore,
};

/// The image sizes to choose from, in pixels.
const SIZES: [u32; 8] = [64, 96, 128, 160, 192, 224, 320, 448];
/// The size at which the backbones were pretrained. Only `--effort thorough` goes beyond it.
const USUAL_SIZE: u32 = 224;

/// The share of the budget by which fine-tuning gets its image size. It gets its epochs from what the trials leave.
const FINE_TUNING_SHARE: f64 = 0.55;
/// The share of a time limit for the linear probe that fine-tuning has to beat.
const FALLBACK_SHARE: f64 = 0.25;
/// The share of a time limit for a linear probe if fine-tuning is ruled out.
const PROBE_SHARE: f64 = 0.75;

/// The epochs and the steps that an image size must leave room for, unless it is the smallest.
const ENOUGH_EPOCHS: u32 = 6;
pub(super) const ENOUGH_STEPS: usize = 60;
/// With fewer epochs within a time limit, fine-tuning is not tried.
const MIN_EPOCHS: u32 = 3;
/// The most epochs that the search chooses.
pub const MAX_EPOCHS: u32 = 30;

/// The seconds that it takes to restart the workers with other settings.
const RESTART: f64 = 5.0;

/// The number of training images of the pilot, and the fewest of any trial.
pub(super) const MIN_TRIAL_IMAGES: usize = 96;

impl Effort {
    /// Returns the largest image size that the search may choose.
    pub const fn max_image_size(self) -> u32 {
        match self {
            Self::Quick | Self::Normal => USUAL_SIZE,
            Self::Thorough => SIZES[SIZES.len() - 1],
        }
    }
}

/// What a run is going to compare, for the user.
#[derive(Debug, Clone, PartialEq)]
pub struct Overview {
    /// The linear probe and the fine-tuning from which the search starts, as far as they are possible.
    pub candidates: Vec<Choice>,
    /// The estimated time of the rest of the run, if it trains all candidates.
    pub seconds: f64,
}

/// Returns the overview of `--recipe auto` if `result` is that of its first trial.
pub fn overview(space: &Space, job: &Job, result: &TrialResult) -> Option<Overview> {
    let (Strategy::Recipe(constraints), TrialKind::Pilot) = (space.strategy, result.trial.kind)
    else {
        return None;
    };
    let backbone = &space.backbones[0];
    let plan = Plan::new(backbone, constraints, job, &result.score);
    let probe = constraints
        .may_probe
        .then(|| backbone.probe(plan.probe_size(backbone)));
    let probe_work = probe
        .as_ref()
        .map_or(0.0, |probe| backbone.pass(job, probe.image_size));
    let fine_tuning = plan.fine_tuning(backbone, plan.budget.total - probe_work);
    let candidates = Vec::from_iter(probe.into_iter().chain(fine_tuning));
    let test =
        job.time.map_or(job.test, |_| 0) as f64 * backbone.forward(candidates.first()?.image_size);
    let work = |choice: &Choice| {
        let epochs = choice.fine_tuning.map_or(0, |tuning| tuning.epochs);
        backbone.pass(job, choice.image_size)
            + f64::from(epochs) * backbone.epoch(job, choice.image_size)
    };
    let seconds = OVERHEAD + (candidates.iter().map(work).sum::<f64>() + test) / plan.budget.speed;
    Some(Overview {
        candidates,
        seconds: job
            .time
            .map_or(seconds, |time| seconds.min(time.left.as_secs_f64())),
    })
}

/// Returns the first trial, a linear probe of the `preferred` backbone.
pub(super) fn pilot(preferred: &Backbone, constraints: Constraints, job: &Job) -> Trial {
    // Small images do not keep a GPU busy.
    let size = if job.on_gpu { USUAL_SIZE } else { SIZES[0] };
    let size = nearest_size(preferred, size).min(constraints.image_size.unwrap_or(u32::MAX));
    Trial {
        choice: preferred.probe(size),
        kind: TrialKind::Pilot,
        images: [job.sample[0].min(MIN_TRIAL_IMAGES), 0],
    }
}

pub(super) struct Plan<'a> {
    job: &'a Job,
    constraints: Constraints,
    pub(super) budget: Budget,
    /// The largest image size that the effort allows, and for which the files have enough pixels.
    max_size: u32,
}

impl<'a> Plan<'a> {
    pub(super) fn new(
        preferred: &Backbone,
        constraints: Constraints,
        job: &'a Job,
        pilot_score: &TrialScore,
    ) -> Self {
        let size = pilot(preferred, constraints, job).choice.image_size;
        let speed = pilot_score.images_per_second * preferred.forward(size);
        Self {
            job,
            constraints,
            budget: Budget::new(job, constraints.effort, speed),
            // Small files are scaled up to the usual size, because the backbones expect it.
            max_size: (pilot_score.file_side)
                .clamp(USUAL_SIZE, constraints.effort.max_image_size()),
        }
    }

    /// Returns the image sizes that `backbone` may have, in ascending order and up to about `most`.
    fn sizes(&self, backbone: &Backbone, most: u32) -> Vec<u32> {
        let open = SIZES.into_iter().filter(|size| *size <= most);
        let open = open.map(|size| nearest_size(backbone, size));
        self.constraints
            .image_size
            .map_or_else(|| open.collect(), |size| vec![size])
    }

    /// Returns the largest image size up to `most` that `fits`, or else the smallest.
    fn largest_size(&self, backbone: &Backbone, most: u32, fits: impl Fn(u32) -> bool) -> u32 {
        let sizes = self.sizes(backbone, most);
        sizes
            .iter()
            .copied()
            .rfind(|size| fits(*size))
            .unwrap_or(sizes[0])
    }

    /// Returns the image size at which the linear probes of the backbones are compared.
    pub(super) fn probe_size(&self, backbone: &Backbone) -> u32 {
        let fine_tunes = self.fine_tuning(backbone, self.budget.total).is_some();
        let share = if fine_tunes {
            FALLBACK_SHARE
        } else {
            PROBE_SHARE
        };
        self.probe_size_within(
            backbone,
            self.budget.left.map(|_| share * self.budget.total),
        )
    }

    /// Returns the usual image size, or a smaller one if a linear probe must not cost more than `work`.
    pub(super) fn probe_size_within(&self, backbone: &Backbone, work: Option<f64>) -> u32 {
        let fits = |size| work.is_none_or(|work| backbone.pass(self.job, size) <= work);
        self.largest_size(backbone, USUAL_SIZE, fits)
    }

    /// Returns the image sizes above `size` at which a linear probe may see more detail.
    pub(super) fn larger_sizes(&self, backbone: &Backbone, size: u32) -> Vec<u32> {
        let mut sizes = self.sizes(backbone, self.max_size);
        sizes.retain(|larger| *larger > size.max(USUAL_SIZE));
        sizes
    }

    /// Returns whether the trials leave the features of a probe at this image `size` in the feature cache. They do on
    /// CPUs, at the size of the cached images.
    pub(super) fn caches_features(&self, size: u32) -> bool {
        let Constraints {
            image_size, effort, ..
        } = self.constraints;
        size == image_size.unwrap_or(effort.max_image_size()) && !self.job.on_gpu
    }

    /// Returns the work of going back to a finished linear probe.
    pub(super) fn fallback_work(&self, backbone: &Backbone, size: u32) -> f64 {
        let passes = match self.caches_features(size) {
            true => self.job.test as f64 * backbone.forward(size),
            false => backbone.pass(self.job, size),
        };
        passes + RESTART * self.budget.speed
    }

    /// Returns the fine-tuning of `backbone` with its usual learning rate and the epochs that `work` pays for. Returns
    /// `None` if the settings or the time limit leave only a linear probe.
    pub(super) fn fine_tuning(&self, backbone: &Backbone, work: f64) -> Option<Choice> {
        let (job, constraints) = (self.job, self.constraints);
        let steps_per_epoch = job.train.div_ceil(backbone.batch_size).max(1);
        let enough =
            (ENOUGH_STEPS.div_ceil(steps_per_epoch) as u32).clamp(ENOUGH_EPOCHS, MAX_EPOCHS);
        // The user's epochs change the image size only if they have to fit into a time limit.
        let needed = constraints
            .epochs
            .filter(|_| job.time.is_some())
            .unwrap_or(enough);
        let affordable = |size| backbone.epochs(FINE_TUNING_SHARE * self.budget.total, job, size);
        let image_size =
            self.largest_size(backbone, self.max_size, |size| affordable(size) >= needed);
        let is_too_slow = job.time.is_some() && affordable(image_size) < needed.min(MIN_EPOCHS);
        if !constraints.may_fine_tune || constraints.may_probe && is_too_slow {
            return None;
        }
        // Without a time limit, a small data set, or a size or a model of the user's, may cost more than the budget.
        let fewest = if job.time.is_some() { 1 } else { enough };
        let epochs = backbone
            .epochs(work, job, image_size)
            .clamp(fewest, MAX_EPOCHS);
        Some(Choice {
            model: backbone.model.clone(),
            image_size,
            fine_tuning: Some(FineTuning {
                epochs: constraints
                    .epochs
                    .unwrap_or(epochs.max(constraints.min_epochs)),
                lr: backbone.schedule.base.values().last().unwrap_or_default(),
                augmentations: Augmentations::default(),
            }),
        })
    }
}

/// Returns the image size nearest to `size` that `backbone` takes.
fn nearest_size(backbone: &Backbone, size: u32) -> u32 {
    let multiple = backbone.size_multiple;
    (size + multiple / 2) / multiple * multiple
}
