//! The kinds of trials, and the plans with which the workers run them.

use protocol::{ProbePlan, TrialScore, TrialSetup};

use super::{Choice, Space};
use crate::split::Split;

/// A measurement of how good a choice is.
#[derive(Debug, Clone, PartialEq)]
pub struct Trial {
    pub choice: Choice,
    pub kind: TrialKind,
    /// The numbers of the sample's first training and validation images, which cross-validation uses together.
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
    /// A test of whether a flip or a rotation turns any class into another. It uses the first images of the sample
    /// that has all classes, and has no loss.
    Symmetries,
    /// A short fine-tuning run. This kind and the next occur only in the journals of older versions.
    Short,
    /// A model that was trained to the end on the run's training set, and scored on its validation set.
    Finished,
}

#[derive(Debug, Clone, PartialEq)]
pub struct TrialResult {
    pub trial: Trial,
    pub score: TrialScore,
}

impl Space {
    /// Returns the plan that runs `trial` on the images of `sample`, or on those of the `balanced` sample.
    pub(crate) fn probe_plan(
        &self,
        trial: &Trial,
        sample: &Split,
        balanced: &[u32],
        generation: u64,
    ) -> ProbePlan {
        let (backbone, [train, validation]) = (self.backbone(&trial.choice), trial.images);
        // A measured speed must not include features from the cache.
        let is_timed = trial.kind == TrialKind::Pilot;
        let symmetries = trial.kind == TrialKind::Symmetries;
        let images = match symmetries {
            true => balanced[..train].to_vec(),
            false => [&sample.train[..train], &sample.validation[..validation]].concat(),
        };
        let mut training = backbone.training.clone();
        if trial.choice.is_multilayer {
            training.retain(|(key, _)| key != "head");
            training.push(("head".to_owned(), "multilayer".to_owned()));
        }
        ProbePlan {
            generation,
            setup: TrialSetup {
                training,
                weights: backbone.weights.clone(),
                image_size: trial.choice.image_size,
                is_letterboxed: trial.choice.is_letterboxed,
                train: images,
            },
            all_stages: trial.kind == TrialKind::AllStages,
            symmetries,
            caches: !is_timed,
        }
    }
}
