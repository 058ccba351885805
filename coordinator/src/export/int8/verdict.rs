//! Judges quantised models by their outputs for the validation images. Their latency is shown, but decides nothing.

use coordinator_core::words::count;
use report::scores::{format_value, percent};
use rundir::trade_off::{Latency, MeasuredModel};
use scoring::{Metric, Truth};

use super::drift::Drift;
use super::{Int8Mode, VALIDATION_IMAGES};
use crate::output::table;

/// The largest accepted loss of accuracy or of mean average precision.
const TOLERANCE: f64 = 0.01;
/// The largest accepted growth of any regression target's error, as a share of it.
const RELATIVE_TOLERANCE: f64 = 0.02;
/// A small validation set lets a damaged model pass the tolerance by chance, but it shows the deviation of its outputs
/// reliably. Above this one, the next mode is tried.
const MAX_DEVIATION: f64 = 0.15;
/// A smaller ratio of latencies may be noise.
const SLOWER: f64 = 1.1;

pub(super) struct Measured {
    /// A row for each validation image.
    pub(super) outputs: Vec<f32>,
    pub(super) bytes: u64,
    /// The median time of one image.
    pub(super) seconds: f64,
}

struct Row {
    name: String,
    value: f64,
    interval: Option<[f64; 2]>,
    drift: Drift,
    bytes: u64,
    seconds: f64,
}

/// The figures of the float model and of each mode that was tried. Its methods judge the last one.
pub(crate) struct Verdict {
    metric: Metric,
    images: usize,
    processor: String,
    float: Row,
    tried: Vec<Row>,
}

impl Row {
    fn new(name: String, truth: Truth<'_>, float: &Measured, own: &Measured) -> Self {
        let is_finite = own.outputs.iter().all(|output| output.is_finite());
        Self {
            name,
            value: if is_finite {
                truth.headline(&own.outputs)
            } else {
                f64::NAN
            },
            interval: is_finite
                .then(|| truth.headline_interval(&own.outputs))
                .flatten(),
            drift: Drift::new(truth, &float.outputs, &own.outputs),
            bytes: own.bytes,
            seconds: own.seconds,
        }
    }
}

impl Verdict {
    pub(super) fn new(
        truth: Truth<'_>,
        float: &Measured,
        processor: String,
    ) -> Result<Self, String> {
        let metric = Metric::headline(truth.objective);
        let float = Row::new("float32".to_owned(), truth, float, float);
        if !float.value.is_finite() {
            return Err(format!(
                "--int8 cannot be measured: the model has no {} on its validation images; train with more of them",
                metric.title()
            ));
        }
        Ok(Self {
            metric,
            images: truth.labels.len(),
            processor,
            float,
            tried: Vec::new(),
        })
    }

    pub(super) fn add(
        &mut self,
        mode: Int8Mode,
        truth: Truth<'_>,
        float: &Measured,
        own: &Measured,
    ) {
        self.tried.push(Row::new(
            format!("int8, {}", settings::word(&mode)),
            truth,
            float,
            own,
        ));
    }

    fn last(&self) -> &Row {
        self.tried.last().unwrap_or(&self.float)
    }

    pub(super) fn drift(&self) -> &Drift {
        &self.last().drift
    }

    pub(super) fn is_faithful(&self) -> bool {
        self.loss().is_none() && self.drift().deviation() <= MAX_DEVIATION
    }

    /// Describes the loss of the headline metric, if that exceeds the tolerance.
    pub(crate) fn loss(&self) -> Option<String> {
        let (before, after) = (self.float.value, self.last().value);
        let growth = self.drift().error_growth();
        let (is_within, excess) = match self.metric.lower_is_better() {
            true => (
                after.is_finite() && growth <= RELATIVE_TOLERANCE,
                format!(
                    "and adds {} to a target's error, beyond the tolerance of {} %",
                    percent(growth),
                    100.0 * RELATIVE_TOLERANCE
                ),
            ),
            // Rounding must not reject exactly one image in a hundred.
            false => (
                before - after <= TOLERANCE + 1e-9,
                format!("beyond the tolerance of {} point", 100.0 * TOLERANCE),
            ),
        };
        let [before, after] = [before, after].map(|value| format_value(self.metric, value));
        let (metric, images) = (self.metric.title(), count(self.images, "validation image"));
        (!is_within).then(|| {
            format!("int8 takes the {metric} from {before} to {after} on {images}, {excess}")
        })
    }

