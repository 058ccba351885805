//! The results of a multi-label or regression model, and the reasons not to take them at face value.

use coordinator_core::event::Breakdown;
use coordinator_core::words::few;
use rundir::{MistakeImage, StoreError, StoredRun};
use scoring::{Estimate, Estimates, Evaluation, Metric, Objective, OutputEvaluation};

use crate::advice;
use crate::assessment::{REFITTED, objective};
use crate::duplicates::RunFiles;

/// The maximum number of labels or targets in the tables of the console and the live page.
pub const LISTED: usize = 20;

/// A line below the figures, as a title and a text.
pub type Remark = (&'static str, String);

#[derive(Debug, Clone, PartialEq, Default)]
pub struct OutputResults {
    pub objective: Objective,
    /// The names of the labels or targets.
    pub names: Vec<String>,
    /// The evaluated sets with their names, such as `test` or `validation`. The first gives the headline figure.
    pub sets: Vec<(&'static str, Evaluation)>,
    /// The path and the thumbnail of each mistake of the last set.
    pub mistakes: Vec<(String, Option<MistakeImage>)>,
    /// The remarks that do not follow from `sets`, such as those on duplicates.
    pub caveats: Vec<Remark>,
}

impl OutputResults {
    /// Reads the results of a run's best weights. Returns `None` if it has none, or has classes.
    pub fn read(run: &StoredRun) -> Result<Option<Self>, StoreError> {
        let best = run.best_breakdown()?;
        let (Some(Breakdown::Outputs(validation)), Some(split)) = (best, run.split()?) else {
            return Ok(None);
        };
        let (files, images) = (run.files()?, run.mistakes()?);
        let mistakes = Vec::from_iter(validation.mistakes.iter().map(|mistake| {
            let file = files.get(mistake.sample as usize);
            let path = file.map(|file| file.path.clone());
            let image = images.iter().find(|image| image.image == mistake.sample);
            (path.unwrap_or_default(), image.cloned())
        }));
        let mut sets = vec![("validation", validation)];
        let test = run.test()?.and_then(|test| test.evaluation);
        sets.extend(test.map(|test| ("test", test)));
        let lineage = run.lineage()?.unwrap_or_default();
        let leaks = RunFiles::new(&files, &split, &lineage).leaks;
        let mut caveats = Vec::from_iter(run.is_refitted().then(|| ("Refit", REFITTED.to_owned())));
        for (at, (set, evaluation)) in sets.iter().enumerate() {
            let reasons = leaks.describe(at, evaluation.samples).join("; ");
            if !reasons.is_empty() {
                let warning = format!("the {set} result may look too good: {reasons}");
                caveats.push(("Warning", warning));
            }
        }
        let (objective, (_, validation)) = (objective(run), &sets[0]);
        if verdict(objective, validation).is_some() {
            caveats.push(("Next step", advice::next_step(run).to_owned()));
        }
        sets.reverse();
        Ok(Some(Self {
            objective,
            names: split.classes,
            sets,
            mistakes,
            caveats,
        }))
    }

    /// Returns the main metrics of the first set and the headline metric of any other, each with its set's name.
    pub fn key_figures(&self) -> impl Iterator<Item = (&'static str, Metric, &Estimate)> {
        let sets = self.sets.iter().zip([usize::MAX, 1]);
        let all = sets.flat_map(|((set, evaluation), shown)| {
            let metrics = evaluation.metrics.iter().take(shown);
            metrics.map(move |(metric, estimate)| (*set, *metric, estimate))
        });
        all.filter(|(_, metric, _)| !matches!(metric, Metric::Precision | Metric::Recall))
    }

    pub fn remarks(&self) -> Vec<Remark> {
        let sets = self.sets.iter();
        let remarks = sets
            .flat_map(|(set, evaluation)| remarks(self.objective, &self.names, set, evaluation));
        remarks.chain(self.caveats.iter().cloned()).collect()
    }
}

/// Returns whether the headline metric is no better than its baseline.
pub fn misses_baseline(metrics: &Estimates) -> bool {
    metrics.first_key_value().is_some_and(|(metric, estimate)| {
        let sign = if metric.lower_is_better() { -1.0 } else { 1.0 };
        estimate
            .baseline
            .is_some_and(|baseline| sign * estimate.value <= sign * baseline)
    })
}

/// Says what is wrong with the headline metric, unless it is clearly better than its baseline.
fn verdict(objective: Objective, evaluation: &Evaluation) -> Option<&'static str> {
    let estimate = |metric| evaluation.metrics.get(&metric);
    let headline = estimate(Metric::headline(objective));
    let bounds = headline.and_then(|estimate| estimate.interval.zip(estimate.baseline));
    // With few positive images, a random ranking has a higher AP than the baseline. AUROC has no such bias.
    let auroc = estimate(Metric::Auroc).and_then(|auroc| auroc.interval);
    if misses_baseline(&evaluation.metrics) {
        Some("does not beat the baseline, which ignores the images")
    } else if bounds.is_some_and(|([low, high], baseline)| (low..=high).contains(&baseline)) {
        Some("does not clearly beat the baseline, which lies within its confidence interval")
    } else if auroc.is_some_and(|[low, _]| low <= 0.5) {
        Some("may be due to chance: the AUROC is not clearly above 50 %")
    } else {
        None
    }
}

/// Says where the model does not beat the baseline on the images of `set`, and which outputs have no metrics.
pub fn remarks(
    objective: Objective,
    names: &[String],
    set: &str,
    evaluation: &Evaluation,
) -> Vec<Remark> {
    let those = |holds: fn(&OutputEvaluation) -> bool| {
        let outputs = names.iter().zip(&evaluation.outputs);
        let names =
            Vec::from_iter(outputs.filter_map(|(name, output)| holds(output).then_some(name)));
        (!names.is_empty()).then(|| few(&names))
    };
    let metric = Metric::headline(objective);
    let verdict = verdict(objective, evaluation)
        .map(str::to_owned)
        .or_else(|| {
            those(|output| misses_baseline(&output.metrics))
                .map(|names| format!("does not beat the baseline for {names}"))
        });
    let verdict =
        verdict.map(|verdict| ("Warning", format!("the {set} {} {verdict}", metric.title())));
    let absent = those(|output| output.positives.unwrap_or(output.known) == 0);
    let absent = absent.map(|names| {
        let text = format!("no {set} image has {names}, which the means leave out");
        ("Not evaluated", text)
    });
    verdict.into_iter().chain(absent).collect()
}

/// Returns the sentences that explain the table of the labels or targets on the images of `set`.
pub fn notes(objective: Objective, set: &str, evaluation: &Evaluation) -> Vec<&'static str> {
    let (outputs, mut notes) = (&evaluation.outputs, Vec::new());
    if objective != Objective::Regression {
        notes.push("The baseline ignores the images, so its AP is the label's frequency.");
        if matches!(set, "validation" | "cross-validated") {
            notes.push(
                "Precision, recall and F1 are optimistic: these images chose the thresholds.",
            );
        }
        return notes;
    }
    notes.push("The baseline always predicts the mean of the training targets.");
    if outputs.iter().all(|output| output.stats.margin.is_some()) {
        notes.push("A prediction ± its margin should contain 90 % of the true values.");
    } else {
        notes.push("A prediction interval needs at least 9 validation images.");
    }
    if outputs.len() > 1 {
        notes.push("The overall metrics are means over the targets, whatever their units.");
    }
    notes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_map_above_its_baseline_is_doubted_while_the_auroc_is_that_of_chance() {
        let estimate = |low: f64, baseline| Estimate {
            value: low + 0.1,
            interval: Some([low, low + 0.2]),
            baseline: Some(baseline),
        };
        let objective = Objective::MultiLabel;
        let said = |auroc| {
            let metrics = [
                (Metric::headline(objective), estimate(0.2, 0.1)),
                (Metric::Auroc, estimate(auroc, 0.5)),
            ];
            let evaluation = Evaluation {
                metrics: metrics.into(),
                ..Evaluation::default()
            };
            remarks(objective, &[], "test", &evaluation)
        };
        assert!(said(0.45)[0].1.contains("mAP may be due to chance"));
        assert_eq!(said(0.55), []);
    }
}
