//! Keeps groups, such as patients, and duplicates on one side of a split, and reports the data leakage that remains.

use std::collections::{BTreeSet, HashMap};

use crate::event::{Crossing, DataError, DataFile, SplitNote, SplitOrigin};
use crate::split::{Duplicates, Groups, Pair, Split};

/// The images of a data set, with the groups and duplicates that relate them.
pub(super) struct RelatedImages<'a> {
    files: &'a [DataFile],
    labels: Vec<u32>,
    /// The duplicates without chains of merely similar images, if there was a search.
    duplicates: Option<Duplicates>,
    /// The number of images in such chains.
    chained: usize,
}

impl<'a> RelatedImages<'a> {
    pub(super) fn new(files: &'a [DataFile], found: Option<&Duplicates>) -> Self {
        let labels: Vec<u32> = files.iter().map(|file| file.label).collect();
        let duplicates = found.map(|found| found.without_chains(&labels));
        let pairs = |duplicates: Option<&Duplicates>| {
            BTreeSet::from_iter(duplicates.into_iter().flat_map(Duplicates::pairs))
        };
        let chained = images(&Vec::from_iter(&pairs(found) - &pairs(duplicates.as_ref()))).len();
        Self {
            files,
            labels,
            duplicates,
            chained,
        }
    }

    /// Redraws a `plain` stratified split so that groups stay whole, and duplicates too if that is possible.
    pub(super) fn regroup(
        &self,
        plain: &Split,
        seed: u64,
        notes: &mut Vec<SplitNote>,
    ) -> Result<Split, DataError> {
        let group = |sample: u32| self.files[sample as usize].group;
        let named = BTreeSet::from_iter(plain.samples().filter_map(group)).len();
        if named == 0 && self.duplicates.is_none() {
            return Ok(plain.clone());
        }
        if self.chained > 0 {
            notes.push(SplitNote::Chained {
                images: self.chained,
            });
        }
        let none = Duplicates::default();
        for duplicates in self.duplicates.iter().chain([&none]) {
            let mut groups = given(self.files);
            let joined = groups.join_duplicates(duplicates, &self.labels).pairs();
            if let Some(split) = plain.grouped(&groups.numbers(), &self.labels, seed) {
                let (images, mut sets) = (images(&joined), self.joined(&joined));
                if named > 0
                    || self.chained == 0 && self.duplicates.as_ref() == Some(duplicates)
                    || !joined.is_empty()
                {
                    notes.push(SplitNote::Together {
                        groups: named,
                        duplicates: images.len(),
                        duplicate_groups: images.iter().filter(|at| sets.of(**at) == **at).count(),
                    });
                }
                return Ok(split);
            }
        }
        Err(DataError::TooFewGroups { groups: named })
    }

    /// Returns the pairs of duplicates that join the groups of the data set.
    pub(super) fn pairs(&self) -> Vec<Pair> {
        let joined = |duplicates| given(self.files).join_duplicates(duplicates, &self.labels);
        let joined = self.duplicates.as_ref().map(joined);
        joined.unwrap_or_default().pairs()
    }

    /// Returns the groups of the data set, joined by the duplicates.
    pub(super) fn groups(&self) -> Groups {
        let mut groups = given(self.files);
        groups.join(&self.pairs());
        groups
    }

    /// Removes the duplicates of held-out images among the last `unlabelled` files from the training set. The teacher
    /// has left out most of them, but a search that knows the pseudo-labels finds a few more.
    pub(super) fn withhold_unlabelled(&self, split: &mut Split, unlabelled: usize) {
        if let Some(duplicates) = self.duplicates.as_ref().filter(|_| unlabelled > 0) {
            let mut copies = self.joined(&duplicates.pairs());
            let held_out = BTreeSet::from_iter(split.held_out().map(|at| copies.of(*at)));
            let labelled = self.files.len().saturating_sub(unlabelled) as u32;
            split
                .train
                .retain(|at| *at < labelled || !held_out.contains(&copies.of(*at)));
        }
    }

    /// Reports the groups and the near duplicates that have images in the training set and in another set.
    pub(super) fn across(&self, split: &Split, origin: SplitOrigin) -> Vec<SplitNote> {
        let near = self.duplicates.as_ref().and_then(|duplicates| {
            // The checksums report identical images.
            let identical = related(split, &mut self.joined(&duplicates.identical));
            let identical: BTreeSet<u32> = identical.into_iter().map(|(image, _)| image).collect();
            let mut near = related(split, &mut self.joined(&duplicates.pairs()));
            near.retain(|(image, _)| !identical.contains(image));
            crossing(self.files, split, &near, origin).map(SplitNote::DuplicatesCross)
        });
        let named = given_groups_across(self.files, split, origin);
        named.into_iter().chain(near).collect()
    }

    fn joined(&self, pairs: &[Pair]) -> Groups {
        let mut groups = Groups::separate(self.files.len());
        groups.join(pairs);
        groups
    }
}

/// Reports the groups of the data set that have images in the training set and in another set.
pub(super) fn given_groups_across(
    files: &[DataFile],
    split: &Split,
    origin: SplitOrigin,
) -> Option<SplitNote> {
    files.iter().find_map(|file| file.group)?;
    crossing(files, split, &related(split, &mut given(files)), origin).map(SplitNote::GroupsCross)
}

fn given(files: &[DataFile]) -> Groups {
    Groups::by_key(files.iter().map(|file| file.group))
}

fn images(pairs: &[Pair]) -> BTreeSet<u32> {
    pairs.iter().copied().flat_map(<[u32; 2]>::from).collect()
}

