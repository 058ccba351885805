//! Divides random data with groups, copies, given sets and published folds.

use std::collections::{BTreeSet, HashMap};

use proptest::prelude::*;

use super::*;
use crate::event::{Objective, Scan};
use crate::fixtures::{data_file, insects, spec};
use crate::run::parts::Dataset;

#[derive(Debug, Clone)]
struct Data {
    files: Vec<DataFile>,
    copies: Vec<Pair>,
}

fn data() -> impl Strategy<Value = Data> {
    let image = (0..2_u32, 0..40_u32, 0..5_u8, 0..10_u8);
    let shape = (any::<[bool; 4]>(), 0.0..1.2_f64);
    let copies = prop::collection::vec(any::<(u32, u32)>(), 200);
    (prop::collection::vec(image, 60..160), shape, copies).prop_map(|(images, shape, copies)| {
        let ([has_groups, has_folds, validates, tests], copied) = shape;
        let file = |((label, group, fold, part), at): ((u32, u32, u8, u8), u32)| DataFile {
            fold: has_folds.then_some(fold),
            part: match part {
                0 | 1 if validates => Part::Validation,
                2 | 3 if tests => Part::Test,
                _ if validates || tests => Part::Train,
                _ => Part::Any,
            },
            ..data_file(
                format!("{at:03}"),
                label,
                (has_groups && at % 3 > 0).then_some(group),
            )
        };
        let count = images.len() as u32;
        // Each copy has an original of its own, or shares it with few others, so that the units stay small.
        let copies = copies
            .into_iter()
            .take((copied * f64::from(count) / 2.0) as usize);
        let copy = |(one, step): (u32, u32)| (one % count, (one % count) / 4 * 4 + step % 4);
        let is_kept =
            |(one, other): &Pair| one != other && *other < count && (!has_groups || one % 8 == 0);
        Data {
            files: images.into_iter().zip(0..).map(file).collect(),
            copies: copies.map(copy).filter(is_kept).collect(),
        }
    })
}

impl Data {
    fn divide(&self, spec: &RunSpec) -> Sets {
        let found = Duplicates {
            identical: self.copies.clone(),
            ..Duplicates::default()
        };
        insects(&self.files).divide(spec, Some(&found)).unwrap()
    }

    /// Fails if two images of one group, or two copies, have different `places`.
    fn assert_whole(&self, places: &HashMap<u32, usize>) {
        let place = |at: &u32| places.get(at);
        let mut of_groups = HashMap::new();
        for (file, at) in self.files.iter().zip(0..) {
            if let Some((group, place)) = file.group.zip(place(&at)) {
                assert_eq!(*of_groups.entry(group).or_insert(place), place, "{at}");
            }
        }
        for (one, other) in &self.copies {
            let both = place(one).zip(place(other));
            assert!(
                both.is_none_or(|(one, other)| one == other),
                "{one} {other}"
            );
        }
    }

    fn has(&self, part: Part) -> bool {
        self.files.iter().any(|file| file.part == part)
    }
}

fn recipe(streams: bool, seed: u64, validation: f64, method: Method) -> RunSpec {
    RunSpec {
        streams_from: if streams { 0 } else { usize::MAX },
        division: Division {
            method,
            validation,
            test: 0.2,
        },
        seed,
        ..spec(1, 0)
    }
}

fn places(split: &Split) -> HashMap<u32, usize> {
    let sets = [&split.train, &split.validation, &split.test].into_iter();
    (sets
        .zip(0..)
        .flat_map(|(set, place)| set.iter().map(move |at| (*at, place))))
    .collect()
}

proptest! {
    #[test]
    fn no_unit_crosses_the_border_of_a_set_or_a_fold(data in data(), streams: bool, seed: u64) {
        let spec = recipe(streams, seed, 0.2, Method::Stratified);
        let sets = data.divide(&spec);
        let split = sets.split.clone();
        prop_assert_eq!(places(&split).len(), split.samples().count());
        prop_assert!(!split.train.is_empty() && !split.validation.is_empty());
        data.assert_whole(&places(&split));

        let mut dataset = Dataset::default();
        let mut scan = Scan { files: data.files.clone(), ..Scan::default() };
        dataset.adopt(&mut scan, Objective::SingleLabel).unwrap();
        dataset.use_sets(sets, Default::default());
        let folded = BTreeSet::from_iter(split.train.iter().chain(&split.validation).copied());
        let folds = HashMap::from_iter(folded.into_iter().zip(dataset.folds(3, seed).unwrap()));
        data.assert_whole(&folds);
        let given = folds.iter().filter(|(at, _)| data.files[**at as usize].part == Part::Validation);
        let has_published = data.files.iter().any(|file| file.fold.is_some());
        prop_assert!(has_published || BTreeSet::from_iter(given.map(|(_, fold)| fold)).len() <= 1);
        let mut of_published = HashMap::new();
        let is_copy = |at: &u32| data.copies.iter().any(|(one, other)| at == one || at == other);
        for (at, fold) in folds.iter().filter(|(at, _)| !is_copy(at)) {
            let file = &data.files[*at as usize];
            if let (Some(published), None) = (file.fold, file.group) {
                prop_assert_eq!(*of_published.entry(published).or_insert(fold), fold);
            }
        }
    }

    #[test]
    fn given_sets_keep_their_images_unless_these_leak(data in data(), streams: bool, seed: u64) {
        let Sets { split, notes, .. } = data.divide(&recipe(streams, seed, 0.2, Method::Stratified));
        let all_are = |set: &[u32], part| set.iter().all(|at| data.files[*at as usize].part == part);
        prop_assert!(!data.has(Part::Test) || all_are(&split.test, Part::Test));
        if !notes.contains(&SplitNote::ValidationRedrawn) {
            prop_assert!(!data.has(Part::Validation) || all_are(&split.validation, Part::Validation));
            let left_out = notes.iter().map(|note| match note {
                SplitNote::LeftOut { leak, .. } => leak.images,
                _ => 0,
            });
            prop_assert_eq!(left_out.sum::<usize>() + split.samples().count(), data.files.len());
        }
    }

    #[test]
    fn the_test_set_is_the_same_under_every_recipe(data in data(), streams: bool, seed: u64) {
        prop_assume!(!data.has(Part::Validation));
        let test = |validation, method| data.divide(&recipe(streams, seed, validation, method)).split.test;
        let usual = test(0.2, Method::Stratified);
        prop_assert_eq!(&test(0.1, Method::Stratified), &usual);
        prop_assert_eq!(&test(0.3, Method::Random), &usual);
    }

    #[test]
    fn a_search_changes_the_training_set_of_a_stream_only_if_most_images_have_copies(data in data(), seed: u64) {
        let spec = recipe(true, seed, 0.2, Method::Stratified);
        let (before, after) = (insects(&data.files).divide(&spec, None).unwrap(), data.divide(&spec));
        let must_change = are_mostly_duplicates(data.files.len(), &data.copies)
            || after.notes.contains(&SplitNote::ValidationRedrawn);
        prop_assert!(must_change || after.split.train == before.split.train);
    }
}
