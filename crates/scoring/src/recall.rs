//! The operating points of `--min-recall`: the thresholds at which classes or labels reach their recalls, and their effect.

use std::iter::zip;

use protocol::{OutputStats, Targets};

use crate::accuracy::interval_in_groups;
use crate::confusion::Evaluated;
use crate::decision::{DecisionRule, Threshold};
use crate::evaluation::{Estimate, Evaluation, OperatingPoint};
use crate::groups::ImageGroups;
use crate::metric::Metric;
use crate::multi_label::sigmoid;
use crate::ranking::{Ranked, Softmax, rank_class};

/// The chance that a threshold misses the demanded recall on new images.
const RISK: f64 = 0.05;
/// How often the thresholds of classes that compete for images are lowered in turn, before their recalls count as
/// irreconcilable.
const ROUNDS: usize = 100;

/// The recall that the user demands for one class or label.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct MinRecall {
    pub output: u32,
    pub recall: f64,
}

impl MinRecall {
    /// Returns how many of so many `positives` must reach the threshold, or `None` if they are too few. A threshold at
    /// the k-th highest of n scores has a lower recall than R as often as k or more of n trials succeed with the chance R.
    pub fn rank(self, positives: usize) -> Option<usize> {
        let (n, odds) = (positives as f64, (1.0 - self.recall) / self.recall);
        // The logarithm of the chance of exactly `rank` successes, and the chance of at least so many.
        let (mut exactly, mut at_least) = (n * self.recall.ln(), 0.0);
        let is_safe = |rank: &usize| {
            at_least += exactly.exp();
            exactly += (*rank as f64 / (n - *rank as f64 + 1.0) * odds).ln();
            at_least <= RISK
        };
        (1..=positives).rev().take_while(is_safe).last()
    }

    /// Returns the fewest positive images that have a [rank](Self::rank). No number proves a recall of 1.
    pub fn images_needed(self) -> Option<usize> {
        let estimate = (self.recall < 1.0).then(|| (RISK.ln() / self.recall.ln()) as usize)?;
        (estimate..=estimate + 2).find(|images| self.rank(*images).is_some())
    }

    /// Returns a threshold halfway between the positive image of that rank, or else the last one, and the next image.
    fn threshold(self, images: impl Iterator<Item = Ranked>) -> Option<f64> {
        let images = Vec::from_iter(images.filter(|(probability, _)| probability.is_finite()));
        let mut positives =
            Vec::from_iter(images.iter().filter(|image| image.1).map(|image| image.0));
        positives.sort_unstable_by(|one, other| other.total_cmp(one));
        let rank = self.rank(positives.len()).unwrap_or(positives.len());
        let last = positives[rank.checked_sub(1)?];
        let lower = images
            .iter()
            .map(|image| image.0)
            .filter(|other| *other < last);
        let next = lower.fold(0.0, f64::max);
        // Neighbouring numbers have nothing between them.
        Some(
            Some(last.midpoint(next))
                .filter(|middle| *middle > next)
                .unwrap_or(last),
        )
    }

    /// Replaces the label's threshold in `stats` by that for rows of `logits` with these `targets`.
    pub(crate) fn set_for_label<'a>(
        self,
        stats: &mut [OutputStats],
        logits: &[f32],
        targets: impl Iterator<Item = &'a Targets>,
    ) {
        let output = self.output as usize;
        let column = logits.iter().skip(output).step_by(stats.len().max(1));
        let known = zip(column, targets.map(|row| row.get(self.output)))
            .filter(|(_, truth)| !truth.is_nan());
        let threshold =
            self.threshold(known.map(|(logit, truth)| (sigmoid((*logit).into()), truth != 0.0)));
        if let Some(stats) = stats.get_mut(output) {
            stats.threshold = threshold.or(stats.threshold);
        }
    }
}

impl Evaluation {
    /// Returns whether these images, which have chosen the threshold of the `demand`, promise its recall. They do not if
    /// they are too few, or if another demanded class takes too many of them.
    pub fn promises(&self, demand: MinRecall) -> bool {
        let found = || {
            let own = self.outputs.get(demand.output as usize)?;
            let (positives, recall) = (own.positives?, own.metrics.get(&Metric::Recall)?.value);
            Some((recall * positives as f64).round() as usize >= demand.rank(positives as usize)?)
        };
        found() == Some(true)
    }
}

