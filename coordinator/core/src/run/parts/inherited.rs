//! Keeps images in the sets that they had in the runs that trained the initial weights, so that an image that has
//! trained a model never validates it. Only new images are split at random.

use std::collections::{BTreeMap, HashMap, HashSet};

use crate::event::{Checksum, DataFile, SplitNote};
use crate::split::{Division, Groups, Labelled, Set, Split, Usage, UsedImages};

/// The earlier sets of a data set's images.
pub(super) struct EarlierSets<'a> {
    files: &'a [DataFile],
    /// The use of each sample that an earlier run had.
    usages: HashMap<u32, Usage>,
    /// The uses of earlier images that are gone, by path. A file in the place of one is probably that image, resized or
    /// converted. It takes over the set, which does no harm otherwise, but it causes no warning.
    vanished: HashMap<&'a str, Usage>,
}

impl<'a> EarlierSets<'a> {
    /// `checksums` is indexed by sample, and may be too short.
    pub(super) fn new(
        files: &'a [DataFile],
        checksums: &[Option<Checksum>],
        inherited: &'a UsedImages,
    ) -> Self {
        let usage = |(file, sample): (&DataFile, u32)| {
            let checksum = checksums.get(sample as usize).copied().flatten();
            Some((sample, inherited.usage_of(&file.path, file.size, checksum)?))
        };
        let (mut usages, mut vanished) = (HashMap::new(), HashMap::new());
        if !inherited.is_empty() {
            usages = files.iter().zip(0..).filter_map(usage).collect();
            vanished = inherited.vanished(&checksums.iter().flatten().copied().collect());
        }
        Self {
            files,
            usages,
            vanished,
        }
    }

    pub(super) fn has_trained(&self, sample: u32) -> bool {
        self.usages
            .get(&sample)
            .is_some_and(|usage| usage.set == Set::Train)
    }

    /// Returns the use of a sample, or else that of the vanished image whose path it has.
    fn probable_usage(&self, sample: u32) -> Option<Usage> {
        let by_path = || {
            self.vanished
                .get(UsedImages::stem(&self.files[sample as usize].path))
        };
        self.usages.get(&sample).or_else(by_path).copied()
    }

    /// Returns the samples that have trained the backbone, and the other members of their `groups`, in ascending order.
    pub(super) fn fine_tuned(&self, mut groups: Groups) -> Vec<u32> {
        let (groups, samples) = (groups.numbers(), 0..self.files.len() as u32);
        let group = |sample: u32| groups[sample as usize];
        let has_trained = |sample: &u32| {
            self.probable_usage(*sample)
                .is_some_and(Usage::has_trained_backbone)
        };
        let trained: HashSet<u32> = samples.clone().filter(has_trained).map(group).collect();
        samples
            .filter(|sample| trained.contains(&group(*sample)))
            .collect()
    }

    /// Returns the share of test images among those of `samples` that an earlier run has used.
    pub(super) fn test_share(&self, samples: &[Labelled]) -> f64 {
        let used = samples
            .iter()
            .filter_map(|(sample, _)| self.probable_usage(*sample));
        let tested = used.clone().filter(|usage| usage.set == Set::Test);
        tested.count() as f64 / used.count().max(1) as f64
    }

    /// Splits `samples`. Those that an earlier run has used keep their set, and new members of their `groups` join
    /// them. `draw` splits the others, which all train if it cannot. Unless the run `keeps_test`, earlier test images
    /// count as new. Returns `None` if no sample has been used.
    pub(super) fn split(
        &self,
        samples: &[Labelled],
        keeps_test: bool,
        groups: impl FnOnce() -> Groups,
        draw: impl FnOnce(&[Labelled]) -> Option<Split>,
    ) -> Option<(Split, SplitNote)> {
        let with_set = |(sample, _): &Labelled| Some((*sample, self.probable_usage(*sample)?.set));
        let mut used = Vec::from_iter(samples.iter().filter_map(with_set));
        used.retain(|(_, set)| keeps_test || *set != Set::Test);
        if used.is_empty() {
            return None;
        }
        let (groups, mut of_groups) = (groups().numbers(), HashMap::new());
        for (sample, set) in &used {
            let first = of_groups.entry(groups[*sample as usize]).or_insert(*set);
            *first = (*first).min(*set);
        }
        let kept = |(sample, _): &Labelled| of_groups.get(&groups[*sample as usize]).copied();
        let mut new = samples.to_vec();
        new.retain(|sample| kept(sample).is_none());
        let mut split = draw(&new).unwrap_or_else(|| Split {
            train: new.iter().map(|(sample, _)| *sample).collect(),
            ..Split::default()
        });
        for (sample, set) in samples
            .iter()
            .filter_map(|sample| Some((sample.0, kept(sample)?)))
        {
            split.set_mut(set).push(sample);
        }
        for set in [Set::Train, Set::Validation, Set::Test] {
            split.set_mut(set).sort_unstable();
        }
        let (kept, new) = (used.len(), samples.len() - used.len());
        Some((split, SplitNote::Inherited { kept, new }))
    }

