//! Confidence intervals from the bootstrap's standard error (Efron and Tibshirani: "An introduction to the
//! bootstrap", 1993, chapter 6). It needs far fewer resamples than percentiles do.

use protocol::SplitMix64;

use crate::groups::ImageGroups;

/// The number of cells that all resamples together should not exceed, since a run waits for them before it ends.
const CELLS: usize = 50_000_000;

/// Draws resamples of the images, and returns how often each row occurs in each. The draws are always the same.
pub(crate) fn resamples(rows: usize, outputs: usize) -> Vec<Vec<u8>> {
    let resample = |index| {
        let (mut random, mut counts) = (SplitMix64::keyed(&[index as u64]), vec![0_u8; rows]);
        for _ in 0..rows {
            counts[random.below(rows as u64) as usize] += 1;
        }
        counts
    };
    (0..(CELLS / (rows * outputs).max(1)).clamp(25, 400))
        .map(resample)
        .collect()
}

/// The resamples behind confidence intervals. By default there are none, which gives no interval.
#[derive(Default)]
pub(crate) struct Resamples {
    /// How often each image occurs in each resample.
    pub(crate) counts: Vec<Vec<u8>>,
    error_factor: Option<f64>,
}

impl Resamples {
    /// Draws whole `groups` of images, each of which has so many `outputs`.
    pub(crate) fn of(groups: &ImageGroups, outputs: usize) -> Self {
        let cells_per_group = outputs * groups.numbers().len() / groups.count().max(1);
        let of_images = |counts: Vec<u8>| {
            let numbers = groups.numbers().iter();
            numbers.map(|group| counts[*group]).collect()
        };
        let drawn = resamples(groups.count(), cells_per_group);
        Self {
            counts: drawn.into_iter().map(of_images).collect(),
            error_factor: groups.error_factor(),
        }
    }

    /// Returns the 95 % confidence interval of `value` within its range. There is none if the `resampled` values are all
    /// equal, as they are for a perfect score, because an interval of zero width would claim certainty.
    pub(crate) fn interval(
        &self,
        value: f64,
        resampled: impl Iterator<Item = f64>,
        [low, high]: [f64; 2],
    ) -> Option<[f64; 2]> {
        let margin = self.error_factor? * standard_error(resampled)?;
        Some([(value - margin).max(low), (value + margin).min(high)])
    }
}

/// Returns the standard deviation of the finite `resampled` values, or `None` if they are all equal.
pub(crate) fn standard_error(resampled: impl Iterator<Item = f64>) -> Option<f64> {
    let values = Vec::from_iter(resampled.filter(|value| value.is_finite()));
    let count = values.len() as f64;
    let mean = values.iter().sum::<f64>() / count;
    let squares: f64 = values.iter().map(|value| (value - mean).powi(2)).sum();
    let error = (squares / (count - 1.0)).sqrt();
    (error > 1e-12 * mean.abs()).then_some(error)
}
