//! `verdicts.jsonl`: whether the models of a run have met `--required-score` and `--baseline`, the oldest verdict first.

use scoring::Metric;
use serde::{Deserialize, Serialize};

use crate::{Checksum, RunStore, StoreError, StoredRun, VERDICTS, json_lines};

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Verdict {
    pub passed: bool,
    /// The name of the file that was scored.
    pub file: String,
    /// A description of the images, such as `59 test images`.
    pub images: String,
    pub checks: Vec<Check>,
}

/// One limit, and the model's figure for it. An undefined figure is absent, and fails.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Check {
    pub passed: bool,
    pub metric: Metric,
    /// The class, label or target, unless the figure is that of the whole model.
    pub name: Option<String>,
    pub value: Option<f64>,
    pub required: Option<f64>,
    /// The model whose figure is the limit, if there is one.
    pub baseline: Option<String>,
    /// The paired 95 % confidence interval of the difference from the baseline.
    pub interval: Option<[f64; 2]>,
}

impl Check {
    pub fn new(metric: Metric, value: Option<f64>, required: f64) -> Self {
        let [value, required] =
            [value, Some(required)].map(|own| own.filter(|own| own.is_finite()));
        Self {
            passed: (value.zip(required))
                .is_some_and(|(own, limit)| metric.cost(own) <= metric.cost(limit)),
            metric,
            name: None,
            value,
            required,
            baseline: None,
            interval: None,
        }
    }
}

impl Verdict {
    pub fn new(file: String, images: String, checks: Vec<Check>) -> Self {
        Self {
            passed: checks.iter().all(|check| check.passed),
            file,
            images,
            checks,
        }
    }

    pub fn word(&self) -> &'static str {
        if self.passed { "passed" } else { "failed" }
    }
}

#[derive(Serialize, Deserialize)]
struct Line {
    /// The [id](StoredRun::model_id) of the model that the run had then.
    model: String,
    #[serde(flatten)]
    verdict: Verdict,
}

impl StoredRun {
    /// Identifies the model with which the run predicts, with its members and its thresholds.
    pub fn model_id(&self) -> String {
        let parts = ["validation_loss", "ensemble", "temperature", "outputs"]
            .map(|key| self.model_metadata(key));
        Checksum::of(serde_json::json!(parts).to_string().as_bytes()).xxh3
    }

    /// Returns the verdicts on the run's present model, the oldest first. A damaged line is left out.
    pub fn verdicts(&self) -> Vec<Verdict> {
        let Ok(Some(text)) = self.file(VERDICTS) else {
            return Vec::new();
        };
        let (model, lines) = (self.model_id(), text.split(|byte| *byte == b'\n'));
        let lines = lines.filter_map(|line| serde_json::from_slice::<Line>(line).ok());
        lines
            .filter(|line| line.model == model)
            .map(|line| line.verdict)
            .collect()
    }
}

impl RunStore {
    /// Adds a `verdict` on the model with this [id](StoredRun::model_id).
    pub fn add_verdict(&self, model: String, verdict: Verdict) -> Result<(), StoreError> {
        let path = self.root.join(VERDICTS);
        let mut text = crate::read_if_there(&path)?.unwrap_or_default();
        text.extend(json_lines([Line { model, verdict }]).map_err(StoreError::write(&path))?);
        self.write(VERDICTS, &text)
    }
}
