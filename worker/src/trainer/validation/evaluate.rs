//! Validates this rank's chunks. The sums are exact, and need neither padding nor collectives.
//!
//! Validation computes in fp32 whatever the precision of training, so that its figures are those of `predict`.

use std::sync::Arc;

use cuda::HostCopy;
use protocol::{Chunk, Precision, ValidationSum};
use tch::{Device, Kind, Reduction, TchError, Tensor};
use worker_control::TrainError;
use worker_data::{Batches, IGNORE_INDEX, Labels};

use super::calibration::{self, OutputLayout};
use crate::features::StoredFeatures;
use crate::model::no_grad;
use crate::objective::Supervision;
use crate::trainer::context::Context;
use crate::trainer::data::feature_cache::{FeatureCache, Outputs};
use crate::trainer::data::{Data, frozen, next_batch};
use crate::trainer::failure::{catching, device, internal};
use crate::trainer::replica::Replica;

/// The number of images in a full chunk.
const CHUNK: usize = 64;

/// The `k` of top-k accuracy.
const TOP: i64 = 5;

/// The index of a chunk in the validation set, and its number of samples.
type ChunkHeader = (u32, u32);

/// Validation chunks that were launched and may still be running on the device.
struct PendingChunks {
    outputs: HostCopy,
    /// The classes or strata of the chunks' images, in host memory.
    labels: Tensor,
    chunks: Vec<ChunkHeader>,
    details: Details,
}

/// What the validation of classes reports beyond losses and predictions.
struct Details {
    layout: OutputLayout,
    /// Whether each image is new to the backbone, and so may choose the temperature.
    unseen: Vec<bool>,
    /// Whether each image reports its logits.
    with_logits: Vec<bool>,
}

/// The validation of one epoch on this rank.
#[derive(Default)]
pub(crate) struct Validation {
    batches: Option<Batches>,
    pending: Vec<PendingChunks>,
}

impl Validation {
    /// Validates chunk `index` of `all`. Chunks that share a batch are all launched with the first of them. A GPU
    /// leaves its results pending.
    pub(crate) fn validate(
        &mut self,
        context: &Context<'_>,
        replica: &mut Replica,
        cache: &mut FeatureCache,
        all: &[Chunk],
        index: usize,
    ) -> Result<Vec<ValidationSum>, TrainError> {
        if index == 0 {
            replica.begin_validation()?;
        }
        let precision = replica.precision();
        let outputs = match precision {
            Precision::Fp32 => Outputs::OfTraining,
            Precision::Bf16 | Precision::Fp16 => Outputs::InFp32,
        };
        replica.compute_in(Precision::Fp32);
        cache.switch_to(outputs);
        let launched = catching(|| self.launch(context, replica, cache, all, index));
        cache.switch_to(Outputs::OfTraining);
        replica.compute_in(precision);
        launched?;
        match context.policy.is_asynchronous {
            true => Ok(Vec::new()),
            false => self.sums(&context.data.supervision),
        }
    }

    fn launch(
        &mut self,
        context: &Context<'_>,
        replica: &Replica,
        cache: &mut FeatureCache,
        all: &[Chunk],
        index: usize,
    ) -> Result<(), TrainError> {
        let data = &context.data;
        let at_once = (replica.policy.inference_batch / CHUNK).max(1);
        if index == 0 {
            let lists = all.chunks(at_once).map(samples_of).collect();
            self.batches = Some(context.batches(replica, lists)?);
        }
        if index.is_multiple_of(at_once) {
            let batches = self.batches.as_mut();
            let batch = next_batch(batches.ok_or_else(|| internal("a chunk without a loader"))?)?;
            let launched = &all[index..all.len().min(index + at_once)];
            let chunks: Vec<_> = launched.iter().map(header).collect();
            let first = self.pending.first().map_or(&chunks, |first| &first.chunks);
            let samples = |chunks: &[ChunkHeader]| chunks.iter().map(|(_, n)| n).sum::<u32>();
            replica.expect_shapes(samples(first) == samples(&chunks));
            let samples = samples_of(launched);
            let labels = labels_of(&samples, data)?;
            let outputs = if replica.validates_from_cache {
                let inputs = frozen::outputs(cache, replica, &samples, &batch.images)?;
                no_grad(|| replica.evaluate(replica.frozen_stages(), &inputs))?
            } else {
                no_grad(|| replica.evaluate(0, &batch.images))?
            };
            self.pending.push(PendingChunks {
                outputs: HostCopy::begin(&outputs).map_err(device)?,
                labels,
                chunks,
                details: Details {
                    layout: OutputLayout::new(data.manifest.files.len(), replica.classes()),
                    unseen: data.unseen(&samples),
                    with_logits: launched.iter().flat_map(with_logits).collect(),
                },
            });
        }
        Ok(())
    }

