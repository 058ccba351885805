//! Tells whether one model's loss is lower than another's by more than noise.
//!
//! Two models find the same images hard, so the difference of their losses varies far less than either loss. A paired
//! test uses that. It runs on the sums over a few blocks of images, which are small enough to store with a study.

use std::iter::zip;

use crate::ImageGroups;
use crate::groups::critical_values;

/// The most blocks into which the test divides the validation images. Group `i` belongs to block `i % BLOCKS`, which
/// keeps each group whole, and spreads the consecutive images of a class over the blocks.
const BLOCKS: usize = 32;

/// Returns the part of the mean of the images' `losses` that each block contributes.
pub fn block_losses(losses: &[f64], groups: &ImageGroups) -> Vec<f64> {
    let mut blocks = vec![0.0; BLOCKS.min(groups.count())];
    for (group, loss) in zip(groups.numbers(), losses) {
        blocks[group % BLOCKS] += loss / losses.len() as f64;
    }
    blocks
}

/// Returns whether the `own` block losses are lower than the `other` ones, by a one-sided paired t-test at 5 %. A single
/// block shows no clear lead. Returns `None` if they cannot be paired.
pub fn is_clearly_lower(own: &[f64], other: &[f64]) -> Option<bool> {
    if own.len() != other.len() || own.is_empty() {
        return None;
    }
    let count = own.len() as f64;
    let gains = zip(own, other).map(|(own, other)| other - own);
    let mean = gains.clone().sum::<f64>() / count;
    let variance = gains.map(|gain| (gain - mean).powi(2)).sum::<f64>() / (count - 1.0);
    Some(critical_values(own.len()).is_some_and(|[t, _]| mean > t * (variance / count).sqrt()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::groups::simulation::{noise, rate};

    #[test]
    fn a_small_gain_on_every_image_is_clear_and_a_larger_one_on_a_single_image_is_not() {
        let losses = Vec::from_iter((0..100).map(|image| f64::from(1 + image % 7)));
        let steady = Vec::from_iter(losses.iter().map(|loss| loss - 0.01));
        let mut lucky = losses.clone();
        lucky[6] = 0.0;
        let groups = ImageGroups::independent(100);
        let blocks = block_losses(&losses, &groups);
        assert!((blocks.iter().sum::<f64>() - 3.95).abs() < 1e-12);
        let is_clear = |own: &[f64]| is_clearly_lower(&block_losses(own, &groups), &blocks);
        assert_eq!(is_clear(&steady), Some(true));
        assert_eq!(is_clear(&lucky), Some(false));
        assert_eq!(is_clear(&losses), Some(false));
        assert_eq!(is_clearly_lower(&[], &blocks), None);
        assert_eq!(is_clearly_lower(&[1.0], &[2.0]), Some(false));
    }

    #[test]
    fn an_equally_good_model_passes_in_one_case_of_twenty_whatever_the_groups() {
        for (count, size) in [(3, 32), (8, 12), (50, 8)] {
            let groups = ImageGroups::new((0..count * size).map(|image| image / size));
            let passes = |assumed: &ImageGroups, correlation, gain: f64| {
                rate(4000, |random| {
                    let own = block_losses(&noise(&groups, correlation, random), assumed);
                    let other = block_losses(&vec![gain; count * size], assumed);
                    is_clearly_lower(&own, &other) == Some(true)
                })
            };
            let by_image = passes(&ImageGroups::independent(count * size), 0.3, 0.0);
            let by_group = [0.0, 0.3].map(|correlation| passes(&groups, correlation, 0.0));
            println!("{count} groups of {size}: {by_image} by image, {by_group:?} by group");
            assert!(by_image > 0.15);
            assert!(by_group.iter().all(|rate| (0.04..0.06).contains(rate)));
            assert!(passes(&groups, 0.3, 2.0) > 0.95);
        }
    }
}
