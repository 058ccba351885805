//! Classification metrics, with scikit-learn's names and definitions
//! (`https://scikit-learn.org/stable/modules/model_evaluation.html`). As in scikit-learn, a ratio whose
//! denominator is zero is 0.

use std::cmp::Reverse;

use coordinator_core::event::Confusion;
use serde::Serialize;

use crate::accuracy::Accuracy;

#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct ClassificationMetrics {
    pub samples: u64,
    pub loss: f64,
    pub top1_accuracy: f64,
    /// The bounds of the 95 % Wilson interval of the top-1 accuracy.
    pub top1_accuracy_interval: [f64; 2],
    pub top5_accuracy: f64,
    pub balanced_accuracy: f64,
    /// The accuracy of always predicting the largest class.
    pub majority_baseline: f64,
    /// The classes that have images but are the prediction for none.
    pub never_predicted: Vec<String>,
    /// The unweighted mean over the classes that occur as a label or as a prediction.
    pub macro_average: Scores,
    /// The mean over the classes, weighted by their support.
    pub weighted_average: Scores,
    pub classes: Vec<ClassMetrics>,
    #[serde(skip)]
    pub accuracy: Accuracy,
    #[serde(skip)]
    confusion: Confusion,
}

#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub struct Scores {
    pub precision: f64,
    pub recall: f64,
    pub f1: f64,
}

#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct ClassMetrics {
    pub class: String,
    #[serde(flatten)]
    pub figures: Scores,
    /// The number of images whose true class is this class.
    pub support: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ConfusedPair {
    pub truth: usize,
    pub predicted: usize,
    pub count: u64,
}

impl ClassificationMetrics {
    /// Computes the metrics from the confusion matrix `images`, the mean cross-entropy loss and the top-5
    /// accuracy. Returns `None` if the matrix is empty or does not match `classes`.
    pub fn of(
        classes: &[String],
        images: &Confusion,
        loss: f64,
        top5_accuracy: f64,
    ) -> Option<Self> {
        let samples = images.samples();
        if samples == 0 || images.classes() as usize != classes.len() {
            return None;
        }
        let counts = class_counts(images);
        let accuracy = accuracy(images);
        let balance = accuracy.balance?;
        let of_class = |(name, [support, predicted, right]): (&String, &[u64; 3])| ClassMetrics {
            class: name.clone(),
            figures: Scores {
                precision: ratio(*right, *predicted),
                recall: ratio(*right, *support),
                f1: ratio(2 * right, predicted + support),
            },
            support: *support,
        };
        let of_classes: Vec<ClassMetrics> = classes.iter().zip(&counts).map(of_class).collect();
        let labels = of_classes.iter().zip(&counts);
        let labels: Vec<&ClassMetrics> = labels
            .filter_map(|(of, [support, predicted, _])| (support + predicted > 0).then_some(of))
            .collect();
        Some(Self {
            samples,
            loss,
            top1_accuracy: ratio(images.correct(), samples),
            top1_accuracy_interval: accuracy.interval(),
            top5_accuracy,
            balanced_accuracy: balance.balanced_accuracy,
            majority_baseline: balance.majority_baseline,
            never_predicted: never_predicted(classes, images),
            accuracy,
            macro_average: mean(&labels, |_| 1.0),
            weighted_average: mean(&labels, |of| of.support as f64),
            classes: of_classes,
            confusion: images.clone(),
        })
    }

    /// Returns the top-5 accuracy, unless there are so few classes that it is always 1.
    pub fn informative_top5(&self) -> Option<f64> {
        (self.classes.len() > 5).then_some(self.top5_accuracy)
    }

    /// Returns the non-zero off-diagonal cells of the confusion matrix, most frequent first.
    pub fn mistakes(&self) -> Vec<ConfusedPair> {
        let counts = self.confusion.counts();
        let pairs = counts.map(|(truth, predicted, count)| ConfusedPair {
            truth: truth as usize,
            predicted: predicted as usize,
            count,
        });
        let mut mistakes: Vec<ConfusedPair> = pairs.filter(|it| it.truth != it.predicted).collect();
        // The sort is stable, so ties stay in class order.
        mistakes.sort_by_key(|mistake| Reverse(mistake.count));
        mistakes
    }

    /// Returns the sparse rows of the confusion matrix: for each true class, the `(predicted class, count)`
    /// pairs with a non-zero count.
    pub fn rows(&self) -> impl Iterator<Item = Vec<(usize, u64)>> {
        let mut counts = self.confusion.counts().peekable();
        (0..self.confusion.classes()).map(move |class| {
            let row = std::iter::from_fn(|| counts.next_if(|(truth, ..)| *truth == class));
            row.map(|(_, predicted, count)| (predicted as usize, count))
                .collect()
        })
    }

    pub fn name(&self, class: usize) -> &str {
        &self.classes[class].class
    }
}

/// Returns for each class the support, the number of predictions and the true positives.
pub(crate) fn class_counts(images: &Confusion) -> Vec<[u64; 3]> {
    let mut counts = vec![[0; 3]; images.classes() as usize];
    for (truth, predicted, count) in images.counts() {
        counts[truth as usize][0] += count;
        counts[predicted as usize][1] += count;
        if truth == predicted {
            counts[truth as usize][2] = count;
        }
    }
    counts
}

pub(crate) fn accuracy(images: &Confusion) -> Accuracy {
    let counts = class_counts(images).into_iter();
    Accuracy::from_classes(&Vec::from_iter(
        counts.map(|[support, _, correct]| (correct, support)),
    ))
}

/// Returns the classes that have images but are the prediction for none.
pub(crate) fn never_predicted(classes: &[String], images: &Confusion) -> Vec<String> {
    let counts = classes.iter().zip(class_counts(images));
    let never = counts.filter(|(_, [support, predicted, _])| *support > 0 && *predicted == 0);
    never.map(|(class, _)| class.clone()).collect()
}

fn ratio(part: u64, whole: u64) -> f64 {
    part as f64 / whole.max(1) as f64
}

fn mean(classes: &[&ClassMetrics], weight: impl Fn(&ClassMetrics) -> f64) -> Scores {
    let total: f64 = classes.iter().map(|of| weight(of)).sum();
    let mean = |value: fn(&Scores) -> f64| {
        let weighted = |of: &&ClassMetrics| weight(of) * value(&of.figures);
        let sum: f64 = classes.iter().map(weighted).sum();
        sum / total
    };
    Scores {
        precision: mean(|of| of.precision),
        recall: mean(|of| of.recall),
        f1: mean(|of| of.f1),
    }
}

#[cfg(test)]
mod tests;
