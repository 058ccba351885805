//! The reasons not to take an evaluation at face value that follow from its figures. The rules ask which metrics an
//! evaluation has, so every objective gets each safeguard that applies to it.

use crate::accuracy::Accuracy;
use crate::evaluation::{Estimate, Estimates, Evaluation, OutputEvaluation};
use crate::metric::Metric;

/// With fewer images than this, a good result may be luck.
const FEW_IMAGES: u64 = 30;
/// With fewer positive or negative images than this, the metrics and the threshold of a label are unreliable.
pub const FEW_PER_LABEL: u64 = 5;
/// A fraction from which a result looks good.
const HIGH: f64 = 0.8;
/// The smallest gap to the test result that is pointed out, for a fraction and relative to an error. On large sets,
/// smaller ones are significant too, but change no decision.
const MIN_GAP: f64 = 0.02;
const MIN_RELATIVE_GAP: f64 = 0.1;

/// A doubt about the headline metric, or about the outputs with these indices.
#[derive(Debug, Clone, PartialEq)]
pub enum Doubt {
    /// The result beats that of the test set by `gap`, which is more than chance explains.
    BetterThanTest {
        gap: f64,
    },
    /// A high accuracy is no higher than that of always predicting the largest class.
    MajorityDoesAsWell,
    /// A good result rests on few images. `bound` is the worse end of its confidence interval.
    FewImages {
        bound: Option<f64>,
    },
    /// The confidence interval of `metric` reaches the value of random guessing.
    NotAboveChance {
        metric: Metric,
        chance: f64,
    },
    MissesBaseline,
    /// The baseline lies within the confidence interval.
    NearBaseline,
    OutputsMissBaseline(Vec<usize>),
    /// These classes have images, but are the prediction for none.
    NeverPredicted(Vec<usize>),
    /// These labels have fewer than [`FEW_PER_LABEL`] positive or negative images.
    FewPerLabel(Vec<usize>),
    /// No image has these classes, labels or targets.
    Absent(Vec<usize>),
    /// No image is known to lack these labels.
    WithoutNegatives(Vec<usize>),
}

impl Doubt {
    /// Returns whether the model may have learned nothing.
    pub fn is_weakness(&self) -> bool {
        matches!(
            self,
            Self::NotAboveChance { .. } | Self::MissesBaseline | Self::NearBaseline
        )
    }
}

/// Returns by how much `value` is better than `other`.
fn gain(metric: Metric, value: f64, other: f64) -> f64 {
    if metric.lower_is_better() {
        other - value
    } else {
        value - other
    }
}

/// Returns the worse and the better end of the confidence interval.
fn bounds(metric: Metric, estimate: &Estimate) -> Option<[f64; 2]> {
    let [low, high] = estimate.interval?;
    Some(if metric.lower_is_better() {
        [high, low]
    } else {
        [low, high]
    })
}

fn misses_baseline(metrics: &Estimates) -> bool {
    metrics.first_key_value().is_some_and(|(metric, estimate)| {
        (estimate.baseline).is_some_and(|baseline| gain(*metric, estimate.value, baseline) <= 0.0)
    })
}

impl Evaluation {
    pub fn has_few_images(&self) -> bool {
        (1..FEW_IMAGES).contains(&self.samples)
    }

    /// Returns why the headline metric may be better than it would be on new images, such as those of `test`.
    pub fn optimism(&self, test: Option<&Self>) -> Vec<Doubt> {
        let Some((metric, estimate)) = self.headline() else {
            return Vec::new();
        };
        let gap = test.and_then(|test| self.significant_gain(test));
        let mut doubts = Vec::from_iter(gap.map(|gap| Doubt::BetterThanTest { gap }));
        if self.is_unbalanced() && estimate.value >= 0.5 && misses_baseline(&self.metrics) {
            doubts.push(Doubt::MajorityDoesAsWell);
        }
        let looks_good = match metric.is_fraction() {
            true => estimate.value >= HIGH,
            false => self.weakness().is_none(),
        };
        if self.has_few_images() && looks_good {
            let bound = bounds(metric, estimate).map(|[worse, _]| worse);
            doubts.push(Doubt::FewImages { bound });
        }
        doubts
    }

