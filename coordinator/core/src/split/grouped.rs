//! Draws stratified sets of whole groups, like scikit-learn's `StratifiedGroupKFold`.

use std::collections::{BTreeMap, HashSet};

use protocol::SplitMix64;

use super::{Labelled, SPLIT_STREAM, TEST_STREAM, allot};

/// The number of samples of each class, indexed by label.
type Counts = Vec<i64>;

#[derive(Debug, Default)]
struct Group {
    samples: Vec<u32>,
    /// The number of samples by label.
    classes: BTreeMap<usize, i64>,
}

/// The groups that are still in the training set, in random order.
struct Training {
    groups: Vec<Group>,
    counts: Counts,
}

/// Returns about a `share` of each class, and leaves a group to validate on. Returns `None` if there are too few groups.
pub(super) fn test_set(
    samples: &[Labelled],
    groups: &[u32],
    share: f64,
    seed: u64,
) -> Option<Vec<u32>> {
    let mut training = Training::new(samples, groups);
    let sizes = Vec::from_iter(training.counts.iter().map(|count| *count as usize));
    let wanted = allot(&sizes, share, 1, seed)?;
    // Unlike a shuffle, this keeps the order of the others if one image is corrupt or has a doubtful duplicate.
    let rank = |sample: u32| SplitMix64::keyed(&[seed, TEST_STREAM, sample.into()]).next_u64();
    (training.groups).sort_by_cached_key(|group| rank(group.samples[0]));
    training.take_smallest()?;
    training.hold_out(wanted.into_iter().map(|count| count as i64).collect())
}

/// Returns whole groups with about as many samples of each class as the `plain` set, which ignores them. If every
/// sample is alone in its group, that is the result. Returns `None` if there are too few groups.
pub(super) fn validation_set(
    samples: &[Labelled],
    plain: &[u32],
    groups: &[u32],
    seed: u64,
) -> Option<Vec<u32>> {
    let mut used = Vec::from_iter(samples.iter().map(|(at, _)| groups[*at as usize]));
    used.sort_unstable();
    if used.is_sorted_by(|one, other| one < other) {
        return Some(plain.to_vec());
    }
    let mut training = Training::new(samples, groups);
    let (plain, mut wanted) = (
        HashSet::<_>::from_iter(plain),
        vec![0; training.counts.len()],
    );
    for (sample, label) in samples {
        wanted[*label as usize] += i64::from(plain.contains(sample));
    }
    SplitMix64::keyed(&[seed, SPLIT_STREAM]).shuffle(&mut training.groups);
    training.hold_out(wanted)
}

impl Training {
    fn new(samples: &[Labelled], groups: &[u32]) -> Self {
        let last = samples.iter().map(|(_, label)| *label as usize).max();
        let mut counts = vec![0; last.map_or(0, |last| last + 1)];
        let mut members: BTreeMap<u32, Group> = BTreeMap::new();
        for (sample, label) in samples {
            let group = members.entry(groups[*sample as usize]).or_default();
            group.samples.push(*sample);
            *group.classes.entry(*label as usize).or_default() += 1;
            counts[*label as usize] += 1;
        }
        let groups = members.into_values().collect();
        Self { groups, counts }
    }

    fn take_smallest(&mut self) -> Option<Group> {
        let groups = self.groups.iter().enumerate();
        let spare = groups.filter(|(_, group)| can_spare(&self.counts, group));
        let (at, _) = spare.min_by_key(|(_, group)| group.samples.len())?;
        let group = self.groups.remove(at);
        subtract(&mut self.counts, &group);
        Some(group)
    }

    /// Moves the groups that `suits` accepts out of the training set, in their shuffled order. `missing` holds the
    /// samples per class that the held-out set still needs, and is reduced by each group taken.
    fn take(
        &mut self,
        missing: &mut Counts,
        suits: impl Fn(&Group, &Counts) -> bool,
    ) -> Vec<Group> {
        let is_taken = |group: &mut Group| {
            let is_taken = can_spare(&self.counts, group) && suits(group, missing);
            if is_taken {
                subtract(&mut self.counts, group);
                subtract(missing, group);
            }
            is_taken
        };
        self.groups.extract_if(.., is_taken).collect()
    }

    /// Returns a set with about the `wanted` samples, in ascending order.
    fn hold_out(&mut self, wanted: Counts) -> Option<Vec<u32>> {
        let (mut missing, mut set) = (wanted.clone(), Vec::new());
        set.extend(self.take(&mut missing, |group, missing| {
            let mut classes = group.classes.iter();
            classes.all(|(label, samples)| *samples <= missing[*label])
        }));
        // A group that does not fit may still lower the sum of the squared errors.
        set.extend(self.take(&mut missing, |group, missing| {
            let change =
                |(label, samples): (&usize, &i64)| samples * (samples - 2 * missing[*label]);
            group.classes.iter().map(change).sum::<i64>() < 0
        }));
        // A class that has no sample yet gets its smallest group, unless that is most of the data.
        let most = self.counts.iter().sum::<i64>() / 2;
        let lacks = |label: &usize, missing: &Counts| {
            wanted[*label] > 0 && missing[*label] == wanted[*label]
        };
        let mut smallest = vec![most as usize; wanted.len()];
        for group in self
            .groups
            .iter()
            .filter(|group| can_spare(&self.counts, group))
        {
            for label in group.classes.keys() {
                smallest[*label] = smallest[*label].min(group.samples.len());
            }
        }
        set.extend(self.take(&mut missing, |group, missing| {
            let mut labels = group.classes.keys();
            labels.any(|label| lacks(label, missing) && group.samples.len() <= smallest[*label])
        }));
        if set.is_empty() {
            set.push(self.take_smallest()?);
        }
        Some(sorted_samples(set))
    }
}

