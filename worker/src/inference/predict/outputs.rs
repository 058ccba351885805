//! Turns the outputs of a multi-label or regression model into the prediction for an image.

use common::inference::Prediction;
use scoring::{Objective, OutputStats, sigmoid};

/// Returns the prediction for a `row` of finite outputs, in the format of `coordinator predict --json`.
pub(super) fn prediction(
    objective: Objective,
    names: &[String],
    stats: &[OutputStats],
    row: &[f64],
) -> Prediction {
    let keys = || names.iter().cloned();
    if objective == Objective::Regression {
        let interval = |at: usize| Some([row[at] - stats[at].margin?, row[at] + stats[at].margin?]);
        Prediction::Numbers {
            values: keys().zip(row.iter().copied()).collect(),
            intervals: keys().zip((0..).map(interval)).collect(),
        }
    } else {
        let labels = labels(stats, row).into_iter();
        Prediction::Labels {
            labels: labels.map(|at| names[at].clone()).collect(),
            probabilities: keys().zip(row.iter().copied().map(sigmoid)).collect(),
        }
    }
}

/// Returns the output that the heat map shows, or `None` for the highest one.
pub(super) fn shown(objective: Objective, stats: &[OutputStats], row: &[f64]) -> Option<usize> {
    match objective {
        Objective::SingleLabel => None,
        Objective::MultiLabel => labels(stats, row).first().copied(),
        Objective::Regression => Some(0),
    }
}

/// Returns the labels that reach their thresholds, the most probable first.
fn labels(stats: &[OutputStats], logits: &[f64]) -> Vec<usize> {
    let default = OutputStats::DEFAULT_THRESHOLD;
    let reaches = |at: &usize| sigmoid(logits[*at]) >= stats[*at].threshold.unwrap_or(default);
    let mut labels = Vec::from_iter((0..logits.len()).filter(reaches));
    labels.sort_by(|one, other| logits[*other].total_cmp(&logits[*one]));
    labels
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_output_has_its_own_threshold_or_margin() {
        let (names, row) = (["a", "b", "c"].map(str::to_owned), [-1.0, 0.0, 2.0]);
        let stats =
            [(0.2, Some(0.5)), (0.5, None), (0.9, None)].map(|(threshold, margin)| OutputStats {
                threshold: Some(threshold),
                margin,
                ..OutputStats::default()
            });
        let labels = json!(prediction(Objective::MultiLabel, &names, &stats, &row));
        assert_eq!(labels["labels"], json!(["b", "a"]));
        assert_eq!(labels["probabilities"]["b"], 0.5);
        assert_eq!(shown(Objective::MultiLabel, &stats, &row), Some(1));
        let numbers = json!(prediction(Objective::Regression, &names, &stats, &row));
        assert_eq!(numbers["values"], json!({"a": -1.0, "b": 0.0, "c": 2.0}));
        assert_eq!(
            numbers["intervals"],
            json!({"a": [-1.5, -0.5], "b": null, "c": null})
        );
    }
}
