//! The values of the settings that say which mistakes matter.

use std::fmt;
use std::str::FromStr;

use clap::ValueEnum;
use declaration::display_as_word;
use scoring::{Metric, Objective};

/// A value of `--metric`. The names are those of scikit-learn.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
#[value(rename_all = "snake_case")]
pub enum Criterion {
    /// The validation loss
    Loss,
    /// Single-label: the share of correct predictions
    Accuracy,
    /// Single-label: the mean recall of the classes
    BalancedAccuracy,
    /// The mean F1 of the classes or labels
    F1Macro,
    /// The mean one-vs-rest ROC AUC of the classes or labels
    #[value(alias = "roc_auc_ovr")]
    RocAuc,
    /// Multi-label: the mean average precision
    AveragePrecision,
    /// Regression: MAE
    MeanAbsoluteError,
    /// Regression: RMSE
    RootMeanSquaredError,
    /// Regression: the coefficient of determination
    R2,
}

display_as_word!(Criterion);

impl Criterion {
    /// Returns `None` for the loss.
    pub fn metric(self) -> Option<Metric> {
        Some(match self {
            Self::Loss => return None,
            Self::Accuracy => Metric::Accuracy,
            Self::BalancedAccuracy => Metric::BalancedAccuracy,
            Self::F1Macro => Metric::F1,
            Self::RocAuc => Metric::Auroc,
            Self::AveragePrecision => Metric::Map,
            Self::MeanAbsoluteError => Metric::Mae,
            Self::RootMeanSquaredError => Metric::Rmse,
            Self::R2 => Metric::R2,
        })
    }

    pub(crate) fn names_for(task: Objective) -> String {
        let suited = Self::value_variants().iter().filter(|own| own.suits(task));
        Vec::from_iter(suited.map(Self::to_string)).join(", ")
    }

    pub(crate) fn suits(self, task: Objective) -> bool {
        match self {
            Self::Loss => true,
            Self::Accuracy | Self::BalancedAccuracy => task == Objective::SingleLabel,
            Self::F1Macro | Self::RocAuc => task != Objective::Regression,
            Self::AveragePrecision => task == Objective::MultiLabel,
            Self::MeanAbsoluteError | Self::RootMeanSquaredError | Self::R2 => {
                task == Objective::Regression
            }
        }
    }
}

/// A value of `--min-recall`.
#[derive(Debug, Clone, PartialEq)]
pub struct ClassRecall {
    pub name: String,
    pub recall: f64,
}

impl FromStr for ClassRecall {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parsed = text.rsplit_once('=').and_then(|(name, recall)| {
            let recall = recall
                .trim()
                .parse()
                .ok()
                .filter(|recall| *recall > 0.0 && *recall <= 1.0)?;
            Some(Self {
                name: name.to_owned(),
                recall,
            })
        });
        parsed.ok_or_else(|| {
            "must be a class and a recall above 0 and at most 1, such as defect=0.95".to_owned()
        })
    }
}

impl fmt::Display for ClassRecall {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}={}", self.name, self.recall)
    }
}

impl crate::RunConfig {
    /// Returns the metric that chooses the best epoch and the winner, unless the loss does.
    pub fn chosen_metric(&self) -> Option<Metric> {
        self.metric?.metric()
    }

    /// Returns the metric to which `--required-score` applies.
    pub fn required_metric(&self) -> Metric {
        self.chosen_metric()
            .unwrap_or(Metric::headline(self.layout.objective()))
    }
}
