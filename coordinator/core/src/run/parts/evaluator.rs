//! Checks the workers' results for the chunks of a validation or test set, and reduces them to metrics. Chunks are
//! taken in order and in `f64`, so the metrics do not depend on the world size.

use std::iter::zip;

use scoring::{Metric, OutputStats, Predictions, Scores, Targets, moments, standardization};

use crate::event::{Breakdown, Confusion, DataFile, Evaluated, Objective, ValidationSum};

/// A chunk's samples, and a result that the [`Evaluator`] accepts for them.
pub(crate) type ChunkResult<'a> = (&'a [u32], &'a ValidationSum);

pub(crate) struct Evaluator<'a> {
    pub(super) objective: Objective,
    pub(super) files: &'a [DataFile],
    /// The number of the model's outputs.
    pub(super) outputs: usize,
    pub(super) train: &'a [u32],
}

pub(crate) struct Summary {
    pub(crate) loss: f64,
    pub(crate) scores: Scores,
    pub(crate) breakdown: Breakdown,
}

impl Evaluator<'_> {
    /// Returns whether `sum` is a possible result for the samples of `chunk`.
    pub(crate) fn accepts(&self, chunk: &[u32], sum: &ValidationSum) -> bool {
        let evaluated = sum.evaluated(chunk).len();
        if evaluated + sum.skipped.len() != chunk.len() {
            return false;
        }
        if !self.objective.has_classes() {
            return sum.outputs.len() == evaluated * self.outputs
                && [0, self.outputs].contains(&sum.output_stats.len());
        }
        let classified = self.classified((chunk, sum));
        let correct = classified.filter(|one| one.truth == one.predicted).count();
        let is_class = |class: &u32| (*class as usize) < self.outputs;
        [sum.predicted.len(), sum.losses.len()] == [evaluated; 2]
            && sum.predicted.iter().all(is_class)
            && (correct..=evaluated).contains(&(sum.top5_correct as usize))
    }

    pub(crate) fn summarize(&self, chunks: &[ChunkResult<'_>]) -> Summary {
        match self.objective.has_classes() {
            true => self.summarize_classes(chunks),
            false => self.summarize_outputs(chunks),
        }
    }

    fn classified(&self, (chunk, sum): ChunkResult<'_>) -> impl Iterator<Item = Evaluated> {
        let results = zip(sum.evaluated(chunk), &sum.predicted).zip(&sum.losses);
        results.map(|((sample, &predicted), &loss)| Evaluated {
            sample,
            truth: self.files[sample as usize].label,
            predicted,
            loss,
        })
    }

    fn summarize_classes(&self, chunks: &[ChunkResult<'_>]) -> Summary {
        let mut confusion = Confusion::new(self.outputs as u32);
        for sample in chunks.iter().flat_map(|chunk| self.classified(*chunk)) {
            confusion.record(sample);
        }
        let samples = confusion.samples() as f64;
        let mean = |value: fn(&ValidationSum) -> f64| {
            chunks.iter().map(|(_, sum)| value(sum)).sum::<f64>() / samples
        };
        Summary {
            loss: mean(ValidationSum::loss_sum),
            scores: Scores::from([
                (Metric::Accuracy, confusion.correct() as f64 / samples),
                (Metric::Top5Accuracy, mean(|sum| sum.top5_correct.into())),
            ]),
            breakdown: Breakdown::Classes(confusion),
        }
    }

    /// Test chunks bring the thresholds or prediction intervals of their weights. Validation chunks choose them.
    fn summarize_outputs(&self, chunks: &[ChunkResult<'_>]) -> Summary {
        let samples = chunks.iter().flat_map(|(chunk, sum)| sum.evaluated(chunk));
        let predictions = Predictions {
            objective: self.objective,
            samples: samples.map(|at| (at, self.targets(at))).collect(),
            outputs: &Vec::from_iter(chunks.iter().map(|(_, sum)| &sum.outputs[..])).concat(),
        };
        let stored = chunks.first().map(|(_, sum)| &sum.output_stats);
        let stored = stored.filter(|stats| !stats.is_empty());
        let stats = stored.cloned().unwrap_or_else(|| self.training_stats());
        let evaluation = match stored {
            Some(_) => predictions.evaluate(&stats),
            None => predictions.calibrate(&stats),
        };
        Summary {
            loss: predictions.loss(&stats),
            scores: evaluation.scores(),
            breakdown: Breakdown::Outputs(evaluation),
        }
    }

    /// Returns the mean of the training set, with the standard deviation of the workers' loss.
    fn training_stats(&self) -> Vec<OutputStats> {
        let train = self.train.iter().map(|sample| self.targets(*sample));
        let means = moments(train, self.outputs).into_iter().map(|of| of.mean);
        let both = means.zip(standardization(self.files, self.outputs));
        both.map(|(mean, all)| OutputStats { mean, ..all })
            .collect()
    }

    fn targets(&self, sample: u32) -> &Targets {
        &self.files[sample as usize].targets
    }
}
