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

/// Parses `NAME=NUMBER,NAME=NUMBER`. A name may contain both separators, and a repeated one keeps its last number.
fn named_numbers(text: &str) -> Option<Vec<(String, f64)>> {
    let (mut entries, mut pending) = (Vec::<(String, f64)>::new(), Vec::new());
    for piece in text.split(',') {
        pending.push(piece);
        let entry = pending.join(",");
        if let Some((name, number)) = entry.rsplit_once('=')
            && let Ok(number) = number.trim().parse()
        {
            let name = if entries.is_empty() {
                name
            } else {
                name.trim_start()
            };
            entries.retain(|(earlier, _)| earlier != name);
            entries.push((name.to_owned(), number));
            pending.clear();
        }
    }
    pending.is_empty().then_some(entries)
}

fn entry_texts(entries: &[(String, f64)]) -> impl Iterator<Item = String> {
    entries
        .iter()
        .map(|(name, number)| format!("{name}={number}"))
}

/// A value of `--min-recall`: the names of classes or labels, each with its recall.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct ClassRecalls(pub Vec<(String, f64)>);

impl ClassRecalls {
    /// Adds up the values of a repeated flag. An empty one takes back those before it.
    pub fn sum(values: &[Self]) -> Self {
        let mut all: Vec<(String, f64)> = Vec::new();
        for Self(own) in values {
            all.retain(|(earlier, _)| {
                !own.is_empty() && own.iter().all(|(name, _)| name != earlier)
            });
            all.extend_from_slice(own);
        }
        Self(all)
    }
}

impl FromStr for ClassRecalls {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let is_recall = |(_, recall): &(String, f64)| *recall > 0.0 && *recall <= 1.0;
        let entries = named_numbers(text).filter(|all| all.iter().all(is_recall));
        entries.map(Self).ok_or(
            "must give each class one recall above 0 and at most 1, such as crack=0.95,dent=0.9",
        )
    }
}

impl fmt::Display for ClassRecalls {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&Vec::from_iter(entry_texts(&self.0)).join(","))
    }
}

/// A value of `--required-score`.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct RequiredScores {
    /// The limit of the run's metric.
    pub overall: Option<f64>,
    /// The limit of the [metric](Self::metric_of_output) of each named class, label or target.
    pub outputs: Vec<(String, f64)>,
}

impl RequiredScores {
    /// Returns what a limit means for one output of a run with this `metric`.
    pub fn metric_of_output(task: Objective, metric: Metric) -> Metric {
        match task {
            Objective::Regression => metric,
            Objective::SingleLabel | Objective::MultiLabel => Metric::Recall,
        }
    }

    /// Describes a limit that no model of this `task` and `metric` can reach, if there is one.
    pub fn unreachable(&self, task: Objective, metric: Metric) -> Option<String> {
        let of_output = Self::metric_of_output(task, metric);
        let outputs = self.outputs.iter().map(|(_, limit)| (*limit, of_output));
        let mut all = self
            .overall
            .map(|limit| (limit, metric))
            .into_iter()
            .chain(outputs);
        let (limit, metric) = all.find(|(limit, metric)| *limit > metric.range()[1])?;
        let title = metric.title();
        Some(format!(
            "required-score {limit} cannot be reached, because the {title} is at most 1"
        ))
    }
}

impl FromStr for RequiredScores {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (first, rest) = text.split_once(',').unwrap_or((text, ""));
        let overall: Option<f64> = first.trim().parse().ok();
        let outputs = match overall {
            Some(_) if rest.is_empty() => Some(Vec::new()),
            Some(_) => named_numbers(rest.trim_start()),
            None => named_numbers(text),
        };
        let is_limit = |limit: &f64| *limit >= 0.0 && limit.is_finite();
        let outputs = outputs.filter(|all| {
            all.iter()
                .map(|(_, limit)| limit)
                .chain(&overall)
                .all(is_limit)
        });
        let wrong = "must be 0 or a positive number, and then one for each class that has its own, such as 0.9,crack=0.8";
        outputs
            .map(|outputs| Self { overall, outputs })
            .ok_or(wrong)
    }
}

impl fmt::Display for RequiredScores {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let overall = self.overall.iter().map(f64::to_string);
        formatter.write_str(&Vec::from_iter(overall.chain(entry_texts(&self.outputs))).join(","))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_may_contain_the_separators_and_keeps_its_last_number() {
        let recalls: ClassRecalls = "a=b=0.5,tench, Tinca=0.8, a=b=0.9".parse().unwrap();
        let expected = [("tench, Tinca", 0.8), ("a=b", 0.9)];
        assert_eq!(
            recalls.0,
            expected.map(|(name, recall)| (name.to_owned(), recall))
        );
        assert_eq!(recalls.to_string().parse(), Ok(recalls));
        for wrong in ["", "a", "a=0.9,b", "a=95", "a=0", "a=nan"] {
            assert!(wrong.parse::<ClassRecalls>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn the_overall_limit_comes_first_and_may_be_absent() {
        for text in ["0.9", "0.9,7=0.8", "crack=0.8,dent=1"] {
            assert_eq!(text.parse::<RequiredScores>().unwrap().to_string(), text);
        }
        for wrong in ["", "-1", "0.9,0.8", "crack=0.8,0.9", "crack=inf"] {
            assert!(wrong.parse::<RequiredScores>().is_err(), "{wrong}");
        }
    }
}
