//! A model's outputs for a set of labelled images, from which any of its figures can be computed again.

use std::iter::zip;

use protocol::{Objective, OutputStats, Targets};

use crate::{Classified, DecisionRule, Evaluated, Evaluation, ImageGroups, Predictions, Truth};

/// A model's outputs for the images of a held-out set.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct ValidationOutputs {
    pub samples: Vec<u32>,
    /// The class of each sample. Without classes, it is empty.
    pub labels: Vec<u32>,
    /// The targets of each sample. With classes, it is empty.
    pub targets: Vec<Targets>,
    /// The group that the data set names for each sample, if any. It is empty if an older version has stored the outputs.
    pub groups: Vec<Option<u32>>,
    /// The logits or the regression outputs, `[samples, outputs]` in row-major order.
    pub outputs: Vec<f32>,
    /// The number of images in the validation set, if these are only a sample of them.
    pub sampled_from: Option<usize>,
    /// Whether no earlier run has fine-tuned the backbone on any validation image. Older versions have not stored it.
    pub are_unseen: bool,
}

/// How a model turns its outputs into predictions.
#[derive(Debug, Clone, Copy)]
pub struct Calibrated<'a> {
    pub objective: Objective,
    pub temperature: f64,
    /// The thresholds or margins of the outputs. Classes without thresholds have none.
    pub stats: &'a [OutputStats],
}

impl ValidationOutputs {
    pub fn truth<'a>(&'a self, model: Calibrated<'a>) -> Truth<'a> {
        Truth {
            objective: model.objective,
            labels: &self.labels,
            targets: &self.targets,
            stats: model.objective.targets(model.stats),
        }
    }

    /// Returns the mean loss and the evaluation, which lists every misclassified image. `are_tuning` says whether
    /// these images have chosen the thresholds or margins.
    pub fn evaluate(
        &self,
        model: Calibrated<'_>,
        groups: &ImageGroups,
        are_tuning: bool,
    ) -> (f64, Evaluation) {
        if !model.objective.has_classes() {
            let predictions = Predictions {
                objective: model.objective,
                samples: zip(self.samples.iter().copied(), &self.targets).collect(),
                outputs: &self.outputs,
            };
            let evaluation = match are_tuning {
                true => predictions.evaluate_tuned(model.stats),
                false => predictions.evaluate(model.stats),
            };
            return (
                predictions.loss(model.stats),
                evaluation.in_groups(groups).bootstrap(),
            );
        }
        let (classes, plain) = (
            self.outputs.len() / self.samples.len().max(1),
            DecisionRule::default(),
        );
        let (mut images, mut top5_correct) = (Vec::new(), 0);
        for ((sample, truth), row) in
            zip(&self.samples, &self.labels).zip(self.outputs.chunks(classes.max(1)))
        {
            let (top, probabilities) = (plain.top(row, 5), plain.probabilities(row));
            let predicted = top[0];
            top5_correct += u64::from(top.contains(truth));
            images.push(Evaluated {
                sample: *sample,
                truth: *truth,
                predicted,
                // The probability of the true class can round to 0, but that of the most probable one cannot.
                loss: f64::from(row[predicted as usize] - row[*truth as usize])
                    - probabilities[predicted as usize].ln(),
            });
        }
        let classified = Classified {
            classes,
            images: &images,
            top5_correct,
            logits: &self.outputs,
            groups,
        };
        let (evaluation, decided) =
            classified.evaluate(&DecisionRule::of(model.stats, model.temperature));
        let loss = images.iter().map(|image| image.loss).sum::<f64>() / images.len() as f64;
        (loss, evaluation.with_all_mistakes(&decided))
    }
}
