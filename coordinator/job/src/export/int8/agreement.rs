//! Measures how often a quantised model predicts what the float model does. That needs no labels, so the training
//! images count too, and a small validation set does not limit it.

use std::collections::HashSet;
use std::iter::zip;

use scoring::{DecisionRule, Objective, OutputStats, Truth, sigmoid};

/// Two predicted numbers agree if they differ by at most this share of the float model's mean absolute error.
const CLOSE: f32 = 0.5;

/// Whether each prediction has stayed the same, with the number of its image. Each regression target has its own list.
pub(super) struct Agreement(Vec<Vec<(usize, bool)>>);

impl Agreement {
    /// `float` and `own` have a row of `width` outputs for each image of `truth`, and then for further images.
    /// `own_stats` has the thresholds of the quantised model's labels, and `rules` decide between the classes of each model.
    pub(super) fn new(
        truth: Truth<'_>,
        width: usize,
        float: &[f32],
        own: &[f32],
        own_stats: &[OutputStats],
        rules: [&DecisionRule; 2],
    ) -> Self {
        let rows = || zip(float.chunks(width), own.chunks(width));
        if !own.iter().all(|output| output.is_finite()) {
            return Self(vec![rows().map(|_| false).enumerate().collect()]);
        }
        Self(match truth.objective {
            Objective::SingleLabel => {
                let equal = rows().map(|(float, own)| rules[0].class(float) == rules[1].class(own));
                vec![equal.enumerate().collect()]
            }
            // Most labels are absent from most images, so only those count that one of the models predicts.
            Objective::MultiLabel => {
                let has = |logit: f32, stats: &OutputStats| {
                    sigmoid(logit.into())
                        >= stats.threshold.unwrap_or(OutputStats::DEFAULT_THRESHOLD)
                };
                let labels = rows().enumerate().flat_map(|(image, (float, own))| {
                    (0..width).filter_map(move |at| {
                        let before = has(float[at], &truth.stats[at]);
                        let after = has(own[at], &own_stats[at]);
                        (before || after).then_some((image, before == after))
                    })
                });
                vec![labels.collect()]
            }
            Objective::Regression => {
                let of_target = |at: usize| {
                    let errors = zip(rows(), truth.targets)
                        .map(|((float, _), row)| (float[at] - row.get(at as u32)).abs());
                    let errors: Vec<f32> = errors.filter(|error| !error.is_nan()).collect();
                    let limit = CLOSE * errors.iter().sum::<f32>() / errors.len() as f32;
                    // A target without validation values has no limit.
                    rows()
                        .map(|(float, own)| limit.is_nan() || (float[at] - own[at]).abs() <= limit)
                        .enumerate()
                        .collect()
                };
                (0..width).map(of_target).collect()
            }
        })
    }

    /// Returns the share of equal predictions, of the worst target in a regression.
    pub(super) fn share(&self) -> f64 {
        self.0.iter().map(|list| share(list)).fold(1.0, f64::min)
    }

    /// Returns whether the share is at least `minimum` on the first `images` alone, or only one of them has changed.
    pub(super) fn holds_on_first(&self, images: usize, minimum: f64) -> bool {
        self.0.iter().all(|list| {
            let first = &list[..list.partition_point(|(image, _)| *image < images)];
            let changed = first.iter().filter(|(_, is_equal)| !is_equal);
            let changed: HashSet<usize> = changed.map(|(image, _)| *image).collect();
            changed.len() <= 1 || share(first) >= minimum
        })
    }
}

/// Returns the share of equal `predictions`, or 1 if there are none.
fn share(predictions: &[(usize, bool)]) -> f64 {
    let changed = predictions.iter().filter(|(_, is_equal)| !is_equal);
    1.0 - changed.count() as f64 / predictions.len().max(1) as f64
}

#[cfg(test)]
mod tests {
    use scoring::Targets;

    use super::*;

    #[test]
    fn each_task_counts_its_own_predictions_on_all_images() {
        let targets: [Targets; 1] = [[(0, 3.0), (1, f32::NAN)].into_iter().collect()];
        let stats = [OutputStats::default(); 2];
        let float = [2.0, -1.0, 1.0, -2.0, 1.0, -2.0, -1.0, -2.0];
        let own = [2.0, -1.0, 1.0, 2.0, 0.1, -2.0, -0.4, -2.0];
        let found = [
            Objective::SingleLabel,
            Objective::MultiLabel,
            Objective::Regression,
        ]
        .map(|objective| {
            let truth = Truth {
                objective,
                labels: &[0],
                targets: &targets,
                stats: &stats,
            };
            Agreement::new(
                truth,
                2,
                &float,
                &own,
                &stats,
                [&DecisionRule::default(); 2],
            )
            .share()
        });
        assert_eq!(found, [0.75, 0.75, 0.5]);
    }

    #[test]
    fn an_image_that_falls_below_a_threshold_has_changed() {
        let truth = Truth {
            objective: Objective::SingleLabel,
            labels: &[1],
            targets: &[],
            stats: &[],
        };
        let thresholds = vec![scoring::Threshold {
            class: 1,
            probability: 0.2,
        }];
        let rule = DecisionRule {
            thresholds,
            temperature: 1.0,
        };
        let share =
            |rule| Agreement::new(truth, 2, &[1.0, 0.0], &[2.0, 0.0], &[], [rule; 2]).share();
        assert_eq!([&DecisionRule::default(), &rule].map(share), [1.0, 0.0]);
    }
}
