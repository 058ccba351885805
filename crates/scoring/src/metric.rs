//! The metrics by name. Observers iterate over them, and need not know the objective.

use std::collections::BTreeMap;

use protocol::Objective;
use serde::{Deserialize, Serialize};

/// A metric of a model on a set of images. With several labels or targets, it is the unweighted mean over those for
/// which it is defined: scikit-learn's `macro` or `uniform_average`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Metric {
    Accuracy,
    Top5Accuracy,
    /// The mean recall of the classes that have images.
    BalancedAccuracy,
    /// The mean average precision. For one label, it is the average precision.
    Map,
    Auroc,
    Precision,
    Recall,
    F1,
    Mae,
    Rmse,
    R2,
    /// The fraction of the targets that lie in their 90 % prediction interval.
    Coverage,
}

impl Metric {
    /// Returns the metrics that a run of this objective records for each epoch, the headline metric first.
    pub const fn all_of(objective: Objective) -> &'static [Self] {
        match objective {
            Objective::SingleLabel => &[Self::Accuracy, Self::Top5Accuracy],
            Objective::MultiLabel => &[
                Self::Map,
                Self::Auroc,
                Self::Precision,
                Self::Recall,
                Self::F1,
            ],
            Objective::Regression => &[Self::Mae, Self::Rmse, Self::R2, Self::Coverage],
        }
    }

    pub const fn headline(objective: Objective) -> Self {
        Self::all_of(objective)[0]
    }

    pub fn from_key(key: &str) -> Option<Self> {
        let of_epochs = Objective::ALL.into_iter().flat_map(Self::all_of);
        let mut all = of_epochs.chain([&Self::BalancedAccuracy]);
        all.find(|metric| metric.key() == key).copied()
    }

    /// Returns the name in JSON, TensorBoard and Prometheus.
    pub const fn key(self) -> &'static str {
        self.names().0
    }

    /// Returns the name in a sentence.
    pub const fn title(self) -> &'static str {
        self.names().1
    }

    const fn names(self) -> (&'static str, &'static str) {
        match self {
            Self::Accuracy => ("accuracy", "accuracy"),
            Self::Top5Accuracy => ("top5_accuracy", "top-5 accuracy"),
            Self::BalancedAccuracy => ("balanced_accuracy", "balanced accuracy"),
            Self::Map => ("map", "mAP"),
            Self::Auroc => ("auroc", "AUROC"),
            Self::Precision => ("precision", "precision"),
            Self::Recall => ("recall", "recall"),
            Self::F1 => ("f1", "F1"),
            Self::Mae => ("mae", "MAE"),
            Self::Rmse => ("rmse", "RMSE"),
            Self::R2 => ("r2", "R²"),
            Self::Coverage => ("coverage", "interval coverage"),
        }
    }

    /// Returns the lowest and the highest possible value.
    pub const fn range(self) -> [f64; 2] {
        match self {
            Self::Mae | Self::Rmse => [0.0, f64::INFINITY],
            Self::R2 => [f64::NEG_INFINITY, 1.0],
            _ => [0.0, 1.0],
        }
    }

    /// Returns whether the metric runs from 0 to 1, so that it can be shown as a percentage.
    pub fn is_fraction(self) -> bool {
        self.range() == [0.0, 1.0]
    }

    pub const fn lower_is_better(self) -> bool {
        matches!(self, Self::Mae | Self::Rmse)
    }

    /// Returns a number that is lower for a better `value`.
    pub fn cost(self, value: f64) -> f64 {
        if self.lower_is_better() {
            value
        } else {
            -value
        }
    }
}

/// The values of some metrics, the headline metric first. A metric that is undefined or not finite is absent.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Scores(BTreeMap<Metric, f64>);

impl Scores {
    pub fn get(&self, metric: Metric) -> Option<f64> {
        self.0.get(&metric).copied()
    }

    /// Returns the value of the headline metric of the objective that these scores belong to.
    pub fn headline(&self) -> Option<f64> {
        let mut headlines = Objective::ALL.into_iter().map(Metric::headline);
        headlines.find_map(|metric| self.get(metric))
    }

    pub fn iter(&self) -> impl Iterator<Item = (Metric, f64)> + '_ {
        self.0.iter().map(|(metric, value)| (*metric, *value))
    }
}

impl FromIterator<(Metric, f64)> for Scores {
    fn from_iter<T: IntoIterator<Item = (Metric, f64)>>(scores: T) -> Self {
        let finite = scores.into_iter().filter(|(_, value)| value.is_finite());
        Self(finite.collect())
    }
}

impl<const N: usize> From<[(Metric, f64); N]> for Scores {
    fn from(scores: [(Metric, f64); N]) -> Self {
        scores.into_iter().collect()
    }
}
