//! Draws the sample that stands for a data set where the whole would take too much time or memory.

use std::hash::Hash;

use protocol::SplitMix64;

use crate::ImageGroups;

/// A sample has room for at least this many groups, and for this many per stratum. A larger group is drawn in parts.
const MIN_GROUPS: usize = 100;
const MIN_GROUPS_PER_STRATUM: usize = 2;

/// Draws a stratified sample of `images`, which are pairs of a stratum and a group, and returns its sorted indices.
/// `most` is the largest size of the sample. A smaller data set is returned whole.
///
/// The strata keep their proportions, and each is represented if there is room for all. A group is in the sample whole
/// or not at all, unless it would crowd out the others. The result depends only on the arguments.
pub fn stratified_sample<Stratum: Eq + Hash>(
    images: impl IntoIterator<Item = (Stratum, Option<u32>)>,
    most: usize,
    seed: u64,
) -> Vec<usize> {
    let (strata, groups): (Vec<_>, Vec<_>) = images.into_iter().unzip();
    let mut order: Vec<usize> = (0..strata.len()).collect();
    if order.len() <= most {
        return order;
    }
    let strata = ImageGroups::new(strata);
    let groups = ImageGroups::new(order.iter().map(|&image| groups[image].ok_or(image)));
    let group = |image: &usize| groups.numbers()[*image];

    let mut random = SplitMix64::new(seed);
    random.shuffle(&mut order);
    order.sort_by_key(group);
    let largest = most / MIN_GROUPS.max(MIN_GROUPS_PER_STRATUM * strata.count());
    let mut units: Vec<&[usize]> = order
        .chunk_by(|one, next| group(one) == group(next))
        .flat_map(|members| members.chunks(largest.max(1)))
        .collect();
    random.shuffle(&mut units);

    let mut sample = Vec::with_capacity(most);
    for unit in interleave(units, &strata) {
        if sample.len() + unit.len() <= most {
            sample.extend(unit);
        }
    }
    sample.sort_unstable();
    sample
}

/// Orders `units` of images so that every prefix has about the same share of each stratum, beginning with the first unit
/// of each.
fn interleave<'a>(
    units: Vec<&'a [usize]>,
    strata: &ImageGroups,
) -> impl Iterator<Item = &'a [usize]> {
    let mut sizes = vec![0_u32; strata.count()];
    for stratum in strata.numbers() {
        sizes[*stratum] += 1;
    }
    let mut passed = vec![0_u32; strata.count()];
    let mut share_before = |image: &usize| {
        let stratum = strata.numbers()[*image];
        passed[stratum] += 1;
        f64::from(passed[stratum] - 1) / f64::from(sizes[stratum])
    };
    let mut ranked: Vec<(f64, &[usize])> = units
        .into_iter()
        .map(|unit| (unit.iter().map(&mut share_before).fold(1.0, f64::min), unit))
        .collect();
    ranked.sort_by(|one, other| one.0.total_cmp(&other.0));
    ranked.into_iter().map(|(_, unit)| unit)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    /// Counts the images of `sample` by their `key`.
    fn counts(sample: &[usize], key: impl Fn(usize) -> usize) -> Vec<usize> {
        let mut counts = BTreeMap::new();
        for image in sample {
            *counts.entry(key(*image)).or_default() += 1;
        }
        counts.into_values().collect()
    }

    #[test]
    fn strata_keep_their_shares_and_a_rare_one_stays() {
        let class = |image| [7000, 9999].partition_point(|first| *first <= image);
        let draw =
            |most, seed| stratified_sample((0..10_000).map(|at| (class(at), None)), most, seed);
        let sample = draw(100, 0);
        let [common, other, rare] = counts(&sample, class)[..] else {
            panic!("a class is missing from {sample:?}");
        };
        assert!(common.abs_diff(70) <= 1 && other.abs_diff(30) <= 1 && rare == 1);
        assert!(sample.len() == 100 && sample.is_sorted_by(|one, next| one < next));
        assert_eq!(sample, draw(100, 0));
        assert_ne!(sample, draw(100, 1));
        assert_eq!(draw(10_000, 0), Vec::from_iter(0..10_000));
    }

    #[test]
    fn groups_of_mixed_classes_stay_whole() {
        let class = |image: usize| if image == 4321 { 3 } else { image % 3 };
        let images = (0..10_000).map(|at| (class(at), Some(at as u32 % 2000)));
        let sample = stratified_sample(images, 1003, 0);
        assert_eq!(counts(&sample, |image| image % 2000), [5; 200]);
        let classes = counts(&sample, class);
        assert!(classes[..3].iter().all(|count| count.abs_diff(333) < 20));
        assert_eq!(classes[3], 1);
    }

    #[test]
    fn groups_that_are_larger_than_the_sample_all_contribute() {
        let images = (0..10_000).map(|at| (at % 2, Some(at / 2500)));
        let sizes = counts(&stratified_sample(images, 1000, 0), |image| image / 2500);
        assert_eq!((sizes.len(), sizes.iter().sum()), (4, 1000));
    }
}
