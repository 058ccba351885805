//! The search of `--recipe auto` and `--model auto`, which choose by trials what a run trains.
//!
//! The search has no state but the results of its trials. [`next`] is a pure function of those, so a run that
//! replays its recorded results after a failure asks for the same further trials, and makes the same choice.
//!
//! `recipe` and `model` are the two strategies. `budget` says how much work the recipe may plan, and `plan` fits
//! image sizes and epochs to that. `framing` has the shapes of the input, `portfolio` lists the ways to fine-tune, `growth`
//! adds larger batches and backbones for large data sets, and `lineup` says how many ways a job trains. `multilayer` has the
//! rules of that head. `sample` draws the images of the trials, and `trial` turns a trial into a plan for the workers.

mod budget;
mod decision;
mod framing;
mod growth;
mod lineup;
mod model;
mod multilayer;
mod overview;
mod plan;
mod portfolio;
mod recipe;
pub(crate) mod sample;
#[cfg(test)]
pub(crate) mod tests;
mod trial;

use std::time::Duration;

pub use budget::OVERHEAD;
pub use decision::{Decision, Reason};
pub use growth::{PAPER_RECIPES, PaperRecipe};
pub use overview::{Overview, overview};
pub use plan::MAX_EPOCHS;
pub(crate) use plan::timing;
pub use portfolio::MAX_CANDIDATES;
pub use protocol::{Ablation, AspectRatios, ImageSize, Reversals, TrialScore};
pub use trial::{Trial, TrialKind, TrialResult};

use crate::scaling::{Exchange, ExchangeConstraints, Network, NetworkChoice};
use crate::schedule::Schedule;
use crate::split::Split;

/// The number of training and validation images from which a data set is *large*. It is then always fine-tuned, because
/// trials on a small sample cannot show what fine-tuning learns from all of it.
pub const LARGE_DATA: usize = 10_000;
/// The largest batch size for the usual hyperparameters. It gives each of eight GPUs the 32 images that keep it busy.
pub const MAX_BATCH: usize = 256;
/// The images that a data set needs for each sample of a batch that has grown for GPUs or for a slow network.
const MIN_IMAGES_PER_SAMPLE: usize = 250;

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
    Model { image_size: ImageSize },
    /// `--recipe auto` chooses all that these constraints leave open.
    Recipe(Constraints),
}

/// What the user's settings fix, and what they leave open.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Constraints {
    pub effort: Effort,
    /// The image size, if the settings fix it.
    pub image_size: Option<ImageSize>,
    /// Whether the settings leave open how images are resized.
    pub tunes_resize: bool,
    /// The number of epochs of fine-tuning, if the settings fix it.
    pub epochs: Option<u32>,
    /// The fewest epochs of fine-tuning that the settings allow. A warmup, for example, raises it.
    pub min_epochs: u32,
    pub may_probe: bool,
    pub may_fine_tune: bool,
    /// Whether `--head multilayer` asks to try that head before anything else.
    pub tries_multilayer: bool,
    /// The number of candidates, if the settings fix it.
    pub candidates: Option<usize>,
    /// Whether the job ends with an ensemble, which has a use for candidates that lose.
    pub wants_ensemble: bool,
    /// Whether the settings leave the model open.
    pub tunes_model: bool,
    pub tunes_lr: bool,
    pub tunes_head: bool,
    pub tunes_batch: bool,
    /// Whether the recipe crops at random, and the settings allow turning that off.
    pub tunes_crops: bool,
    /// The augmentations that the search turns on or off.
    pub tunes: Augmentations,
    /// The values of `--gradient-compression` and `--data-parallel`, or `None` where the user has set none.
    pub compresses: Option<bool>,
    pub stays_on_one_machine: Option<bool>,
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
    /// Whether its linear probe is worth a trial.
    pub is_probed: bool,
    /// Whether fine-tuning usually starts from a head that is fitted to the pretrained features.
    pub fits_head: bool,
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
    /// The number of images in the sample that has all classes.
    pub balanced_sample: usize,
    pub workers: usize,
    /// The workers that share the trials. With `--data-parallel one-machine`, they are those of one machine.
    pub ranks: usize,
    pub on_gpu: bool,
    /// `None` unless the workers are on several machines, and have timed that.
    pub network: Option<Network>,
    pub time: Option<TimeLimit>,
}

/// `--max-time`. Only with it, or across machines, does the speed of the workers affect the search.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct TimeLimit {
    pub total: Duration,
    pub left: Duration,
}

