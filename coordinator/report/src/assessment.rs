//! The accuracy of a run's best weights, and the reasons not to take it at face value.

use std::iter::zip;

use coordinator_core::event::{Breakdown, Confusion};
use coordinator_core::words::{count, few};
use rundir::{StoreError, StoredRun};
use scoring::{Estimate, Estimates, Metric, Objective};

use crate::accuracy::{Accuracy, Balance};
use crate::duplicates::{Leaks, RunFiles};
use crate::{advice, figures};

/// The smallest gap between validation and test accuracy that is pointed out. On large sets, smaller ones are
/// significant too, but change no decision.
const MIN_GAP: f64 = 0.02;
/// With fewer validation images than this, a [`HIGH`] accuracy may be luck.
const FEW_IMAGES: u64 = 30;
const HIGH: f64 = 0.8;

/// What the figures of a run with `--refit` describe.
pub const REFITTED: &str = "the validation figures are those of the probe on the training images alone; the saved \
    weights, and any test figures, are those of its refit on the validation images too";

/// The metrics of the best weights for a list of runs, as far as the run directory has them.
#[derive(Debug, Clone, PartialEq)]
pub struct BestMetrics {
    pub objective: Objective,
    pub validation: Estimates,
    pub test: Estimates,
    pub balance: Option<Balance>,
}

#[derive(Debug, Clone, PartialEq, Default)]
pub struct Assessment {
    pub validation: Accuracy,
    pub test: Option<Accuracy>,
    /// The classes that have validation images but are the prediction for none.
    pub never_predicted: Vec<String>,
    pub leaks: Leaks,
    pub detection: Detection,
    /// Whether the best weights were fitted to the validation images after these had been evaluated.
    pub is_refitted: bool,
    /// What to try next if the accuracy is near chance.
    pub next_step: &'static str,
}

/// Whether the best weights can mark images as unknown.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum Detection {
    #[default]
    On,
    /// These classes have no centroid.
    Except(Vec<String>),
    TooFewImages,
    /// The weights have no centroids although the validation set suffices.
    NoCentroids,
}

/// Returns the objective that the settings of a run name.
pub fn objective(run: &StoredRun) -> Objective {
    let settings: toml::Table = toml::from_str(&run.settings).unwrap_or_default();
    let task = settings.get("task").and_then(toml::Value::as_str);
    task.and_then(Objective::named).unwrap_or_default()
}

impl BestMetrics {
    /// Reads the metrics, leaving out those of a damaged file. Its cost does not depend on the size of the data set.
    pub fn read(run: &StoredRun) -> Self {
        let (objective, best) = (objective(run), run.record.best());
        let breakdown = best.and_then(|best| run.breakdown(best.epoch).ok().flatten());
        let counted = breakdown
            .as_ref()
            .and_then(Breakdown::confusion)
            .map(figures::accuracy)
            .filter(|counted| counted.total > 0);
        let metric = Metric::headline(objective);
        let estimate = |value, counted: Option<Accuracy>| {
            let estimate = Estimate {
                value,
                interval: counted.as_ref().map(Accuracy::interval),
                baseline: counted.and_then(|counted| Some(counted.unbalanced()?.majority_baseline)),
            };
            Estimates::from([(metric, estimate)])
        };
        let validation = match breakdown {
            Some(Breakdown::Outputs(evaluation)) => Some(evaluation.metrics),
            _ => best.and_then(|best| Some(estimate(best.scores.get(metric)?, counted))),
        };
        let test = run.test().unwrap_or_default();
        let test = test.and_then(|test| match Accuracy::of_test(&test) {
            Some(counted) => Some(estimate(counted.fraction(), Some(counted))),
            None => Some(test.evaluation?.metrics),
        });
        Self {
            objective,
            validation: validation.unwrap_or_default(),
            test: test.unwrap_or_default(),
            balance: counted.and_then(|counted| counted.balance),
        }
    }
}

impl Assessment {
    /// Assesses the best weights. Returns `None` if the run has none, or no confusion matrix for them.
    pub fn read(run: &StoredRun) -> Result<Option<Self>, StoreError> {
        let best = run.best_breakdown()?.filter(|best| best.samples() > 0);
        let (Some(Breakdown::Classes(confusion)), Some(split)) = (best, run.split()?) else {
            return Ok(None);
        };
        Ok(Some(Self {
            validation: figures::accuracy(&confusion),
            test: run.test()?.as_ref().and_then(Accuracy::of_test),
            never_predicted: figures::never_predicted(&split.classes, &confusion),
            leaks: RunFiles::read(run, &split)?.leaks,
            detection: Detection::of(run.centroids(), &split.classes, &confusion),
            is_refitted: run.is_refitted(),
            next_step: advice::next_step(run),
        }))
    }

    /// Says which model the figures describe, if the validation figures are not those of the best weights.
    pub fn refit_note(&self) -> Option<String> {
        self.is_refitted.then(|| REFITTED.to_owned())
    }

    /// Returns one line on why the accuracy may look better than it is, or that it is near chance, if either holds.
    pub fn warning(&self) -> Option<String> {
        let of_test = self.test.map(|test| self.leaks.describe(1, test.total));
        let mut lines = Vec::new();
        for (set, reasons) in [
            ("validation", self.doubts_about_validation()),
            ("test", of_test.unwrap_or_default()),
        ] {
            if !reasons.is_empty() {
                let reasons = reasons.join("; ");
                lines.push(format!("the {set} accuracy may look too good: {reasons}"));
            }
        }
        lines.extend(self.near_chance());
        (!lines.is_empty()).then(|| lines.join("; "))
    }

