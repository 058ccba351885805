//! The difference between the headline metrics of two models on the same images, with a paired confidence interval.
//! Both models find the same images hard, so it is far narrower than the interval of either metric.

use std::iter::{repeat_n, zip};

use serde::{Deserialize, Serialize};

use crate::bootstrap::{self, Z};
use crate::{Metric, Truth};

#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Difference {
    pub metric: Metric,
    pub before: f64,
    pub after: f64,
    /// The 95 % confidence interval of `after - before`. There is none if the bootstrap finds no variation.
    pub interval: Option<[f64; 2]>,
}

impl Difference {
    /// Compares two classifiers, given whether each is right on each image. The interval stays wide for a few images
    /// on which they agree (Agresti and Min: "Simple improved confidence intervals for comparing matched proportions",
    /// 2005).
    pub fn of_accuracies(before: &[bool], after: &[bool]) -> Self {
        let count = |wanted| zip(before, after).filter(|pair| *pair == wanted).count() as f64;
        let gained = count((&false, &true)) + 0.5;
        let lost = count((&true, &false)) + 0.5;
        let images = before.len() as f64 + 2.0;
        let error = (gained + lost - (gained - lost).powi(2) / images).sqrt();
        let accuracy =
            |hits: &[bool]| hits.iter().filter(|hit| **hit).count() as f64 / hits.len() as f64;
        Self {
            metric: Metric::Accuracy,
            before: accuracy(before),
            after: accuracy(after),
            interval: Some(
                [-Z, Z].map(|z| ((gained - lost + z * error) / images).clamp(-1.0, 1.0)),
            ),
        }
    }

    /// Compares the outputs of two multi-label or regression models, by a bootstrap that draws the same images for both.
    pub fn of_outputs(truth: Truth<'_>, before: &[f32], after: &[f32]) -> Self {
        let width = truth.stats.len();
        let change = |counts: Vec<u8>| {
            let rows = counts
                .iter()
                .enumerate()
                .flat_map(|(row, count)| repeat_n(row, (*count).into()));
            let targets = Vec::from_iter(rows.clone().map(|row| truth.targets[row].clone()));
            let [before, after] = [before, after].map(|outputs| {
                let drawn = Vec::from_iter(
                    rows.clone()
                        .flat_map(|row| &outputs[row * width..][..width])
                        .copied(),
                );
                Truth {
                    targets: &targets,
                    ..truth
                }
                .headline(&drawn)
            });
            after - before
        };
        let changes = bootstrap::resamples(truth.targets.len(), width)
            .into_iter()
            .map(change);
        let [before, after] = [before, after].map(|outputs| truth.headline(outputs));
        Self {
            metric: Metric::headline(truth.objective),
            before,
            after,
            interval: bootstrap::interval(
                after - before,
                changes,
                [f64::NEG_INFINITY, f64::INFINITY],
            ),
        }
    }

    /// Returns whether the metric is defined for both models.
    pub fn is_defined(&self) -> bool {
        self.before.is_finite() && self.after.is_finite()
    }

    /// Returns whether the later model is the better one, or `None` if the interval includes no change.
    pub fn is_improvement(&self) -> Option<bool> {
        let [low, high] = self.interval?;
        (low > 0.0 || high < 0.0).then_some((low > 0.0) != self.metric.lower_is_better())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Objective, Targets, moments};

    #[test]
    fn the_same_gain_in_accuracy_is_clear_only_if_few_images_are_lost() {
        let right_on = |range: std::ops::Range<u32>| {
            Vec::from_iter((0..200).map(|image| range.contains(&image)))
        };
        let nested = Difference::of_accuracies(&right_on(0..100), &right_on(0..110));
        assert_eq!(
            (nested.before, nested.after, nested.is_improvement()),
            (0.5, 0.55, Some(true))
        );
        let [low, high] = nested.interval.unwrap();
        assert!(
            (low - 0.018).abs() < 1e-3 && (high - 0.081).abs() < 1e-3,
            "{nested:?}"
        );
        assert_eq!(
            Difference::of_accuracies(&right_on(0..100), &right_on(50..160)).is_improvement(),
            None
        );
        assert_eq!(
            Difference::of_accuracies(&right_on(0..110), &right_on(0..100)).is_improvement(),
            Some(false)
        );
        assert_eq!(
            Difference::of_accuracies(&[false, true], &[true, true]).is_improvement(),
            None
        );
    }

    #[test]
    fn errors_that_all_shrink_a_little_are_a_clear_improvement() {
        let values = Vec::from_iter((0..50_u8).map(f32::from));
        let targets = Vec::from_iter(values.iter().map(|value| Targets::from_iter([(0, *value)])));
        let stats = moments(targets.iter(), 1);
        let truth = Truth {
            objective: Objective::Regression,
            labels: &[],
            targets: &targets,
            stats: &stats,
        };
        let scaled = |factor: f32| Vec::from_iter(values.iter().map(|value| value * factor));
        let found = Difference::of_outputs(truth, &scaled(2.0), &scaled(1.98));
        assert_eq!((found.before, found.is_improvement()), (24.5, Some(true)));
        assert_eq!(
            Difference::of_outputs(truth, &scaled(2.0), &scaled(2.0)).is_improvement(),
            None
        );
    }
}
