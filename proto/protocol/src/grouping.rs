//! The groups of consecutive samples that stay together when a batch is divided among ranks and micro-batches.

use std::ops::Range;

/// Cuts a batch into groups of a fixed size. The last group also takes the remainder, so that no group is too small
/// for BatchNorm's statistics. Any run of whole groups is therefore cut in the same places as the whole batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Grouping(usize);

impl Grouping {
    /// Each sample is a group.
    pub const SAMPLES: Self = Self(1);
    /// The groups of ghost BatchNorm (Hoffer, Hubara and Soudry: "Train longer, generalize better", 2017).
    /// docs/development/design-decisions.md compares this size with others.
    pub const GHOST: Self = Self(16);

    /// Returns the number of samples in each group but the last.
    pub const fn size(self) -> usize {
        self.0
    }

    /// Returns the number of groups in a batch of `length` samples.
    pub fn count(self, length: usize) -> usize {
        (length / self.0).max(length.min(1))
    }

    /// Returns the samples of these `groups` of a batch of `length` samples.
    pub fn samples(self, length: usize, groups: Range<usize>) -> Range<usize> {
        let start = |group| {
            if group < self.count(length) {
                group * self.0
            } else {
                length
            }
        };
        start(groups.start)..start(groups.end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sizes(length: usize) -> Vec<usize> {
        let size = |group| Grouping::GHOST.samples(length, group..group + 1).len();
        (0..Grouping::GHOST.count(length)).map(size).collect()
    }

    #[test]
    fn the_last_group_takes_the_remainder() {
        assert_eq!(
            [0, 1, 31, 32, 50].map(sizes),
            [&[][..], &[1], &[31], &[16, 16], &[16, 16, 18]]
        );
    }

    #[test]
    fn a_run_of_whole_groups_is_cut_as_the_batch_is() {
        for length in 1..100 {
            let all = sizes(length);
            for (start, end) in
                (0..=all.len()).flat_map(|end| (0..=end).map(move |start| (start, end)))
            {
                assert_eq!(
                    sizes(Grouping::GHOST.samples(length, start..end).len()),
                    all[start..end]
                );
            }
        }
    }
}
