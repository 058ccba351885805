//! The difference between the metrics of two models on the same images, with a paired confidence interval.
//! Both models find the same images hard, so it is far narrower than the interval of either metric.

use std::iter::{repeat_n, zip};

use serde::{Deserialize, Serialize};

use crate::bootstrap;
use crate::groups::Z;
use crate::{DecisionRule, ImageGroups, Metric, Truth};

#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Difference {
    pub metric: Metric,
    pub before: f64,
    pub after: f64,
    /// The 95 % confidence interval of `after - before`. There is none if the bootstrap finds no variation, or if
    /// all images share one group.
    pub interval: Option<[f64; 2]>,
}

impl Difference {
    /// Compares two classifiers, given whether each is right on each image. The interval stays wide for a few images
    /// on which they agree (Agresti and Min: "Simple improved confidence intervals for comparing matched proportions",
    /// 2005). It is at least as wide as the variation between the `groups` requires.
    pub fn of_accuracies(before: &[bool], after: &[bool], groups: &ImageGroups) -> Self {
        let count = |wanted| zip(before, after).filter(|pair| *pair == wanted).count() as f64;
        let gained = count((&false, &true)) + 0.5;
        let lost = count((&true, &false)) + 0.5;
        let images = before.len() as f64 + 2.0;
        let error = (gained + lost - (gained - lost).powi(2) / images).sqrt();
        let margin = if groups.are_independent() {
            Some(Z * error)
        } else {
            let gains =
                zip(before, after).map(|(before, after)| f64::from(*after) - f64::from(*before));
            groups
                .margin_of_sum(&gains.collect::<Vec<_>>())
                .map(|margin| margin.max(Z * error))
        };
        let bounds = |margin: f64| {
            [-margin, margin].map(|margin| ((gained - lost + margin) / images).clamp(-1.0, 1.0))
        };
        let accuracy =
            |hits: &[bool]| hits.iter().filter(|hit| **hit).count() as f64 / hits.len() as f64;
        Self {
            metric: Metric::Accuracy,
            before: accuracy(before),
            after: accuracy(after),
            interval: margin.map(bounds),
        }
    }

    /// Compares the headline metric of two multi-label or regression models with the same thresholds.
    pub fn of_outputs(
        truth: Truth<'_>,
        before: &[f32],
        after: &[f32],
        groups: &ImageGroups,
    ) -> Self {
        let models = [(truth, before), (truth, after)];
        Self::of_metric(Metric::headline(truth.objective), models, groups)
    }

    /// Compares any `metric` of two models' outputs for the same images, by a bootstrap that draws the same `groups` for
    /// both. An image gets the class with the highest output.
    pub fn of_metric(
        metric: Metric,
        models: [(Truth<'_>, &[f32]); 2],
        groups: &ImageGroups,
    ) -> Self {
        let images = groups.numbers().len();
        let width = models[0].1.len() / images.max(1);
        let values = |rows: &[usize]| {
            models.map(|(truth, outputs)| {
                let drawn = rows.iter().flat_map(|row| &outputs[row * width..][..width]);
                let truth = Truth {
                    labels: &Vec::from_iter(
                        rows.iter()
                            .filter_map(|row| truth.labels.get(*row).copied()),
                    ),
                    targets: &Vec::from_iter(
                        rows.iter()
                            .filter_map(|row| truth.targets.get(*row).cloned()),
                    ),
                    ..truth
                };
                truth.value(
                    &Vec::from_iter(drawn.copied()),
                    metric,
                    &DecisionRule::default(),
                )
            })
        };
        let change = |counts: Vec<u8>| {
            let rows = groups.numbers().iter().enumerate();
            let rows = rows.flat_map(|(row, group)| repeat_n(row, counts[*group].into()));
            let [before, after] = values(&Vec::from_iter(rows));
            after - before
        };
        let cells_per_group = width * images / groups.count().max(1);
        let changes = bootstrap::resamples(groups.count(), cells_per_group)
            .into_iter()
            .map(change);
        let [before, after] = values(&Vec::from_iter(0..images));
        let margin = groups
            .error_factor()
            .zip(bootstrap::standard_error(changes));
        let margin = margin.map(|(factor, error)| factor * error);
        Self {
            metric,
            before,
            after,
            interval: margin.map(|margin| [after - before - margin, after - before + margin]),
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
    use crate::groups::simulation::{noise, rate};
    use crate::{Objective, Targets, moments};

    fn of_independent(before: &[bool], after: &[bool]) -> Difference {
        Difference::of_accuracies(before, after, &ImageGroups::independent(before.len()))
    }

    #[test]
    fn the_same_gain_in_accuracy_is_clear_only_if_few_images_are_lost() {
        let right_on = |range: std::ops::Range<u32>| {
            Vec::from_iter((0..200).map(|image| range.contains(&image)))
        };
        let nested = of_independent(&right_on(0..100), &right_on(0..110));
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
            of_independent(&right_on(0..100), &right_on(50..160)).is_improvement(),
            None
        );
        assert_eq!(
            of_independent(&right_on(0..110), &right_on(0..100)).is_improvement(),
            Some(false)
        );
        assert_eq!(
            of_independent(&[false, true], &[true, true]).is_improvement(),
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
        let groups = ImageGroups::independent(50);
        let found = Difference::of_outputs(truth, &scaled(2.0), &scaled(1.98), &groups);
        assert_eq!((found.before, found.is_improvement()), (24.5, Some(true)));
        assert_eq!(
            Difference::of_outputs(truth, &scaled(2.0), &scaled(2.0), &groups).is_improvement(),
            None
        );
    }

    #[test]
    fn equally_accurate_models_rarely_differ_clearly_on_eight_groups_of_twelve() {
        let groups = ImageGroups::new((0..96).map(|image| image / 12));
        let [by_image, by_group] = [&ImageGroups::independent(96), &groups].map(|assumed| {
            rate(4000, |random| {
                let [before, after]: [Vec<bool>; 2] = [(); 2].map(|()| {
                    let margins = noise(&groups, 0.3, random).into_iter();
                    margins.map(|margin| margin > -0.5).collect()
                });
                let found = Difference::of_accuracies(&before, &after, assumed);
                found.is_improvement().is_some()
            })
        });
        println!("{by_image} by image, {by_group} by group");
        assert!(by_image > 0.2 && (0.04..0.06).contains(&by_group));

        let one_group = ImageGroups::new([0; 96]);
        let found = Difference::of_accuracies(&[false; 96], &[true; 96], &one_group);
        assert_eq!(found.interval, None);
    }

    #[test]
    fn copies_within_groups_do_not_narrow_the_interval_of_an_error() {
        let margin = |copies: usize, groups: ImageGroups| {
            let values: Vec<f32> = (0..8_u8)
                .flat_map(|value| repeat_n(value.into(), copies))
                .collect();
            let targets: Vec<Targets> = values
                .iter()
                .map(|value| [(0, *value)].into_iter().collect())
                .collect();
            let truth = Truth {
                objective: Objective::Regression,
                labels: &[],
                targets: &targets,
                stats: &moments(targets.iter(), 1),
            };
            let found = Difference::of_outputs(truth, &vec![0.0; values.len()], &values, &groups);
            let [low, high] = found.interval.unwrap();
            high - low
        };
        let single = margin(1, ImageGroups::independent(8));
        assert!(margin(4, ImageGroups::independent(32)) < 0.6 * single);
        let grouped = margin(4, ImageGroups::new((0..32).map(|image| image / 4)));
        assert!((grouped / single - 2.36 / Z * (8.0_f64 / 7.0).sqrt()).abs() < 1e-6);
    }
}