    /// Returns the gain over `other`, which was measured on other images, if the 95 % interval of the difference lies
    /// above zero. That interval combines those of both results, as Newcombe's does (1998).
    fn significant_gain(&self, other: &Self) -> Option<f64> {
        let ((metric, own), (_, theirs)) = (self.headline()?, other.headline()?);
        // A perfect score has no interval, and is taken as exact unless it rests on few images.
        let radius =
            |evaluation: &Self, estimate: &Estimate, side: usize| match bounds(metric, estimate) {
                Some(bounds) => Some(bounds[side] - estimate.value),
                None => (evaluation.samples >= FEW_IMAGES).then_some(0.0),
            };
        let margin = radius(self, own, 0)?.hypot(radius(other, theirs, 1)?);
        let least = match metric.is_fraction() {
            true => MIN_GAP,
            false => MIN_RELATIVE_GAP * theirs.value,
        };
        let gap = gain(metric, own.value, theirs.value);
        (gap > margin && gap >= least).then_some(gap)
    }

    /// Says what is wrong with the result, unless it is clearly better than that of a model that ignores the images.
    pub fn weakness(&self) -> Option<Doubt> {
        // A useful classifier of unbalanced classes may be less accurate than the majority baseline.
        if let Some(balanced) = self.metrics.get(&Metric::BalancedAccuracy) {
            let [low, _] = Accuracy::from_fraction(balanced.value, self.samples).interval();
            let metric = match self.is_unbalanced() {
                true => Metric::BalancedAccuracy,
                false => Metric::Accuracy,
            };
            let chance = balanced.baseline?;
            let is_weak = chance < 1.0 && low <= chance && balanced.value < HIGH;
            return is_weak.then_some(Doubt::NotAboveChance { metric, chance });
        }
        let (_, headline) = self.headline()?;
        let bounds = headline.interval.zip(headline.baseline);
        // With few positive images, a random ranking has a higher AP than the baseline. AUROC has no such bias.
        let (metric, chance) = (Metric::Auroc, 0.5);
        let auroc = self.metrics.get(&metric).and_then(|auroc| auroc.interval);
        if misses_baseline(&self.metrics) {
            Some(Doubt::MissesBaseline)
        } else if bounds.is_some_and(|([low, high], baseline)| (low..=high).contains(&baseline)) {
            Some(Doubt::NearBaseline)
        } else if auroc.is_some_and(|[low, _]| low <= chance) {
            Some(Doubt::NotAboveChance { metric, chance })
        } else {
            None
        }
    }