/// A point of the search space.
#[derive(Debug, Clone, PartialEq)]
pub struct Choice {
    pub model: String,
    pub image_size: ImageSize,
    pub is_letterboxed: bool,
    /// Whether a linear probe is a multilayer head.
    pub is_multilayer: bool,
    /// `None` stands for a linear probe.
    pub fine_tuning: Option<FineTuning>,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub struct FineTuning {
    pub epochs: u32,
    /// The learning rate of the classifier, from which layer-wise decay starts.
    pub lr: f64,
    pub augmentations: Augmentations,
    /// Whether fine-tuning starts from a randomly initialised head, rather than from a linear probe's weights.
    pub has_random_head: bool,
    /// Whether the recipe's random crops and affine transforms are turned off.
    pub has_whole_images: bool,
    pub exchange: Exchange,
    /// The batch size, if the search has chosen it for GPUs or for a slow network.
    pub batch_size: Option<usize>,
    /// Whether the hyperparameters are those of the model's [`PaperRecipe`].
    pub follows_paper: bool,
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
}

#[derive(Debug, Clone, PartialEq)]
pub enum Step {
    /// The trial to run before the search can continue.
    Run(Trial),
    /// `--model auto` has chosen this model.
    Select(String),
    /// `--recipe auto` has chosen.
    Choose(Decision),
}

/// Returns the trial that the search needs next, or its choice.
pub fn next(space: &Space, job: &Job, results: &[TrialResult]) -> Step {
    match space.strategy {
        Strategy::Model { image_size } => model::next(&space.backbones, image_size, job, results),
        Strategy::Recipe(constraints) => {
            recipe::next(&space.with_batches_of(job), constraints, job, results)
        }
    }
}

/// Estimates the number of all trials, by assuming that the coming ones score like the last of the `results`.
pub fn expected_trials(space: &Space, job: &Job, results: &[TrialResult]) -> usize {
    // Before the first trial, these are the figures of a middling probe on a CPU.
    let typical = TrialScore {
        loss: 0.5,
        metric: 0.8,
        baseline_loss: 1.0,
        images_per_second: 100.0,
        file_side: 224,
        ..TrialScore::default()
    };
    let score = results.last().map_or(typical, |last| last.score);
    let mut results = results.to_vec();
    while let Step::Run(trial) = next(space, job, &results) {
        results.push(TrialResult { trial, score });
    }
    results.len()
}

impl Space {
    /// Returns what the search chooses for the network of `job`, or `None` if it chooses only the model.
    pub(crate) fn network_choice(&self, job: &Job) -> Option<NetworkChoice> {
        match self.strategy {
            Strategy::Recipe(constraints) => {
                constraints.network_choice(&self.with_batches_of(job).backbones[0], job)
            }
            Strategy::Model { .. } => None,
        }
    }

    fn backbone(&self, choice: &Choice) -> &Backbone {
        let named = (self.backbones.iter()).find(|backbone| backbone.model == choice.model);
        named.unwrap_or(&self.backbones[0])
    }
}

impl Job {
    /// Returns the number of training and validation images.
    fn images(&self) -> usize {
        self.train + self.validation
    }

    fn is_large(&self) -> bool {
        self.images() >= LARGE_DATA
    }
}

impl Constraints {
    /// Returns whether the settings let the search leave out what is unlikely to win. The thresholds for that were
    /// chosen with the default backbones, so a named model keeps all its candidates.
    pub fn allow_pruning(self) -> bool {
        let asks_for_more = self.effort == Effort::Thorough || self.wants_ensemble;
        self.tunes_model && self.candidates.is_none() && !asks_for_more
    }

    /// Returns whether the search chooses the batch size for the GPUs of `job`.
    fn grows_batch(self, job: &Job) -> bool {
        self.tunes_batch && job.on_gpu && job.is_large()
    }

    /// Returns the choice for the network, if `job` has timed one.
    fn network_choice(self, preferred: &Backbone, job: &Job) -> Option<NetworkChoice> {
        let has_enough_images = job.images() >= MIN_IMAGES_PER_SAMPLE * 2 * preferred.batch_size;
        Some(job.network?.choose(ExchangeConstraints {
            compresses: self.compresses,
            stays_on_one_machine: self.stays_on_one_machine,
            may_double_batch: self.tunes_batch && has_enough_images,
        }))
    }
}

impl Backbone {
    /// Returns the usual learning rate of the classifier.
    fn lr(&self) -> f64 {
        self.schedule.base.values().last().unwrap_or_default()
    }

    fn probe(&self, image_size: ImageSize) -> Choice {
        Choice {
            model: self.model.clone(),
            image_size,
            is_letterboxed: false,
            is_multilayer: false,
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
}
