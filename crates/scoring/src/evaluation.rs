//! The result of evaluating a model on a set of images. It has the same form for every objective.

use std::collections::BTreeMap;
use std::sync::Arc;

use protocol::{Objective, OutputStats, Targets};
use serde::{Deserialize, Serialize};

use crate::accuracy::Accuracy;
use crate::confusion::Confusion;
use crate::groups::ImageGroups;
use crate::metric::{Metric, Scores};
use crate::ranking::ClassRanking;

/// The value of a metric, with its uncertainty and what to compare it with.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Estimate {
    pub value: f64,
    /// The 95 % confidence interval: Wilson's for an accuracy, and otherwise that of a bootstrap. It allows for groups.
    pub interval: Option<[f64; 2]>,
    /// The value for a model that ignores the image, and knows only the frequencies or the mean of the targets.
    pub baseline: Option<f64>,
}

impl From<f64> for Estimate {
    fn from(value: f64) -> Self {
        Self {
            value,
            interval: None,
            baseline: None,
        }
    }
}

/// The metrics that are defined, the headline metric first.
pub type Estimates = BTreeMap<Metric, Estimate>;

#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct Evaluation {
    /// The number of images, which is 0 if it is not known.
    pub samples: u64,
    /// The metrics of the whole model. Those that each output has too are the means over the outputs.
    pub metrics: Estimates,
    /// The results of each class, label or target.
    pub outputs: Vec<OutputEvaluation>,
    /// The wrongly predicted images with the highest loss, the worst first.
    pub mistakes: Vec<Mistake>,
    /// The confusion matrix, if each image has one class. The metrics of each class follow from it.
    #[serde(skip)]
    pub confusion: Option<Confusion>,
    /// For an accuracy on images that share groups, the number of independent images that would tell as much.
    #[serde(skip)]
    pub effective_samples: Option<f64>,
    /// For classes, how well their probabilities rank the images. It is empty if the logits were too many to collect.
    #[serde(skip)]
    pub rankings: Vec<ClassRanking>,
    /// The thresholds of classes and their effect. The confusion matrix is that with the thresholds.
    #[serde(skip)]
    pub operating_points: Vec<OperatingPoint>,
    /// What [`bootstrap`](Self::bootstrap) needs, until it has run.
    #[serde(skip)]
    pub pending: Option<Arc<PendingIntervals>>,
}

/// The evaluation of one class, label or numeric target.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct OutputEvaluation {
    #[serde(flatten)]
    pub stats: OutputStats,
    /// The number of images whose target is known.
    pub known: u64,
    /// For a class or a label, the number of images that have it: scikit-learn's support.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub positives: Option<u64>,
    pub metrics: Estimates,
    /// For a plot of a numeric target, the true and the predicted values of some images.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub points: Vec<[f32; 2]>,
}

/// What the threshold of a class achieves and costs on a set of images.
/// Each pair has the figure with the model's thresholds, and then without any.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct OperatingPoint {
    pub class: u32,
    pub threshold: f64,
    pub recall: [Option<Estimate>; 2],
    pub precision: [Option<Estimate>; 2],
    pub accuracy: [Option<Estimate>; 2],
    /// The false positive rate: the share of the images of other classes that are predicted as this one.
    #[serde(default)]
    pub false_alarm_rate: Option<f64>,
    /// The ROC curve, as `[false positive rate, recall]` at descending thresholds. It ignores the other classes' thresholds.
    #[serde(default)]
    pub curve: Vec<[f32; 2]>,
}

/// An image's true class, or its worst-predicted label or target.
#[derive(Debug, Clone, Copy, PartialEq, Default, Serialize, Deserialize)]
pub struct Mistake {
    pub sample: u32,
    pub output: u32,
    pub truth: f32,
    /// The probability of the class or label, or the predicted number.
    pub predicted: f64,
    pub loss: f64,
    /// The class that was predicted in place of the true one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub confused_with: Option<u32>,
}

/// Where the thresholds or prediction intervals of an evaluation come from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Tuning {
    Now,
    /// They were tuned before, on images that include these.
    OnTheseImages,
    OnOtherImages,
}

