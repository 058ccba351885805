//! Says what the thresholds of `--min-recall` achieve and cost, and which class the accuracy hides.

use coordinator_core::demands;
use coordinator_core::warning::{Warning, WarningKind};
use coordinator_core::words::count;
use rundir::StoredRun;
use scoring::{Estimate, Metric, MinRecall, OutputEvaluation, OutputStats};

use crate::assessment::{Assessment, EvaluatedSet, SetKind};
use crate::remarks::Remark;
use crate::scores::{DASH, format_estimate, format_number, percent};

/// How far the balanced accuracy, and the recall of one class, must lie below the accuracy to be named beside it.
const FAR_BELOW: [f64; 2] = [0.05, 0.25];
/// The fewest missed images for which a class is named.
const MIN_MISSED: u64 = 3;

impl Assessment {
    /// Returns the recalls that the run demands.
    fn demands(&self) -> Vec<MinRecall> {
        let named = self
            .training
            .as_ref()
            .and_then(|own| own.settings.min_recall.as_ref());
        named
            .and_then(|named| demands::recalls(&named.0, &self.names).ok())
            .unwrap_or_default()
    }

    /// Describes each threshold on the images of the headline figure, and on the largest held-out set, which shows its
    /// cost best.
    pub(crate) fn operating_points(&self) -> Vec<Remark> {
        let (Some(first), Some(largest)) = (
            self.sets.first(),
            self.sets.iter().max_by_key(|set| set.evaluation.samples),
        ) else {
            return Vec::new();
        };
        let outputs = match self.objective.has_classes() {
            true => Vec::from_iter(
                first
                    .evaluation
                    .operating_points
                    .iter()
                    .map(|point| point.class),
            ),
            false => Vec::from_iter(self.demands().iter().map(|demand| demand.output)),
        };
        let describe = |output: u32| {
            let (threshold, mut effect) = effect_on(first, output)?;
            if largest.evaluation.samples > first.evaluation.samples
                && let Some((_, on_largest)) = effect_on(largest, output)
            {
                effect = format!("{effect}. {}", crate::words::capitalized(&on_largest));
            }
            let (name, threshold) = (self.names.get(output as usize)?, format_number(threshold));
            Some((
                "Threshold",
                format!("{name} is predicted from a probability of {threshold}; {effect}"),
            ))
        };
        outputs.into_iter().filter_map(describe).collect()
    }

    /// Warns of the first demanded recall that the images which have chosen its threshold do not promise.
    pub(crate) fn unsupported_recall(&self) -> Option<Warning> {
        let set = self
            .set(SetKind::CrossValidated)
            .or(self.set(SetKind::Validation))?;
        let demand = self
            .demands()
            .into_iter()
            .find(|demand| !set.evaluation.promises(*demand))?;
        let positives = set
            .evaluation
            .outputs
            .get(demand.output as usize)?
            .positives? as usize;
        let (name, recall) = (
            self.names.get(demand.output as usize)?,
            percent(demand.recall),
        );
        let images = count(positives, &format!("{} image", set.kind.name())).to_string();
        let (cause, remedy) = match demand.rank(positives) {
            None => (
                format!("{name} has {images}, which is too few to promise a recall of {recall}"),
                "add images of it, or raise --validation-fraction",
            ),
            Some(_) => (
                format!(
                    "the other classes of --min-recall take too many of the {images} of {name} for a recall of {recall}"
                ),
                "demand lower recalls, or those of fewer classes",
            ),
        };
        Some(Warning::new(WarningKind::UnreliableOutputs, cause, remedy).with_count(1))
    }

    /// Warns if the model of the `run` has other thresholds than these figures.
    pub(crate) fn interrupted_choice(&self, run: &StoredRun) -> Option<Warning> {
        let validation = self
            .set(SetKind::Validation)
            .filter(|_| self.validated == self.delivered)?;
        let shown = validation.evaluation.output_stats();
        let stored = run.model_metadata(OutputStats::METADATA_KEY);
        let stored: Vec<OutputStats> = stored
            .map_or(Ok(Vec::new()), |json| serde_json::from_str(&json))
            .ok()?;
        let threshold = |all: &[OutputStats], at: usize| {
            all.get(at).and_then(|own| own.threshold).unwrap_or(-1.0)
        };
        let differs = |at: usize| (threshold(&shown, at) - threshold(&stored, at)).abs() > 1e-12;
        (0..validation.evaluation.outputs.len()).any(differs).then(|| {
            Warning::new(
                WarningKind::UnreliableOutputs,
                "a change of the thresholds was cut short, so these figures are not those of the model".to_owned(),
                "repeat `coordinator evaluate --save` with the --min-recall that you want",
            )
        })
    }

