//! The search of `--recipe auto` and `--model auto`, which choose by trials what a run trains.
//!
//! The search has no state but the results of its trials. [`next`] is a pure function of those, so a run that
//! replays its recorded results after a failure asks for the same further trials, and makes the same choice.
//!
//! `recipe` has the order of the decisions, `heads` compares the classifiers on frozen backbones, and `augmentations` tests
//! flips and rotations. `budget` says how much work the recipe may plan, and `plan` fits image sizes and epochs to that.
//! `framing` has the shapes of the input, `portfolio` lists the ways to fine-tune, `growth` adds larger batches and backbones
//! for large data sets, and `lineup` says how many ways a job trains. `sample` draws the images of the trials, `trial` turns
//! a trial into a plan for the workers, and `evidence` looks up their results.

mod augmentations;
mod budget;
mod decision;
mod evidence;
mod framing;
mod growth;
mod heads;
mod lineup;
mod overview;
mod plan;
mod portfolio;
mod recipe;
pub(crate) mod sample;
#[cfg(test)]
pub(crate) mod tests;
mod trial;

use std::collections::BTreeSet;
use std::time::Duration;

pub use budget::{OVERHEAD, seconds_on_cpus};
pub use decision::{Decision, Reason};
pub use growth::{PAPER_RECIPES, PaperRecipe};
pub use overview::{Overview, overview};
pub use plan::MAX_EPOCHS;
pub(crate) use plan::timing;
pub use portfolio::MAX_CANDIDATES;
use protocol::DataFile;
pub use protocol::{Ablation, AspectRatios, ImageSize, Reversals, TrialScore};
pub use sample::sample_size;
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
pub const MIN_IMAGES_PER_SAMPLE: usize = 250;

/// The search space.
#[derive(Debug, Clone, PartialEq)]
pub struct Space {
    /// The backbones in order of preference. There is at least one.
    pub backbones: Vec<Backbone>,
    pub constraints: Constraints,
}

/// What the user's settings fix, and what they leave open.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Constraints {
    /// Whether this is `--model auto`, which selects only the backbone, and trains it with the run's own recipe.
    pub chooses_only_model: bool,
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
    pub multilayer: Multilayer,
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

/// Whether the search tries multilayer heads beside linear probes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Multilayer {
    Never,
    /// Only where their fit, which runs on the host and cannot be cut short, takes seconds and little memory.
    IfCheap,
    Always,
}

/// The most outputs for which a multilayer head is cheap. Each adds about 0.18 MB to the model.
const MAX_CHEAP_OUTPUTS: usize = 256;
/// The most outputs with missing labels for which it is cheap. Each may need a separate ridge regression.
const MAX_CHEAP_GAPS: usize = 8;

/// The classes, labels or targets of a data set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Outputs {
    pub count: usize,
    /// The number of those whose target is unknown for some image.
    pub with_gaps: usize,
}

impl Outputs {
    pub fn of(classes: &[String], files: &[DataFile]) -> Self {
        let targets = files.iter().flat_map(|file| file.targets.iter());
        let gaps = targets.filter(|(_, value)| value.is_nan());
        Self {
            count: classes.len(),
            with_gaps: BTreeSet::from_iter(gaps.map(|(output, _)| output)).len(),
        }
    }
}

impl Multilayer {
    /// Returns whether they are tried on so many training and validation `images`.
    pub fn is_tried_on(self, images: usize, outputs: Outputs) -> bool {
        let is_cheap = images < LARGE_DATA
            && outputs.count <= MAX_CHEAP_OUTPUTS
            && outputs.with_gaps <= MAX_CHEAP_GAPS;
        self == Self::Always || self == Self::IfCheap && is_cheap
    }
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
    pub outputs: Outputs,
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
    /// The search has chosen.
    Choose(Decision),
}

/// Returns the trial that the search needs next, or its choice.
pub fn next(space: &Space, job: &Job, results: &[TrialResult]) -> Step {
    recipe::choose(&space.with_batches_of(job), job, results).map_or_else(Step::Run, Step::Choose)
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
    /// Returns how the machines of `job` exchange gradients, once the link between them has been timed.
    pub(crate) fn network_choice(&self, job: &Job) -> Option<NetworkChoice> {
        let space = self.with_batches_of(job);
        self.constraints.network_choice(&space.backbones[0], job)
    }

    /// Returns the work of a forward pass of `choice` on one image.
    fn forward(&self, choice: &Choice) -> f64 {
        self.backbone(choice).forward(choice.image_size.side())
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
    /// Returns those of `--model auto`: the linear probes of all backbones compete at the run's `image_size`.
    pub fn only_model(image_size: ImageSize) -> Self {
        Self {
            chooses_only_model: true,
            effort: Effort::Thorough,
            image_size: Some(image_size),
            tunes_resize: false,
            epochs: None,
            min_epochs: 1,
            may_probe: true,
            may_fine_tune: false,
            multilayer: Multilayer::Never,
            candidates: Some(1),
            wants_ensemble: false,
            tunes_model: true,
            tunes_lr: false,
            tunes_head: false,
            tunes_batch: false,
            tunes_crops: false,
            tunes: Augmentations::default(),
            compresses: None,
            stays_on_one_machine: None,
        }
    }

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

impl Choice {
    /// Returns whether its images are smaller than those of `other`, by more than the rounding to a model's patches.
    fn is_smaller_than(&self, other: &Self) -> bool {
        10 * self.image_size.side() < 9 * other.image_size.side()
    }
}

impl Augmentations {
    pub const ALL: Self = Self {
        hflip: true,
        vflip: true,
        affine: true,
    };
}
