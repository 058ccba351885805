//! Sharding: divides an epoch into global batches, and each batch among the ranks.
//!
//! The sample order depends only on the seed and the epoch, so the samples of a step are independent of the
//! world size.

use std::ops::Range;

use protocol::SplitMix64;
pub use protocol::{Chunk, Grouping};

const EPOCH_STREAM: u64 = 0x6570_6f63_6873;

/// One rank's training samples for an epoch.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Shard {
    /// The rank's samples for all steps, concatenated.
    pub samples: Vec<u32>,
    /// The rank's number of samples in each step. It is 0 in a batch that has no group for the rank.
    pub local_counts: Vec<u32>,
    /// The global batch size of each step.
    pub global_counts: Vec<u32>,
    /// For each step, the sample that precedes the rank's slice in the global batch, wrapping around. Mixup
    /// and CutMix pair each image with its predecessor.
    pub neighbours: Vec<u32>,
}

/// The proportions in which every global batch is divided among the ranks. The slices are contiguous, and
/// always cover the whole batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Shares {
    /// The cumulative share of each rank. The last entry stands for the whole batch.
    ends: Vec<usize>,
    grouping: Grouping,
}

impl Shares {
    /// Returns equal shares, whose slices differ in length by at most one.
    pub fn equal(world_size: usize) -> Self {
        Self::of_counts(&vec![1; world_size])
    }

    /// Returns shares that give each rank `counts[rank]` samples of a full batch, and a proportional part of
    /// a smaller batch.
    pub fn of_counts(counts: &[u32]) -> Self {
        let ends = counts.iter().scan(0, |end, count| {
            *end += *count as usize;
            Some(*end)
        });
        Self {
            ends: ends.collect(),
            grouping: Grouping::SAMPLES,
        }
    }

    /// Returns the same shares for slices that are made of whole groups.
    #[must_use]
    pub fn in_groups(&self, grouping: Grouping) -> Self {
        Self {
            ends: self.ends.clone(),
            grouping,
        }
    }

    pub fn world_size(&self) -> usize {
        self.ends.len()
    }

    /// Returns the number of samples that each rank gets of a batch of `global_batch` samples.
    pub fn counts(&self, global_batch: usize) -> Vec<u32> {
        let ranks = 0..self.world_size();
        let range = ranks.map(|rank| self.range(global_batch, rank));
        range.map(|range| range.len() as u32).collect()
    }

    pub fn slice_of<'a, T>(&self, items: &'a [T], rank: usize) -> &'a [T] {
        &items[self.range(items.len(), rank)]
    }

    /// Returns the range of `rank` within `length` items, which is empty if the rank does not exist.
    fn range(&self, length: usize, rank: usize) -> Range<usize> {
        let end_of = |rank: usize| self.ends.get(rank).copied().unwrap_or_default();
        let whole = self.ends.last().copied().unwrap_or_default().max(1);
        let start = rank.checked_sub(1).map_or(0, end_of);
        let groups = self.grouping.count(length);
        let groups = groups * start / whole..groups * end_of(rank).max(start) / whole;
        self.grouping.samples(length, groups)
    }
}

/// Returns the training samples in the shuffled order of `epoch`.
pub fn epoch_order(train: &[u32], seed: u64, epoch: u32) -> Vec<u32> {
    let mut order = train.to_vec();
    SplitMix64::keyed(&[seed, EPOCH_STREAM, epoch.into()]).shuffle(&mut order);
    order
}

/// Divides `order` into batches of `global_batch` samples, and returns the contiguous slices of `rank`.
pub fn shard(order: &[u32], global_batch: usize, rank: usize, shares: &Shares) -> Shard {
    let mut shard = Shard::default();
    for batch in order.chunks(global_batch) {
        let range = shares.range(batch.len(), rank);
        let before = range.start.checked_sub(1).unwrap_or(batch.len() - 1);
        shard.neighbours.push(batch[before]);
        let slice = &batch[range];
        shard.samples.extend_from_slice(slice);
        shard.local_counts.push(slice.len() as u32);
        shard.global_counts.push(batch.len() as u32);
    }
    shard
}

