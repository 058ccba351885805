//! Gradient accumulation: the micro-batches in which a rank computes its samples of a step. When a GPU runs out of
//! memory, they are halved and stay so. A CPU gives no such error, as the kernel kills the process, so there the free
//! memory is checked beforehand.

use std::ops::Range;

use models::{Architecture, InputShape};
use protocol::{Grouping, Precision};
use tch::Tensor;
use worker_control::TrainError;
use worker_data::available_memory;

use crate::trainer::failure::{catching, internal};
use crate::trainer::setup::{BatchNorm, MicroBatch, Settings};

/// Splits a rank's batch into micro-batches, and tracks their maximum size.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct MicroBatches {
    max_size: u32,
    /// The unit of which micro-batches consist: single samples, or the groups of ghost BatchNorm.
    grouping: Grouping,
    /// Whether the micro-batch size shrinks automatically to fit in memory.
    adapts: bool,
    /// The size of the largest micro-batch so far. The process still holds the memory for it.
    held: u32,
    /// The number of samples that fit in memory.
    room: u32,
}

/// Estimates how many images of the shape `input` fit in one micro-batch on a CPU with `free` bytes. The
/// first `frozen` stages need no gradients, and an activation takes `width` bytes.
fn samples_that_fit(
    free: u64,
    network: &Architecture,
    frozen: usize,
    input: InputShape,
    width: u64,
) -> u32 {
    let tensors = network.backbone_tensors();
    let weights: usize = tensors.iter().map(|tensor| tensor.numel()).sum();
    // Gradients, Adam's two moments and the all-reduce buckets, in float32.
    let state = 4 * 4 * weights as u64;
    let sample = width * network.activations_per_sample(input, frozen) as u64;
    // Some memory is left for other processes.
    let free = free - free / 16;
    let samples = free.saturating_sub(state) / sample.max(1);
    u32::try_from(samples).unwrap_or(u32::MAX)
}

/// Runs a forward pass in which the images do not affect each other, as in validation. A batch that runs out of memory
/// is computed in two halves, down to single images.
pub(crate) fn forward_in_memory(
    batch: &Tensor,
    forward: &impl Fn(&Tensor) -> Result<Tensor, TrainError>,
) -> Result<Tensor, TrainError> {
    match catching(|| forward(batch)) {
        Err(TrainError::OutOfMemory(_)) if batch.size()[0] > 1 => {
            let halves = batch.f_chunk(2, 0).map_err(internal)?;
            let outputs = halves.iter().map(|half| forward_in_memory(half, forward));
            Tensor::f_cat(&outputs.collect::<Result<Vec<_>, _>>()?, 0).map_err(internal)
        }
        result => result,
    }
}

impl MicroBatches {
    /// Applies the user's `--micro-batch`. `auto` adapts to memory, except with synchronized BatchNorm, for which all
    /// ranks must run the same micro-batches.
    pub(crate) fn new(choice: MicroBatch, batch_norm: BatchNorm) -> Self {
        let (max_size, adapts) = match choice {
            MicroBatch::Samples(max_size) => (max_size, false),
            MicroBatch::Auto => (u32::MAX, batch_norm != BatchNorm::Sync),
        };
        Self {
            max_size,
            grouping: match batch_norm {
                BatchNorm::Ghost => Grouping::GHOST,
                _ => Grouping::SAMPLES,
            },
            adapts,
            held: 0,
            room: u32::MAX,
        }
    }

    /// Limits the micro-batches of a CPU to what fits in free memory, which `sharing` workers divide.
    pub(crate) fn limit_to_free_memory(
        &mut self,
        settings: &Settings,
        frozen: usize,
        precision: Precision,
        sharing: u32,
    ) {
        if let Some(free) = available_memory() {
            let (input, free) = (
                settings.transform.preprocessing.input_shape(),
                free / u64::from(sharing),
            );
            let width = if precision == Precision::Fp32 { 4 } else { 2 };
            let network = settings.training.model.architecture(input);
            self.update_memory_limit(samples_that_fit(free, &network, frozen, input, width));
        }
    }

    /// Records that `samples` more samples fit in free memory, beyond those that the process holds memory
    /// for.
    fn update_memory_limit(&mut self, samples: u32) {
        self.room = self.held.saturating_add(samples);
    }

    /// Permanently shrinks the micro-batches until a batch of `samples` fits in memory. Returns whether they
    /// shrank.
    pub(crate) fn fit(&mut self, samples: u32) -> bool {
        let before = self.max_size;
        while self.largest(samples) > self.room && self.halve(samples) {}
        self.held = self.held.max(self.largest(samples));
        self.max_size != before
    }

    /// Splits a batch of `samples` into consecutive ranges of about equal size. An empty batch counts as one
    /// sample.
    pub(crate) fn of(self, samples: u32) -> Vec<Range<i64>> {
        let (samples, grouping) = (samples.max(1) as usize, self.grouping);
        let groups = grouping.count(samples);
        let count = groups.div_ceil(grouping.count(self.max_size.max(1) as usize));
        let part =
            |part| grouping.samples(samples, groups * part / count..groups * (part + 1) / count);
        let parts = (0..count).map(part);
        parts
            .map(|part| part.start as i64..part.end as i64)
            .collect()
    }

