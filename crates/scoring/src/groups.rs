//! The independent units of a test or a confidence interval. The images of one patient or video, and the copies of one
//! picture, succeed and fail together, so such a group is one observation however many images it has.

use std::collections::HashMap;
use std::hash::Hash;
use std::iter::zip;

/// The 97.5th percentile of the standard normal distribution.
pub(crate) const Z: f64 = 1.96;
/// Degrees of freedom, with the 95th and the 97.5th percentile of Student's t-distribution for them.
#[rustfmt::skip]
const STUDENT_T: [(usize, [f64; 2]); 18] = [
    (1, [6.31, 12.71]), (2, [2.92, 4.30]), (3, [2.35, 3.18]), (4, [2.13, 2.78]), (5, [2.02, 2.57]), (6, [1.94, 2.45]),
    (7, [1.89, 2.36]), (8, [1.86, 2.31]), (9, [1.83, 2.26]), (10, [1.81, 2.23]), (12, [1.78, 2.18]), (15, [1.75, 2.13]),
    (20, [1.72, 2.09]), (25, [1.71, 2.06]), (30, [1.70, 2.04]), (60, [1.67, 2.00]), (120, [1.66, 1.98]), (1000, [1.65, 1.96]),
];

/// Returns the one-sided and the two-sided critical value at 5 % for the mean of so many `observations`, or `None` if
/// there are fewer than two. Between the rows of the table, the larger values apply.
pub(crate) fn critical_values(observations: usize) -> Option<[f64; 2]> {
    let row = STUDENT_T
        .iter()
        .rfind(|(freedom, _)| *freedom < observations);
    row.map(|(_, values)| *values)
}

/// The group of each image. The groups are numbered from 0, in the order of their first images.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImageGroups {
    numbers: Vec<usize>,
    count: usize,
}

impl ImageGroups {
    /// Groups the images that have the same key.
    pub fn new<K: Eq + Hash>(keys: impl IntoIterator<Item = K>) -> Self {
        let mut known = HashMap::new();
        let number = |key| {
            let next = known.len();
            *known.entry(key).or_insert(next)
        };
        let numbers = keys.into_iter().map(number).collect();
        Self {
            numbers,
            count: known.len(),
        }
    }

    /// Puts each of so many `images` into a group of its own.
    pub fn independent(images: usize) -> Self {
        Self::new(0..images)
    }

    pub fn count(&self) -> usize {
        self.count
    }

    /// Returns whether no two images share a group.
    pub fn are_independent(&self) -> bool {
        self.count == self.numbers.len()
    }

    /// Returns the number of each image's group.
    pub fn numbers(&self) -> &[usize] {
        &self.numbers
    }

    /// Returns the multiple of a standard error between the groups that gives a 95 % interval. Few groups understate that
    /// error, which Student's t and Bessel's correction make up for.
    pub(crate) fn error_factor(&self) -> Option<f64> {
        if self.are_independent() {
            return Some(Z);
        }
        let [_, t] = critical_values(self.count)?;
        let count = self.count as f64;
        Some(t * (count / (count - 1.0)).sqrt())
    }

    /// Returns the 95 % margin of the sum of the images' `values`, from its cluster-robust standard error.
    pub(crate) fn margin_of_sum(&self, values: &[f64]) -> Option<f64> {
        let mean = values.iter().sum::<f64>() / values.len() as f64;
        let mut residuals = vec![0.0; self.count];
        for (group, value) in zip(&self.numbers, values) {
            residuals[*group] += value - mean;
        }
        let variance: f64 = residuals.iter().map(|residual| residual * residual).sum();
        Some(self.error_factor()? * variance.sqrt())
    }
}

#[cfg(test)]
pub(crate) mod simulation {
    use protocol::SplitMix64;

    use super::ImageGroups;

    /// Draws a standard normal number by the Box-Muller transform.
    fn normal(random: &mut SplitMix64) -> f64 {
        let mut uniform = || (random.below(1 << 32) as f64 + 0.5) / 2_f64.powi(32);
        (-2.0 * uniform().ln()).sqrt() * (std::f64::consts::TAU * uniform()).cos()
    }

    /// Draws a standard normal number for each image. Those of one group have this `correlation`.
    pub(crate) fn noise(
        groups: &ImageGroups,
        correlation: f64,
        random: &mut SplitMix64,
    ) -> Vec<f64> {
        let shared: Vec<f64> = (0..groups.count()).map(|_| normal(random)).collect();
        let of_image = |group: &usize| {
            correlation.sqrt() * shared[*group] + (1.0 - correlation).sqrt() * normal(random)
        };
        groups.numbers().iter().map(of_image).collect()
    }

    /// Returns the share of so many `trials` in which `is_positive` holds. Each call gets the same random numbers.
    pub(crate) fn rate(trials: u32, mut is_positive: impl FnMut(&mut SplitMix64) -> bool) -> f64 {
        let mut random = SplitMix64::new(0);
        (0..trials).filter(|_| is_positive(&mut random)).count() as f64 / f64::from(trials)
    }
}