    /// Waits for the pending chunks and returns their sums.
    pub(crate) fn sums(
        &mut self,
        supervision: &Supervision,
    ) -> Result<Vec<ValidationSum>, TrainError> {
        let mut all = Vec::new();
        for begun in self.pending.drain(..) {
            let outputs = begun.outputs.wait().map_err(device)?;
            let details = Some(&begun.details);
            let sums = results(supervision, outputs, &begun.labels, &begun.chunks, details);
            all.extend(sums.map_err(internal)?);
        }
        Ok(all)
    }
}

fn header(chunk: &Chunk) -> ChunkHeader {
    (chunk.index, chunk.samples.len() as u32)
}

fn with_logits(chunk: &Chunk) -> impl Iterator<Item = bool> {
    let samples = chunk.samples.iter();
    samples.map(|sample| chunk.with_logits.contains(sample))
}

pub(crate) fn samples_of(chunks: &[Chunk]) -> Vec<u32> {
    let samples = chunks.iter().flat_map(|chunk| &chunk.samples);
    samples.copied().collect()
}

/// Returns the classes or strata of `samples` in host memory. Their images must have been loaded.
fn labels_of(samples: &[u32], data: &Data) -> Result<Tensor, TrainError> {
    let strata = Labels::Classes(Arc::clone(&data.supervision.strata));
    strata
        .batch(samples, |sample| data.cache.is_bad(sample))
        .map_err(internal)
}

/// Returns the results of each chunk in the form that the objective's metrics need.
fn results(
    supervision: &Supervision,
    outputs: &Tensor,
    labels: &Tensor,
    chunks: &[ChunkHeader],
    details: Option<&Details>,
) -> Result<Vec<ValidationSum>, TchError> {
    if let Labels::Classes(_) = supervision.labels {
        return sums(outputs, labels, chunks, details);
    }
    let width = supervision.stats.len();
    let outputs = supervision.unstandardize(&outputs.f_narrow(1, 0, width as i64)?);
    let mut rows = outputs.chunks(width).zip(Vec::<i64>::try_from(labels)?);
    let result = |&(chunk, samples): &ChunkHeader| {
        let mut sum = ValidationSum {
            chunk,
            ..ValidationSum::default()
        };
        for (position, (row, label)) in (0..samples).zip(rows.by_ref()) {
            match label {
                IGNORE_INDEX => sum.skipped.push(position),
                _ => sum.outputs.extend(row),
            }
        }
        sum
    };
    Ok(chunks.iter().map(result).collect())
}

