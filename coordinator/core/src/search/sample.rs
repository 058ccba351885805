//! Draws the images of the trials from a run's training and validation sets. No test image is among them.

use std::collections::{BTreeSet, HashMap, HashSet};

use crate::shard::epoch_order;
use crate::split::{Division, Groups, Method, Pair, Split};

/// The bounds of the sample's size, which is otherwise a third of the images.
const SIZE: (usize, usize) = (400, 1200);
/// The share of the sample that validates.
const VALIDATION: f64 = 0.3;
/// The number of images per class that the sample keeps, where the data set has them, by leaving out classes.
const PER_CLASS: usize = 24;

/// The most images of the sample that has all classes. The trial on it inverts a matrix of that size.
const MAX_BALANCED: usize = 3072;
/// The fewest images per class that it keeps by leaving out classes, which happens only above 512 classes.
const MIN_PER_CLASS: usize = 6;

/// Returns the size of the sample of so many training and validation `images`.
pub fn sample_size(images: usize) -> usize {
    (images / 3).clamp(SIZE.0, SIZE.1).min(images)
}

/// Keeps the samples of the first `limit` distinct classes in `samples`. Returns them and the set of those classes.
fn of_first_classes(
    samples: &[u32],
    label: impl Fn(u32) -> u32,
    limit: usize,
) -> (Vec<u32>, HashSet<u32>) {
    let (mut kept, mut classes) = (Vec::new(), HashSet::new());
    for &sample in samples {
        if classes.len() < limit {
            classes.insert(label(sample));
        }
        if classes.contains(&label(sample)) {
            kept.push(sample);
        }
    }
    (kept, classes)
}

/// Returns the training and validation images for the trials of `--recipe auto`, each in random order.
///
/// The trials validate on the run's validation images. If those are few, whole `units` of training images are held out
/// too, unless one of them `has_trained` the initial weights.
pub(crate) fn draw(
    split: &Split,
    label: impl Fn(u32) -> u32,
    seed: u64,
    units: &[u32],
    has_trained: impl Fn(u32) -> bool,
) -> Split {
    let all = split.train.len() + split.validation.len();
    let size = sample_size(all);
    let train = epoch_order(&split.train, seed, 0);
    let mut validation = epoch_order(&split.validation, seed, 0);
    let classes = BTreeSet::from_iter(train.iter().map(|sample| label(*sample)))
        .len()
        .max(1);
    let most = (size / (all / classes).clamp(1, PER_CLASS)).max(2);
    let (mut train, kept) = of_first_classes(&train, &label, most);
    // A validation set may have only classes that were left out.
    let is_kept = |sample: &u32| kept.contains(&label(*sample));
    if validation.iter().any(is_kept) {
        validation.retain(is_kept);
    }
    let wanted = ((size as f64 * VALIDATION) as usize).max(1);
    validation.truncate(wanted);
    train.truncate((size - validation.len()).max(1));
    let held_out = Division {
        method: Method::Stratified,
        validation: (wanted - validation.len()) as f64 / train.len() as f64,
        test: 0.0,
    };
    let labelled = Vec::from_iter(train.iter().map(|sample| (*sample, label(*sample))));
    let more = (held_out.validation > 0.0).then(|| held_out.draw(&labelled, units, seed));
    let is_fair = |more: &Split| !more.validation.iter().copied().any(&has_trained);
    if let Some(more) = more.flatten().filter(is_fair) {
        train = epoch_order(&more.train, seed, 0);
        validation = epoch_order(&[validation, more.validation].concat(), seed, 0);
    }
    Split {
        train,
        validation,
        test: Vec::new(),
    }
}