    /// Splits the held-out groups of `split` into validation and test sets, stratified by class, in the ratio of their
    /// fractions. This fills a set that the earlier runs lack without taking their training images.
    pub(super) fn redivide_held_out(
        &self,
        mut split: Split,
        asked: Division,
        mut groups: Groups,
    ) -> Split {
        let (numbers, mut members) = (groups.numbers(), BTreeMap::<_, Vec<u32>>::new());
        for sample in split.validation.drain(..).chain(split.test.drain(..)) {
            let first = numbers[sample as usize];
            let key = (self.files[first as usize].label, first);
            members.entry(key).or_default().push(sample);
        }
        for group in members.into_values() {
            let due = split.validation.len() as f64 * asked.test / asked.validation;
            match (split.test.len() as f64) < due {
                true => split.test.extend(group),
                false => split.validation.extend(group),
            }
        }
        split.validation.sort_unstable();
        split.test.sort_unstable();
        split
    }

    /// Returns those of the `held_out` images whose unit has trained the initial weights.
    pub(super) fn trained(&self, held_out: &[u32], units: &mut Groups) -> Vec<u32> {
        let trained = self.usages.keys().filter(|at| self.has_trained(**at));
        let trained: HashSet<u32> = trained.map(|at| units.of(*at)).collect();
        let held_out = held_out.iter().copied();
        (held_out.filter(|at| trained.contains(&units.of(*at)))).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;
    use crate::RunSpec;
    use crate::fixtures::spec;
    use crate::fixtures::{data_file, insects, listed_file};
    use crate::run::Sets;
    use crate::split::Method;

    /// Splits the images with the checksums `contents`, whose names depend on `recipe.seed`. With `pairs`, each image
    /// from 100 on is in the group of the one 100 below it.
    fn divide(contents: &[u64], spec: &RunSpec, pairs: bool) -> Sets {
        let file = |content: &u64| {
            let label = (content % 2) as u32;
            let group = pairs.then_some((content % 100) as u32);
            data_file(format!("{}-{content}", spec.seed), label, group)
        };
        let all = Vec::from_iter(contents.iter().map(file));
        let checksums = Vec::from_iter(contents.iter().copied().map(Checksum::new));
        let mut files = insects(&all);
        files.checksums = &checksums;
        files.divide(spec, None).unwrap()
    }

    fn inherit(spec: &mut RunSpec, contents: impl IntoIterator<Item = u64>, set: Set) {
        for content in contents {
            let file = listed_file(format!("old-{content}"), 0, content);
            spec.inherited.add(&file, set);
        }
    }

    proptest! {
        #[test]
        fn images_keep_their_set_through_a_chain_of_runs_with_added_and_renamed_files(
            added in prop::collection::vec((0_u64..30, any::<u64>(), any::<bool>()), 1..5),
        ) {
            let (mut spec, mut images, mut earlier) = (spec(1, 0), 20, Split::default());
            spec.division.test = 0.1;
            for (more, seed, is_random) in added {
                images += more;
                spec.seed = seed;
                spec.division.method = if is_random { Method::Random } else { Method::Stratified };
                let mut split = divide(&Vec::from_iter(1..=images), &spec, false).split;
                prop_assert!(split.samples().collect::<BTreeSet<_>>().into_iter().eq(0..images as u32));
                if more >= 10 {
                    prop_assert!(split.validation.len() > earlier.validation.len());
                }
                for set in [Set::Train, Set::Validation, Set::Test] {
                    let now = split.set_mut(set);
                    prop_assert!(earlier.set_mut(set).iter().all(|sample| now.contains(sample)), "{:?}", set);
                    inherit(&mut spec, now.iter().map(|sample| u64::from(*sample) + 1), set);
                }
                earlier = split;
            }
        }
    }

    #[test]
    fn a_changed_file_keeps_the_set_of_its_path_unless_the_earlier_image_has_moved() {
        let mut spec = spec(1, 0);
        for content in 1..=20 {
            let earlier = listed_file(format!("{}-{content}", spec.seed), 0, content + 20);
            let set = if content <= 3 {
                Set::Validation
            } else {
                Set::Train
            };
            spec.inherited.add(&earlier, set);
        }
        let saved_again = divide(&Vec::from_iter(1..=20), &spec, false);
        assert_eq!(saved_again.split.validation, [0, 1, 2]);
        let moved = divide(&Vec::from_iter(1..=40), &spec, false);
        assert_eq!(moved.notes, [SplitNote::Inherited { kept: 20, new: 20 }]);
    }

    #[test]
    fn the_backbone_knows_its_training_images_and_their_groups_but_not_those_of_a_probe() {
        let mut used = UsedImages::default();
        let probed = Usage {
            set: Set::Train,
            is_head_only: true,
        };
        used.add(&listed_file("renamed", 0, 1), Set::Train);
        used.add(&listed_file("renamed", 0, 1), probed);
        used.add(&listed_file("1", 0, 99), Set::Train);
        used.add(&listed_file("2", 0, 3), probed);
        used.add(&listed_file("3", 0, 4), Set::Validation);
        let files = Vec::from_iter((0..6).map(|sample| data_file(format!("{sample}"), 0, None)));
        let checksums = Vec::from_iter((1..=6).map(Checksum::new));
        let mut groups = Groups::separate(files.len());
        groups.join(&[(0, 5)]);
        let earlier = EarlierSets::new(&files, &checksums, &used);
        assert_eq!(earlier.fine_tuned(groups), [0, 1, 5]);
    }

    #[test]
    fn a_new_image_joins_the_set_of_its_group() {
        let mut spec = spec(1, 0);
        inherit(&mut spec, 1..=8, Set::Train);
        inherit(&mut spec, 9..=10, Set::Validation);
        let sets = divide(&Vec::from_iter((1..=10).chain(101..=110)), &spec, true);
        assert_eq!(sets.split.validation, [8, 9, 18, 19]);
        assert_eq!(sets.notes, [SplitNote::Inherited { kept: 10, new: 10 }]);
    }

    #[test]
    fn the_earlier_test_set_stays_unless_the_user_asks_for_none() {
        let (mut spec, contents) = (spec(1, 0), Vec::from_iter(1..=12));
        inherit(&mut spec, 1..=8, Set::Train);
        inherit(&mut spec, 9..=10, Set::Validation);
        inherit(&mut spec, 11..=12, Set::Test);
        assert_eq!(divide(&contents, &spec, false).split.test, [10, 11]);
        spec.division_asked = vec![crate::split::DivisionSetting::TestFraction];
        let split = divide(&contents, &spec, false).split;
        assert_eq!((split.train.len(), split.test.len()), (10, 0));
    }

    #[test]
    fn a_set_that_no_new_image_fills_takes_whole_groups_from_the_other_held_out_set() {
        let paired = |from, to| (from..=to).chain(100 + from..=100 + to);
        for (held_out, fraction, test_images) in [(Set::Validation, 0.125, 8), (Set::Test, 0.0, 0)]
        {
            let mut spec = spec(1, 0);
            (spec.division.validation, spec.division.test) = (0.25, fraction);
            inherit(&mut spec, paired(1, 8), Set::Train);
            inherit(&mut spec, paired(9, 20), held_out);
            let Sets { split, notes, .. } = divide(&Vec::from_iter(paired(1, 20)), &spec, true);
            assert_eq!(split.train, Vec::from_iter((0..8).chain(20..28)));
            assert_eq!(
                (split.test.len(), split.held_out().count()),
                (test_images, 24)
            );
            assert!(
                split
                    .test
                    .iter()
                    .all(|at| split.test.contains(&((at + 20) % 40)))
            );
            assert_eq!(notes, [SplitNote::HeldOutRedivided]);
        }
    }

    #[test]
    fn one_held_out_image_of_each_class_suffices_for_a_new_test_set() {
        let mut spec = spec(1, 0);
        spec.division.test = 0.1;
        inherit(&mut spec, 1..=8, Set::Train);
        inherit(&mut spec, 9..=10, Set::Validation);
        let split = divide(&Vec::from_iter(1..=10), &spec, false).split;
        assert_eq!((split.validation, split.test), (vec![9], vec![8]));
    }

    #[test]
    fn without_other_images_the_split_is_drawn_anew_with_a_warning() {
        let (mut spec, contents) = (spec(1, 0), Vec::from_iter(1..=12));
        let plain = divide(&contents, &spec, false).split;
        inherit(&mut spec, 1..=12, Set::Train);
        let sets = divide(&contents, &spec, false);
        assert_eq!(sets.split, plain);
        assert!(
            matches!(sets.notes[..], [SplitNote::TrainedBefore { images: 3 }]),
            "{:?}",
            sets.notes
        );
    }
}
