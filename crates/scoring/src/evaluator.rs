//! Checks the workers' results for the chunks of a validation or test set, and reduces them to an evaluation. Chunks
//! are taken in order and in `f64`, so the metrics do not depend on the world size.

use std::collections::HashSet;
use std::iter::zip;

use protocol::groups::{Groups, Pair};
use protocol::{DataFile, Objective, OutOfFold, OutputStats, Targets, ValidationSum};

use crate::classes::Classified;
use crate::confusion::Evaluated;
use crate::decision::DecisionRule;
use crate::evaluation::Evaluation;
use crate::groups::ImageGroups;
use crate::moments::{moments, standardization};
use crate::outputs::ValidationOutputs;
use crate::predictions::Predictions;
use crate::recall::MinRecall;
use crate::sample::stratified_sample;

/// The most outputs, summed over the images of a set, that a candidate stores, and that are ranked unasked.
pub const MAX_STORED_CELLS: usize = 2_000_000;

/// A chunk's samples, and a result that the [`Evaluator`] accepts for them.
pub type ChunkResult<'a> = (&'a [u32], &'a ValidationSum);

#[derive(Debug)]
pub struct Evaluator<'a> {
    pub objective: Objective,
    pub files: &'a [DataFile],
    /// The number of the model's outputs.
    pub outputs: usize,
    /// The samples of the training set.
    pub train: &'a [u32],
    /// The samples on which an earlier run fine-tuned the backbone, in ascending order.
    pub fine_tuned: &'a [u32],
    pub min_recall: &'a [MinRecall],
}

/// The evaluations at the end of an epoch.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Breakdown {
    pub validation: Evaluation,
    /// For a linear probe, the evaluation of the validation images together with the out-of-fold predictions for the
    /// training images.
    pub cross_validated: Option<Evaluation>,
    /// For the best epoch so far, the outputs by which a study compares it, and from which thresholds are chosen later.
    pub outputs: Option<ValidationOutputs>,
    /// For the best epoch so far, the out-of-fold outputs from which `cross_validated` was computed.
    pub cross_validated_outputs: Option<ValidationOutputs>,
}

impl From<Evaluation> for Breakdown {
    fn from(validation: Evaluation) -> Self {
        Self {
            validation,
            ..Self::default()
        }
    }
}

impl Breakdown {
    /// Returns the samples of the worst mistakes in the evaluation with the most images, the worst first.
    pub fn worst_samples(&self) -> Vec<u32> {
        let fullest = self.cross_validated.as_ref().unwrap_or(&self.validation);
        fullest
            .mistakes
            .iter()
            .map(|mistake| mistake.sample)
            .collect()
    }

    /// Applies [`Evaluation::bootstrap`] to both evaluations.
    #[must_use]
    pub fn bootstrap(self) -> Self {
        Self {
            validation: self.validation.bootstrap(),
            cross_validated: self.cross_validated.map(Evaluation::bootstrap),
            ..self
        }
    }
}