    /// Returns the doubts about single classes, labels or targets.
    pub fn output_doubts(&self) -> Vec<Doubt> {
        let those = |holds: &dyn Fn(&OutputEvaluation) -> bool| {
            let outputs = self.outputs.iter().enumerate();
            Vec::from_iter(outputs.filter_map(|(index, output)| holds(output).then_some(index)))
        };
        // The numbers of positive and of negative images of a label.
        let sides = |output: &OutputEvaluation| {
            let positives = output.stats.threshold.and(output.positives)?;
            Some((positives, output.known.saturating_sub(positives)))
        };
        let is_rare = |(positives, negatives): (u64, u64)| {
            (1..FEW_PER_LABEL).contains(&positives.min(negatives))
        };
        let is_universal = |(positives, negatives): (u64, u64)| positives > 0 && negatives == 0;
        let is_useful = self.weakness().is_none();
        let weak = those(&|output| is_useful && misses_baseline(&output.metrics));
        let never = self
            .confusion
            .iter()
            .flat_map(|confusion| confusion.never_predicted());
        let doubt = |kind: fn(Vec<usize>) -> Doubt, outputs: Vec<usize>| {
            (!outputs.is_empty()).then(|| kind(outputs))
        };
        let doubts = [
            doubt(Doubt::OutputsMissBaseline, weak),
            doubt(Doubt::NeverPredicted, never.collect()),
            doubt(
                Doubt::FewPerLabel,
                those(&|output| sides(output).is_some_and(is_rare)),
            ),
            doubt(
                Doubt::Absent,
                those(&|output| output.positives.unwrap_or(output.known) == 0),
            ),
            doubt(
                Doubt::WithoutNegatives,
                those(&|output| sides(output).is_some_and(is_universal)),
            ),
        ];
        doubts.into_iter().flatten().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::confusion::Confusion;

    /// Evaluates classes with these `(correct, total)` images. Mistakes go to a further class.
    fn classes(counts: &[(u64, u64)]) -> Evaluation {
        let other = counts.len() as u32;
        let cells = (0..).zip(counts).flat_map(|(class, (correct, total))| {
            [(class, class, *correct), (class, other, total - correct)]
        });
        Confusion::recorded(other + 1, cells, Vec::new())
            .unwrap()
            .into()
    }

    fn measured(samples: u64, metrics: &[(Metric, [f64; 4])]) -> Evaluation {
        let estimate = |&(metric, [value, low, high, baseline]): &(Metric, [f64; 4])| {
            let estimate = Estimate {
                value,
                interval: (low < high).then_some([low, high]),
                baseline: Some(baseline),
            };
            (metric, estimate)
        };
        Evaluation {
            samples,
            metrics: metrics.iter().map(estimate).collect(),
            ..Evaluation::default()
        }
    }

    #[test]
    fn a_good_result_on_few_images_is_doubted_for_every_objective() {
        let few = |bound| [Doubt::FewImages { bound }];
        let map = |samples| measured(samples, &[(Metric::Map, [1.0, 1.0, 1.0, 0.25])]);
        let mae = |samples| measured(samples, &[(Metric::Mae, [2.0, 1.0, 3.0, 9.0])]);
        assert_eq!(map(5).optimism(None), few(None));
        assert_eq!(mae(29).optimism(None), few(Some(3.0)));
        assert_eq!(
            classes(&[(8, 8)]).optimism(None),
            few(Some(Accuracy::from_fraction(1.0, 8).interval()[0]))
        );
        for sound in [map(30), mae(30), classes(&[(30, 30)]), classes(&[(2, 8)])] {
            assert_eq!(sound.optimism(None), []);
        }
    }

    #[test]
    fn a_gap_to_the_test_set_counts_if_it_is_significant_and_large() {
        let gap = |own: &Evaluation, test: &Evaluation| {
            own.significant_gain(test).map(|gap| (100.0 * gap).round())
        };
        for (own, test, expected) in [
            ((92, 100), (73, 100), Some(19.0)),
            ((73, 100), (92, 100), None),
            ((92, 100), (88, 100), None),
            ((11, 12), (9, 12), None),
            ((8, 8), (0, 0), None),
            ((92_000, 100_000), (91_000, 100_000), None),
        ] {
            assert_eq!(
                gap(&classes(&[own]), &classes(&[test])),
                expected,
                "{own:?} {test:?}"
            );
        }
        let mae =
            |value: f64| measured(99, &[(Metric::Mae, [value, value - 0.5, value + 0.5, 9.0])]);
        assert_eq!(gap(&mae(2.0), &mae(3.0)), Some(100.0));
        assert_eq!(gap(&mae(2.0), &mae(2.6)), None);
        assert_eq!(gap(&mae(3.0), &mae(2.0)), None);
    }

    #[test]
    fn a_result_must_clearly_beat_chance() {
        let guessing = |metric| {
            Some(Doubt::NotAboveChance {
                metric,
                chance: 0.5,
            })
        };
        assert_eq!(
            classes(&[(28, 50), (27, 50)]).weakness(),
            guessing(Metric::Accuracy)
        );
        assert_eq!(
            classes(&[(88, 90), (1, 10)]).weakness(),
            guessing(Metric::BalancedAccuracy)
        );
        assert_eq!(
            classes(&[(90, 90), (0, 10)]).optimism(None),
            [Doubt::MajorityDoesAsWell]
        );
        for sound in [
            classes(&[(90, 90), (8, 10)]),
            classes(&[(35, 50), (33, 50)]),
        ] {
            assert_eq!((sound.weakness(), sound.optimism(None)), (None, Vec::new()));
        }
        let with_auroc = |low: f64| {
            let auroc = (Metric::Auroc, [low + 0.1, low, low + 0.2, 0.5]);
            measured(99, &[(Metric::Map, [0.3, 0.2, 0.4, 0.1]), auroc]).weakness()
        };
        assert_eq!(
            [with_auroc(0.45), with_auroc(0.55)],
            [guessing(Metric::Auroc), None]
        );
    }
}
