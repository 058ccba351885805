//! Random and stratified splits into training, validation and test sets.

mod grouped;
mod used;

use std::collections::BTreeMap;

pub use duplicates::MAX_SEARCHED;
use protocol::SplitMix64;
pub use protocol::groups::Duplicates;
pub use protocol::groups::{Groups, Pair};
pub use protocol::signature::{Flip, FlippedClasses, Signature};
pub use used::{ListedFile, Set, Usage, UsedImages};

const SPLIT_STREAM: u64 = 0x0073_706c_6974;

/// The sample indices of the training, validation and test sets. Each input sample is in exactly one set.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Split {
    /// The samples of the training set, in ascending order.
    pub train: Vec<u32>,
    /// The samples of the validation set, in ascending order.
    pub validation: Vec<u32>,
    /// The samples of the held-out test set, in ascending order. Empty if there is no test set.
    pub test: Vec<u32>,
}

impl Split {
    pub fn samples(&self) -> impl Iterator<Item = u32> {
        self.train.iter().chain(self.held_out()).copied()
    }

    /// Returns the samples of the validation set, followed by those of the test set.
    pub(crate) fn held_out(&self) -> impl Iterator<Item = &u32> {
        self.validation.iter().chain(&self.test)
    }

    pub(crate) fn set_mut(&mut self, set: Set) -> &mut Vec<u32> {
        match set {
            Set::Train => &mut self.train,
            Set::Validation => &mut self.validation,
            Set::Test => &mut self.test,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Method {
    /// A stratified split: each class keeps its proportion in every set, and at least one training sample.
    Stratified,
    /// A uniformly random split that ignores the classes.
    Random,
}

/// A setting that determines a part of the [`Division`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DivisionSetting {
    Split,
    ValidationFraction,
    TestFraction,
}

impl DivisionSetting {
    pub const ALL: [Self; 3] = [Self::Split, Self::ValidationFraction, Self::TestFraction];

    /// Returns the setting's flag, without the leading dashes.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Split => "split",
            Self::ValidationFraction => "validation-fraction",
            Self::TestFraction => "test-fraction",
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Division {
    pub method: Method,
    /// The fraction of the samples in the validation set, in (0, 1).
    pub validation: f64,
    /// The fraction of the samples in the test set, in [0, 1). Its sum with `validation` is less than 1.
    pub test: f64,
}

/// A sample's index and its label.
pub type Labelled = (u32, u32);

impl Division {
    /// Draws the split. Only the test set can be empty, and only if its fraction is 0. Returns `None` if
    /// there are fewer samples than [`Division::required`].
    pub fn draw(&self, samples: &[Labelled], seed: u64) -> Option<Split> {
        let mut split = match self.method {
            Method::Stratified => self.stratified(samples, seed)?,
            Method::Random => self.random(samples, seed)?,
        };
        for set in [&mut split.train, &mut split.validation, &mut split.test] {
            set.sort_unstable();
        }
        Some(split)
    }

    /// Returns the minimum number of samples needed to split a data set with `classes` classes.
    pub fn required(&self, classes: usize) -> usize {
        let train = match self.method {
            Method::Stratified => classes.max(1),
            Method::Random => 1,
        };
        train + 1 + usize::from(self.tests())
    }

    /// Returns whether `split` has samples in each set that this division asks for.
    pub(crate) fn is_filled_by(&self, split: &Split) -> bool {
        let lacks_test = self.tests() && split.test.is_empty();
        !(split.train.is_empty() || split.validation.is_empty() || lacks_test)
    }

    fn tests(&self) -> bool {
        self.test > 0.0
    }

    fn random(&self, samples: &[Labelled], seed: u64) -> Option<Split> {
        if samples.len() < self.required(0) {
            return None;
        }
        let mut order: Vec<u32> = samples.iter().map(|(sample, _)| *sample).collect();
        SplitMix64::keyed(&[seed, SPLIT_STREAM]).shuffle(&mut order);
        let wanted = |share: f64| (samples.len() as f64 * share).round() as usize;
        let least = usize::from(self.tests());
        let validation = wanted(self.validation).clamp(1, order.len() - 1 - least);
        let most = order.len() - 1 - validation;
        let test = wanted(self.test).clamp(least, most);
        let train = order.split_off(validation + test);
        let test = order.split_off(validation);
        Some(Split {
            train,
            validation: order,
            test,
        })
    }

    fn stratified(&self, samples: &[Labelled], seed: u64) -> Option<Split> {
        let mut classes: BTreeMap<u32, Vec<u32>> = BTreeMap::new();
        for (sample, label) in samples {
            classes.entry(*label).or_default().push(*sample);
        }
        let sizes: Vec<usize> = classes.values().map(Vec::len).collect();
        // The validation set must leave each class one training sample and its share of the test set.
        let kept = |size: usize| 1 + (size as f64 * self.test) as usize;
        let room: Vec<usize> = sizes.iter().map(|n| n.saturating_sub(kept(*n))).collect();
        let most = samples.len().checked_sub(self.required(sizes.len()) - 1)?;
        let validation = allot(&sizes, &room, self.validation, most, seed)?;
        let left = sizes.iter().zip(&validation).map(|(n, taken)| n - taken);
        let left: Vec<usize> = left.map(|n| n - 1).collect();
        let test = if self.tests() {
            allot(&sizes, &left, self.test, left.iter().sum(), seed)?
        } else {
            vec![0; sizes.len()]
        };
        let mut split = Split::default();
        for ((label, mut order), (validation, test)) in
            (classes.into_iter()).zip(validation.into_iter().zip(test))
        {
            SplitMix64::keyed(&[seed, SPLIT_STREAM, label.into()]).shuffle(&mut order);
            split.train.extend(order.split_off(validation + test));
            split.test.extend(order.split_off(validation));
            split.validation.extend(order);
        }
        Some(split)
    }
}

/// Returns how many samples to take from each class, by the largest remainder method. Each count is within
/// one of `share` times the class size, and at most the class's `room`. The total is `share` of all samples,
/// but at least one and at most `most`. Returns `None` if there is no room.
fn allot(
    sizes: &[usize],
    room: &[usize],
    share: f64,
    most: usize,
    seed: u64,
) -> Option<Vec<usize>> {
    let quota = |size: usize| size as f64 * share;
    let total = (quota(sizes.iter().sum()).round().max(1.0) as usize).min(most);
    let whole = |(size, room): (&usize, &usize)| (*room).min(quota(*size) as usize);
    let mut counts: Vec<usize> = sizes.iter().zip(room).map(whole).collect();
    let mut order: Vec<usize> = (0..sizes.len()).collect();
    // The sort is stable, so the first class wins a tie.
    let remainder = |class: &usize| quota(sizes[*class]).fract();
    order.sort_by(|one, other| remainder(other).total_cmp(&remainder(one)));
    let missing = total.saturating_sub(counts.iter().sum());
    order.retain(|class| counts[*class] < room[*class]);
    // Where a tie decides whether a class gets any sample, the seed does, so that the alphabet favours no class.
    for tied in order.chunk_by_mut(|one, other| sizes[*one] == sizes[*other] && counts[*one] == 0) {
        let mut classes = Vec::from_iter(tied.iter().map(|class| *class as u32));
        SplitMix64::keyed(&[seed, SPLIT_STREAM, share.to_bits()]).shuffle(&mut classes);
        tied.iter_mut()
            .zip(classes)
            .for_each(|(place, class)| *place = class as usize);
    }
    for class in order.into_iter().take(missing) {
        counts[class] += 1;
    }
    counts.iter().any(|count| *count > 0).then_some(counts)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn samples(sizes: &[u32]) -> Vec<Labelled> {
        let labels = sizes.iter().zip(0..);
        let labels = labels.flat_map(|(size, label)| (0..*size).map(move |_| label));
        (0..).zip(labels).collect()
    }

    #[test]
    fn the_seed_decides_which_tiny_classes_get_a_validation_image() {
        let all = samples(&[3; 30]);
        let validated = |seed| {
            division(Method::Stratified, 0.2, 0.0)
                .draw(&all, seed)
                .unwrap()
                .validation
        };
        let classes = std::collections::BTreeSet::from_iter(
            (0..20).flat_map(validated).map(|sample| sample / 3),
        );
        assert_eq!((validated(0).len(), classes.len()), (18, 30));
    }

    pub(super) fn division(method: Method, validation: f64, test: f64) -> Division {
        Division {
            method,
            validation,
            test,
        }
    }

    /// Pins the random split, the notebook's method, to recorded values.
    #[test]
    fn the_random_split_stays_what_it_was() {
        let draw = |samples: Vec<u32>, fraction, seed| {
            let samples: Vec<Labelled> = samples.into_iter().map(|at| (at, at % 2)).collect();
            let split = division(Method::Random, fraction, 0.0).draw(&samples, seed);
            split.unwrap().validation
        };
        let thirds = (0..20).map(|n| 3 * n).collect();
        assert_eq!(draw(thirds, 0.3, 42), [0, 6, 21, 39, 51, 57]);
        assert_eq!(draw((0..9).collect(), 0.1, 7), [1]);
    }

    #[test]
    fn rare_classes_are_trained_on_and_one_sample_validates() {
        let stratified = division(Method::Stratified, 0.2, 0.0);
        let split = stratified.draw(&samples(&[1, 1, 2]), 1).unwrap();
        assert!(split.train.contains(&0) && split.train.contains(&1));
        assert_eq!((split.train.len(), split.validation.len()), (3, 1));
        assert_eq!(stratified.draw(&samples(&[1, 1, 1]), 1), None);
        assert_eq!(stratified.required(3), 4);
        let tested = division(Method::Stratified, 0.2, 0.2);
        assert_eq!(tested.required(3), 5);
        assert_eq!(tested.draw(&samples(&[1, 2, 1]), 1), None);
        assert!(tested.draw(&samples(&[2, 2, 1]), 1).is_some());
        let nearly_half = division(Method::Stratified, 0.48, 0.01);
        assert!(nearly_half.draw(&samples(&[2, 2]), 1).is_some());
    }

    proptest! {
        #[test]
        fn each_class_keeps_its_share_and_is_trained_on(
            sizes in prop::collection::vec(1u32..60, 2..12),
            validation in 0.01f64..0.5, test in prop_oneof![Just(0.0), 0.01f64..0.45], seed: u64,
        ) {
            let samples = samples(&sizes);
            let division = division(Method::Stratified, validation, test);
            let Some(split) = division.draw(&samples, seed) else {
                // Too few samples remain after one training sample per class.
                let room = samples.len() - sizes.len();
                prop_assert!(room <= usize::from(test > 0.0), "{sizes:?}");
                return Ok(());
            };
            prop_assert!(!split.validation.is_empty() && split.test.is_empty() == (test == 0.0));
            for (set, share) in [(&split.validation, validation), (&split.test, test)] {
                let most = (share * samples.len() as f64).round().max(1.0);
                prop_assert!(set.len() as f64 <= most, "{} of {most}", set.len());
            }
            for (label, size) in (0..).zip(&sizes) {
                let count_in = |set: &[u32]| {
                    let same = set.iter().filter(|at| samples[**at as usize].1 == label);
                    same.count() as f64
                };
                prop_assert!(count_in(&split.train) >= 1.0, "class {label} of {sizes:?}");
                for (set, share) in [(&split.validation, validation), (&split.test, test)] {
                    let off = count_in(set) - share * f64::from(*size);
                    prop_assert!(off.abs() <= 1.0, "class {label} of {sizes:?}: off by {off}");
                }
            }
            prop_assert_eq!(division.draw(&samples, seed), Some(split));
        }

        #[test]
        fn the_sets_are_all_samples_once(
            sizes in prop::collection::vec(1u32..60, 2..12), random: bool, seed: u64,
            validation in 0.01f64..0.5, test in prop_oneof![Just(0.0), 0.01f64..0.45],
        ) {
            let method = if random { Method::Random } else { Method::Stratified };
            let samples = samples(&sizes);
            if let Some(split) = division(method, validation, test).draw(&samples, seed) {
                let mut all: Vec<u32> = split.samples().collect();
                all.sort_unstable();
                prop_assert_eq!(all, (0..samples.len() as u32).collect::<Vec<_>>());
                for set in [&split.train, &split.validation, &split.test] {
                    prop_assert!(set.is_sorted());
                }
                prop_assert!(!split.train.is_empty() && !split.validation.is_empty());
                prop_assert_eq!(split.test.is_empty(), test == 0.0);
            } else {
                prop_assert!(samples.len() < sizes.len() + 3);
            }
        }
    }
}
