//! Evaluates a single-label model from its confusion matrix. As in scikit-learn's `classification_report`, a ratio
//! whose denominator is zero is 0, and the macro average covers the classes that occur as a label or as a prediction.

use std::iter::zip;

use crate::accuracy::{effective_samples, wilson};
use crate::confusion::{Confusion, Evaluated};
use crate::decision::{DecisionRule, Threshold};
use crate::evaluation::{Estimate, Estimates, Evaluation, Mistake, OutputEvaluation};
use crate::groups::ImageGroups;
use crate::metric::Metric;
use crate::ranking::{ClassRanking, Softmax, rank_classes};

impl From<Evaluated> for Mistake {
    fn from(image: Evaluated) -> Self {
        Self {
            sample: image.sample,
            output: image.truth,
            truth: 1.0,
            predicted: (-image.loss).exp(),
            loss: image.loss,
            confused_with: Some(image.predicted),
        }
    }
}

impl Evaluated {
    /// Evaluates an image of the class `truth`, given the `probabilities` of all classes. A tie goes to the first class.
    pub fn of(sample: u32, truth: u32, probabilities: &[f64]) -> Self {
        let highest = probabilities.iter().copied().fold(0.0, f64::max);
        let predicted = probabilities.iter().position(|own| *own == highest);
        Self {
            sample,
            truth,
            predicted: predicted.unwrap_or(0) as u32,
            loss: -probabilities[truth as usize].ln(),
        }
    }
}

impl From<Confusion> for Evaluation {
    fn from(confusion: Confusion) -> Self {
        let (samples, counts) = (confusion.samples(), confusion.class_counts());
        let ratio = |part: u64, whole: u64| Estimate::from(part as f64 / whole.max(1) as f64);
        let outputs = Vec::from_iter(counts.iter().map(|class| OutputEvaluation {
            known: samples,
            positives: Some(class.support),
            metrics: Estimates::from([
                (Metric::Precision, ratio(class.correct, class.predicted)),
                (Metric::Recall, ratio(class.correct, class.support)),
                (
                    Metric::F1,
                    ratio(2 * class.correct, class.predicted + class.support),
                ),
            ]),
            ..OutputEvaluation::default()
        }));
        let (accuracy, mut metrics) = (confusion.accuracy(), Estimates::new());
        if let Some(balance) = accuracy.balance {
            let top1 = Estimate {
                value: accuracy.fraction(),
                interval: Some(accuracy.interval()),
                baseline: Some(balance.majority_baseline),
            };
            let balanced = Estimate {
                baseline: Some(balance.chance),
                ..balance.balanced_accuracy.into()
            };
            metrics.extend([
                (Metric::Accuracy, top1),
                (Metric::BalancedAccuracy, balanced),
            ]);
            let occurring = outputs.iter().zip(&counts);
            let occurring = occurring.filter(|(_, class)| class.support + class.predicted > 0);
            for metric in [Metric::Precision, Metric::Recall, Metric::F1] {
                let values = occurring
                    .clone()
                    .map(|(output, _)| output.metrics[&metric].value);
                let mean = values.sum::<f64>() / occurring.clone().count() as f64;
                metrics.insert(metric, mean.into());
            }
        }
        Self {
            samples,
            metrics,
            outputs,
            mistakes: confusion
                .mistakes()
                .iter()
                .copied()
                .map(Into::into)
                .collect(),
            confusion: Some(confusion),
            ..Self::default()
        }
    }
}

/// The results of a single-label model, in which each image has its most probable class.
#[derive(Debug, Clone, Copy)]
pub struct Classified<'a> {
    pub classes: usize,
    pub images: &'a [Evaluated],
    /// The number of images whose class is among the five most probable.
    pub top5_correct: u64,
    /// A row for each image. With any other length, there are no rankings, and no threshold applies.
    pub logits: &'a [f32],
    pub groups: &'a ImageGroups,
}