    /// Says what to try if chance lies within the confidence interval of the balanced validation accuracy. A high one
    /// on too few images has its own warning.
    fn near_chance(&self) -> Option<String> {
        let balance = self.validation.balance?;
        let [low, _] =
            Accuracy::from_fraction(balance.balanced_accuracy, self.validation.total).interval();
        let name = if balance.is_unbalanced {
            "balanced accuracy"
        } else {
            "accuracy"
        };
        (balance.chance < 1.0 && low <= balance.chance && balance.balanced_accuracy < HIGH).then(
            || {
                format!(
                    "the validation {name} is not clearly above chance ({:.1} %): {}",
                    100.0 * balance.chance,
                    self.next_step
                )
            },
        )
    }

    fn doubts_about_validation(&self) -> Vec<String> {
        let (validation, accuracy) = (&self.validation, self.validation.fraction());
        let mut reasons = Vec::new();
        if let Some(test) = &self.test
            && validation.is_significantly_above(test)
            && accuracy - test.fraction() >= MIN_GAP
        {
            reasons.push(format!(
                "it is {:.1} points above the test accuracy, more than chance explains, so its images probably \
                 resemble the training images more than new ones do",
                100.0 * (accuracy - test.fraction())
            ));
        }
        reasons.extend(self.leaks.describe(0, validation.total));
        let balance = validation.unbalanced();
        if accuracy >= 0.5 && balance.is_some_and(|of| accuracy <= of.majority_baseline) {
            reasons.push("always predicting the largest class does as well".to_owned());
        }
        if validation.total < FEW_IMAGES && accuracy >= HIGH {
            reasons.push(format!(
                "it rests on only {}, so the true accuracy may be as low as {:.0} %",
                count(validation.total as usize, "image"),
                100.0 * validation.interval()[0]
            ));
        }
        reasons
    }

    /// Says where the detection of unknown images is off, and why.
    pub fn unknown_note(&self) -> Option<String> {
        Some(match &self.detection {
            Detection::On => return None,
            Detection::Except(classes) => format!(
                "not detected among the images predicted as {}, for lack of validation images",
                few(classes)
            ),
            Detection::TooFewImages => "not detected, because no class has two validation images".to_owned(),
            Detection::NoCentroids => {
                "not detected, because the weights have no class centroids, whose size is limited to 2 MiB".to_owned()
            }
        })
    }
}

impl Detection {
    fn of(centroids: Option<Vec<u8>>, classes: &[String], validation: &Confusion) -> Self {
        let Some(centroids) = centroids else {
            let counts = figures::class_counts(validation);
            return match counts.iter().any(|[support, ..]| *support > 1) {
                true => Self::NoCentroids,
                false => Self::TooFewImages,
            };
        };
        let rows = centroids.chunks((centroids.len() / classes.len().max(1)).max(1));
        let lacking = zip(classes, rows).filter(|(_, row)| row.iter().all(|value| *value == 0));
        match Vec::from_iter(lacking.map(|(class, _)| class.clone())) {
            lacking if lacking.is_empty() => Self::On,
            lacking => Self::Except(lacking),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn warning(
        validation: &[(u64, u64)],
        test: Option<(u64, u64)>,
        duplicates: [usize; 2],
    ) -> Option<String> {
        let mut assessment = Assessment {
            validation: Accuracy::from_classes(validation),
            test: test.map(|test| Accuracy::from_classes(&[test])),
            ..Assessment::default()
        };
        assessment.leaks.duplicates = duplicates;
        assessment.warning()
    }

    #[test]
    fn each_reason_is_named() {
        #[rustfmt::skip]
        let cases = [
            (warning(&[(149, 162)], Some((1814, 2485)), [0, 0]), "validation accuracy may look too good: it is 19.0 points above the test"),
            (warning(&[(90, 100)], None, [12, 0]), "validation accuracy may look too good: 12 of its 100 images are copies of training images"),
            (warning(&[(90, 100)], Some((45, 50)), [0, 1]), "test accuracy may look too good: 1 of its 50 images is a copy"),
            (warning(&[(8, 8)], None, [0, 0]), "only 8 images, so the true accuracy may be as low as 68 %"),
            (warning(&[(90, 90), (0, 10)], None, [0, 0]), "always predicting the largest class"),
            (warning(&[(28, 50), (27, 50)], None, [0, 0]), "validation accuracy is not clearly above chance (50.0 %)"),
            (warning(&[(88, 90), (1, 10)], None, [0, 0]), "validation balanced accuracy is not clearly above chance"),
        ];
        for (found, expected) in cases {
            let line = found.expect(expected);
            assert!(line.contains(expected), "{line}");
        }
    }

    #[test]
    fn ordinary_results_have_no_warning() {
        for (validation, test) in [
            (&[(92, 100)][..], Some((88, 100))),
            (&[(73, 100)], Some((92, 100))),
            (&[(92_000, 100_000)], Some((91_000, 100_000))),
            (&[(2, 8)], None),
            (&[(90, 90), (8, 10)], None),
            (&[(35, 50), (33, 50)], None),
        ] {
            assert_eq!(warning(validation, test, [0, 0]), None, "{validation:?}");
        }
    }

    #[test]
    fn a_detection_that_is_off_has_its_cause() {
        let classes = ["a", "b"].map(str::to_owned);
        let of = |centroids: Option<[u8; 4]>, images| {
            let validation = Confusion::recorded(2, [(0, 0, images)], Vec::new()).unwrap();
            Detection::of(centroids.map(Vec::from), &classes, &validation)
        };
        assert_eq!(of(Some([1, 0, 0, 1]), 2), Detection::On);
        assert_eq!(
            of(Some([1, 0, 0, 0]), 2),
            Detection::Except(vec!["b".to_owned()])
        );
        assert_eq!(of(None, 1), Detection::TooFewImages);
        assert_eq!(of(None, 2), Detection::NoCentroids);
    }
}