/// Divides the validation set into chunks of `chunk_size`, and returns the contiguous share of `rank`.
pub fn validation_chunks(
    validation: &[u32],
    chunk_size: usize,
    rank: usize,
    shares: &Shares,
) -> Vec<Chunk> {
    let chunk = |(samples, index)| Chunk {
        index,
        samples,
        with_logits: Vec::new(),
    };
    let samples = validation.chunks(chunk_size).map(<[u32]>::to_vec);
    let chunks = Vec::from_iter(samples.zip(0..).map(chunk));
    shares.slice_of(&chunks, rank).to_vec()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn the_neighbour_is_the_sample_before_in_a_ring() {
        let order = [7, 3, 9, 1, 5, 8, 2];
        let neighbours = |world, rank| shard(&order, 5, rank, &Shares::equal(world)).neighbours;
        assert_eq!(neighbours(1, 0), [5, 2]);
        assert_eq!(
            (neighbours(2, 0), neighbours(2, 1)),
            (vec![5, 2], vec![3, 8])
        );
        assert_eq!(
            (neighbours(3, 1), neighbours(3, 2)),
            (vec![7, 2], vec![9, 8])
        );
    }

    #[test]
    fn ghost_groups_are_never_divided() {
        let ghost = |world| Shares::equal(world).in_groups(Grouping::GHOST);
        assert_eq!(ghost(2).counts(32), [16, 16]);
        assert_eq!(ghost(2).counts(55), [16, 39]);
        assert_eq!(ghost(3).counts(32), [0, 16, 16]);
        assert_eq!(ghost(2).counts(9), [0, 9]);
    }

    fn step_samples(shards: &[Shard], step: usize) -> Vec<u32> {
        let slice = |shard: &Shard| {
            let start: u32 = shard.local_counts[..step].iter().sum();
            shard.samples[start as usize..][..shard.local_counts[step] as usize].to_vec()
        };
        shards.iter().flat_map(slice).collect()
    }

    /// Generates equal and arbitrary shares, some of which leave a rank without samples.
    fn shares() -> impl Strategy<Value = Shares> {
        let counts = prop::collection::vec(0u32..40, 1..9);
        let counts = counts.prop_filter("a batch", |counts| counts.iter().any(|n| *n > 0));
        prop_oneof![
            (1usize..9).prop_map(Shares::equal),
            (1usize..9).prop_map(|world| Shares::equal(world).in_groups(Grouping::GHOST)),
            counts.prop_map(|counts| Shares::of_counts(&counts)),
        ]
    }

    proptest! {
        #[test]
        fn a_full_batch_has_the_counts_and_equal_slices_differ_by_one(
            counts in prop::collection::vec(0u32..40, 1..9), batch in 0usize..200,
        ) {
            let sum: u32 = counts.iter().sum();
            let shares = Shares::of_counts(&counts);
            prop_assert_eq!(shares.counts(sum as usize), counts.clone());
            let equal = Shares::equal(counts.len()).counts(batch);
            let (least, most) = (equal.iter().min().unwrap(), equal.iter().max().unwrap());
            prop_assert!(most - least <= 1);
        }

        #[test]
        fn every_sample_once_and_steps_do_not_depend_on_the_world(
            n in 2usize..400, batch in 1usize..70, shares in shares(), seed: u64, epoch in 1u32..50,
        ) {
            let world = shares.world_size();
            let train: Vec<u32> = (0..n as u32).collect();
            let order = epoch_order(&train, seed, epoch);
            let shards: Vec<Shard> = (0..world).map(|r| shard(&order, batch, r, &shares)).collect();
            let mut seen = Vec::new();
            for (step, expected) in order.chunks(batch).enumerate() {
                let samples = step_samples(&shards, step);
                prop_assert_eq!(&samples, expected);
                prop_assert!(shards.iter().all(|s| s.global_counts[step] == expected.len() as u32));
                seen.extend(samples);
            }
            seen.sort_unstable();
            prop_assert_eq!(seen, train);
        }

        #[test]
        fn validation_is_complete_for_any_world(n in 1usize..500, size in 1usize..80, shares in shares()) {
            let validation: Vec<u32> = (0..n as u32).collect();
            let all: Vec<Chunk> = (0..shares.world_size())
                .flat_map(|rank| validation_chunks(&validation, size, rank, &shares))
                .collect();
            prop_assert_eq!(&all, &validation_chunks(&validation, size, 0, &Shares::equal(1)));
            let samples: Vec<u32> = all.into_iter().flat_map(|chunk| chunk.samples).collect();
            prop_assert_eq!(samples, validation);
        }
    }
}
