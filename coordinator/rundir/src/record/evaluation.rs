//! An evaluation as JSON. That of classes is stored as its confusion matrix, from which most of its figures follow.

use anyhow::Context;
use scoring::{ClassRanking, Confusion, Evaluated, Evaluation, OperatingPoint};
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
#[serde(untagged)]
pub(crate) enum StoredEvaluation {
    Outputs(Evaluation),
    Classes {
        /// The number of classes. `labels.txt` lists their names in label order.
        classes: u32,
        /// The non-zero entries of the confusion matrix, as (true class, predicted class, count).
        confusion: Vec<(u32, u32, u64)>,
        /// The worst misclassifications as (image, true class, predicted class, loss), highest loss first. An
        /// image is identified by its zero-based line in `files.jsonl`.
        #[serde(default)]
        mistakes: Vec<(u32, u32, u32, f64)>,
        /// The sample size behind the interval of the accuracy, if images share groups.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        effective_samples: Option<f64>,
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        rankings: Vec<ClassRanking>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        operating_point: Option<Box<OperatingPoint>>,
        /// The operating points of the second and later classes that have a threshold.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        further_operating_points: Vec<OperatingPoint>,
    },
}

impl From<&Evaluation> for StoredEvaluation {
    fn from(evaluation: &Evaluation) -> Self {
        let Some(confusion) = &evaluation.confusion else {
            return Self::Outputs(evaluation.clone());
        };
        let mistake = |image: &Evaluated| (image.sample, image.truth, image.predicted, image.loss);
        let mut points = evaluation.operating_points.iter().cloned();
        Self::Classes {
            classes: confusion.classes(),
            confusion: confusion.counts().collect(),
            mistakes: confusion.mistakes().iter().map(mistake).collect(),
            effective_samples: evaluation.effective_samples,
            rankings: evaluation.rankings.clone(),
            operating_point: points.next().map(Box::new),
            further_operating_points: points.collect(),
        }
    }
}

impl TryFrom<StoredEvaluation> for Evaluation {
    type Error = anyhow::Error;

    fn try_from(stored: StoredEvaluation) -> anyhow::Result<Self> {
        let (classes, counts, mistakes, effective_samples, rankings, operating_points) =
            match stored {
                StoredEvaluation::Outputs(evaluation) => return Ok(evaluation),
                StoredEvaluation::Classes {
                    classes,
                    confusion,
                    mistakes,
                    effective_samples,
                    rankings,
                    operating_point,
                    further_operating_points,
                } => (
                    classes,
                    confusion,
                    mistakes,
                    effective_samples,
                    rankings,
                    [
                        Vec::from_iter(operating_point.map(|first| *first)),
                        further_operating_points,
                    ]
                    .concat(),
                ),
            };
        let mistake = |(sample, truth, predicted, loss)| Evaluated {
            sample,
            truth,
            predicted,
            loss,
        };
        let confusion =
            Confusion::recorded(classes, counts, mistakes.into_iter().map(mistake).collect());
        let confusion = confusion.context("a class index is out of range")?;
        let evaluation = Self {
            operating_points,
            ..Self::from(confusion)
        };
        Ok(evaluation
            .with_effective_samples(effective_samples)
            .with_rankings(rankings))
    }
}