/// Returns whether every class of `group` keeps a training sample without it.
fn can_spare(counts: &Counts, group: &Group) -> bool {
    let mut classes = group.classes.iter();
    classes.all(|(label, samples)| counts[*label] > *samples)
}

fn subtract(counts: &mut Counts, group: &Group) {
    for (label, samples) in &group.classes {
        counts[*label] -= samples;
    }
}

fn sorted_samples(groups: Vec<Group>) -> Vec<u32> {
    let mut samples: Vec<u32> = groups.into_iter().flat_map(|group| group.samples).collect();
    samples.sort_unstable();
    samples
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::super::tests::division;
    use super::super::{Method, Split};
    use super::*;

    fn grouped(groups: &[u32], labels: &[u32], test: f64, seed: u64) -> Option<Split> {
        let samples: Vec<Labelled> = (0..).zip(labels.iter().copied()).collect();
        division(Method::Stratified, 0.2, test).draw(&samples, groups, seed)
    }

    fn per_class(set: &[u32], labels: &[u32]) -> [usize; 3] {
        let labels = set.iter().map(|at| labels[*at as usize]);
        [0, 1, 2].map(|label| labels.clone().filter(|other| *other == label).count())
    }

    #[test]
    fn a_doubtful_duplicate_moves_only_a_few_test_images() {
        let labels: Vec<u32> = (0..600).map(|at| at % 3).collect();
        let apart = Vec::from_iter(0..600);
        let test = grouped(&apart, &labels, 0.2, 3).unwrap().test;
        for image in (0..597).step_by(7) {
            let mut joined = apart.clone();
            joined[image + 3] = image as u32;
            let mut other = grouped(&joined, &labels, 0.2, 3).unwrap().test;
            other.retain(|sample| !test.contains(sample));
            assert!(other.len() <= 2, "{image}: {other:?}");
        }
    }

    #[test]
    fn classes_keep_their_share_and_the_seed_chooses_the_groups() {
        let labels: Vec<u32> = (0..180).map(|at| at / 60).collect();
        // Groups within a class, and groups that have images of every class.
        for group_of in [|at: u32| at / 3, |at: u32| at % 20] {
            let groups: Vec<u32> = (0..180).map(group_of).collect();
            let draw = |seed| grouped(&groups, &labels, 0.1, seed).unwrap();
            assert_eq!(per_class(&draw(1).validation, &labels), [12; 3]);
            assert_eq!(per_class(&draw(1).test, &labels), [6; 3]);
            assert_ne!(draw(1), draw(2));
        }
    }

    #[test]
    fn a_class_of_two_groups_is_validated_and_a_class_of_one_group_trains() {
        let labels: Vec<u32> = (0..60).map(|at| at / 20).collect();
        let groups = [vec![0; 11], vec![1; 9], vec![2; 20], Vec::from_iter(40..60)].concat();
        for seed in 0..9 {
            let split = grouped(&groups, &labels, 0.0, seed);
            assert_eq!(per_class(&split.unwrap().validation, &labels), [9, 0, 4]);
        }
        assert_eq!(grouped(&labels, &labels, 0.0, 1), None);
    }

    proptest! {
        #[test]
        fn no_group_is_divided_and_every_class_trains(
            samples in prop::collection::vec((0u32..3, 0u32..25), 6..120),
            test in prop_oneof![Just(0.0), Just(0.2)], seed: u64,
        ) {
            let (labels, groups): (Vec<u32>, Vec<u32>) = samples.into_iter().unzip();
            let split = grouped(&groups, &labels, test, seed);
            let Some(split) = split else {
                // Three groups are enough to train on all classes.
                prop_assert!(BTreeSet::from_iter(&groups).len() < 5);
                return Ok(());
            };
            let distinct = |set: &[u32], values: &[u32]| set.iter().map(|at| values[*at as usize]).collect::<BTreeSet<_>>().len();
            let mut all: Vec<u32> = split.samples().collect();
            all.sort_unstable();
            prop_assert_eq!(&all, &Vec::from_iter(0..labels.len() as u32));
            let sets = [&split.train, &split.validation, &split.test];
            prop_assert_eq!(sets.map(|set| distinct(set, &groups)).iter().sum::<usize>(), distinct(&all, &groups));
            prop_assert_eq!(distinct(&split.train, &labels), distinct(&all, &labels));
            prop_assert!(!split.validation.is_empty() && split.test.is_empty() == (test == 0.0));
        }
    }
}
