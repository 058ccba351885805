//! The results of a run's model on each set of images, with everything that qualifies them. The console, the
//! live page, the reports, the model card and `coordinator evaluate` all display this one type.

use std::collections::HashSet;
use std::iter::zip;

use coordinator_config::Asked;
use coordinator_core::calibration::Calibration;
use coordinator_core::event::{FinishedEpoch, ListedFile, StopReason, TestFigures};
use coordinator_core::split::FlippedClasses;
use coordinator_core::warning::{Warning, WarningKind};
use coordinator_core::words::count;
use rundir::cross_validation::CrossValidation;
use rundir::verdict::Verdict;
use rundir::{Comparison, Delivered, MistakeImage, RunState, Split, StoreError, StoredRun};
use scoring::{Breakdown, Estimate, Evaluation, Metric, Objective};

use crate::duplicates::{Leaks, RunFiles};
use crate::scores::{format_value, qualifiers};
use crate::trade_off::lag;

/// The kinds of evaluated images, in the order in which their results are shown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum SetKind {
    Test,
    /// All training and validation images, each predicted by the fold of a sweep that has held it out.
    OutOfFold,
    /// Images of which none has trained the linear probe that predicted it.
    CrossValidated,
    #[default]
    Validation,
    /// Any images that were given to `coordinator evaluate`.
    Other,
}

impl SetKind {
    /// Returns the word that stands before `image` or a metric.
    pub fn name(self) -> &'static str {
        match self {
            Self::Test => "test",
            Self::OutOfFold => "out-of-fold",
            Self::CrossValidated => "cross-validated",
            Self::Validation => "validation",
            Self::Other => "evaluation",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Default)]
pub struct EvaluatedSet {
    pub kind: SetKind,
    pub evaluation: Evaluation,
    pub loss: Option<f64>,
    /// The file of each of the evaluation's mistakes, once it has been looked up.
    pub examples: Vec<Example>,
}

#[derive(Debug, Clone, PartialEq, Default)]
pub struct Example {
    /// The path of the image. In a run's report, it is relative to the data directory.
    pub path: String,
    /// A run stores thumbnails only when it ends.
    pub thumbnail: Option<MistakeImage>,
}

impl EvaluatedSet {
    pub fn new(kind: SetKind, evaluation: Evaluation, loss: Option<f64>) -> Self {
        Self {
            kind,
            evaluation,
            loss,
            examples: Vec::new(),
        }
    }

    /// Names the images, such as `16 test images`.
    pub fn images(&self) -> String {
        match self.evaluation.samples {
            0 => format!("the {} images", self.kind.name()),
            samples => count(samples as usize, &format!("{} image", self.kind.name())).to_string(),
        }
    }

    /// Formats the headline metric as `93.75 % of 16 test images (95 % CI 71.7 to 98.9 %; baseline 50.00 %)`.
    pub fn headline(&self) -> String {
        let Some((metric, estimate)) = self.evaluation.headline() else {
            return format!("not defined on {}", self.images());
        };
        let preposition = if metric == Metric::Accuracy {
            "of"
        } else {
            "on"
        };
        let text = format!(
            "{} {preposition} {}",
            format_value(metric, estimate.value),
            self.images()
        );
        match qualifiers(metric, estimate).join("; ").as_str() {
            "" => text,
            qualifiers => format!("{text} ({qualifiers})"),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Default)]
pub struct Assessment {
    pub objective: Objective,
    /// The names of the classes, labels or targets.
    pub names: Vec<String>,
    /// The evaluated sets in the order of their kinds. The first gives the headline figure.
    pub sets: Vec<EvaluatedSet>,
    /// The set whose worst mistakes are shown.
    pub examined: SetKind,
    /// The result of temperature scaling, if the run recorded one.
    pub calibration: Option<Calibration>,
    /// The warnings that do not follow from the figures, such as those of the run's journal.
    pub data_warnings: Vec<Warning>,
    /// The model with which the run predicts.
    pub delivered: Delivered,
    /// The model that the figures of the test set describe.
    pub tested: Delivered,
    /// The model that the figures of the validation set describe.
    pub validated: Delivered,
    /// Whether the run predicts with an ensemble of folds, which has trained on the validation images.
    pub joins_folds: bool,
    /// The pooled folds of a sweep. They are among the `sets` too, unless the run has trained on since.
    pub cross_validation: Option<CrossValidation>,
    pub leaks: Leaks,
    /// The comparison with the run that this one has started from, or that was reviewed for it.
    pub comparison: Option<Comparison>,
    /// What a stored run may have in its place: the headline metric of the initial weights.
    pub earlier_score: Option<f64>,
    /// The newest verdict on the model.
    pub verdict: Option<Verdict>,
    pub detection: Detection,
    /// Whether the best weights were fitted to the validation images after these had been evaluated.
    pub is_refitted: bool,
    /// What the advice on the next step depends on. Without it, there is none.
    pub training: Option<Training>,
}

/// How a run has trained.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Training {
    pub(crate) settings: Asked,
    /// The typical width and height of the images before resizing.
    pub(crate) original_size: Option<[u32; 2]>,
    /// The classes whose images look like each other's mirror images.
    pub(crate) flipped: Vec<FlippedClasses>,
    /// The number of training images of each class. It is empty for other tasks, and in runs of older versions.
    pub(crate) class_sizes: Vec<u64>,
    pub(crate) is_interrupted: bool,
    pub(crate) has_non_finite_loss: bool,
}

