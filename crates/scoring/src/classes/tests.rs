//! Compares the metrics with scikit-learn's. `recorded.json` holds random predictions for 24 samples of 7
//! classes, one of which has no samples, and the results of scikit-learn 1.9.1:
//! `precision_recall_fscore_support` with `zero_division=0`, `log_loss`, `accuracy_score`,
//! `top_k_accuracy_score` and `confusion_matrix`.

use serde::Deserialize;

use super::*;

#[derive(Deserialize)]
struct Recorded {
    truth: Vec<usize>,
    probabilities: Vec<Vec<f64>>,
    loss: f64,
    top1: f64,
    top5: f64,
    /// The per-class precision, recall, F1 score and support.
    each: [Vec<f64>; 4],
    r#macro: [f64; 3],
    weighted: [f64; 3],
    confusion: Vec<Vec<u64>>,
}

/// Computes the metrics from the values that a worker reports per image: the cross-entropy loss, the
/// predicted class and whether the label is in the top 5.
fn figures(recorded: &Recorded) -> (f64, Evaluation) {
    let mut confusion = Confusion::new(7);
    let (mut losses, mut found) = (0.0, 0.0);
    for (&truth, row) in recorded.truth.iter().zip(&recorded.probabilities) {
        let mut ranked: Vec<usize> = (0..row.len()).collect();
        ranked.sort_by(|a, b| row[*b].total_cmp(&row[*a]));
        confusion.add(truth as u32, ranked[0] as u32);
        losses -= row[truth].ln();
        found += f64::from(u8::from(ranked[..5].contains(&truth)));
    }
    let samples = recorded.truth.len() as f64;
    (
        losses / samples,
        Evaluation::from(confusion).with_top5(Some(found / samples)),
    )
}

#[track_caller]
fn near(found: f64, expected: f64) {
    assert!((found - expected).abs() < 1e-6, "{found} {expected}");
}

#[test]
fn figures_are_those_of_scikit_learn() {
    let recorded: Recorded = serde_json::from_str(include_str!("recorded.json")).unwrap();
    let (loss, evaluation) = figures(&recorded);
    assert_eq!(evaluation.samples, 24);
    let counts = |row: &Vec<u64>| -> Vec<(usize, u64)> {
        let counts = row.iter().copied().enumerate();
        counts.filter(|(_, count)| *count > 0).collect()
    };
    let rows: Vec<_> = recorded.confusion.iter().map(counts).collect();
    assert_eq!(
        Vec::from_iter(evaluation.confusion.as_ref().unwrap().rows()),
        rows
    );
    let value = |metric| evaluation.value(metric).unwrap();
    near(loss, recorded.loss);
    near(value(Metric::Accuracy), recorded.top1);
    near(value(Metric::Top5Accuracy), recorded.top5);
    // `balanced_accuracy_score` is the mean recall of the classes that have samples.
    let [_, recalls, _, supports] = &recorded.each;
    near(
        value(Metric::BalancedAccuracy),
        recalls.iter().sum::<f64>() / 6.0,
    );
    let largest = supports.iter().copied().fold(0.0, f64::max);
    near(
        evaluation.metrics[&Metric::Accuracy].baseline.unwrap(),
        largest / 24.0,
    );
    for (index, metric) in [Metric::Precision, Metric::Recall, Metric::F1]
        .into_iter()
        .enumerate()
    {
        for (class, output) in evaluation.outputs.iter().enumerate() {
            near(output.metrics[&metric].value, recorded.each[index][class]);
            near(output.positives.unwrap() as f64, supports[class]);
        }
        near(value(metric), recorded.r#macro[index]);
        near(evaluation.weighted_mean(metric), recorded.weighted[index]);
    }
    let recorded_metrics = Vec::from_iter(evaluation.scores().iter().map(|(metric, _)| metric));
    assert_eq!(recorded_metrics, [Metric::Accuracy, Metric::Top5Accuracy]);
}

#[test]
fn mistakes_are_in_the_order_of_their_number() {
    let mut confusion = Confusion::new(3);
    for (truth, predicted) in [(0, 1), (2, 0), (2, 0), (1, 1)] {
        confusion.add(truth, predicted);
    }
    assert_eq!(confusion.confused_pairs(), [(2, 0, 2), (0, 1, 1)]);
    assert_eq!(Evaluation::from(Confusion::new(3)).headline(), None);
}