impl Evaluator<'_> {
    /// Returns whether `sum` is a possible result for the samples of `chunk`.
    pub fn accepts(&self, chunk: &[u32], sum: &ValidationSum) -> bool {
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

    /// Returns whether `out_of_fold` is empty, or a possible result for distinct training samples.
    pub fn accepts_out_of_fold(&self, OutOfFold { samples, sum }: &OutOfFold) -> bool {
        if samples.is_empty() {
            return true;
        }
        let mut train = self.train.to_vec();
        train.sort_unstable();
        samples.is_sorted_by(|one, next| one < next)
            && samples
                .iter()
                .all(|sample| train.binary_search(sample).is_ok())
            && sum.skipped.is_empty()
            && self.accepts(samples, sum)
    }

    /// Returns the validation loss and the evaluations of an epoch. The thresholds or prediction intervals are tuned on
    /// all predictions for images that are new to the backbone. The confidence intervals allow for groups and `duplicates`.
    /// `temperature` calibrates the probabilities of classes.
    pub fn validate(
        &self,
        chunks: &[ChunkResult<'_>],
        out_of_fold: Option<&OutOfFold>,
        duplicates: &[Pair],
        temperature: f64,
    ) -> (f64, Breakdown) {
        let (stats, units) = (self.training_stats(), self.units(duplicates));
        let calibrate = |predictions: &Predictions<'_>| self.calibrate(predictions, &stats);
        let needs_logits = !self.min_recall.is_empty() && self.objective.has_classes();
        let pooled = out_of_fold
            .filter(|own| !(needs_logits && own.sum.outputs.is_empty()))
            .map(|OutOfFold { samples, sum }| [&[(&samples[..], sum)], chunks].concat());
        let rule = &self.decision_rule(pooled.as_deref().unwrap_or(chunks), temperature);
        let cross_validated =
            pooled.map(|pooled| self.evaluate(&pooled, &stats, &units, rule, calibrate).1);
        let cross_validated = cross_validated.filter(|pooled| pooled.headline().is_some());
        let (loss, validation) =
            self.evaluate(
                chunks,
                &stats,
                &units,
                rule,
                |predictions| match &cross_validated {
                    Some(pooled) => predictions.evaluate_tuned(&pooled.output_stats()),
                    None => calibrate(predictions),
                },
            );
        let breakdown = Breakdown {
            validation,
            cross_validated,
            ..Breakdown::default()
        };
        (loss, breakdown)
    }

    /// Chooses the thresholds of classes on those images of the `chunks` that are new to the backbone.
    fn decision_rule(&self, chunks: &[ChunkResult<'_>], temperature: f64) -> DecisionRule {
        if self.min_recall.is_empty() || !self.objective.has_classes() {
            return DecisionRule::of(&[], temperature);
        }
        let (mut labels, mut logits) = (Vec::new(), Vec::new());
        for (chunk, sum) in chunks {
            for (sample, row) in zip(sum.evaluated(chunk), sum.outputs.chunks_exact(self.outputs)) {
                if self.fine_tuned.binary_search(&sample).is_err() {
                    labels.push(self.files[sample as usize].label);
                    logits.extend(row);
                }
            }
        }
        DecisionRule::meeting(self.min_recall, &logits, &labels, temperature)
    }

    /// Returns the images of the `validation` set whose outputs a candidate stores: all, or a sample if they are too many.
    pub fn stored_samples(&self, validation: &[u32]) -> HashSet<u32> {
        self.sample(validation, MAX_STORED_CELLS)
    }

    /// Returns the outputs of the [stored samples](Self::stored_samples) of all `chunks`, unless a worker has left some out.
    pub fn validation_outputs(&self, chunks: &[ChunkResult<'_>]) -> Option<ValidationOutputs> {
        self.outputs_within(chunks, MAX_STORED_CELLS)
    }

    fn sample(&self, validation: &[u32], cells: usize) -> HashSet<u32> {
        let files = validation.iter().map(|at| &self.files[*at as usize]);
        // Strata would each get an image, which overweights rare classes where there is room for only a few per class.
        let images = files.map(|file| ((), file.group));
        let sample = stratified_sample(images, cells / self.outputs.max(1), 0);
        sample.into_iter().map(|at| validation[at]).collect()
    }

    fn outputs_within(
        &self,
        chunks: &[ChunkResult<'_>],
        cells: usize,
    ) -> Option<ValidationOutputs> {
        let validation: Vec<u32> = chunks
            .iter()
            .flat_map(|(chunk, _)| *chunk)
            .copied()
            .collect();
        let stored = self.sample(&validation, cells);
        let is_unseen = |sample| self.fine_tuned.binary_search(sample).is_err();
        let mut all = ValidationOutputs {
            sampled_from: (stored.len() < validation.len()).then_some(validation.len()),
            are_unseen: validation.iter().all(is_unseen),
            ..ValidationOutputs::default()
        };
        for (chunk, sum) in chunks {
            let mut reported = sum.evaluated(chunk);
            if self.objective.has_classes() && sum.outputs.len() != reported.len() * self.outputs {
                reported.retain(|sample| stored.contains(sample));
            }
            if sum.outputs.len() != reported.len() * self.outputs {
                return None;
            }
            for (sample, row) in zip(reported, sum.outputs.chunks(self.outputs.max(1))) {
                if stored.contains(&sample) {
                    all.samples.push(sample);
                    all.outputs.extend(row);
                }
            }
        }
        let files = all.samples.iter().map(|at| &self.files[*at as usize]);
        all.groups.extend(files.clone().map(|file| file.group));
        match self.objective.has_classes() {
            true => all.labels.extend(files.map(|file| file.label)),
            false => all.targets.extend(files.map(|file| file.targets.clone())),
        }
        (!all.outputs.is_empty()).then_some(all)
    }

    /// Evaluates all `predictions`, with the thresholds or prediction intervals of the images that are new to the
    /// backbone. Its errors on the others are training errors.
    fn calibrate(&self, predictions: &Predictions<'_>, stats: &[OutputStats]) -> Evaluation {
        let rows = zip(
            &predictions.samples,
            predictions.outputs.chunks(self.outputs.max(1)),
        );
        let unseen = rows.filter(|((sample, _), _)| self.fine_tuned.binary_search(sample).is_err());
        let (samples, outputs): (Vec<_>, Vec<&[f32]>) =
            unseen.map(|(sample, row)| (*sample, row)).unzip();
        if samples.len() == predictions.samples.len() && self.min_recall.is_empty() {
            return predictions.calibrate(stats);
        }
        let unseen = Predictions {
            objective: self.objective,
            samples,
            outputs: &outputs.concat(),
        };
        let mut tuned = unseen.calibrate(stats).output_stats();
        for demand in self.min_recall {
            let targets = unseen.samples.iter().map(|(_, targets)| *targets);
            demand.set_for_label(&mut tuned, unseen.outputs, targets);
        }
        predictions.evaluate_tuned(&tuned)
    }

    /// Returns the loss and the evaluation of a test set, whose chunks bring the thresholds or prediction intervals of
    /// their weights, which have this `temperature`.
    pub fn test(
        &self,
        chunks: &[ChunkResult<'_>],
        duplicates: &[Pair],
        temperature: f64,
    ) -> (f64, Evaluation) {
        let stored = chunks.first().map(|(_, sum)| &sum.output_stats);
        let stored = stored.filter(|stats| !stats.is_empty());
        let stats = stored.cloned().unwrap_or_else(|| self.training_stats());
        let units = self.units(duplicates);
        self.evaluate(
            chunks,
            &stats,
            &units,
            &DecisionRule::of(&stats, temperature),
            |predictions| predictions.evaluate(&stats),
        )
    }

    /// Returns the unit of each file: its group, joined by the `duplicates`.
    fn units(&self, duplicates: &[Pair]) -> Vec<u32> {
        let mut units = Groups::by_key(self.files.iter().map(|file| file.group));
        units.join(duplicates);
        units.numbers()
    }

    /// Returns the mean loss and the evaluation. The `rule` applies to classes, and `evaluate_rows` to the other tasks.
    fn evaluate(
        &self,
        chunks: &[ChunkResult<'_>],
        stats: &[OutputStats],
        units: &[u32],
        rule: &DecisionRule,
        evaluate_rows: impl FnOnce(&Predictions<'_>) -> Evaluation,
    ) -> (f64, Evaluation) {
        let samples = chunks.iter().flat_map(|(chunk, sum)| sum.evaluated(chunk));
        let groups = ImageGroups::new(samples.clone().map(|sample| units[sample as usize]));
        if self.objective.has_classes() {
            return self.evaluate_classes(chunks, &groups, rule);
        }
        let predictions = Predictions {
            objective: self.objective,
            samples: samples
                .map(|sample| (sample, self.targets(sample)))
                .collect(),
            outputs: &Vec::from_iter(chunks.iter().map(|(_, sum)| &sum.outputs[..])).concat(),
        };
        (
            predictions.loss(stats),
            evaluate_rows(&predictions).in_groups(&groups),
        )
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

    fn evaluate_classes(
        &self,
        chunks: &[ChunkResult<'_>],
        groups: &ImageGroups,
        rule: &DecisionRule,
    ) -> (f64, Evaluation) {
        let images = Vec::from_iter(chunks.iter().flat_map(|chunk| self.classified(*chunk)));
        let sums = chunks.iter().map(|(_, sum)| sum);
        let top5_correct = sums.clone().map(|sum| u64::from(sum.top5_correct)).sum();
        let logits = &Vec::from_iter(sums.clone().map(|sum| &sum.outputs[..])).concat();
        let classified = Classified {
            classes: self.outputs,
            images: &images,
            top5_correct,
            logits,
            groups,
        };
        let (evaluation, _) = classified.evaluate(rule);
        let loss = sums.map(|sum| sum.loss_sum()).sum::<f64>() / evaluation.samples as f64;
        (loss, evaluation)
    }

    /// Returns each target's mean in the training set, with the standard deviation of the workers' loss.
    fn training_stats(&self) -> Vec<OutputStats> {
        let targets = self.objective.target_count(self.outputs);
        if targets == 0 {
            return Vec::new();
        }
        let train = self.train.iter().map(|sample| self.targets(*sample));
        let means = moments(train, targets).into_iter().map(|stats| stats.mean);
        let both = means.zip(standardization(self.files, targets));
        both.map(|(mean, all)| OutputStats { mean, ..all })
            .collect()
    }

    fn targets(&self, sample: u32) -> &Targets {
        &self.files[sample as usize].targets
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_validation_set_stores_a_sample_in_every_task() {
        let file = |at: u32| DataFile {
            label: at / 2 % 2,
            group: Some(at / 2),
            targets: Targets::from_iter([(0, 1.0)]),
            ..DataFile::default()
        };
        let files: Vec<_> = (0..3000).map(file).collect();
        let validation: Vec<u32> = (2000..3000).collect();
        let row = |sample: &u32| [*sample as f32, -1.0];
        for objective in Objective::ALL {
            let evaluator = Evaluator {
                min_recall: &[],
                objective,
                files: &files,
                outputs: 2,
                train: &[],
                fine_tuned: &[7],
            };
            let stored = |evaluator: &Evaluator<'_>, cells| {
                let asked = evaluator.sample(&validation, cells);
                let is_sent = |sample: &&u32| !objective.has_classes() || asked.contains(sample);
                let sum = |chunk: &[u32]| ValidationSum {
                    skipped: vec![0, 1],
                    outputs: chunk[2..].iter().filter(is_sent).flat_map(row).collect(),
                    ..ValidationSum::default()
                };
                let sums: Vec<_> = validation.chunks(500).map(sum).collect();
                let chunks: Vec<_> = zip(validation.chunks(500), &sums).collect();
                evaluator.outputs_within(&chunks, cells).unwrap()
            };
            // The training images do not count towards the limit.
            let whole = stored(&evaluator, 2000);
            assert_eq!((whole.samples.len(), whole.sampled_from), (996, None));

            let part = stored(&evaluator, 400);
            assert_eq!((part.sampled_from, part.are_unseen), (Some(1000), true));
            assert!((196..=200).contains(&part.samples.len()), "{objective}");
            assert_eq!(
                part.outputs,
                Vec::from_iter(part.samples.iter().flat_map(row))
            );
            assert!(part.groups.chunks(2).all(|pair| pair[0] == pair[1]));

            let fine_tuned = &[2999];
            assert!(
                !stored(
                    &Evaluator {
                        fine_tuned,
                        ..evaluator
                    },
                    400
                )
                .are_unseen
            );
        }
    }

    #[test]
    fn groups_and_duplicates_widen_the_intervals_in_every_task() {
        let samples = Vec::from_iter(0..48_u32);
        // The model is right on the first two of eight patients in a row, and wrong on the third.
        let is_right = |at: &u32| at / 6 % 3 < 2;
        let output = |at: &u32| (at / 6) as f32 + if is_right(at) { 0.0 } else { 9.0 };
        for objective in Objective::ALL {
            let width = |has_groups: bool, duplicates: &[Pair]| {
                let files = Vec::from_iter(samples.iter().map(|at| DataFile {
                    group: has_groups.then_some(at / 6),
                    targets: Targets::from_iter([(0, (at / 6 % 2) as f32)]),
                    ..DataFile::default()
                }));
                let evaluator = Evaluator {
                    min_recall: &[],
                    objective,
                    files: &files,
                    outputs: 1 + usize::from(objective.has_classes()),
                    train: &samples,
                    fine_tuned: &[],
                };
                let sum = ValidationSum {
                    predicted: samples.iter().map(|at| u32::from(!is_right(at))).collect(),
                    losses: vec![1.0; 48],
                    outputs: samples.iter().map(output).collect(),
                    ..ValidationSum::default()
                };
                let chunks = [(&samples[..], &sum)];
                let validation = evaluator
                    .validate(&chunks, None, duplicates, 1.0)
                    .1
                    .validation;
                [validation, evaluator.test(&chunks, duplicates, 1.0).1].map(|evaluation| {
                    let [low, high] = evaluation
                        .bootstrap()
                        .headline()
                        .unwrap()
                        .1
                        .interval
                        .unwrap();
                    high - low
                })
            };
            let copies = Vec::from_iter(samples.iter().map(|at| (at - at % 6, *at)));
            let (plain, grouped) = (width(false, &[]), width(true, &[]));
            assert_eq!(width(false, &copies), grouped, "{objective}");
            assert!(zip(plain, grouped).all(|(plain, grouped)| grouped > 1.5 * plain));
        }
    }

    #[test]
    fn many_rare_classes_get_no_extra_share_of_the_stored_outputs() {
        // Half of the images have one class, and each other image has a class of its own.
        let file = |at: u32| DataFile {
            label: at.saturating_sub(999),
            ..DataFile::default()
        };
        let files: Vec<_> = (0..2000).map(file).collect();
        let evaluator = Evaluator {
            min_recall: &[],
            objective: Objective::SingleLabel,
            files: &files,
            outputs: 1001,
            train: &[],
            fine_tuned: &[],
        };
        let sample = evaluator.sample(&Vec::from_iter(0..2000), 400 * 1001);
        let common = sample.iter().filter(|at| **at < 1000).count();
        assert!(
            sample.len() == 400 && (160..240).contains(&common),
            "{common}"
        );
    }
}