/// Pairs each validation or test image with a training image of its group, if there is one.
fn related(split: &Split, groups: &mut Groups) -> Vec<Pair> {
    let trained: HashMap<u32, u32> = split.train.iter().map(|at| (groups.of(*at), *at)).collect();
    let pair = |at: &u32| Some((*at, *trained.get(&groups.of(*at))?));
    split.held_out().filter_map(pair).collect()
}

fn crossing(
    files: &[DataFile],
    split: &Split,
    related: &[Pair],
    origin: SplitOrigin,
) -> Option<Crossing> {
    let (held_out, trained) = related.first()?;
    let (held_out, trained) = (&files[*held_out as usize], &files[*trained as usize]);
    let test = BTreeSet::from_iter(&split.test);
    Some(Crossing {
        tested: related
            .iter()
            .filter(|(image, _)| test.contains(image))
            .count(),
        images: related.len(),
        held_out: held_out.path.clone(),
        trained: trained.path.clone(),
        origin: origin.of(held_out),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::event::Part;
    use crate::fixtures::spec;
    use crate::fixtures::{data_file, insects};
    use crate::run::Sets;
    use crate::split::Method;

    /// Returns 48 files, of which the first 24 are of the class `ant` and the others of `bee`.
    fn files(group: impl Fn(u32) -> Option<u32>) -> Vec<DataFile> {
        Vec::from_iter((0..48).map(|at| data_file(at, at / 24, group(at))))
    }

    fn divide(
        all: &[DataFile],
        method: Method,
        found: Option<&Duplicates>,
    ) -> Result<Sets, DataError> {
        let mut spec = spec(1, 0);
        spec.division.method = method;
        insects(all).divide_with(&spec, found)
    }

    fn stratified(all: &[DataFile], found: Option<&Duplicates>) -> Sets {
        divide(all, Method::Stratified, found).unwrap()
    }

    fn said(sets: &Sets) -> Vec<String> {
        sets.notes.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn patients_stay_on_one_side_and_a_duplicate_joins_two_of_them() {
        let all = files(|at| Some(at / 3));
        let found = Duplicates {
            copies: Vec::from_iter((0..8).map(|patient| (3 * patient, 24 + 3 * patient))),
            ..Duplicates::default()
        };
        let sets = stratified(&all, Some(&found));
        let patients: BTreeSet<u32> = sets.split.validation.iter().map(|at| at % 24 / 3).collect();
        assert_eq!((sets.split.validation.len(), patients.len()), (12, 2));
        let line = "split: keeps the data's 16 groups and 8 groups of duplicates (16 images) on one side each";
        assert_eq!(said(&sets), [line]);
    }

    #[test]
    fn a_search_that_finds_nothing_changes_nothing() {
        let all = files(|_| None);
        let searched = stratified(&all, Some(&Duplicates::default()));
        let plain = stratified(&all, None);
        assert_eq!(searched.split, plain.split);
        assert_eq!(said(&searched), ["split: no duplicates were found"]);
        assert_eq!(plain.notes, []);
    }

    #[test]
    fn random_and_given_splits_stay_as_they_are_and_say_what_crosses_them() {
        let random = divide(&files(|at| Some(at / 3)), Method::Random, None).unwrap();
        let ungrouped = divide(&files(|_| None), Method::Random, None).unwrap();
        assert_eq!(random.split, ungrouped.split);
        assert!(said(&random)[0].contains("--split random ignores groups"));
        let mut all = files(|at| Some(at / 3));
        for (file, at) in all.iter_mut().zip(0..) {
            file.part = if at < 44 {
                Part::Train
            } else {
                Part::Validation
            };
        }
        let found = Duplicates {
            altered: vec![(7, 46)],
            ..Duplicates::default()
        };
        let given = stratified(&all, Some(&found));
        assert_eq!(given.split.validation, [44, 45, 46, 47]);
        let said = said(&given);
        assert!(said[0].contains("1 image to validate or test on has the same group as a training image, such as 44 (43): the data defines"), "{said:?}");
        assert!(
            said[1].contains("nearly the same content as a training image, such as 46 (7)"),
            "{said:?}"
        );
    }

    #[test]
    fn a_split_that_another_run_has_fixed_gets_the_remedy_for_that_run() {
        for part in [Part::Validation, Part::Test] {
            // The groups are runs of three, so only the image 44 crosses.
            let mut all = files(|at| Some(at / 3));
            for (file, at) in all.iter_mut().zip(0..) {
                file.part = match at {
                    ..44 => Part::Train,
                    44 => part,
                    _ => Part::Validation,
                };
            }
            for (origin, remedy) in [
                (None, "move related images"),
                (Some(SplitOrigin::Reviewed), "clear the column `run`"),
                (Some(SplitOrigin::Teacher), "train a new teacher"),
            ] {
                let mut spec = spec(1, 0);
                spec.fixed_split = origin;
                let said = said(&insects(&all).divide(&spec).unwrap());
                assert!(said[0].contains(remedy), "{said:?}");
            }
        }
    }

    #[test]
    fn too_few_groups_are_named() {
        let sets = stratified(&files(|at| (at < 24).then_some(0)), None);
        assert!(said(&sets)[1].starts_with("warning: no validation images for ant:"));
        let refused = divide(&files(|at| Some(at / 24)), Method::Stratified, None).unwrap_err();
        assert_eq!(refused, DataError::TooFewGroups { groups: 2 });
        // Duplicates never make a data set untrainable.
        let found = Duplicates {
            copies: (1..24).chain(25..48).map(|at| (at - 1, at)).collect(),
            ..Duplicates::default()
        };
        let sets = stratified(&files(|_| None), Some(&found));
        assert_eq!((sets.split.validation.len(), sets.notes.len()), (12, 1));
        assert!(said(&sets)[0].contains("no split could keep them together"));
    }
}
