//! The confusion matrix of an evaluation, and its worst mistakes. Counts are integers, so they do not depend
//! on which rank evaluated which samples, or in which order.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use crate::accuracy::Accuracy;

/// The maximum number of mistakes that an evaluation keeps.
pub const MISTAKES: usize = 24;

/// The true class, the predicted class and the loss of one evaluated sample.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Evaluated {
    /// The sample's index in the file list.
    pub sample: u32,
    pub truth: u32,
    /// The class with the highest probability.
    pub predicted: u32,
    pub loss: f64,
}

/// The numbers of images that have a class, that are predicted as it, and that are both.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ClassCounts {
    pub support: u64,
    pub predicted: u64,
    pub correct: u64,
}

/// A sparse confusion matrix, together with the misclassified samples that have the highest loss.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Confusion {
    classes: u32,
    counts: BTreeMap<(u32, u32), u64>,
    /// The worst misclassified samples, in descending order of loss.
    mistakes: Vec<Evaluated>,
}

impl Confusion {
    pub fn new(classes: u32) -> Self {
        Self {
            classes,
            ..Self::default()
        }
    }

    /// Rebuilds a confusion matrix from stored [`counts`](Self::counts) and [`mistakes`](Self::mistakes).
    /// Returns `None` if a class index is out of range.
    pub fn recorded(
        classes: u32,
        counts: impl IntoIterator<Item = (u32, u32, u64)>,
        mistakes: Vec<Evaluated>,
    ) -> Option<Self> {
        let cell = |(truth, predicted, count)| ((truth, predicted), count);
        let recorded = Self {
            classes,
            counts: counts.into_iter().map(cell).collect(),
            mistakes,
        };
        let mistakes = recorded
            .mistakes
            .iter()
            .map(|mistake| (mistake.truth, mistake.predicted));
        let mut pairs = recorded.counts.keys().copied().chain(mistakes);
        pairs
            .all(|(truth, predicted)| truth.max(predicted) < classes)
            .then_some(recorded)
    }

    pub fn classes(&self) -> u32 {
        self.classes
    }

    pub fn add(&mut self, truth: u32, predicted: u32) {
        *self.counts.entry((truth, predicted)).or_default() += 1;
    }

    /// Counts a sample in the matrix, and keeps it if it is among the worst mistakes.
    pub fn record(&mut self, sample: Evaluated) {
        self.add(sample.truth, sample.predicted);
        if sample.truth != sample.predicted {
            self.keep(sample);
        }
    }

    /// Inserts a mistake in order of loss; on a tie, the earlier one stays ahead. A non-finite loss is
    /// skipped, because weights that produce it never become the best weights.
    fn keep(&mut self, mistake: Evaluated) {
        let worse = |other: &Evaluated| other.loss >= mistake.loss;
        let place = self.mistakes.partition_point(worse);
        if place < MISTAKES && mistake.loss.is_finite() {
            self.mistakes.insert(place, mistake);
            self.mistakes.truncate(MISTAKES);
        }
    }

    /// Returns the non-zero cells as (true class, predicted class, count), in ascending order.
    pub fn counts(&self) -> impl Iterator<Item = (u32, u32, u64)> + '_ {
        let counts = self.counts.iter();
        counts.map(|((truth, predicted), count)| (*truth, *predicted, *count))
    }

    pub fn mistakes(&self) -> &[Evaluated] {
        &self.mistakes
    }

    pub fn samples(&self) -> u64 {
        self.counts.values().sum()
    }

    pub fn correct(&self) -> u64 {
        let diagonal = self.counts().filter(|(row, column, _)| row == column);
        diagonal.map(|(_, _, count)| count).sum()
    }

    pub fn class_counts(&self) -> Vec<ClassCounts> {
        let mut classes = vec![ClassCounts::default(); self.classes as usize];
        for (truth, predicted, count) in self.counts() {
            classes[truth as usize].support += count;
            classes[predicted as usize].predicted += count;
            if truth == predicted {
                classes[truth as usize].correct = count;
            }
        }
        classes
    }

    pub fn accuracy(&self) -> Accuracy {
        let classes = self.class_counts().into_iter();
        Accuracy::from_classes(&Vec::from_iter(
            classes.map(|class| (class.correct, class.support)),
        ))
    }

    /// Returns the classes that have images but are the prediction for none.
    pub fn never_predicted(&self) -> impl Iterator<Item = usize> {
        let classes = self.class_counts().into_iter().enumerate();
        classes.filter_map(|(index, class)| {
            (class.support > 0 && class.predicted == 0).then_some(index)
        })
    }

    /// Returns the [`counts`](Self::counts) off the diagonal, the most frequent first. Ties stay in class order.
    pub fn confused_pairs(&self) -> Vec<(u32, u32, u64)> {
        let mut pairs = Vec::from_iter(
            self.counts()
                .filter(|(truth, predicted, _)| truth != predicted),
        );
        pairs.sort_by_key(|(.., count)| Reverse(*count));
        pairs
    }

    /// Returns for each true class the `(predicted class, count)` pairs with a non-zero count.
    pub fn rows(&self) -> impl Iterator<Item = Vec<(usize, u64)>> {
        let mut counts = self.counts().peekable();
        (0..self.classes).map(move |class| {
            let row = std::iter::from_fn(|| counts.next_if(|(truth, ..)| *truth == class));
            row.map(|(_, predicted, count)| (predicted as usize, count))
                .collect()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn evaluated(samples: impl Iterator<Item = u32>) -> Confusion {
        let mut confusion = Confusion::new(2);
        for sample in samples {
            confusion.record(Evaluated {
                sample,
                truth: 0,
                predicted: u32::from(!sample.is_multiple_of(3)),
                loss: f64::from(sample % 50),
            });
        }
        confusion
    }

    #[test]
    fn the_worst_mistakes_are_ordered_by_loss_and_then_by_sample() {
        let alone = evaluated(0..200);
        assert_eq!((alone.samples(), alone.correct()), (200, 67));
        let worst: Vec<u32> = alone
            .mistakes()
            .iter()
            .map(|mistake| mistake.sample)
            .collect();
        assert_eq!(worst.len(), MISTAKES);
        assert_eq!(worst[..5], [49, 149, 199, 98, 148]);
    }

    #[test]
    fn a_loss_that_is_no_number_is_counted_only() {
        let mut confusion = Confusion::new(2);
        for loss in [f64::NAN, f64::INFINITY] {
            confusion.record(Evaluated {
                sample: 0,
                truth: 0,
                predicted: 1,
                loss,
            });
        }
        assert_eq!((confusion.samples(), confusion.mistakes()), (2, &[][..]));
    }
}