/// Returns each chunk's top-5 count, and the loss and predicted class of each sample. With `details`, it
/// also returns some logits, features and calibration sums. The outputs are small, so this runs on the host.
///
/// Classes are ranked by logit, and ties go to the lower index. A NaN counts as infinity. Samples that have the
/// ignored label are skipped.
fn sums(
    outputs: &Tensor,
    labels: &Tensor,
    chunks: &[ChunkHeader],
    details: Option<&Details>,
) -> Result<Vec<ValidationSum>, TchError> {
    let mut all_labels = Vec::<i64>::try_from(labels)?.into_iter();
    let rows = labels.f_ne(IGNORE_INDEX)?.f_nonzero()?.f_view([-1])?;
    let outputs = outputs.f_index_select(0, &rows)?;
    let labels = &labels.f_index_select(0, &rows)?;
    let width = outputs.size()[1];
    let classes = details.map_or(width, |details| details.layout.classes);
    let logits = &outputs.f_narrow(1, 0, classes)?;
    let features = outputs.f_narrow(1, classes, width - classes)?;
    let loss = logits.f_cross_entropy_loss::<Tensor>(labels, None, Reduction::None, -100, 0.0)?;
    let infinite = f64::INFINITY;
    let order = logits.f_nan_to_num(infinite, infinite, -infinite)?;
    let predicted = Vec::<i64>::try_from(order.f_argmax(1, false)?)?;
    let places = Tensor::f_arange(order.size()[1], (Kind::Int64, Device::Cpu))?;
    let truth = labels.f_unsqueeze(1)?;
    let of_truth = order.f_gather(1, &truth, false)?;
    let before = places.f_lt_tensor(&truth)?;
    let before = before.f_logical_and(&order.f_eq_tensor(&of_truth)?)?;
    let before = before.f_logical_or(&order.f_gt_tensor(&of_truth)?)?;
    let rank = before.f_sum_dim_intlist([1].as_slice(), false, Kind::Int64)?;
    let found = rank.f_lt(TOP)?;
    let losses = Vec::<f64>::try_from(loss.f_to_kind(Kind::Double)?)?;
    let mut losses = losses.into_iter();
    let mut predicted = predicted.into_iter().map(|class| class as u32);
    let mut first = 0;
    let mut of_chunk = |&(chunk, samples): &ChunkHeader| {
        let labelled = (0..samples).zip(all_labels.by_ref());
        let skipped = labelled.filter(|(_, label)| *label == IGNORE_INDEX);
        let skipped = Vec::from_iter(skipped.map(|(at, _)| at));
        let samples = samples - skipped.len() as u32;
        let own = |tensor: &Tensor| tensor.f_narrow(0, first, samples.into());
        let found = own(&found)?;
        let (mut calibration, mut known) = (Vec::new(), Vec::new());
        let mut outputs = Vec::new();
        if let Some(details) = details {
            let layout = details.layout;
            let flagged = |tensor, flags: &[bool]| {
                let flags = Tensor::f_from_slice(flags)?.f_index_select(0, &own(&rows)?)?;
                own(tensor)?.f_index_select(0, &flags.f_nonzero()?.f_view([-1])?)
            };
            outputs = flagged(logits, &details.with_logits)?
                .f_view([-1])?
                .try_into()?;
            if chunk.is_multiple_of(layout.calibration_stride) {
                let of_unseen = |tensor| flagged(tensor, &details.unseen);
                calibration = calibration::sums(&of_unseen(logits)?, &of_unseen(labels)?)?;
            }
            let some = own(&features)?.f_slice(0, None, None, layout.feature_stride)?;
            known = calibration::quantize(&some)?;
        }
        let sum = ValidationSum {
            chunk,
            losses: losses.by_ref().take(samples as usize).collect(),
            top5_correct: found.f_sum(Kind::Int64)?.f_int64_value(&[])? as u32,
            predicted: predicted.by_ref().take(samples as usize).collect(),
            features: known,
            skipped,
            calibration,
            outputs,
            ..ValidationSum::default()
        };
        first += i64::from(samples);
        Ok(sum)
    };
    chunks.iter().map(&mut of_chunk).collect()
}

/// Evaluates `chunk` in forward passes of `batch_size` images.
pub(crate) fn evaluate(
    replica: &Replica,
    data: &Data,
    chunk: &Chunk,
    images: &Tensor,
    batch_size: usize,
    stored: Option<&StoredFeatures>,
) -> Result<ValidationSum, TrainError> {
    let forward = |images: &Tensor| match stored {
        Some(stored) => {
            let features = stored.forward(&replica.model, images).map_err(internal)?;
            replica.evaluate(replica.model.stage_count(), &features)
        }
        None => replica.evaluate(0, images),
    };
    let (labels, chunks) = (labels_of(&chunk.samples, data)?, [header(chunk)]);
    let outputs = (images.split(batch_size as i64, 0).iter())
        .map(|images| no_grad(|| forward(images)))
        .collect::<Result<Vec<_>, _>>()?;
    let outputs = Tensor::cat(&outputs, 0).f_to_device(Device::Cpu);
    let outputs = outputs.map_err(internal)?;
    let logits = outputs
        .f_narrow(1, 0, replica.classes())
        .map_err(internal)?;
    let sum = only(results(&data.supervision, &logits, &labels, &chunks, None))?;
    match chunk.with_logits.is_empty() {
        true => Ok(sum),
        false => adding_logits(sum, &logits),
    }
}

