//! Tells whether one model's loss is lower than another's by more than noise.
//!
//! Two models find the same images hard, so the difference of their losses varies far less than either loss. A paired
//! test uses that. It runs on the sums over a few blocks of images, which are small enough to store with a study.

use std::iter::zip;

/// The number of blocks into which the test divides the validation images. Image `i` belongs to block `i % BLOCKS`,
/// which spreads the consecutive images of a class over the blocks.
const BLOCKS: usize = 32;
/// The 95th percentile of Student's t-distribution for that many blocks.
const T: f64 = 1.7;

/// Returns the part of the mean of the images' `losses` that each block contributes.
pub fn block_losses(losses: &[f64]) -> Vec<f64> {
    let mut blocks = vec![0.0; BLOCKS.min(losses.len())];
    for (index, loss) in losses.iter().enumerate() {
        blocks[index % BLOCKS] += loss / losses.len() as f64;
    }
    blocks
}

/// Returns whether the `own` block losses are lower than the `other` ones, by a one-sided paired t-test at 5 %. Returns
/// `None` if they cannot be paired.
pub fn is_clearly_lower(own: &[f64], other: &[f64]) -> Option<bool> {
    if own.len() != other.len() || own.len() < 2 {
        return None;
    }
    let count = own.len() as f64;
    let gains = zip(own, other).map(|(own, other)| other - own);
    let mean = gains.clone().sum::<f64>() / count;
    let variance = gains.map(|gain| (gain - mean).powi(2)).sum::<f64>() / (count - 1.0);
    Some(mean > T * (variance / count).sqrt())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_gain_on_every_image_is_clear_and_a_larger_one_on_a_single_image_is_not() {
        let losses = Vec::from_iter((0..100).map(|image| f64::from(1 + image % 7)));
        let steady = Vec::from_iter(losses.iter().map(|loss| loss - 0.01));
        let mut lucky = losses.clone();
        lucky[6] = 0.0;
        let blocks = block_losses(&losses);
        assert!((blocks.iter().sum::<f64>() - 3.95).abs() < 1e-12);
        let is_clear = |own: &[f64]| is_clearly_lower(&block_losses(own), &blocks);
        assert_eq!(is_clear(&steady), Some(true));
        assert_eq!(is_clear(&lucky), Some(false));
        assert_eq!(is_clear(&losses), Some(false));
        assert_eq!(is_clear(&[]), None);
    }
}