impl Training {
    fn read(run: &StoredRun, split: &Split, files: &[ListedFile]) -> Self {
        Self {
            class_sizes: class_sizes(split, files),
            flipped: split.flipped_classes.clone(),
            settings: Asked::of_run(&run.settings).unwrap_or_default(),
            original_size: run.original_size().unwrap_or_default(),
            is_interrupted: run.state == RunState::Interrupted,
            has_non_finite_loss: run.record.end() == Some(StopReason::NonFiniteLoss),
        }
    }
}

fn class_sizes(split: &Split, files: &[ListedFile]) -> Vec<u64> {
    if split.labels.is_empty() {
        return Vec::new();
    }
    let trained: HashSet<&String> = split.train.iter().collect();
    let mut sizes = vec![0; split.classes.len()];
    for (file, class) in zip(files, &split.labels) {
        if let Some(size) = sizes.get_mut(*class as usize) {
            *size += u64::from(trained.contains(&file.path));
        }
    }
    sizes
}

/// Whether the best weights can mark images as unknown.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum Detection {
    /// They can, or their task has no such notion.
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
    let settings = Asked::of_run(&run.settings).unwrap_or_default();
    settings.layout.task.unwrap_or_default()
}

impl Assessment {
    /// Collects the figures of the `best` epoch. A run of an older version has no `breakdown`.
    pub fn new(
        objective: Objective,
        best: &FinishedEpoch,
        breakdown: Option<Breakdown>,
        test: Option<TestFigures>,
    ) -> Self {
        let Breakdown {
            validation,
            cross_validated,
            ..
        } = breakdown.unwrap_or_else(|| Evaluation::from_scores(&best.scores, 0).into());
        let validation = validation.with_top5(best.scores.get(Metric::Top5Accuracy));
        let test = test.map(|test| {
            let evaluation = test
                .evaluation
                .unwrap_or_else(|| Evaluation::from_scores(&test.scores, test.samples));
            EvaluatedSet::new(SetKind::Test, evaluation, Some(test.loss))
        });
        let cross_validated = cross_validated
            .map(|evaluation| EvaluatedSet::new(SetKind::CrossValidated, evaluation, None));
        let validation =
            EvaluatedSet::new(SetKind::Validation, validation, Some(best.validation_loss));
        Self {
            objective,
            examined: cross_validated.as_ref().unwrap_or(&validation).kind,
            sets: test
                .into_iter()
                .chain(cross_validated)
                .chain([validation])
                .collect(),
            calibration: best.calibration,
            ..Self::default()
        }
    }

    /// Reads only the figures, leaving out those of a damaged file. Its cost does not depend on the number of images.
    /// There are no sets if the run has no best weights.
    pub fn read_figures(run: &StoredRun) -> Self {
        let mut figures = Self::of_one_model(run, run.test().unwrap_or_default());
        figures.describe_delivered(run);
        figures
    }

    /// Like [`read_figures`](Self::read_figures), but leaves out those of an ensemble's winner, unless the ensemble has
    /// none of its own. An ensemble of folds has none on the validation set.
    pub fn of_delivered(run: &StoredRun) -> Self {
        let mut results = Self::read_figures(run);
        let (delivered, tested, validated) = (results.delivered, results.tested, results.validated);
        let is_own = |set: &EvaluatedSet| match set.kind {
            SetKind::Test => tested == delivered,
            SetKind::Validation => validated == delivered,
            kind => kind == SetKind::OutOfFold,
        };
        if matches!(delivered, Delivered::Ensemble(_)) && results.sets.iter().any(is_own) {
            results.sets.retain(is_own);
        }
        results
    }