/// A copy of the predictions behind an evaluation, from which [`Evaluation::bootstrap`] computes its intervals.
#[derive(Debug, Clone, PartialEq)]
pub struct PendingIntervals {
    pub(crate) objective: Objective,
    pub(crate) samples: Vec<(u32, Targets)>,
    pub(crate) outputs: Vec<f32>,
    pub(crate) stats: Vec<OutputStats>,
    pub(crate) tuning: Tuning,
    pub(crate) groups: ImageGroups,
}

impl Evaluation {
    /// Returns what can be said from `scores` alone, which is all that a run of an older version has stored.
    pub fn from_scores(scores: &Scores, samples: u64) -> Self {
        let estimate = |(metric, value): (Metric, f64)| {
            let counted = Accuracy::from_fraction(value, samples);
            // The size of a set may include corrupt images, which the accuracy leaves out.
            let is_counted = samples > 0 && (counted.fraction() - value).abs() < 1e-9;
            let estimate = Estimate {
                interval: (metric == Metric::Accuracy && is_counted).then(|| counted.interval()),
                ..value.into()
            };
            (metric, estimate)
        };
        Self {
            samples,
            metrics: scores.iter().map(estimate).collect(),
            ..Self::default()
        }
    }

    pub fn headline(&self) -> Option<(Metric, &Estimate)> {
        let (metric, estimate) = self.metrics.first_key_value()?;
        Some((*metric, estimate))
    }

    pub fn value(&self, metric: Metric) -> Option<f64> {
        Some(self.metrics.get(&metric)?.value)
    }

    /// Returns the metrics that are worth a place beside the headline metric.
    pub fn further_metrics(&self) -> impl Iterator<Item = (Metric, &Estimate)> {
        let metrics = self.metrics.iter().skip(1);
        let metrics = metrics.map(|(metric, estimate)| (*metric, estimate));
        metrics.filter(|(metric, _)| match metric {
            Metric::Precision | Metric::Recall => false,
            Metric::Top5Accuracy => self.outputs.len() > 5,
            Metric::BalancedAccuracy => self.is_unbalanced(),
            _ => true,
        })
    }

    pub fn is_unbalanced(&self) -> bool {
        let accuracy = self.confusion.as_ref().map(Confusion::accuracy);
        accuracy.is_some_and(|accuracy| accuracy.unbalanced().is_some())
    }

    /// Returns the mean of a metric over the classes or labels, weighted by their support.
    pub fn weighted_mean(&self, metric: Metric) -> f64 {
        let (mut sum, mut total) = (0.0, 0.0);
        for output in &self.outputs {
            if let Some((estimate, support)) = output.metrics.get(&metric).zip(output.positives) {
                sum += support as f64 * estimate.value;
                total += support as f64;
            }
        }
        sum / total
    }

    /// Returns the values that a run records for each epoch: those of [`Metric::all_of`] its objective.
    pub fn scores(&self) -> Scores {
        let objectives = Objective::ALL.into_iter().map(Metric::all_of);
        let own = objectives.filter(|metrics| self.metrics.contains_key(&metrics[0]));
        let score = |metric: &Metric| Some((*metric, self.value(*metric)?));
        own.flatten().filter_map(score).collect()
    }

    /// Returns the thresholds or prediction intervals to store with the weights. Classes have none, except at an operating point.
    pub fn output_stats(&self) -> Vec<OutputStats> {
        if !self.operating_points.is_empty() {
            let points = self.operating_points.iter();
            return class_stats(
                points.map(|point| (point.class, point.threshold)),
                self.outputs.len(),
            );
        }
        let outputs = self.outputs.iter().filter(|_| self.confusion.is_none());
        outputs.map(|output| output.stats).collect()
    }
}

/// Returns what single-label weights store for so many `classes`, of which some have `thresholds`.
pub(crate) fn class_stats(
    thresholds: impl Iterator<Item = (u32, f64)>,
    classes: usize,
) -> Vec<OutputStats> {
    let mut stats = Vec::new();
    for (class, threshold) in thresholds {
        stats.resize(classes, OutputStats::default());
        if let Some(own) = stats.get_mut(class as usize) {
            own.threshold = Some(threshold);
        }
    }
    stats
}