    /// Returns the figures of all models for the run's report.
    pub(crate) fn measurements(&self) -> Vec<MeasuredModel> {
        let sample =
            (self.images == VALIDATION_IMAGES).then(|| format!(", on {} images", self.images));
        let measured = |row: &Row| MeasuredModel {
            name: format!(
                "export: {}{}",
                row.name,
                sample.as_deref().unwrap_or_default()
            ),
            metric: row.value,
            interval: row.interval,
            test: None,
            bytes: row.bytes,
            latency: Latency {
                seconds: row.seconds,
                processor: self.processor.clone(),
                runtime: "ONNX Runtime".to_owned(),
            },
        };
        [&self.float]
            .into_iter()
            .chain(&self.tried)
            .map(measured)
            .collect()
    }

    /// Returns a table of all models, and the remarks about the last one.
    pub(crate) fn describe(&self) -> String {
        let heading = ["model", self.metric.title(), "deviation", "MB", "ms"].map(str::to_owned);
        let rows = [&self.float].into_iter().chain(&self.tried).map(|row| {
            vec![
                row.name.clone(),
                format_value(self.metric, row.value),
                percent(row.drift.deviation()),
                format!("{:.1}", row.bytes as f64 / 1e6),
                format!("{:.1}", 1e3 * row.seconds),
            ]
        });
        let mut text = table(
            &Vec::from_iter([heading.to_vec()].into_iter().chain(rows)),
            1,
        );
        text += &format!(
            "Measured on {} in ONNX Runtime. The time is that of one preprocessed image on one thread of {}.\n\
             The deviation is the error of the outputs, relative to their spread; above {} %, a safer mode is preferred.\n",
            count(self.images, "validation image"),
            self.processor,
            100.0 * MAX_DEVIATION
        );
        if self.drift().deviation() > MAX_DEVIATION {
            text += "The deviation is large, so the model may lose more on other images.\n";
        }
        if self.last().seconds > SLOWER * self.float.seconds {
            text += "On this processor, int8 is slower than float32.\n";
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use scoring::{Objective, Targets, moments};

    use super::*;

    fn judge(truth: Truth<'_>, float: Vec<f32>, own: Vec<f32>, seconds: f64) -> Verdict {
        let float = Measured {
            outputs: float,
            bytes: 4,
            seconds: 1.0,
        };
        let mut verdict = Verdict::new(truth, &float, "a CPU".to_owned()).unwrap();
        verdict.add(
            Int8Mode::Full,
            truth,
            &float,
            &Measured {
                outputs: own,
                bytes: 1,
                seconds,
            },
        );
        verdict
    }

    #[test]
    fn a_mode_must_keep_the_accuracy_and_the_outputs_whatever_its_speed() {
        let truth = Truth {
            objective: Objective::SingleLabel,
            labels: &[0; 100],
            targets: &[],
            stats: &[],
        };
        let shifted = |by: f32| {
            Vec::from_iter((0..100_u8).flat_map(|image| [f32::from(image) + 0.5 + by, 0.0]))
        };
        let verdict = |by, seconds| judge(truth, shifted(0.0), shifted(by), seconds);

        assert!(verdict(-1.0, 2.0).is_faithful());
        assert!(verdict(-1.0, 2.0).describe().contains("slower"));
        assert!(!verdict(-1.0, 0.5).describe().contains("slower"));
        assert!(
            verdict(-2.0, 0.5)
                .loss()
                .unwrap()
                .contains("from 100.00 % to 98.00 %")
        );
        assert!(verdict(f32::NAN, 0.5).loss().is_some());
        let lucky = verdict(20.0, 0.5);
        assert!(lucky.loss().is_none() && !lucky.is_faithful());
        assert!(lucky.describe().contains("is large"));
    }

    #[test]
    fn a_target_in_large_units_does_not_hide_the_loss_of_another() {
        let targets = [0.0, 1.0].map(|value| Targets::from_iter([(0, 1e4 * value), (1, value)]));
        let stats = moments(targets.iter(), 2);
        let truth = Truth {
            objective: Objective::Regression,
            labels: &[0; 2],
            targets: &targets,
            stats: &stats,
        };
        let outputs = |error: f32| vec![1e3, error, 9e3, 1.0 + error];
        let loses = |error| {
            judge(truth, outputs(0.1), outputs(error), 1.0)
                .loss()
                .is_some()
        };
        assert_eq!(
            [0.05, 0.101, 0.103, f32::NAN].map(loses),
            [false, false, true, true]
        );
    }
}