    /// Names the balanced accuracy and the class with the lowest recall, if either is far below the accuracy on `set`.
    pub fn hidden_by_accuracy(&self, set: &EvaluatedSet) -> Option<String> {
        let evaluation = &set.evaluation;
        let (accuracy, balanced) = (
            evaluation.value(Metric::Accuracy)?,
            evaluation.value(Metric::BalancedAccuracy)?,
        );
        let missed = |(name, class): (&String, &OutputEvaluation)| {
            let (recall, images) = (class.metrics.get(&Metric::Recall)?.value, class.positives?);
            let missed = images - (recall * images as f64).round() as u64;
            (missed >= MIN_MISSED).then(|| (recall, format!("{name}: {missed} of {images} missed")))
        };
        let classes = self
            .names
            .iter()
            .zip(&evaluation.outputs)
            .filter_map(missed);
        let (recall, worst) = classes.min_by(|one, other| one.0.total_cmp(&other.0))?;
        (accuracy - balanced >= FAR_BELOW[0] || accuracy - recall >= FAR_BELOW[1])
            .then(|| format!("{worst}; balanced accuracy {}", percent(balanced)))
    }
}

/// Returns the threshold of a class or label, and what it does on a `set`.
fn effect_on(set: &EvaluatedSet, output: u32) -> Option<(f64, String)> {
    let text = |estimate: Option<Estimate>| {
        estimate.map_or(DASH.to_owned(), |own| {
            format_estimate(
                Metric::Recall,
                &Estimate {
                    baseline: None,
                    ..own
                },
            )
        })
    };
    let plain = |estimate: Option<Estimate>| percent(estimate.map_or(f64::NAN, |own| own.value));
    let (own, points) = (
        set.evaluation.outputs.get(output as usize)?,
        &set.evaluation.operating_points,
    );
    let (threshold, [recall, precision], without) = match points
        .iter()
        .find(|point| point.class == output)
    {
        Some(point) => {
            let [recall, precision, accuracy] =
                [point.recall, point.precision, point.accuracy].map(|both| plain(both[1]));
            let (with, removed) = (
                plain(point.accuracy[0]),
                if points.len() > 1 { "any" } else { "the" },
            );
            let without = format!(
                ", at an accuracy of {with}; without {removed} threshold, recall {recall}, precision {precision} and \
                 accuracy {accuracy}"
            );
            (
                point.threshold,
                [point.recall[0], point.precision[0]],
                without,
            )
        }
        None => {
            let figures =
                [Metric::Recall, Metric::Precision].map(|metric| own.metrics.get(&metric).copied());
            (own.stats.threshold?, figures, String::new())
        }
    };
    let tuned = match set.kind {
        SetKind::Test | SetKind::Other => "",
        _ => ", which chose it",
    };
    // The hits are both the positives times the recall, and the flagged images times the precision.
    let flagged = recall.zip(precision).and_then(|(recall, precision)| {
        let share = own.positives? as f64 * recall.value / precision.value / own.known as f64;
        share
            .is_finite()
            .then(|| format!(" it flags {}, and", percent(share)))
    });
    let effect = format!(
        "on {}{tuned},{} its recall is {} and its precision {}{without}",
        set.images(),
        flagged.unwrap_or_default(),
        text(recall),
        text(precision),
    );
    Some((threshold, effect))
}

#[cfg(test)]
mod tests {
    use crate::assessment::SetKind;
    use crate::remarks::tests::assessed;

    #[test]
    fn a_class_is_named_only_if_the_accuracy_hides_it() {
        let hidden = |classes| {
            let results = assessed(&[(SetKind::Test, classes)]);
            results.hidden_by_accuracy(&results.sets[0])
        };
        let text = hidden([(190, 200), (9, 25)]).unwrap();
        assert!(
            text.ends_with(": 16 of 25 missed; balanced accuracy 65.50 %"),
            "{text}"
        );
        assert_eq!(hidden([(180, 200), (21, 25)]), None);
        assert_eq!(hidden([(200, 200), (0, 2)]), None);
    }
}
