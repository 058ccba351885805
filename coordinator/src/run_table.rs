//! The cells of the tables in which `coordinator runs` and `coordinator compare` show runs.

use std::collections::HashSet;

use coordinator_core::event::Checksum;
use coordinator_core::split::Set;
use coordinator_core::warning::{Warning, sort_by_effect};
use input::text::printable;
use report::assessment::{Assessment, SetKind};
use report::scores::{epoch_metrics, format_interval, format_value};
use rundir::{Delivered, RunState, StoredRun};
use scoring::{Estimate, Metric, Objective};

/// A row of `compare`: the title of a figure, and its text for each run.
pub(crate) type Figure = (String, Vec<String>);

pub(crate) fn or_dash(text: Option<String>) -> String {
    text.unwrap_or_else(|| "-".to_owned())
}

/// Returns the figures of the first `metrics` metrics of each objective among `runs`, and the numbers of their
/// warnings, except the empty ones.
pub(crate) fn figures<'a>(
    runs: impl Iterator<Item = &'a StoredRun>,
    metrics: usize,
) -> Vec<Figure> {
    let runs = Vec::from_iter(runs);
    let counts = Vec::from_iter(runs.iter().map(|run| warnings(run).len()));
    let has_other_model = runs
        .iter()
        .any(|run| run.delivered() != Delivered::BestWeights);
    let runs = Vec::from_iter(runs.into_iter().map(Assessment::of_delivered));
    let models: Vec<String> = runs.iter().map(predicts_with).collect();
    let objectives = Objective::ALL
        .into_iter()
        .filter(|objective| runs.iter().any(|run| run.objective == *objective));
    let mut figures = Vec::new();
    for metric in objectives.flat_map(|objective| epoch_metrics(objective).take(metrics)) {
        let mut add = |title: &str, cell: &dyn Fn(&Assessment) -> Option<String>| {
            if title == "validation accuracy" || runs.iter().any(|run| cell(run).is_some()) {
                let cells = runs.iter().map(cell).map(or_dash);
                figures.push((title.to_owned(), cells.collect()));
            }
        };
        let (name, text) = (metric.title(), |value| format_value(metric, value));
        for set in [SetKind::Test, SetKind::Validation, SetKind::OutOfFold] {
            let estimate = |run: &Assessment| estimate(run, set, metric);
            let title = format!("{} {name}", set.name());
            add(&title, &|run| Some(text(estimate(run)?.value)));
            add("  95 % CI", &|run| {
                Some(interval_cell(metric, estimate(run)?.interval?))
            });
            // The baseline of an accuracy is worth a row only if the classes are unbalanced.
            let is_unbalanced = |run: &Assessment| {
                run.set(set)
                    .is_some_and(|set| set.evaluation.is_unbalanced())
            };
            let mut baseline = "  baseline";
            if metric == Metric::Accuracy {
                baseline = "  majority baseline";
                add("  balanced accuracy", &|run| {
                    let balanced = run.set(set)?.evaluation.value(Metric::BalancedAccuracy);
                    balanced.filter(|_| is_unbalanced(run)).map(text)
                });
            }
            add(baseline, &|run| {
                let is_shown = metric != Metric::Accuracy || is_unbalanced(run);
                estimate(run)?.baseline.filter(|_| is_shown).map(text)
            });
        }
    }
    let loss = |run: &Assessment| Some(format!("{:.4}", run.set(SetKind::Validation)?.loss?));
    figures.push((
        "validation loss".to_owned(),
        runs.iter().map(loss).map(or_dash).collect(),
    ));
    if has_other_model {
        figures.push(("predicts with".to_owned(), models));
    }
    if counts.iter().any(|count| *count > 0) {
        figures.push((
            "warnings".to_owned(),
            counts.iter().map(usize::to_string).collect(),
        ));
    }
    figures
}

pub(crate) fn interval_cell(metric: Metric, bounds: [f64; 2]) -> String {
    let between = if metric.is_fraction() { "–" } else { " to " };
    format_interval(metric, bounds, between)
}

pub(crate) fn predicts_with(run: &Assessment) -> String {
    match run.delivered {
        Delivered::BestWeights => "best weights".to_owned(),
        Delivered::Candidate => "teacher's candidate; the epochs are the student's".to_owned(),
        Delivered::Ensemble(size)
            if run.validated != run.delivered && run.set(SetKind::Validation).is_some() =>
        {
            format!("ensemble of {size}; the figures are its winner's")
        }
        Delivered::Ensemble(size) if run.joins_folds => format!("ensemble of {size} folds"),
        Delivered::Ensemble(size) => format!("ensemble of {size}"),
    }
}

/// The images on which a run has its leading figure: its test set, or else its validation set.
pub(crate) struct ScoredImages {
    set: &'static str,
    /// The checksum of each image, or else its path.
    images: HashSet<Result<Checksum, String>>,
}

impl ScoredImages {
    /// Returns `None` if the run has not listed its images.
    pub(crate) fn of(run: &StoredRun) -> Option<Self> {
        let (split, files) = (run.split().ok()??, run.files().ok()?);
        let (scored, set) = match split.test.is_empty() {
            true => (Set::Validation, "validation"),
            false => (Set::Test, "test"),
        };
        let files = split.listed(&files).filter(|(_, set)| *set == scored);
        let images: HashSet<_> = files
            .map(|(file, _)| file.checksum.ok_or_else(|| file.path.clone()))
            .collect();
        (!images.is_empty()).then_some(Self { set, images })
    }

    /// Says how these images differ from those of the `other` run, which has this `name`, if they do.
    pub(crate) fn difference(&self, other: &Self, name: &str) -> Option<String> {
        let shared = self.images.intersection(&other.images).count();
        (self.images != other.images).then(|| {
            format!(
                "is scored on other images than {name}: they share {shared} of its {} {} images",
                self.images.len(),
                self.set
            )
        })
    }
}

pub(crate) fn estimate(run: &Assessment, set: SetKind, metric: Metric) -> Option<Estimate> {
    run.set(set)?.evaluation.metrics.get(&metric).copied()
}

/// Returns the warnings that a run stored when it ended, or else those of its journal.
pub(crate) fn warnings(run: &StoredRun) -> Vec<Warning> {
    let stored = run.warnings().unwrap_or_default();
    let mut warnings = stored.unwrap_or_else(|| run.record.warnings().into_values().collect());
    sort_by_effect(&mut warnings);
    warnings
}

pub(crate) fn state(state: &RunState) -> String {
    match state {
        RunState::Running => "running".to_owned(),
        RunState::Ended(reason) => format!("ended ({})", printable(reason)),
        RunState::Interrupted => "interrupted".to_owned(),
        RunState::Failed(reason) => format!("failed ({})", shortened(reason, 48)),
    }
}

/// Returns `text` in printable form, cut off after `length` characters.
pub(crate) fn shortened(text: &str, length: usize) -> String {
    let text = printable(text);
    match text.char_indices().nth(length) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text,
    }
}