impl Classified<'_> {
    /// Returns the evaluation, and the images with the classes that the `rule` gives them.
    pub fn evaluate(self, rule: &DecisionRule) -> (Evaluation, Vec<Evaluated>) {
        let Self {
            classes,
            images,
            logits,
            groups,
            ..
        } = self;
        let has_logits = !logits.is_empty()
            && logits.len() == images.len() * classes
            && logits.iter().all(|logit| logit.is_finite());
        let has_thresholds = has_logits && !rule.thresholds.is_empty();
        let mut decided = images.to_vec();
        if has_thresholds {
            for (image, row) in zip(&mut decided, logits.chunks(classes)) {
                image.predicted = rule.class(row);
            }
        }
        let mut evaluation =
            Evaluation::of_classes(classes as u32, &decided, self.top5_correct, groups);
        if has_thresholds {
            let calibrated = Softmax::new(logits, classes, rule.temperature);
            let effect = |own: &Threshold| own.effect([&decided, images], &calibrated, groups);
            evaluation.operating_points = rule.thresholds.iter().map(effect).collect();
        }
        if has_logits {
            let labels = Vec::from_iter(images.iter().map(|image| image.truth));
            evaluation = evaluation
                .with_rankings(rank_classes(&Softmax::new(logits, classes, 1.0), &labels));
        }
        (evaluation, decided)
    }
}

impl Evaluation {
    /// Adds the `rankings` of the classes, and the mean of their AUROC.
    #[must_use]
    pub fn with_rankings(mut self, rankings: Vec<ClassRanking>) -> Self {
        if !rankings.is_empty() {
            let sum: f64 = rankings.iter().map(|class| class.auroc).sum();
            self.metrics
                .insert(Metric::Auroc, (sum / rankings.len() as f64).into());
        }
        Self { rankings, ..self }
    }

    /// Evaluates a single-label model. `top5_correct` of the `images` have their class among the five most probable.
    /// The interval of the accuracy allows for their `groups`.
    pub fn of_classes(
        classes: u32,
        images: &[Evaluated],
        top5_correct: u64,
        groups: &ImageGroups,
    ) -> Self {
        let mut confusion = Confusion::new(classes);
        for image in images {
            confusion.record(*image);
        }
        let top5 = top5_correct as f64 / confusion.samples() as f64;
        let hits = Vec::from_iter(images.iter().map(|one| one.truth == one.predicted));
        let effective = (!groups.are_independent()).then(|| effective_samples(&hits, groups));
        Self::from(confusion)
            .with_top5(Some(top5))
            .with_effective_samples(effective)
    }

    /// Sets the [effective sample size](Self::effective_samples), and the interval of the accuracy that follows from it.
    #[must_use]
    pub fn with_effective_samples(mut self, samples: Option<f64>) -> Self {
        if let Some((accuracy, samples)) = self.metrics.get_mut(&Metric::Accuracy).zip(samples) {
            accuracy.interval = Some(wilson(accuracy.value * samples, samples));
        }
        self.effective_samples = samples;
        self
    }

    /// Evaluates a row of `probabilities` for each of the `samples`, which have these `labels`. The interval of the
    /// accuracy allows for the images' `groups`.
    pub fn of_probabilities(
        samples: &[u32],
        labels: &[u32],
        probabilities: &[f64],
        groups: &ImageGroups,
    ) -> Self {
        let classes = probabilities.len() / samples.len();
        let rows = || zip(labels, probabilities.chunks(classes));
        let images: Vec<Evaluated> = zip(samples, rows())
            .map(|(sample, (label, row))| Evaluated::of(*sample, *label, row))
            .collect();
        let is_among_five = |(label, row): &(&u32, &[f64])| {
            let own = row[**label as usize];
            row.iter().filter(|other| **other > own).count() < 5
        };
        let top5_correct = rows().filter(is_among_five).count() as u64;
        Self::of_classes(classes as u32, &images, top5_correct, groups)
    }

    /// Lists every misclassified one of the `images` in descending order of loss, in place of the worst few.
    #[must_use]
    pub fn with_all_mistakes(mut self, images: &[Evaluated]) -> Self {
        let wrong = images.iter().filter(|image| image.truth != image.predicted);
        self.mistakes = wrong.copied().map(Mistake::from).collect();
        self.mistakes
            .sort_by(|one, other| other.loss.total_cmp(&one.loss));
        self
    }

    /// Adds the top-5 accuracy, which a confusion matrix does not show, if it is known.
    #[must_use]
    pub fn with_top5(mut self, accuracy: Option<f64>) -> Self {
        let accuracy = accuracy.filter(|value| value.is_finite());
        self.metrics
            .extend(accuracy.map(|value| (Metric::Top5Accuracy, value.into())));
        self
    }
}

#[cfg(test)]
mod tests;