/// Adds to the `sum` of some classified images the rows of `logits` that it has not skipped.
fn adding_logits(mut sum: ValidationSum, logits: &Tensor) -> Result<ValidationSum, TrainError> {
    if sum.outputs.is_empty() {
        let values = logits
            .f_to_kind(Kind::Float)
            .and_then(|all| Vec::<f32>::try_from(all.f_reshape([-1])?));
        let values = values.map_err(internal)?;
        let rows = (0..).zip(values.chunks(logits.size()[1] as usize));
        let kept = rows.filter(|(position, _)| !sum.skipped.contains(position));
        sum.outputs = kept.flat_map(|(_, row)| row).copied().collect();
    }
    Ok(sum)
}

/// Evaluates the training head's `outputs` for `samples` as one chunk. They are in host memory.
pub(crate) fn evaluate_outputs(
    supervision: &Supervision,
    samples: &[u32],
    outputs: &Tensor,
) -> Result<ValidationSum, TrainError> {
    let strata = Labels::Classes(Arc::clone(&supervision.strata));
    let labels = strata.batch(samples, |_| false).map_err(internal)?;
    let sum = only(results(
        supervision,
        outputs,
        &labels,
        &[(0, samples.len() as u32)],
        None,
    ))?;
    match outputs.numel() <= scoring::MAX_STORED_CELLS {
        true => adding_logits(sum, outputs),
        false => Ok(sum),
    }
}

/// Evaluates one sample of the true class `class` from its float32 logits `[classes]` in host memory.
pub(crate) fn evaluate_sample(logits: &Tensor, class: u32) -> Result<ValidationSum, TrainError> {
    let logits = logits.f_unsqueeze(0).map_err(internal)?;
    let class = Tensor::f_from_slice(&[i64::from(class)]).map_err(internal)?;
    only(sums(&logits, &class, &[(0, 1)], None))
}

fn only(sums: Result<Vec<ValidationSum>, TchError>) -> Result<ValidationSum, TrainError> {
    let sum = sums.map_err(internal)?.pop();
    sum.ok_or_else(|| internal("a chunk without a sum"))
}

#[cfg(test)]
mod tests {
    use tch::kind::{FLOAT_CPU, INT64_CPU};

    use super::*;

    fn of(logits: &Tensor, labels: &Tensor, chunks: &[ChunkHeader]) -> Vec<ValidationSum> {
        of_unseen(logits, labels, chunks, &vec![true; labels.numel()])
    }

    fn of_unseen(
        logits: &Tensor,
        labels: &Tensor,
        chunks: &[ChunkHeader],
        unseen: &[bool],
    ) -> Vec<ValidationSum> {
        let layout = OutputLayout {
            classes: 7,
            calibration_stride: 2,
            feature_stride: 3,
        };
        let details = Details {
            layout,
            unseen: unseen.to_vec(),
            with_logits: vec![true; unseen.len()],
        };
        sums(logits, labels, chunks, Some(&details)).unwrap()
    }

    #[test]
    fn only_the_samples_that_a_chunk_names_report_their_logits() {
        let chunk = Chunk {
            index: 0,
            samples: vec![10, 11, 12, 13],
            with_logits: vec![10, 11, 13],
        };
        let details = Details {
            layout: OutputLayout::new(4, 2),
            unseen: vec![true; 4],
            with_logits: with_logits(&chunk).collect(),
        };
        let logits = Tensor::arange(8, FLOAT_CPU).view([4, 2]);
        let labels = Tensor::from_slice(&[IGNORE_INDEX, 0, 1, 0]);
        let sums = sums(&logits, &labels, &[header(&chunk)], Some(&details)).unwrap();
        assert_eq!(sums[0].outputs, [2.0, 3.0, 6.0, 7.0]);
    }