    /// Returns the size of the largest micro-batch for a batch of `samples`.
    pub(crate) fn largest(self, samples: u32) -> u32 {
        let sizes = self.of(samples).into_iter().map(Range::count);
        sizes.max().unwrap_or_default() as u32
    }

    /// Halves the micro-batch size after a batch of `samples` ran out of memory. Returns false if it cannot
    /// shrink.
    pub(crate) fn halve(&mut self, samples: u32) -> bool {
        let smaller = self.max_size.min(samples) / 2;
        if !self.adapts || (smaller as usize) < self.grouping.size() {
            return false;
        }
        self.max_size = smaller;
        true
    }
}

#[cfg(test)]
mod tests {
    use models::Model;

    use super::*;

    #[test]
    fn a_forward_pass_without_memory_gives_all_rows_in_order_from_smaller_batches() {
        let batch = Tensor::arange(11, tch::kind::INT64_CPU);
        let with_room_for = |images: i64| {
            let forward = |part: &Tensor| {
                if part.size()[0] > images {
                    return Err(internal("CUDA out of memory"));
                }
                Ok(part * 2)
            };
            forward_in_memory(&batch, &forward)
        };
        assert_eq!(with_room_for(2).unwrap(), &batch * 2);
        assert!(matches!(with_room_for(0), Err(TrainError::OutOfMemory(_))));
    }

    #[test]
    fn pieces_are_all_samples_in_order_and_none_is_too_large() {
        for samples in 1..40 {
            for max_size in 1..45 {
                let fixed = MicroBatches::new(MicroBatch::Samples(max_size), BatchNorm::PerRank);
                let batches = fixed.of(samples);
                let mut next = 0;
                for part in &batches {
                    assert_eq!(part.start, next);
                    assert!(part.end > part.start && part.end - part.start <= max_size.into());
                    next = part.end;
                }
                assert_eq!(next, i64::from(samples));
                let lengths = batches.iter().map(|part| part.end - part.start);
                assert_eq!(lengths.max(), Some(fixed.largest(samples).into()));
                assert_eq!(batches.len(), samples.div_ceil(max_size) as usize);
            }
        }
    }

    #[test]
    fn memory_halves_the_pieces_where_it_decides() {
        let mut gpu = MicroBatches::new(MicroBatch::Auto, BatchNorm::PerRank);
        assert_eq!((gpu.of(64).len(), gpu.largest(64)), (1, 64));
        assert!(gpu.halve(64));
        assert_eq!(gpu.of(64), vec![0..32, 32..64]);
        assert!(gpu.halve(64));
        assert_eq!(gpu.of(20), vec![0..10, 10..20]);
        while gpu.halve(64) {}
        assert_eq!(gpu.of(3), vec![0..1, 1..2, 2..3]);
        for mut fixed in [
            MicroBatches::new(MicroBatch::Auto, BatchNorm::Sync),
            MicroBatches::new(MicroBatch::Samples(8), BatchNorm::PerRank),
        ] {
            assert!(!fixed.halve(64));
        }
    }

    #[test]
    fn pieces_on_a_cpu_fit_into_free_memory_and_are_whole_where_the_slice_does() {
        let mut batches = MicroBatches::new(MicroBatch::Auto, BatchNorm::PerRank);
        batches.update_memory_limit(64);
        assert!(!batches.fit(64));
        assert_eq!(batches.of(64).len(), 1);
        // After a rank is lost, the local batch is larger. The process still holds the memory of the earlier
        // batch.
        batches.update_memory_limit(10);
        assert!(!batches.fit(74));
        assert!(batches.fit(128));
        assert_eq!((batches.largest(128), batches.largest(74)), (64, 37));
        batches.update_memory_limit(0);
        assert!(!batches.fit(64));
        let mut none = MicroBatches::new(MicroBatch::Auto, BatchNorm::PerRank);
        none.update_memory_limit(0);
        assert!(none.fit(5));
        assert_eq!(none.of(5).len(), 5);
    }

    #[test]
    fn a_sample_takes_what_its_network_keeps_for_the_backward_pass() {
        let samples = |model: Model, side, width| {
            samples_that_fit(
                24 << 30,
                &model.architecture(side),
                0,
                InputShape::from(side),
                width,
            )
        };
        assert_eq!(samples(Model::RESNET18, 224, 4), 1171);
        assert_eq!(samples(Model::named("resnet50").unwrap(), 224, 4), 265);
        assert_eq!(samples(Model::named("resnet50").unwrap(), 224, 2), 531);
    }

    #[test]
    fn micro_batches_are_whole_ghost_groups() {
        let mut batches = MicroBatches::new(MicroBatch::Auto, BatchNorm::Ghost);
        assert!(batches.halve(70));
        assert_eq!(batches.of(70), [0..32, 32..70]);
        assert!(batches.halve(70) && !batches.halve(70));
        assert_eq!(batches.of(70), [0..16, 16..32, 32..48, 48..70]);
    }

    #[test]
    fn a_rank_without_samples_has_a_piece_of_one() {
        let batches = MicroBatches::new(MicroBatch::Auto, BatchNorm::PerRank);
        assert_eq!((batches.of(0).len(), batches.largest(0)), (1, 1));
    }
}