    /// Returns each estimate of each set under a key such as `test_accuracy`.
    pub fn keyed_estimates(&self) -> impl Iterator<Item = (String, &Estimate)> {
        self.sets
            .iter()
            .filter(|set| set.kind != SetKind::Other)
            .flat_map(|set| {
                let prefix = set.kind.name().replace('-', "_");
                let metrics = set.evaluation.metrics.iter();
                metrics
                    .map(move |(metric, estimate)| (format!("{prefix}_{}", metric.key()), estimate))
            })
    }

    /// Like [`read_figures`](Self::read_figures), for the [single model](StoredRun::single_model) of a run.
    pub fn of_single_model(run: &StoredRun) -> Self {
        let test = match run.tested() {
            Delivered::Ensemble(_) => run.test_of_best_weights(),
            _ => run.test(),
        };
        Self::of_one_model(run, test.unwrap_or_default())
    }

    fn of_one_model(run: &StoredRun, test: Option<TestFigures>) -> Self {
        let objective = objective(run);
        let candidate = run.delivered_candidate().unwrap_or_default();
        let run = candidate.as_ref().unwrap_or(run);
        let Some(best) = run.record.best() else {
            return Self {
                objective,
                ..Self::default()
            };
        };
        let breakdown = run.breakdown(best.epoch).unwrap_or_default();
        Self::new(objective, best, breakdown, test)
    }

    /// Assesses the model of a run. Returns `None` if it has none.
    pub fn read(run: &StoredRun) -> Result<Option<Self>, StoreError> {
        let candidate = run.delivered_candidate()?;
        let Some(mut assessment) =
            Self::of_weights(candidate.as_ref().unwrap_or(run), run.test()?)?
        else {
            return Ok(None);
        };
        assessment.describe_delivered(run);
        assessment.verdict = run.verdicts().pop();
        assessment
            .data_warnings
            .extend(assessment.interrupted_choice(run));
        let metric = Metric::headline(assessment.objective);
        assessment
            .data_warnings
            .extend(lag(&run.trade_off().models, metric));
        if candidate.is_some() {
            // A candidate's journal lacks what its job has found in the data.
            for warning in run.record.warnings().into_values() {
                let is_known = assessment
                    .data_warnings
                    .iter()
                    .any(|own| own.kind == warning.kind);
                if warning.kind.is_about_data() && !is_known && !assessment.supersedes(&warning) {
                    assessment.data_warnings.push(warning);
                }
            }
        }
        Ok(Some(assessment))
    }

    /// Adds what `run` has stored about its ensemble or its folds. A damaged file costs only its own figures.
    fn describe_delivered(&mut self, run: &StoredRun) {
        (self.delivered, self.tested) = (run.delivered(), run.tested());
        (self.validated, self.joins_folds) = (self.delivered.single(), run.joins_folds());
        let mut sets = self.sets.iter_mut();
        if let Some(set) = sets.find(|set| set.kind == SetKind::Validation)
            && let Ok(Some((evaluation, loss))) = run.ensemble_validation()
        {
            // The run has pictures only of the mistakes of its best weights.
            let mistakes = std::mem::take(&mut set.evaluation.mistakes);
            (set.evaluation, set.loss) = (
                Evaluation {
                    mistakes,
                    ..evaluation
                },
                loss,
            );
            (self.validated, self.examined) = (self.delivered, SetKind::Validation);
            self.sets.retain(|set| set.kind != SetKind::CrossValidated);
        }
        self.cross_validation = run.cross_validation().unwrap_or_default();
        if let Some(pooled) = &self.cross_validation
            && pooled.describes(run)
        {
            let set = EvaluatedSet::new(SetKind::OutOfFold, pooled.evaluation.clone(), None);
            self.sets.push(set);
            self.sets.sort_by_key(|set| set.kind);
        }
    }

