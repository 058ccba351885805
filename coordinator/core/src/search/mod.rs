//! The hyperparameter search of `--recipe auto`, which chooses the backbone, the image size, and either a linear probe
//! or fine-tuning with its learning rate, flips and length.
//!
//! The search has no state but the results of its trials. [`next`] is a pure function of those, so a run that
//! replays its recorded results after a failure asks for the same further trials, and makes the same choice.
//!
//! `planner` decides, `budget` says how much work it may plan, and `sample` draws the images of the trials.

mod budget;
mod planner;
pub(crate) mod sample;
#[cfg(test)]
pub(crate) mod tests;

use std::time::Duration;

pub use planner::{MAX_EPOCHS, next};
pub use protocol::TrialScore;
use protocol::{Objective, TrialEpoch, TrialPlan};

use crate::schedule::{Epoch, Schedule};
use crate::shard::epoch_order;
use crate::split::Split;

/// The largest batch size of a trial, whose small sample would otherwise give too few steps. A trial for a larger
/// batch scales its learning rates down by the square root rule.
const MAX_TRIAL_BATCH: usize = 128;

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
    /// The image size, if the settings fix it.
    pub image_size: Option<u32>,
    /// The number of epochs of fine-tuning, if the settings fix it.
    pub epochs: Option<u32>,
    /// The fewest epochs of fine-tuning that the settings allow. A warmup, for example, raises it.
    pub min_epochs: u32,
    pub may_probe: bool,
    pub may_fine_tune: bool,
    pub tunes_lr: bool,
    /// Whether horizontal flips are open. `tunes_vflip` is the same for vertical ones.
    pub tunes_hflip: bool,
    pub tunes_vflip: bool,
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
    pub classes: usize,
    pub objective: Objective,
    /// The numbers of training and validation images that a trial may use.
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
    /// Whether the search adds horizontal flips. `vflip` is the same for vertical ones.
    pub hflip: bool,
    pub vflip: bool,
}

/// A short run that scores a choice.
#[derive(Debug, Clone, PartialEq)]
pub struct Trial {
    pub choice: Choice,
    /// The numbers of training and validation images, which are the first ones of the sample.
    pub images: [usize; 2],
    /// Whether flipped validation images are scored too.
    pub tests_flips: bool,
}

#[derive(Debug, Clone, PartialEq)]
pub struct TrialResult {
    pub trial: Trial,
    pub score: TrialScore,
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
    /// The search needs the results of these trials, which may run at the same time.
    Run(Vec<Trial>),
    Choose(Choice),
}

impl Space {
    fn backbone(&self, choice: &Choice) -> &Backbone {
        let named = self.backbones.iter().find(|it| it.model == choice.model);
        named.unwrap_or(&self.backbones[0])
    }

    /// Returns the work of `trial` for a worker, including the order of its samples and its learning rates.
    pub(crate) fn plan(
        &self,
        trial: &Trial,
        sample: &Split,
        seed: u64,
        generation: u64,
    ) -> TrialPlan {
        let backbone = self.backbone(&trial.choice);
        let train = sample.train[..trial.images[0]].to_vec();
        let batch_size = backbone.batch_size.min(MAX_TRIAL_BATCH);
        let lr_factor = (batch_size as f64 / backbone.batch_size as f64).sqrt();
        let (mut training, mut epochs) = (backbone.training.clone(), Vec::new());
        if let Some(tuning) = trial.choice.fine_tuning {
            let open = [self.constraints.tunes_hflip, self.constraints.tunes_vflip];
            let flips = tuning.flip_settings().into_iter().zip(open);
            for ((key, probability), _) in flips.filter(|(_, is_open)| *is_open) {
                training.retain(|(other, _)| other != key);
                training.push((key.to_owned(), probability.to_owned()));
            }
            let tuned = self.constraints.tunes_lr.then_some(tuning.lr);
            let scaled = |lr| tuned.unwrap_or(lr) * lr_factor;
            let schedule = Schedule {
                base: backbone.schedule.base.map(scaled),
                // The worker fits the head before the first epoch, and most of a trial follows the warmup.
                probes_first: false,
                warmup_epochs: backbone.schedule.warmup_epochs.min(tuning.epochs / 2),
                ..backbone.schedule.clone()
            };
            let steps = train.len().div_ceil(batch_size) as u32;
            epochs.extend((1..=tuning.epochs).map(|number| {
                let epoch = Epoch {
                    number,
                    of: tuning.epochs,
                    steps,
                };
                TrialEpoch {
                    samples: epoch_order(&train, seed, number),
                    lrs: schedule.lrs(epoch).values().collect(),
                    lr_factors: (0..steps)
                        .map(|step| schedule.step_factor(epoch, step))
                        .collect(),
                }
            }));
        }
        TrialPlan {
            generation,
            training,
            weights: backbone.weights.clone(),
            image_size: trial.choice.image_size,
            train,
            validation: sample.validation[..trial.images[1]].to_vec(),
            tests_flips: trial.tests_flips,
            batch_size: batch_size as u32,
            epochs,
        }
    }
}

impl FineTuning {
    /// Returns the values of `--hflip` and `--vflip`, keyed by flag name.
    pub fn flip_settings(self) -> [(&'static str, &'static str); 2] {
        let probability = |flips| if flips { "0.5" } else { "0" };
        [
            ("hflip", probability(self.hflip)),
            ("vflip", probability(self.vflip)),
        ]
    }
}
