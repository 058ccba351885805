//! The accuracy of a run's best weights, and the reasons not to take it at face value.

use coordinator_core::event::Confusion;
use coordinator_core::words::{count, few};
use rundir::{StoreError, StoredRun};

use crate::accuracy::Accuracy;
use crate::duplicates::RunFiles;
use crate::figures;

/// The smallest gap between validation and test accuracy that is pointed out. On large sets, smaller ones are
/// significant too, but change no decision.
const MIN_GAP: f64 = 0.02;
/// With fewer validation images than this, a [`HIGH`] accuracy may be luck.
const FEW_IMAGES: u64 = 30;
const HIGH: f64 = 0.8;

/// What the figures of a run with `--refit` describe.
pub const REFITTED: &str = "the validation figures are those of the probe on the training images alone; the saved \
    weights, and any test figures, are those of its refit on the validation images too";

/// The accuracies of the best weights, as far as the run directory has them.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct Accuracies {
    pub validation: Option<Accuracy>,
    pub test: Option<Accuracy>,
}

#[derive(Debug, Clone, PartialEq)]
pub struct Assessment {
    pub validation: Accuracy,
    pub test: Option<Accuracy>,
    /// The classes that have validation images but are the prediction for none.
    pub never_predicted: Vec<String>,
    /// The numbers of validation images and of test images that are exact copies of training images.
    pub duplicates: [usize; 2],
    /// The numbers of validation images and of test images that have trained the initial weights.
    pub trained_before: [usize; 2],
    /// Whether an earlier run with some of these classes trained the initial weights on images that are not known.
    pub is_untraced: bool,
    pub detection: Detection,
    /// Whether the best weights were fitted to the validation images after these had been evaluated.
    pub is_refitted: bool,
}

/// Whether the best weights can mark images as unknown.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Detection {
    On,
    /// These classes have no centroid.
    Except(Vec<String>),
    TooFewImages,
    /// The weights have no centroids although the validation set suffices.
    NoCentroids,
}

impl Accuracies {
    /// Reads the accuracies. Its cost does not depend on the size of the data set.
    pub fn read(run: &StoredRun) -> Result<Self, StoreError> {
        Ok(Self {
            validation: best_confusion(run)?.as_ref().map(figures::accuracy),
            test: test(run)?,
        })
    }
}

/// Returns the validation confusion matrix of the best epoch, which the runs of early versions lack.
fn best_confusion(run: &StoredRun) -> Result<Option<Confusion>, StoreError> {
    let best = run.record.best_epoch();
    let confusion = best.map_or(Ok(None), |epoch| run.confusion(epoch))?;
    Ok(confusion.filter(|confusion| confusion.samples() > 0))
}

fn test(run: &StoredRun) -> Result<Option<Accuracy>, StoreError> {
    Ok(run
        .test()?
        .map(|test| Accuracy::from_fraction(test.accuracy, test.samples)))
}

impl Assessment {
    /// Assesses the best weights. Returns `None` if the run has none, or no confusion matrix for them.
    pub fn read(run: &StoredRun) -> Result<Option<Self>, StoreError> {
        let (Some(confusion), Some(split)) = (best_confusion(run)?, run.split()?) else {
            return Ok(None);
        };
        let lineage = run.lineage()?.unwrap_or_default();
        let files = RunFiles::new(&run.files()?, &split, &lineage);
        Ok(Some(Self {
            validation: figures::accuracy(&confusion),
            test: test(run)?,
            never_predicted: figures::never_predicted(&split.classes, &confusion),
            duplicates: files.duplicates,
            trained_before: files.trained_before,
            is_untraced: lineage
                .untraced_classes
                .iter()
                .any(|class| split.classes.contains(class)),
            detection: Detection::of(run.centroids(), &split.classes, &confusion),
            is_refitted: run.is_refitted(),
        }))
    }

    /// Says which model the figures describe, if the validation figures are not those of the best weights.
    pub fn refit_note(&self) -> Option<String> {
        self.is_refitted.then(|| REFITTED.to_owned())
    }

    /// Returns one line on why the accuracy may look better than it is, if there is a reason.
    pub fn warning(&self) -> Option<String> {
        let of_test = self.test.map_or_else(Vec::new, |test| self.leaks(1, &test));
        let doubts = [
            ("validation", self.doubts_about_validation()),
            ("test", of_test),
        ];
        let doubts = doubts
            .into_iter()
            .filter(|(_, reasons)| !reasons.is_empty());
        let lines = doubts.map(|(set, reasons)| {
            format!(
                "the {set} accuracy may look too good: {}",
                reasons.join("; ")
            )
        });
        let lines = Vec::from_iter(lines);
        (!lines.is_empty()).then(|| lines.join("; "))
    }

    /// Says how the images of the validation set (`set` 0) or the test set (1) have trained the weights.
    fn leaks(&self, set: usize, accuracy: &Accuracy) -> Vec<String> {
        let mut reasons = Vec::new();
        if self.duplicates[set] > 0 {
            reasons.push(copies(self.duplicates[set], accuracy));
        }
        if self.trained_before[set] > 0 {
            let (trained, all) = (
                self.trained_before[set],
                count(accuracy.total as usize, "image"),
            );
            reasons.push(format!(
                "an earlier run trained the initial weights on {trained} of its {all}"
            ));
        }
        reasons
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
        reasons.extend(self.leaks(0, validation));
        if self.is_untraced {
            reasons.push(
                "an earlier run may have trained the initial weights on its images, which --pretrained can only \
                 rule out if it names that run's directory"
                    .to_owned(),
            );
        }
        if accuracy >= 0.5
            && validation
                .unbalanced()
                .is_some_and(|of| accuracy <= of.majority_baseline)
        {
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

fn copies(copies: usize, of: &Accuracy) -> String {
    let are = if copies == 1 {
        "is a copy of a training image"
    } else {
        "are copies of training images"
    };
    format!(
        "{copies} of its {} {are}",
        count(of.total as usize, "image")
    )
}

impl Detection {
    fn of(centroids: Option<Vec<u8>>, classes: &[String], validation: &Confusion) -> Self {
        let Some(centroids) = centroids else {
            let mut supports = figures::class_counts(validation)
                .into_iter()
                .map(|[support, ..]| support);
            return match supports.any(|support| support > 1) {
                true => Self::NoCentroids,
                false => Self::TooFewImages,
            };
        };
        let rows = centroids.chunks((centroids.len() / classes.len().max(1)).max(1));
        let lacking = classes
            .iter()
            .zip(rows)
            .filter(|(_, row)| row.iter().all(|value| *value == 0));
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
        let assessment = Assessment {
            validation: Accuracy::from_classes(validation),
            test: test.map(|test| Accuracy::from_classes(&[test])),
            never_predicted: Vec::new(),
            duplicates,
            trained_before: [0; 2],
            is_untraced: false,
            detection: Detection::On,
            is_refitted: false,
        };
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
        ];
        for (found, expected) in cases {
            assert!(
                found.as_ref().is_some_and(|line| line.contains(expected)),
                "{found:?}"
            );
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