    #[test]
    fn chunks_that_are_evaluated_at_once_have_the_sums_of_each() {
        let logits = (Tensor::arange(108, FLOAT_CPU) * 7).fmod(11);
        // Seven logits and two features per sample.
        let logits = logits.view([12, 9]);
        let labels = Tensor::arange(12, INT64_CPU).fmod(7);
        let chunks = [(4, 5), (5, 5), (6, 2)];
        let at_once = of(&logits, &labels, &chunks);
        let mut first = 0;
        for (sum, chunk) in at_once.iter().zip(chunks) {
            let samples = i64::from(chunk.1);
            let part = |tensor: &Tensor| tensor.narrow(0, first, samples);
            assert_eq!(sum.predicted.len(), samples as usize);
            let alone = of(&part(&logits), &part(&labels), &[chunk]);
            assert_eq!(std::slice::from_ref(sum), alone);
            first += samples;
        }
    }

    #[test]
    fn a_skipped_sample_is_named_and_changes_no_sum() {
        let logits = (Tensor::arange(45, FLOAT_CPU) * 7).fmod(11).view([5, 9]);
        let labels = Tensor::from_slice(&[1, IGNORE_INDEX, 2, 3, IGNORE_INDEX]);
        let sums = of(&logits, &labels, &[(0, 4), (2, 1)]);
        let sound = |tensor: &Tensor| tensor.index_select(0, &Tensor::from_slice(&[0_i64, 2, 3]));
        let expected = ValidationSum {
            skipped: vec![1],
            ..of(&sound(&logits), &sound(&labels), &[(0, 3)]).remove(0)
        };
        assert_eq!(sums[0], expected);
        assert_eq!((&sums[1].skipped[..], sums[1].losses.len()), (&[0][..], 0));
    }

    #[test]
    fn a_sample_that_has_trained_the_backbone_is_scored_but_does_not_calibrate() {
        let logits = (Tensor::arange(36, FLOAT_CPU) * 7).fmod(11).view([4, 9]);
        let labels = Tensor::from_slice(&[IGNORE_INDEX, 1, 2, 3]);
        let sum = of_unseen(&logits, &labels, &[(0, 4)], &[true, false, true, true]).remove(0);
        let unseen = of(&logits.narrow(0, 2, 2), &labels.narrow(0, 2, 2), &[(0, 2)]).remove(0);
        assert_eq!((sum.losses.len(), sum.calibration), (3, unseen.calibration));
    }

    #[test]
    fn equal_logits_are_ordered_by_place_and_a_nan_is_the_largest() {
        let nan = f32::NAN;
        for (logits, label, predicted, found) in [
            ([0.0, 1.0, 2.0, 3.0, 4.0, 5.0, 6.0], 2_i64, 6, true),
            ([0.0, 1.0, 2.0, 3.0, 4.0, 5.0, 6.0], 1, 6, false),
            ([1.0; 7], 0, 0, true),
            ([1.0; 7], 4, 0, true),
            ([1.0; 7], 5, 0, false),
            ([nan; 7], 0, 0, true),
            ([nan; 7], 5, 0, false),
            ([9.0, 9.0, 9.0, 9.0, 0.0, nan, 9.0], 5, 5, true),
            ([9.0, 9.0, 9.0, 9.0, 0.0, nan, 9.0], 6, 5, false),
        ] {
            let row = Tensor::from_slice(&logits).view([1, 7]);
            let sum = &of(&row, &Tensor::from_slice(&[label]), &[(0, 1)])[0];
            let got = (sum.predicted.as_slice(), sum.top5_correct);
            assert_eq!(got, (&[predicted][..], u32::from(found)), "{logits:?}");
        }
        // With fewer than five classes, the true class is always in the top 5.
        let few = Tensor::from_slice(&[3.0_f32, 2.0, 1.0]).view([1, 3]);
        let of_few = sums(&few, &Tensor::from_slice(&[2_i64]), &[(0, 1)], None).unwrap();
        assert_eq!(of_few[0].top5_correct, 1);
    }
}
