//! Puts into words what qualifies an [`Assessment`]: its warnings, its other remarks, and the notes below its tables.

use coordinator_core::warning::{Warning, WarningKind, sort_by_effect};
use coordinator_core::words::{count, few};
use rundir::Delivered;
use scoring::{Doubt, FEW_PER_LABEL, Metric};

use crate::assessment::{Assessment, Detection, EvaluatedSet, SetKind};
use crate::folds;
use crate::rounds::{self, describe_comparison};
use crate::scores::{format_number, format_value, percent};
use crate::verdict;
use crate::wording::Wording;

/// A line below the figures, as a title and a text that starts in lower case.
pub type Remark = (&'static str, String);

pub const WARNING: &str = "Warning";
pub const VERDICT: &str = "Verdict";
pub const REFIT: &str = "Refit";
pub const NEXT_STEP: &str = "Next step";

pub const REFITTED: &str = "the validation figures are those of the probe on the training images alone; the saved \
    weights, and any test figures, are those of its refit on the validation images too";

impl Assessment {
    fn earlier_model(&self) -> Option<Remark> {
        let metric = Metric::headline(self.objective);
        let (title, value) = (metric.title(), format_value(metric, self.earlier_score?));
        let text =
            format!("{title} {value} on the same images, for the outputs that both models have");
        Some(("Earlier model", text))
    }

    /// Returns the warnings, what else limits the model or its figures, and the next step.
    pub fn remarks(&self) -> Vec<Remark> {
        let others = [
            self.comparison
                .as_ref()
                .map(|comparison| (rounds::title(comparison), describe_comparison(comparison)))
                .or_else(|| self.earlier_model()),
            self.set(SetKind::OutOfFold)
                .and(self.cross_validation.as_ref())
                .map(|pooled| ("Folds", folds::remark(pooled))),
            self.other_model(),
        ];
        let last = [
            self.is_refitted.then(|| (REFIT, REFITTED.to_owned())),
            self.unknown_images().map(|text| ("Unknown images", text)),
            (self.training.as_ref()).map(|training| (NEXT_STEP, training.next_step(self))),
        ];
        let warnings = self.warnings().into_iter();
        let warnings = warnings.map(|warning| (WARNING, warning.with_kind()));
        let verdict = self
            .verdict
            .iter()
            .map(|own| (VERDICT, verdict::describe(own)));
        let first = verdict.chain(warnings).chain(others.into_iter().flatten());
        first
            .chain(self.operating_points())
            .chain(last.into_iter().flatten())
            .collect()
    }

    /// Says which model the figures describe, if the run does not predict with its best weights.
    fn other_model(&self) -> Option<Remark> {
        let (title, text) = match (self.delivered, self.tested) {
            (Delivered::BestWeights, _) => return None,
            (Delivered::Candidate, _) => (
                "Delivered model",
                "a candidate of the teacher's job fits the limits and beats the student, so the run predicts with \
                 delivered/best.safetensors, which these figures describe; best.safetensors is the student".to_owned(),
            ),
            (Delivered::Ensemble(size), tested) if self.joins_folds => {
                ("Ensemble", folds::ensemble_remark(size, tested == self.delivered))
            }
            (Delivered::Ensemble(size), tested)
                if self.validated == self.delivered && (tested == self.delivered || self.set(SetKind::Test).is_none()) => (
                "Ensemble",
                format!(
                    "the figures are those of the ensemble of {size} models with which the run predicts; the epochs and \
                     the worst mistakes are those of the winner alone, in best.safetensors"
                ),
            ),
            (Delivered::Ensemble(size), _) if self.validated == self.delivered => (
                "Ensemble",
                format!(
                    "the validation figures are those of the ensemble of {size} models with which the run predicts; \
                     all others are those of the winner alone, in best.safetensors"
                ),
            ),
            (_, Delivered::Ensemble(size)) => (
                "Ensemble",
                format!(
                    "the test figures are those of the ensemble of {size} models with which the run predicts; all \
                     others are those of the winner alone, in best.safetensors"
                ),
            ),
            (Delivered::Ensemble(size), _) => (
                "Ensemble",
                format!(
                    "these figures are those of the winner alone, in best.safetensors; predict, evaluate and the ONNX \
                     export use an ensemble of {size} models, which `coordinator evaluate RUN` measures"
                ),
            ),
        };
        Some((title, text))
    }

    /// Returns the remarks for a document that is published. They have no verdict and no next step. A recorded warning may name files or
    /// groups, which can identify a person, so only the warnings that follow from the figures keep their text.
    pub fn public_remarks(&self) -> Vec<Remark> {
        let text = |warning: &Warning| match self.data_warnings.contains(warning) {
            true => kind_and_count(warning),
            false => warning.to_string(),
        };
        let warnings = self.warnings();
        let warnings = warnings.iter().map(|warning| (WARNING, text(warning)));
        let others = self.remarks().into_iter();
        warnings
            .chain(others.filter(|(title, _)| ![VERDICT, WARNING, NEXT_STEP].contains(title)))
            .collect()
    }

    /// Returns every reason not to take the figures at face value, ordered by its likely effect.
    pub fn warnings(&self) -> Vec<Warning> {
        let mut warnings = self.data_warnings.clone();
        warnings.extend(self.worse_than_earlier_model());
        warnings.extend(self.unsupported_recall());
        warnings.extend(
            self.training
                .as_ref()
                .and_then(|training| training.flip_warning(self)),
        );
        for set in &self.sets {
            warnings.extend(self.optimism(set));
            warnings.extend(self.weakness(set).map(|doubt| self.warning(&doubt, set)));
        }
        for set in self.detailed_sets() {
            let doubts = set.evaluation.output_doubts();
            warnings.extend(doubts.iter().map(|doubt| self.warning(doubt, set)));
        }
        sort_by_effect(&mut warnings);
        warnings
    }

    pub(crate) fn worse_than_earlier_model(&self) -> Option<Warning> {
        rounds::worse_than_earlier_model(self.comparison.as_ref()?)
    }

    fn warning(&self, doubt: &Doubt, set: &EvaluatedSet) -> Warning {
        let (kind, remedy) = kind_and_remedy(doubt);
        let count = match doubt {
            Doubt::OutputsMissBaseline(outputs)
            | Doubt::NeverPredicted(outputs)
            | Doubt::FewPerLabel(outputs)
            | Doubt::Absent(outputs)
            | Doubt::WithoutNegatives(outputs) => outputs.len(),
            _ => set.evaluation.samples as usize,
        };
        Warning::new(kind, self.describe(doubt, set), remedy).with_count(count)
    }

    /// Returns why `set` suggests that the model has learned nothing. A few validation images suggest nothing where
    /// more were cross-validated.
    pub(crate) fn weakness(&self, set: &EvaluatedSet) -> Option<Doubt> {
        let is_outweighed = set.kind == SetKind::Validation
            && set.evaluation.has_few_images()
            && (self.set(SetKind::OutOfFold))
                .or(self.set(SetKind::CrossValidated))
                .is_some();
        set.evaluation.weakness().filter(|_| !is_outweighed)
    }

    /// Returns the set that puts the result of `set` to the test, because its images may be less like the training images.
    fn reference(&self, set: &EvaluatedSet) -> Option<&EvaluatedSet> {
        match set.kind {
            SetKind::Test | SetKind::Other => None,
            SetKind::OutOfFold | SetKind::Validation => self.set(SetKind::Test),
            SetKind::CrossValidated => self.set(SetKind::Test).or(self.set(SetKind::Validation)),
        }
    }

    /// Returns one warning with all reasons why the result of `set` may look too good.
    fn optimism(&self, set: &EvaluatedSet) -> Option<Warning> {
        let samples = set.evaluation.samples;
        let test = self.reference(set);
        let doubts = set.evaluation.optimism(test.map(|test| &test.evaluation));
        let leaks = match set.kind {
            SetKind::Validation => self.leaks.describe(0, samples),
            SetKind::Test => self.leaks.describe(1, samples),
            SetKind::CrossValidated => self.leaks.describe_across_folds(samples),
            SetKind::OutOfFold | SetKind::Other => Vec::new(),
        };
        let (kind, remedy) = match leaks.is_empty() {
            true => kind_and_remedy(doubts.first()?),
            false => (
                WarningKind::LeakedImages,
                "hold out images that are new to the model",
            ),
        };
        let reasons = doubts.iter().map(|doubt| self.describe(doubt, set));
        let cause = format!(
            "the {} {} may look too good: {}",
            set.kind.name(),
            Metric::headline(self.objective).title(),
            Vec::from_iter(reasons.chain(leaks)).join("; ")
        );
        let warning = Warning::new(kind, cause, remedy);
        let known = |set: usize| self.leaks.duplicates[set].max(self.leaks.trained_before[set]);
        Some(match set.kind {
            SetKind::Validation if known(0) > 0 => warning.with_share(known(0), samples as usize),
            SetKind::Test if known(1) > 0 => warning.with_share(known(1), samples as usize),
            _ => warning.with_count(samples as usize),
        })
    }

    fn describe(&self, doubt: &Doubt, set: &EvaluatedSet) -> String {
        let (metric, name) = (Metric::headline(self.objective), set.kind.name());
        let title = metric.title();
        let reference = self.reference(set).map_or("", |other| other.kind.name());
        let named = |outputs: &[usize]| {
            few(&Vec::from_iter(
                outputs.iter().filter_map(|output| self.names.get(*output)),
            ))
        };
        match doubt {
            Doubt::BetterThanTest { gap } => {
                let gap = match metric.is_fraction() {
                    true => format!("{:.1} points above", 100.0 * gap),
                    false => format!("{} below", format_number(*gap)),
                };
                format!(
                    "it is {gap} the {reference} {title}, more than the sizes of the sets explain"
                )
            }
            Doubt::OtherProportions {
                output,
                shares,
                metric,
                values,
                is_gap_left,
            } => {
                let proportions = self.describe_proportions(*output, *shares, [name, reference]);
                let matched = describe_matched(*metric, *values, *is_gap_left, reference);
                format!("it is above the {reference} {title}, but {proportions}; {matched}")
            }
            Doubt::MajorityDoesAsWell => {
                "always predicting the largest class does as well".to_owned()
            }
            Doubt::FewImages { bound } => {
                describe_few_images(metric, *bound, set.evaluation.samples)
            }
            Doubt::NotAboveChance { metric, chance } => {
                format!(
                    "the {name} {} is not clearly above chance ({:.1} %)",
                    metric.title(),
                    100.0 * chance
                )
            }
            Doubt::MissesBaseline => {
                format!("the {name} {title} does not beat the baseline, which ignores the images")
            }
            Doubt::NearBaseline => format!(
                "the {name} {title} does not clearly beat the baseline, which lies within its confidence interval"
            ),
            Doubt::OutputsMissBaseline(outputs) => {
                format!(
                    "the {name} {title} does not beat the baseline for {}",
                    named(outputs)
                )
            }
            Doubt::NeverPredicted(outputs) => {
                format!("no {name} image is predicted as {}", named(outputs))
            }
            Doubt::FewPerLabel(outputs) => format!(
                "the figures for {} are unreliable, with fewer than {FEW_PER_LABEL} positive or negative \
                 {name} images",
                named(outputs)
            ),
            Doubt::Absent(outputs) => format!(
                "no {name} image has {}, which the {title} therefore leaves out",
                named(outputs)
            ),
            Doubt::WithoutNegatives(outputs) => {
                format!(
                    "no {name} image is known to lack {}, which the means therefore leave out",
                    named(outputs)
                )
            }
        }
    }

    /// Names the `shares` that a class or a label has of two `sets`.
    fn describe_proportions(&self, output: usize, shares: [f64; 2], sets: [&str; 2]) -> String {
        let [noun, _] = self.objective.output_nouns();
        let [own, other] =
            [0, 1].map(|at| format!("{:.0} % of the {} images", 100.0 * shares[at], sets[at]));
        let name = few(self.names.get(output..=output).unwrap_or_default());
        format!("the sets have different {noun} proportions ({name} has {own} and {other})")
    }

    /// Says where the detection of unknown images is off, and why.
    fn unknown_images(&self) -> Option<String> {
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

    /// Returns the sentences that explain the table of the classes, labels or targets of `set`.
    pub fn notes(&self, set: &EvaluatedSet) -> Vec<String> {
        let (evaluation, mut notes) = (&set.evaluation, Vec::new());
        if set.kind == SetKind::CrossValidated && self.set(SetKind::Validation).is_some() {
            notes.push("These are the validation images, and the training images as predicted by probes that were fitted without them.");
        }
        notes.push(Wording::of(self.objective).baseline);
        let outputs = || evaluation.outputs.iter();
        let has_tuned = !matches!(set.kind, SetKind::Test | SetKind::Other);
        if has_tuned && outputs().any(|output| output.stats.threshold.is_some()) {
            notes.push(
                "Precision, recall and F1 are optimistic: these images chose the thresholds.",
            );
        }
        if evaluation.metrics.contains_key(&Metric::Mae) {
            notes.push(
                match outputs().all(|output| output.stats.margin.is_some()) {
                    true => "A prediction ± its margin should contain 90 % of the true values.",
                    false => "A prediction interval needs at least 9 validation images that have not trained the weights.",
                },
            );
            notes.extend((outputs().len() > 1).then_some(
                "The overall metrics are means over the targets, whatever their units.",
            ));
        }
        let mut notes = Vec::from_iter(notes.into_iter().map(str::to_owned));
        if evaluation.is_unbalanced() {
            let [precision, recall, f1] = [Metric::Precision, Metric::Recall, Metric::F1]
                .map(|metric| percent(evaluation.weighted_mean(metric)));
            notes.push(format!(
                "Weighted by support, precision is {precision}, recall {recall} and F1 {f1}."
            ));
        }
        notes
    }
}

/// Compares the `values` of a set and of its `reference` set, which the proportions of those do not affect.
fn describe_matched(
    metric: Metric,
    values: [f64; 2],
    is_gap_left: bool,
    reference: &str,
) -> String {
    let [own, other] = values.map(|value| 100.0 * value);
    let subject = match metric {
        Metric::Auroc => "AUROC, which they do not affect,".to_owned(),
        _ => format!("with those of the {reference} set, the accuracy"),
    };
    let verdict = match is_gap_left {
        true => "which is still a clear lead",
        false => "which is no clear lead",
    };
    format!("{subject} is {own:.1} against {other:.1} %, {verdict}")
}

fn describe_few_images(metric: Metric, bound: Option<f64>, samples: u64) -> String {
    let title = metric.title();
    let worse = if metric.lower_is_better() {
        "high"
    } else {
        "low"
    };
    let bound = bound.map(|bound| match metric.is_fraction() {
        true => format!("{:.0} %", 100.0 * bound),
        false => format_value(metric, bound),
    });
    let effect = bound.map(|bound| format!(", so the true {title} may be as {worse} as {bound}"));
    let images = count(samples as usize, "image");
    format!("it rests on only {images}{}", effect.unwrap_or_default())
}

fn kind_and_count(warning: &Warning) -> String {
    let count = match (warning.count, warning.total) {
        (Some(count), Some(total)) => format!(" ({count} of {total})"),
        (Some(count), None) => format!(" ({count})"),
        (None, _) => String::new(),
    };
    let name = warning.kind.to_string().replace('_', " ");
    format!("{name}{count}, as the run's report describes")
}

fn kind_and_remedy(doubt: &Doubt) -> (WarningKind, &'static str) {
    use WarningKind::{NotAboveBaseline, OptimisticResult, UnlearnedOutputs, UnreliableOutputs};
    match doubt {
        Doubt::BetterThanTest { .. }
        | Doubt::OtherProportions {
            is_gap_left: true, ..
        } => (OptimisticResult, "rely on the worse figure"),
        Doubt::OtherProportions { .. } => (
            OptimisticResult,
            "rely on the set whose proportions are those of the images that the model will meet",
        ),
        Doubt::MajorityDoesAsWell => (OptimisticResult, "judge by the balanced accuracy"),
        Doubt::FewImages { .. } => (OptimisticResult, "evaluate on more images"),
        Doubt::NotAboveChance { .. } | Doubt::MissesBaseline | Doubt::NearBaseline => (
            NotAboveBaseline,
            "check the labels, and that the images show what decides them",
        ),
        Doubt::OutputsMissBaseline(_) | Doubt::NeverPredicted(_) => (
            UnlearnedOutputs,
            "add training images of these, and check their labels",
        ),
        Doubt::FewPerLabel(_) | Doubt::Absent(_) | Doubt::WithoutNegatives(_) => (
            UnreliableOutputs,
            "evaluate on more images with and without these",
        ),
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use scoring::Confusion;

    use super::*;

    /// Returns a set of two classes with these `(correct, total)` images.
    pub(crate) fn set(kind: SetKind, [first, second]: [(u64, u64); 2]) -> EvaluatedSet {
        let cells = [
            (0, 0, first.0),
            (0, 1, first.1 - first.0),
            (1, 1, second.0),
            (1, 0, second.1 - second.0),
        ];
        let confusion = Confusion::recorded(2, cells, Vec::new()).unwrap();
        EvaluatedSet::new(kind, confusion.into(), Some(0.5))
    }

    pub(crate) fn assessed(sets: &[(SetKind, [(u64, u64); 2])]) -> Assessment {
        Assessment {
            names: vec!["ant".to_owned(), "bee".to_owned()],
            sets: sets
                .iter()
                .map(|(kind, counts)| set(*kind, *counts))
                .collect(),
            ..Assessment::default()
        }
    }

    fn texts(assessment: &Assessment) -> Vec<String> {
        Vec::from_iter(
            assessment
                .warnings()
                .into_iter()
                .map(|warning| warning.cause),
        )
    }

    #[test]
    fn a_leak_comes_first_and_a_few_skipped_files_last() {
        let mut assessment = assessed(&[(SetKind::Validation, [(5, 5), (4, 5)])]);
        assessment.data_warnings = vec![
            Warning::new(WarningKind::SkippedFiles, "", "").with_share(1, 500),
            Warning::new(WarningKind::PatientsAcrossSets, "", ""),
        ];
        let kinds = assessment
            .warnings()
            .into_iter()
            .map(|warning| warning.kind);
        let expected = [
            WarningKind::PatientsAcrossSets,
            WarningKind::OptimisticResult,
            WarningKind::SkippedFiles,
        ];
        assert_eq!(Vec::from_iter(kinds), expected);
    }

    #[test]
    fn a_published_remark_has_no_text_of_a_recorded_warning() {
        use WarningKind::{ConflictingLabels, Diverged, Other, SkippedFiles, Targets};
        let mut assessment = assessed(&[(SetKind::Validation, [(45, 50); 2])]);
        let private = |kind| Warning::new(kind, "Jane.jpg", "remove Jane.jpg").with_count(2);
        assessment.data_warnings = [ConflictingLabels, Diverged, Other, SkippedFiles, Targets]
            .map(private)
            .into();
        let text = format!("{:?}", assessment.public_remarks());
        assert!(text.contains("conflicting labels (2)"), "{text}");
        assert!(!text.contains("Jane"), "{text}");
    }

    #[test]
    fn a_leak_counts_the_images_that_have_leaked() {
        let mut assessment = assessed(&[(SetKind::Validation, [(45, 50); 2])]);
        assessment.leaks.duplicates = [12, 0];
        let leak = &assessment.warnings()[0];
        assert_eq!(
            (leak.kind, leak.count, leak.total),
            (WarningKind::LeakedImages, Some(12), Some(100))
        );
    }

    #[test]
    fn each_reason_is_named() {
        let warnings = |validation, test: Option<_>, duplicates| {
            let test = test.map(|counts| (SetKind::Test, counts));
            let mut assessment = assessed(&Vec::from_iter(
                test.into_iter().chain([(SetKind::Validation, validation)]),
            ));
            assessment.leaks.duplicates = duplicates;
            texts(&assessment).join("\n")
        };
        let good = [(45, 50); 2];
        #[rustfmt::skip]
        let cases = [
            (warnings([(75, 81), (74, 81)], Some([(907, 1242), (907, 1243)]), [0, 0]), "validation accuracy may look too good: it is 19.0 points above the test"),
            (warnings(good, None, [12, 0]), "validation accuracy may look too good: 12 of its 100 images are copies of training images"),
            (warnings(good, Some([(23, 25); 2]), [0, 1]), "test accuracy may look too good: 1 of its 50 images is a copy"),
            (warnings([(4, 4); 2], None, [0, 0]), "only 8 images, so the true accuracy may be as low as 68 %"),
            (warnings([(90, 90), (0, 10)], None, [0, 0]), "always predicting the largest class"),
            (warnings([(90, 90), (0, 10)], None, [0, 0]), "no validation image is predicted as bee"),
            (warnings([(28, 50), (27, 50)], None, [0, 0]), "validation accuracy is not clearly above chance (50.0 %)"),
            (warnings([(88, 90), (1, 10)], None, [0, 0]), "validation balanced accuracy is not clearly above chance"),
        ];
        for (found, expected) in cases {
            assert!(found.contains(expected), "{expected} in {found}");
        }
        assert_eq!(warnings(good, Some([(44, 50); 2]), [0, 0]), "");
    }

    #[test]
    fn other_class_proportions_are_not_taken_for_resemblance() {
        let assessment = assessed(&[
            (SetKind::Test, [(96, 100), (40, 100)]),
            (SetKind::Validation, [(88, 90), (4, 10)]),
        ]);
        let expected = "the validation accuracy may look too good: it is above the test accuracy, but the sets have \
            different class proportions (ant has 90 % of the validation images and 50 % of the test images); with those \
            of the test set, the accuracy is 68.9 against 68.0 %, which is no clear lead";
        assert_eq!(texts(&assessment), [expected]);
    }

    #[test]
    fn cross_validation_outweighs_only_a_small_validation_set() {
        let warnings = |validation| {
            let mut assessment = assessed(&[
                (SetKind::CrossValidated, [(450, 500); 2]),
                (SetKind::Validation, validation),
            ]);
            assessment.examined = SetKind::CrossValidated;
            texts(&assessment)
        };
        assert_eq!(warnings([(2, 2), (1, 2)]), [""; 0]);
        let [chance, gap] = &warnings([(25, 50); 2])[..] else {
            panic!("two warnings")
        };
        assert!(gap.contains(
            "cross-validated accuracy may look too good: it is 40.0 points above the validation"
        ));
        assert_eq!(
            chance,
            "the validation accuracy is not clearly above chance (50.0 %)"
        );
    }
}
