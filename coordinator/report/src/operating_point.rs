//! Says what the threshold of `--min-recall` achieves and costs, and which class the accuracy hides.

use coordinator_config::ClassRecall;
use coordinator_core::warning::{Warning, WarningKind};
use coordinator_core::words::count;
use scoring::{Estimate, Metric, MinRecall, OutputEvaluation};

use crate::assessment::{Assessment, EvaluatedSet, SetKind};
use crate::remarks::Remark;
use crate::scores::{DASH, format_estimate, format_number, percent};

/// How far the balanced accuracy, and the recall of one class, must lie below the accuracy to be named beside it.
const FAR_BELOW: [f64; 2] = [0.05, 0.25];
/// The fewest missed images for which a class is named.
const MIN_MISSED: u64 = 3;

impl Assessment {
    /// Returns the demanded recall, and the index of its class or label.
    fn demand(&self) -> Option<(&ClassRecall, usize)> {
        let demand = self.training.as_ref()?.settings.min_recall.as_ref()?;
        Some((
            demand,
            self.names.iter().position(|name| *name == demand.name)?,
        ))
    }

    /// Describes the threshold on the largest held-out set, which shows its cost best, and on the images of the headline
    /// figure.
    pub(crate) fn operating_point(&self) -> Option<Remark> {
        let (first, largest) = (
            self.sets.first()?,
            self.sets.iter().max_by_key(|set| set.evaluation.samples)?,
        );
        let (output, threshold, mut effect) = self.effect_on(first)?;
        if largest.evaluation.samples > first.evaluation.samples
            && let Some((.., on_largest)) = self.effect_on(largest)
        {
            effect = format!("{effect}. {}", crate::words::capitalized(&on_largest));
        }
        let (name, threshold) = (self.names.get(output)?, format_number(threshold));
        Some((
            "Threshold",
            format!("{name} is predicted from a probability of {threshold}; {effect}"),
        ))
    }

    /// Returns the class or label that has the threshold, its value, and what it does on a `set`.
    fn effect_on(&self, set: &EvaluatedSet) -> Option<(usize, f64, String)> {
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
        let plain =
            |estimate: Option<Estimate>| percent(estimate.map_or(f64::NAN, |own| own.value));
        let (output, threshold, [recall, precision], without) = match &set
            .evaluation
            .operating_point
        {
            Some(point) => {
                let [recall, precision, accuracy] =
                    [point.recall, point.precision, point.accuracy].map(|both| plain(both[1]));
                let with = plain(point.accuracy[0]);
                let without = format!(
                    ", at an accuracy of {with}; without the threshold, recall {recall}, precision {precision} and \
                     accuracy {accuracy}"
                );
                (
                    point.class as usize,
                    point.threshold,
                    [point.recall[0], point.precision[0]],
                    without,
                )
            }
            None => {
                let (_, output) = self.demand()?;
                let label = set.evaluation.outputs.get(output)?;
                let figures = [Metric::Recall, Metric::Precision]
                    .map(|metric| label.metrics.get(&metric).copied());
                (output, label.stats.threshold?, figures, String::new())
            }
        };
        let tuned = match set.kind {
            SetKind::Test | SetKind::Other => "",
            _ => ", which chose it",
        };
        // The hits are both the positives times the recall, and the flagged images times the precision.
        let own = set.evaluation.outputs.get(output);
        let flagged = own
            .zip(recall.zip(precision))
            .and_then(|(own, (recall, precision))| {
                let share =
                    own.positives? as f64 * recall.value / precision.value / own.known as f64;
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
        Some((output, threshold, effect))
    }

    /// Warns if the threshold rests on too few images to promise the demanded recall.
    pub(crate) fn unsupported_recall(&self) -> Option<Warning> {
        let (ClassRecall { name, recall }, output) = self.demand()?;
        let set = self
            .set(SetKind::CrossValidated)
            .or(self.set(SetKind::Validation))?;
        let positives = set.evaluation.outputs.get(output)?.positives? as usize;
        let demand = MinRecall {
            output: output as u32,
            recall: *recall,
        };
        let images = count(positives, &format!("{} image", set.kind.name())).to_string();
        let cause = format!(
            "{name} has {images}, which is too few to promise a recall of {}",
            percent(*recall)
        );
        let remedy = "add images of it, or raise --validation-fraction";
        demand
            .rank(positives)
            .is_none()
            .then(|| Warning::new(WarningKind::UnreliableOutputs, cause, remedy).with_count(1))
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
