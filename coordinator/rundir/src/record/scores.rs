//! Metrics as the keys of JSON objects, such as `validation_accuracy` or `test_map`.

use std::collections::BTreeMap;

use coordinator_core::event::TestFigures;
use scoring::{Evaluation, Metric, Objective, Scores};
use serde::{Deserialize, Serialize};

use super::{StoredEvaluation, number_or_null};

const TEST: &str = "test_";

pub fn prefixed(prefix: &str, scores: &Scores) -> BTreeMap<String, f64> {
    scores
        .iter()
        .map(|(metric, value)| (format!("{prefix}{}", metric.key()), value))
        .collect()
}

pub(crate) fn unprefixed(prefix: &str, values: &BTreeMap<String, f64>) -> Result<Scores, String> {
    let score = |(key, value): (&String, &f64)| {
        let metric = key.strip_prefix(prefix).and_then(Metric::from_key);
        let metric = metric.ok_or_else(|| format!("unknown field `{key}`"))?;
        Ok((metric, *value))
    };
    let scores: Scores = values.iter().map(score).collect::<Result<_, String>>()?;
    // The headline metric is defined whenever another metric of its objective is. With `--metric`, an
    // epoch of classes also has one of the other objectives' metrics.
    let is_defined = |metric: &Metric| scores.get(*metric).is_some();
    let mut objectives = Objective::ALL.into_iter();
    if let Some(objective) =
        objectives.find(|objective| Metric::all_of(*objective).iter().any(is_defined))
    {
        require(prefix, &scores, Metric::headline(objective))?;
    }
    Ok(scores)
}

fn require(prefix: &str, scores: &Scores, metric: Metric) -> Result<f64, String> {
    scores
        .get(metric)
        .ok_or_else(|| format!("missing field `{prefix}{}`", metric.key()))
}

/// The test metrics in the format of `test.json` and `/status`. A loss that is not finite is `null`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(into = "Fields", try_from = "Fields")]
pub struct TestRecord(pub TestFigures);

#[derive(Serialize, Deserialize)]
struct Fields {
    /// The file of the tested model, unless that is the best weights.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    model: Option<String>,
    epoch: u32,
    #[serde(deserialize_with = "number_or_null")]
    test_loss: f64,
    #[serde(flatten)]
    scores: BTreeMap<String, f64>,
    samples: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    evaluation: Option<StoredEvaluation>,
    /// An evaluation of classes has a key of its own, because it has another form.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    per_class: Option<StoredEvaluation>,
}

impl From<TestRecord> for Fields {
    fn from(TestRecord(test): TestRecord) -> Self {
        let (evaluation, per_class) = match test.evaluation.as_ref().map(StoredEvaluation::from) {
            classes @ Some(StoredEvaluation::Classes { .. }) => (None, classes),
            outputs => (outputs, None),
        };
        Self {
            model: None,
            epoch: test.epoch,
            test_loss: test.loss,
            scores: prefixed(TEST, &test.scores),
            samples: test.samples,
            evaluation,
            per_class,
        }
    }
}

impl TryFrom<Fields> for TestRecord {
    type Error = String;

    fn try_from(test: Fields) -> Result<Self, String> {
        let scores = unprefixed(TEST, &test.scores)?;
        if test.evaluation.is_none() {
            require(TEST, &scores, Metric::Accuracy)?;
        }
        let evaluation = test.evaluation.or(test.per_class).map(Evaluation::try_from);
        Ok(Self(TestFigures {
            epoch: test.epoch,
            loss: test.test_loss,
            scores,
            samples: test.samples,
            evaluation: evaluation.transpose().map_err(|error| error.to_string())?,
        }))
    }
}
