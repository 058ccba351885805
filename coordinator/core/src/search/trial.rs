//! The kinds of trials, and the commands with which the workers run them.

use protocol::{ProbePlan, TrialEpoch, TrialPlan, TrialScore, TrialSetup};

use super::{Backbone, Choice, FineTuning, Space, Strategy};
use crate::event::Command;
use crate::schedule::{Epoch, Schedule};
use crate::shard::epoch_order;
use crate::split::Split;

/// The largest batch size of a trial, whose small sample would otherwise give too few steps. A trial for a larger
/// batch scales its learning rates down by the square root rule.
const MAX_BATCH: usize = 128;

/// A measurement of how good a choice is.
#[derive(Debug, Clone, PartialEq)]
pub struct Trial {
    pub choice: Choice,
    pub kind: TrialKind,
    /// The numbers of training and validation images. Unless the kind is [`TrialKind::Finished`], they are the first
    /// ones of the sample, and cross-validation uses them together.
    pub images: [usize; 2],
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum TrialKind {
    /// A small linear probe that measures the speed of the workers and the size of the image files.
    Pilot,
    /// A cross-validated linear probe.
    CrossValidated,
    /// A cross-validated linear probe on all stages of the backbone, with an ablation. It shows what fine-tuning at
    /// that image size could gain, and which augmentations suit the images.
    AllStages,
    /// A short run on the sample, scored on the sample's validation images.
    Short,
    /// A model that was trained to the end on the run's training set, and scored on its validation set.
    Finished,
}

#[derive(Debug, Clone, PartialEq)]
pub struct TrialResult {
    pub trial: Trial,
    pub score: TrialScore,
}

impl Trial {
    /// Returns whether all ranks run the trial together. Fine-tuning trials run side by side instead.
    pub(crate) fn is_collective(&self) -> bool {
        self.choice.fine_tuning.is_none()
    }
}

impl Backbone {
    pub(super) fn trial_batch_size(&self) -> usize {
        self.batch_size.min(MAX_BATCH)
    }
}

impl Space {
    /// Returns the command that runs `trial`. `sample` has the images of the trials, and `split` those of the run.
    pub(crate) fn command(
        &self,
        trial: &Trial,
        [sample, split]: [&Split; 2],
        seed: u64,
        generation: u64,
    ) -> Command {
        let backbone = self.backbone(&trial.choice);
        let (train, validation) = images(trial, sample, split, seed);
        let mut setup = TrialSetup {
            training: backbone.training.clone(),
            weights: backbone.weights.clone(),
            image_size: trial.choice.image_size,
            train,
            validation,
        };
        let (Some(tuning), Strategy::Recipe(constraints)) =
            (trial.choice.fine_tuning, self.strategy)
        else {
            // A measured speed must not include features from the cache.
            let is_timed =
                trial.kind == TrialKind::Pilot || matches!(self.strategy, Strategy::Model { .. });
            return Command::Probe(ProbePlan {
                generation,
                setup,
                all_stages: trial.kind == TrialKind::AllStages,
                caches: !is_timed,
            });
        };
        for (key, value) in tuning.augmentations.settings(constraints.tunes) {
            setup.training.retain(|(other, _)| other != key);
            setup.training.push((key.to_owned(), value.to_owned()));
        }
        Command::Trial(TrialPlan {
            generation,
            epochs: epochs(backbone, tuning, constraints.tunes_lr, &setup.train, seed),
            setup,
            batch_size: backbone.trial_batch_size() as u32,
        })
    }
}

/// Returns the images that `trial` trains on, and those that validate it.
fn images(trial: &Trial, sample: &Split, split: &Split, seed: u64) -> (Vec<u32>, Vec<u32>) {
    let [train, validation] = trial.images;
    if trial.kind == TrialKind::Finished {
        let mut shuffled = epoch_order(&split.train, seed, 1);
        shuffled.truncate(train);
        return (shuffled, split.validation.clone());
    }
    let (train, validation) = (&sample.train[..train], &sample.validation[..validation]);
    match trial.kind {
        TrialKind::Short => (train.to_vec(), validation.to_vec()),
        _ => ([train, validation].concat(), Vec::new()),
    }
}

/// Returns the order of the samples and the learning rates of each epoch of a fine-tuning trial.
fn epochs(
    backbone: &Backbone,
    tuning: FineTuning,
    tunes_lr: bool,
    train: &[u32],
    seed: u64,
) -> Vec<TrialEpoch> {
    let batch_size = backbone.trial_batch_size();
    let lr_factor = (batch_size as f64 / backbone.batch_size as f64).sqrt();
    let scaled = |lr| if tunes_lr { tuning.lr } else { lr } * lr_factor;
    let schedule = Schedule {
        base: backbone.schedule.base.map(scaled),
        // The worker fits the head before the first epoch, and most of a trial follows the warmup.
        probes_first: false,
        warmup_epochs: backbone.schedule.warmup_epochs.min(tuning.epochs / 2),
        ..backbone.schedule.clone()
    };
    let steps = train.len().div_ceil(batch_size) as u32;
    let planned = |number| {
        let epoch = Epoch {
            number,
            total: tuning.epochs,
            steps,
        };
        TrialEpoch {
            samples: epoch_order(train, seed, number),
            lrs: schedule.lrs(epoch).values().collect(),
            lr_factors: (0..steps)
                .map(|step| schedule.step_factor(epoch, step))
                .collect(),
        }
    };
    (1..=tuning.epochs).map(planned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::search::tests::{OPEN, space};
    use crate::search::{Augmentations, Constraints};

    fn command(space: &Space, trial: &Trial) -> Command {
        let split = |train: std::ops::Range<u32>, validation: std::ops::Range<u32>| Split {
            train: train.collect(),
            validation: validation.collect(),
            test: vec![999],
        };
        space.command(
            trial,
            [&split(0..200, 200..250), &split(0..400, 400..450)],
            1,
            1,
        )
    }

    #[test]
    fn a_probe_is_cross_validated_on_the_sample_and_finished_on_the_runs_sets() {
        let space = space(OPEN);
        let probe = |kind, images| match command(
            &space,
            &Trial {
                choice: space.backbones[0].probe(224),
                kind,
                images,
            },
        ) {
            Command::Probe(plan) => (plan.setup.train.len(), plan.setup.validation, plan.caches),
            other => panic!("{other:?}"),
        };
        assert_eq!(probe(TrialKind::Pilot, [96, 0]), (96, vec![], false));
        assert_eq!(
            probe(TrialKind::CrossValidated, [200, 50]),
            (250, vec![], true)
        );
        assert_eq!(
            probe(TrialKind::Finished, [400, 50]),
            (400, Vec::from_iter(400..450), true)
        );
    }

    #[test]
    fn a_fine_tuning_trial_has_the_coordinators_schedule_and_keeps_the_users_flips() {
        let mut space = space(Constraints {
            tunes: Augmentations {
                hflip: false,
                ..Augmentations::ALL
            },
            ..OPEN
        });
        let augmentations = Augmentations {
            vflip: true,
            ..Augmentations::default()
        };
        let choice = Choice {
            fine_tuning: Some(FineTuning {
                epochs: 2,
                lr: 1e-3,
                augmentations,
            }),
            ..space.backbones[2].probe(96)
        };
        let trial = Trial {
            choice,
            kind: TrialKind::Short,
            images: [96, 10],
        };
        let plan = |space: &Space| match command(space, &trial) {
            Command::Trial(plan) => plan,
            other => panic!("{other:?}"),
        };
        let usual = plan(&space);
        let setting = |(key, value): &(String, String)| format!("{key}={value}");
        let settings = Vec::from_iter(usual.setup.training.iter().map(setting));
        assert_eq!(settings, ["hflip=0.25", "vflip=0.5", "affine-degrees=0"]);
        let [warmup, decay] = &usual.epochs[..] else {
            panic!("{usual:?}")
        };
        assert_eq!(warmup.lr_factors, [1.0, 2.0, 3.0]);
        assert_eq!(decay.lrs, [5e-4, 1e-3]);
        assert_ne!(warmup.samples, decay.samples);
        assert_eq!(decay.samples.iter().max(), Some(&95));
        assert_eq!(usual.setup.validation.len(), 10);

        space.backbones[2].batch_size = 512;
        let capped = plan(&space);
        assert_eq!(capped.batch_size, 128);
        assert_eq!(capped.epochs[1].lrs, [2.5e-4, 5e-4]);
    }
}
