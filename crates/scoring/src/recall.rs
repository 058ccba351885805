//! The operating point of `--min-recall`: the threshold at which one class or label reaches a recall, and its effect.

use std::iter::zip;

use protocol::{OutputStats, Targets};

use crate::accuracy::interval_in_groups;
use crate::confusion::Evaluated;
use crate::decision::{DecisionRule, Threshold};
use crate::evaluation::{Estimate, OperatingPoint};
use crate::groups::ImageGroups;
use crate::multi_label::sigmoid;
use crate::ranking::{Ranked, Softmax};

/// The chance that a threshold misses the demanded recall on new images.
const RISK: f64 = 0.05;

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

    /// Chooses the threshold on rows of `logits` with these `labels`. There is none without an image of the class.
    pub fn of_class(self, logits: &[f32], labels: &[u32], temperature: f64) -> DecisionRule {
        let threshold = logits.len().checked_div(labels.len()).and_then(|classes| {
            let softmax = Softmax::new(logits, classes, temperature);
            let has_class = labels.iter().map(|label| *label == self.output);
            Some(Threshold {
                class: self.output,
                probability: self.threshold(zip(softmax.column(self.output), has_class))?,
            })
        });
        DecisionRule {
            temperature,
            threshold,
        }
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

impl Threshold {
    /// Compares the same images with the threshold and without it.
    pub(crate) fn effect(self, both: [&[Evaluated]; 2], groups: &ImageGroups) -> OperatingPoint {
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
        }
    }
}

#[cfg(test)]
mod tests;
