//! `cross-validation.json`: the metrics of the out-of-fold predictions of a sweep's winner, pooled over its folds.

use scoring::{Estimates, Evaluation};
use serde::{Deserialize, Serialize};

use crate::record::StoredEvaluation;
use crate::{CROSS_VALIDATION, Delivered, OUT_OF_FOLD, RunStore, StoreError, StoredRun};

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(into = "Fields", try_from = "Fields")]
pub struct CrossValidation {
    pub setup: Setup,
    /// The pooled evaluation. Its intervals allow for groups.
    pub evaluation: Evaluation,
}

/// How the pooled predictions came about.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Setup {
    /// The name of the winning configuration.
    pub configuration: String,
    /// The number of configurations among which it has won.
    pub compared: usize,
    /// The number of independent units among the images. An image without a group or a duplicate is one.
    pub groups: usize,
    /// The divisor of the logits of classes, which is fitted to all folds together.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub temperature: Option<f64>,
    pub folds: Vec<Fold>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Fold {
    /// The number of the candidate that has trained it.
    pub candidate: usize,
    /// The number of images that it has held out.
    pub images: u64,
    /// The number of epochs that it has trained.
    pub epochs: u32,
    /// The epoch whose predictions are pooled.
    pub pooled: ScoredEpoch,
    /// The epoch whose weights it has kept.
    pub best: ScoredEpoch,
}

#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct ScoredEpoch {
    pub epoch: u32,
    /// The headline metric on the fold's held-out images, if it is defined.
    pub metric: Option<f64>,
}

#[derive(Serialize, Deserialize)]
struct Fields {
    images: u64,
    metrics: Estimates,
    #[serde(flatten)]
    setup: Setup,
    evaluation: StoredEvaluation,
}

impl From<CrossValidation> for Fields {
    fn from(CrossValidation { setup, evaluation }: CrossValidation) -> Self {
        Self {
            images: evaluation.samples,
            evaluation: (&evaluation).into(),
            metrics: evaluation.metrics,
            setup,
        }
    }
}

impl TryFrom<Fields> for CrossValidation {
    type Error = anyhow::Error;

    fn try_from(fields: Fields) -> anyhow::Result<Self> {
        Ok(Self {
            setup: fields.setup,
            // A confusion matrix alone would give the interval of independent images.
            evaluation: Evaluation {
                metrics: fields.metrics,
                ..fields.evaluation.try_into()?
            },
        })
    }
}

impl CrossValidation {
    /// Returns whether `run` still has the model of the first fold, and has not trained it further.
    pub fn describes(&self, run: &StoredRun) -> bool {
        let first = self.setup.folds.first();
        first.is_some_and(|fold| run.record.epochs.len() <= fold.epochs as usize)
    }
}

impl StoredRun {
    /// Returns the pooled folds of the run's winner. A sweep that has got further candidates has none until they end.
    pub fn cross_validation(&self) -> Result<Option<CrossValidation>, StoreError> {
        let Some(pooled) = self.parsed::<CrossValidation>(CROSS_VALIDATION)? else {
            return Ok(None);
        };
        let winner = self.study()?.and_then(|study| study.winner);
        let first = pooled.setup.folds.first().map(|fold| fold.candidate);
        Ok((first == winner).then_some(pooled))
    }

    /// Returns whether the run predicts with an ensemble of folds, which together have trained on its validation images.
    pub fn joins_folds(&self) -> bool {
        matches!(self.delivered(), Delivered::Ensemble(_))
            && matches!(self.study(), Ok(Some(study)) if study.folds > 1)
    }
}

impl RunStore {
    /// Writes the `predictions`, and then the `pooled` figures that follow from them.
    pub fn write_cross_validation(
        &self,
        pooled: &CrossValidation,
        predictions: &str,
    ) -> Result<(), StoreError> {
        self.write(OUT_OF_FOLD, predictions.as_bytes())?;
        self.write_json(CROSS_VALIDATION, [pooled])
    }

    pub fn remove_cross_validation(&self) -> Result<(), StoreError> {
        self.remove(CROSS_VALIDATION)?;
        self.remove(OUT_OF_FOLD)
    }
}