/// Returns training and validation images of all classes, by turns, so that each prefix is balanced too. It has one
/// image of each set of `duplicates` in a class, because the others would give away its leave-one-out prediction.
pub(crate) fn draw_balanced(
    split: &Split,
    label: impl Fn(u32) -> u32,
    duplicates: &[Pair],
    seed: u64,
) -> Vec<u32> {
    let mut samples = epoch_order(&[&split.train[..], &split.validation].concat(), seed, 0);
    let last = duplicates.iter().map(|(one, other)| *one.max(other));
    let last = last.chain(samples.iter().copied()).max().unwrap_or(0);
    let mut groups = Groups::separate(last as usize + 1);
    groups.join(duplicates);
    let mut seen = HashSet::new();
    samples.retain(|sample| seen.insert((groups.of(*sample), label(*sample))));
    let (samples, classes) = of_first_classes(&samples, &label, MAX_BALANCED / MIN_PER_CLASS);
    let mut counts = HashMap::new();
    let mut turns = Vec::from_iter(samples.into_iter().map(|sample| {
        let count = counts.entry(label(sample)).or_insert(0_usize);
        *count += 1;
        (*count, sample)
    }));
    turns.sort_by_key(|(turn, _)| *turn);
    turns.truncate((PER_CLASS * classes.len()).clamp(SIZE.0, MAX_BALANCED));
    turns.into_iter().map(|(_, sample)| sample).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn split(images: u32, classes: u32, seed: u64) -> Split {
        let division = Division {
            method: Method::Stratified,
            validation: 0.1,
            test: 0.2,
        };
        let labelled = Vec::from_iter((0..images).map(|sample| (sample, sample % classes)));
        division.draw_apart(&labelled, seed).unwrap()
    }

    proptest! {
        #[test]
        fn trials_never_see_a_test_image_nor_train_on_a_validation_image(
            classes in 1_u32..200, more in 2_u32..6000, seed: u64,
        ) {
            let split = split(classes * 2 + more, classes, seed);
            let sample = draw(&split, |sample| sample % classes, seed, &Vec::from_iter(0..7000), |_| false);
            let distinct = BTreeSet::from_iter(sample.samples());
            prop_assert_eq!(distinct.len(), sample.train.len() + sample.validation.len());
            prop_assert!(!sample.train.is_empty() && !sample.validation.is_empty() && distinct.len() <= SIZE.1);
            prop_assert!(split.test.iter().all(|test| !distinct.contains(test)));
            prop_assert!(sample.train.iter().all(|sample| split.train.binary_search(sample).is_ok()));
        }
    }

    #[test]
    fn a_sample_of_many_classes_keeps_enough_images_of_some() {
        let split = split(30_000, 500, 1);
        let sample = draw(
            &split,
            |sample| sample % 500,
            1,
            &Vec::from_iter(0..30_000),
            |_| false,
        );
        let classes = BTreeSet::from_iter(sample.samples().map(|sample| sample % 500));
        assert_eq!(
            (classes.len(), sample.train.len(), sample.validation.len()),
            (50, 840, 360)
        );
    }

    #[test]
    fn the_balanced_sample_has_every_class_but_no_test_image_and_no_duplicate() {
        let split = split(30_000, 500, 1);
        let label = |sample| sample % 500;
        let copies = Vec::from_iter((0..15_000).map(|sample| (sample, sample + 15_000)));
        let sample = draw_balanced(&split, label, &copies, 1);
        assert_eq!(sample.len(), MAX_BALANCED);
        for turn in sample.as_chunks::<500>().0 {
            assert_eq!(
                BTreeSet::from_iter(turn.iter().copied().map(label)).len(),
                500
            );
        }
        let originals = BTreeSet::from_iter(sample.iter().map(|sample| sample % 15_000));
        assert_eq!(originals.len(), sample.len());
        assert!(sample.iter().all(|sample| !split.test.contains(sample)));
    }

    #[test]
    fn training_images_are_not_held_out_if_their_groups_forbid_it() {
        let split = split(500, 5, 1);
        let sample = draw(&split, |sample| sample % 5, 1, &[0; 500], |_| false);
        assert_eq!(
            BTreeSet::from_iter(&sample.validation),
            BTreeSet::from_iter(&split.validation)
        );
    }
}
