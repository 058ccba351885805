//! The search of `--recipe auto` and `--model auto`, which choose by trials what a run trains.
//!
//! The search has no state but the results of its trials. [`next`] is a pure function of those, so a run that
//! replays its recorded results after a failure asks for the same further trials, and makes the same choice.
//!
//! `recipe` and `model` are the two strategies. `budget` says how much work the recipe may plan, and `plan` fits
//! image sizes and epochs to that. `sample` draws the images of the trials, `trial` turns a trial into a command for
//! the workers, and `decision` compares the finished models.

mod budget;
mod decision;
mod model;
mod plan;
mod recipe;
pub(crate) mod sample;
#[cfg(test)]
pub(crate) mod tests;
mod trial;

use std::time::Duration;

pub use decision::{Decision, Reason};
pub use plan::{MAX_EPOCHS, Overview, overview};
pub use protocol::{Ablation, TrialScore};
pub use trial::{Trial, TrialKind, TrialResult};

use crate::schedule::Schedule;
use crate::split::Split;

/// The search space.
#[derive(Debug, Clone, PartialEq)]
pub struct Space {
    /// The backbones in order of preference. There is at least one.
    pub backbones: Vec<Backbone>,
    pub strategy: Strategy,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Strategy {
    /// `--model auto` chooses only the backbone, by linear probes at the run's image size.
    Model { image_size: u32 },
    /// `--recipe auto` chooses all that these constraints leave open.
    Recipe(Constraints),
}

/// What the user's settings fix, and what they leave open.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Constraints {
    pub effort: Effort,
    /// The image size, if the settings fix it.
    pub image_size: Option<u32>,
    /// The number of epochs of fine-tuning, if the settings fix it.
    pub epochs: Option<u32>,
    /// The fewest epochs of fine-tuning that the settings allow. A warmup, for example, raises it.
    pub min_epochs: u32,
    pub may_probe: bool,
    pub may_fine_tune: bool,
    pub tunes_lr: bool,
    /// The augmentations that the search turns on or off.
    pub tunes: Augmentations,
}

/// `--effort`: how much work `--recipe auto` spends without a time limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Effort {
    Quick,
    #[default]
    Normal,
    Thorough,
}

/// A model, with the settings that would fine-tune it.
#[derive(Debug, Clone, PartialEq)]
pub struct Backbone {
    pub model: String,
    /// The path of the file with the pretrained `state_dict`.
    pub weights: String,
    /// The time of a forward pass at 224 px on a CPU, relative to that of MobileNetV3.
    pub cost: f64,
    pub parameters: usize,
    /// The image size must be divisible by this number, such as a ViT's patch size.
    pub size_multiple: u32,
    pub batch_size: usize,
    pub schedule: Schedule,
    /// The other hyperparameters, keyed by flag name.
    pub training: Vec<(String, String)>,
}

/// The data and the hardware of a run, as far as the search depends on them.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Job {
    /// The number of training images. `validation` and `test` count the other sets.
    pub train: usize,
    pub validation: usize,
    pub test: usize,
    /// The numbers of training and validation images in the sample of the trials.
    pub sample: [usize; 2],
    pub on_gpu: bool,
    pub time: Option<TimeLimit>,
}

/// `--max-time`. Only with it do the speed and the number of the workers affect the search.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct TimeLimit {
    pub total: Duration,
    pub left: Duration,
    pub workers: usize,
}

/// A point of the search space.
#[derive(Debug, Clone, PartialEq)]
pub struct Choice {
    pub model: String,
    pub image_size: u32,
    /// `None` stands for a linear probe.
    pub fine_tuning: Option<FineTuning>,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub struct FineTuning {
    pub epochs: u32,
    /// The learning rate of the classifier, from which layer-wise decay starts.
    pub lr: f64,
    pub augmentations: Augmentations,
}

/// A flag for each augmentation that may change what an image shows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Augmentations {
    pub hflip: bool,
    pub vflip: bool,
    pub affine: bool,
}

/// What a search has found so far. A resumed run reads it from the journal.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct SearchState {
    /// The images of the trials, in random order and without a test set.
    pub sample: Option<Split>,
    pub results: Vec<TrialResult>,
    /// The decision of `--recipe auto`, while it depends on how the chosen fine-tuning ends.
    pub provisional: Option<Decision>,
}

#[derive(Debug, Clone, PartialEq)]
pub enum Step {
    /// The trials to run before the search can continue. They are independent, so they may run in parallel.
    Run(Vec<Trial>),
    /// `--model auto` has chosen this model.
    Select(String),
    /// `--recipe auto` has chosen.
    Choose(Decision),
}

/// Returns the trials that the search needs next, or its choice.
pub fn next(space: &Space, job: &Job, results: &[TrialResult]) -> Step {
    match space.strategy {
        Strategy::Model { image_size } => model::next(&space.backbones, image_size, job, results),
        Strategy::Recipe(constraints) => recipe::next(space, constraints, job, results),
    }
}

impl Space {
    fn backbone(&self, choice: &Choice) -> &Backbone {
        let named = (self.backbones.iter()).find(|backbone| backbone.model == choice.model);
        named.unwrap_or(&self.backbones[0])
    }
}

impl Backbone {
    fn probe(&self, image_size: u32) -> Choice {
        Choice {
            model: self.model.clone(),
            image_size,
            fine_tuning: None,
        }
    }
}

impl Augmentations {
    pub const ALL: Self = Self {
        hflip: true,
        vflip: true,
        affine: true,
    };

    /// Returns the settings that stand for these flags, keyed by flag name, for the augmentations in `open`. The
    /// recipe's own values have affine transforms, so only their absence needs a setting.
    pub fn settings(self, open: Self) -> impl Iterator<Item = (&'static str, &'static str)> {
        let probability = |flips| if flips { "0.5" } else { "0" };
        let settings = [
            open.hflip.then_some(("hflip", probability(self.hflip))),
            open.vflip.then_some(("vflip", probability(self.vflip))),
            (open.affine && !self.affine).then_some(("affine-degrees", "0")),
        ];
        settings.into_iter().flatten()
    }
}
