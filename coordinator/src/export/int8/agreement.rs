//! Measures how often a quantised model predicts what the float model does. That needs no labels, so the training
//! images count too, and a small validation set does not limit it.

use std::iter::zip;

use scoring::{Objective, OutputStats, Truth, sigmoid};

/// Two predicted numbers agree if they differ by at most this share of the float model's mean absolute error.
const CLOSE: f32 = 0.5;

/// Returns the share of equal predictions. `float` and `own` have a row of `width` outputs for each image of `truth`,
/// and then for further images. `own_stats` has the thresholds of the quantised model.
pub(super) fn agreement(
    truth: Truth<'_>,
    width: usize,
    float: &[f32],
    own: &[f32],
    own_stats: &[OutputStats],
) -> f64 {
    if !own.iter().all(|output| output.is_finite()) {
        return 0.0;
    }
    let rows = || zip(float.chunks(width), own.chunks(width));
    match truth.objective {
        Objective::SingleLabel => {
            share(rows().map(|(float, own)| top_class(float) == top_class(own)))
        }
        // Most labels are absent from most images, so only those count that one of the models predicts.
        Objective::MultiLabel => {
            let has = |logit: f32, stats: &OutputStats| {
                sigmoid(logit.into()) >= stats.threshold.unwrap_or(OutputStats::DEFAULT_THRESHOLD)
            };
            let labels = rows().flat_map(|(float, own)| {
                (0..width).map(move |at| {
                    (
                        has(float[at], &truth.stats[at]),
                        has(own[at], &own_stats[at]),
                    )
                })
            });
            share(
                labels
                    .filter(|(float, own)| *float || *own)
                    .map(|(float, own)| float == own),
            )
        }
        Objective::Regression => {
            let of_target = |at: usize| {
                let errors = zip(rows(), truth.targets)
                    .map(|((float, _), row)| (float[at] - row.get(at as u32)).abs());
                let errors: Vec<f32> = errors.filter(|error| !error.is_nan()).collect();
                let limit = CLOSE * errors.iter().sum::<f32>() / errors.len() as f32;
                // A target without validation values has no limit.
                share(
                    rows()
                        .map(|(float, own)| limit.is_nan() || (float[at] - own[at]).abs() <= limit),
                )
            };
            (0..width).map(of_target).fold(1.0, f64::min)
        }
    }
}

/// Returns the first class with the highest of the `logits`.
pub(super) fn top_class(logits: &[f32]) -> Option<usize> {
    (0..logits.len()).min_by(|one, other| logits[*other].total_cmp(&logits[*one]))
}

/// Returns the share of true values, or 1 if there are no values.
fn share(values: impl Iterator<Item = bool>) -> f64 {
    let values: Vec<bool> = values.collect();
    1.0 - values.iter().filter(|value| !**value).count() as f64 / values.len().max(1) as f64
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
            agreement(truth, 2, &float, &own, &stats)
        });
        assert_eq!(found, [0.75, 0.75, 0.5]);
    }
}