    fn of_weights(run: &StoredRun, test: Option<TestFigures>) -> Result<Option<Self>, StoreError> {
        let Some(best) = run.record.best() else {
            return Ok(None);
        };
        let mut assessment = Self {
            is_refitted: run.is_refitted(),
            ..Self::new(objective(run), best, run.breakdown(best.epoch)?, test)
        };
        let (split, files, thumbnails) = (
            run.split()?.unwrap_or_default(),
            run.files()?,
            run.mistakes()?,
        );
        for set in &mut assessment.sets {
            let examples = set.evaluation.mistakes.iter().map(|mistake| Example {
                path: files
                    .get(mistake.sample as usize)
                    .map(|file| file.path.clone())
                    .unwrap_or_default(),
                thumbnail: thumbnails
                    .iter()
                    .find(|thumbnail| thumbnail.image == mistake.sample)
                    .cloned(),
            });
            set.examples = examples.collect();
        }
        let lineage = run.lineage()?.unwrap_or_default();
        assessment.leaks = RunFiles::new(&files, &split, &lineage).leaks;
        let validation = assessment.set(SetKind::Validation);
        if let Some(confusion) = validation.and_then(|set| set.evaluation.confusion.as_ref()) {
            let largest = confusion
                .class_counts()
                .iter()
                .map(|class| class.support)
                .max();
            assessment.detection =
                Detection::of(run.centroids(), &split.classes, largest.unwrap_or_default());
        }
        // A damaged file costs only the comparison.
        assessment.comparison = run.comparison().unwrap_or_default();
        assessment.earlier_score = run.earlier_score().unwrap_or_default();
        assessment.training = Some(Training::read(run, &split, &files));
        assessment.names = split.classes;
        // After a sweep has grown, the journal may have warnings about an earlier winner.
        let study = run.study().unwrap_or_default();
        let shown = study
            .as_ref()
            .and_then(|study| Some((study, study.leader()?)));
        let is_own = |warning: &Warning| {
            !shown.is_some_and(|(study, index)| study.is_foreign(warning, index))
        };
        let recorded = run.record.warnings().into_values().filter(is_own);
        assessment.data_warnings = recorded
            .filter(|warning| !assessment.supersedes(warning))
            .chain(crate::phases::unreached(run))
            .collect();
        Ok(Some(assessment))
    }

    /// Returns whether a resume has made a recorded `warning` obsolete, or the leaks say the same for each set.
    fn supersedes(&self, warning: &Warning) -> bool {
        match warning.kind {
            WarningKind::TestMissed => self.set(SetKind::Test).is_some(),
            WarningKind::TrainedBefore => self.leaks.trained_before != [0, 0],
            WarningKind::CopiesAcrossSets => self.leaks.duplicates != [0, 0],
            _ => false,
        }
    }

    pub fn set(&self, kind: SetKind) -> Option<&EvaluatedSet> {
        self.sets.iter().find(|set| set.kind == kind)
    }

    /// Returns the sets whose results are shown for each class, label or target. The cross-validated images include the
    /// validation images, and take their place unless those are being examined.
    pub fn detailed_sets(&self) -> impl Iterator<Item = &EvaluatedSet> {
        let is_replaced =
            |kind| kind == SetKind::Validation && self.examined == SetKind::CrossValidated;
        let sets = self.sets.iter().filter(move |set| !is_replaced(set.kind));
        sets.filter(|set| !set.evaluation.outputs.is_empty())
    }

    /// Returns the set for a display that has room for one table: one that pools several folds, or else the first.
    pub fn main_set(&self) -> Option<&EvaluatedSet> {
        self.set(SetKind::OutOfFold)
            .or(self.set(SetKind::CrossValidated))
            .or_else(|| self.detailed_sets().next())
    }
}

impl Detection {
    /// `largest` is the number of validation images of the class that has the most.
    fn of(centroids: Option<Vec<u8>>, classes: &[String], largest: u64) -> Self {
        let Some(centroids) = centroids else {
            return if largest > 1 {
                Self::NoCentroids
            } else {
                Self::TooFewImages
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

    #[test]
    fn a_detection_that_is_off_has_its_cause() {
        let classes = ["a", "b"].map(str::to_owned);
        let detection = |centroids: Option<[u8; 4]>, images| {
            Detection::of(centroids.map(Vec::from), &classes, images)
        };
        assert_eq!(detection(Some([1, 0, 0, 1]), 2), Detection::On);
        assert_eq!(
            detection(Some([1, 0, 0, 0]), 2),
            Detection::Except(vec!["b".to_owned()])
        );
        assert_eq!(detection(None, 1), Detection::TooFewImages);
        assert_eq!(detection(None, 2), Detection::NoCentroids);
    }
}