impl DecisionRule {
    /// Chooses the thresholds of the `demands` on rows of `logits` with these `labels`. A class without an image gets none.
    ///
    /// A class that loses too many images to the others lowers its threshold, which they may then have to answer. If that
    /// does not end, each class gets the threshold that it would have alone.
    pub fn meeting(
        demands: &[MinRecall],
        logits: &[f32],
        labels: &[u32],
        temperature: f64,
    ) -> Self {
        let classes = logits.len().checked_div(labels.len());
        let Some(classes) = classes.filter(|classes| *classes > 0 && !demands.is_empty()) else {
            return Self::of(&[], temperature);
        };
        let softmax = Softmax::new(logits, classes, temperature);
        let contender = |demand: &MinRecall| {
            Contender::new(*demand, softmax.column(demand.output).collect(), labels)
        };
        let mut all = Vec::from_iter(demands.iter().filter_map(contender));
        all.sort_by_key(|own| own.threshold.class);
        let thresholds = |all: &[Contender]| Vec::from_iter(all.iter().map(|own| own.threshold));
        let alone = thresholds(&all);
        let is_settled = (0..ROUNDS).any(|_| {
            let mut is_settled = true;
            for at in 0..all.len() {
                if let Some(lower) = all[at].answer(&all, labels) {
                    (all[at].threshold.probability, is_settled) = (lower, false);
                }
            }
            is_settled
        });
        Self {
            temperature,
            thresholds: if is_settled { thresholds(&all) } else { alone },
        }
    }
}

/// A demanded class while its threshold is chosen.
struct Contender {
    demand: MinRecall,
    /// Its probability for each image.
    probabilities: Vec<f64>,
    threshold: Threshold,
}

impl Contender {
    fn new(demand: MinRecall, probabilities: Vec<f64>, labels: &[u32]) -> Option<Self> {
        let class = demand.output;
        let images =
            zip(&probabilities, labels).map(|(probability, label)| (*probability, *label == class));
        let probability = demand.threshold(images)?;
        Some(Self {
            demand,
            probabilities,
            threshold: Threshold { class, probability },
        })
    }

    /// Returns the lower threshold that this class needs beside those of `all` others, if it needs one.
    fn answer(&self, all: &[Self], labels: &[u32]) -> Option<f64> {
        let Threshold { class, probability } = self.threshold;
        // The highest threshold at which the class would get the image.
        let score = |image: usize| {
            let others = all.iter().filter(|other| other.threshold.class != class);
            let factors = others.map(|other| other.threshold.factor(other.probabilities[image]));
            self.probabilities[image] / factors.fold(1.0, f64::max)
        };
        let images = Vec::from_iter(
            labels
                .iter()
                .enumerate()
                .map(|(image, label)| (score(image), *label == class)),
        );
        let positives = images.iter().filter(|image| image.1);
        let (count, found) = (
            positives.clone().count(),
            positives.filter(|image| image.0 >= probability).count(),
        );
        let is_short = found < self.demand.rank(count).unwrap_or(count);
        is_short.then(|| self.demand.threshold(images.into_iter()))?
    }
}

impl Threshold {
    /// Returns the ROC curve of the class, as `[false positive rate, recall]` at descending thresholds.
    fn curve(self, plain: &[Evaluated], calibrated: &Softmax<'_>) -> Vec<[f32; 2]> {
        // An image keeps its most probable class under any threshold of that class.
        let ranked = |(image, probability): (&Evaluated, f64)| {
            let score = if image.predicted == self.class {
                1.0
            } else {
                probability
            };
            (score, image.truth == self.class)
        };
        let images = Vec::from_iter(zip(plain, calibrated.column(self.class)).map(ranked));
        let positives = images.iter().filter(|image| image.1).count() as f32;
        let odds = positives / (images.len() as f32 - positives);
        let points = rank_class(self.class, images)
            .into_iter()
            .flat_map(|ranking| ranking.curve);
        points
            .map(|[recall, precision]| [recall * odds * (1.0 / precision - 1.0), recall])
            .collect()
    }

    /// Compares the same images with the thresholds and without them.
    pub(crate) fn effect(
        self,
        both: [&[Evaluated]; 2],
        calibrated: &Softmax<'_>,
        groups: &ImageGroups,
    ) -> OperatingPoint {
        let others = both[0].iter().filter(|image| image.truth != self.class);
        let false_alarms = others
            .clone()
            .filter(|image| image.predicted == self.class)
            .count() as f64;
        let share_right = |counts: &dyn Fn(&Evaluated) -> bool| {
            both.map(|images| {
                let counted = zip(images, groups.numbers()).filter(|(image, _)| counts(image));
                let (hits, groups): (Vec<bool>, Vec<usize>) = counted
                    .map(|(image, group)| (image.truth == image.predicted, *group))
                    .unzip();
                (!hits.is_empty()).then(|| Estimate {
                    value: hits.iter().filter(|hit| **hit).count() as f64 / hits.len() as f64,
                    interval: Some(interval_in_groups(&hits, &ImageGroups::new(groups))),
                    baseline: None,
                })
            })
        };
        OperatingPoint {
            class: self.class,
            threshold: self.probability,
            recall: share_right(&|image| image.truth == self.class),
            precision: share_right(&|image| image.predicted == self.class),
            accuracy: share_right(&|_| true),
            false_alarm_rate: Some(false_alarms / others.count() as f64)
                .filter(|rate| rate.is_finite()),
            curve: self.curve(both[1], calibrated),
        }
    }
}

#[cfg(test)]
mod tests;
