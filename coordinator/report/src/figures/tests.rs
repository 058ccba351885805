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
fn figures(recorded: &Recorded) -> ClassificationMetrics {
    let mut confusion = Confusion::new(7);
    let (mut losses, mut found) = (0.0, 0.0);
    for (&truth, row) in recorded.truth.iter().zip(&recorded.probabilities) {
        let mut ranked: Vec<usize> = (0..row.len()).collect();
        ranked.sort_by(|a, b| row[*b].total_cmp(&row[*a]));
        confusion.add(truth as u32, ranked[0] as u32);
        losses -= row[truth].ln();
        found += f64::from(u8::from(ranked[..5].contains(&truth)));
    }
    let names: Vec<String> = (0..7).map(|class| format!("class {class}")).collect();
    let samples = recorded.truth.len() as f64;
    ClassificationMetrics::of(&names, &confusion, losses / samples, found / samples).unwrap()
}

#[track_caller]
fn near(found: f64, expected: f64) {
    assert!((found - expected).abs() < 1e-6, "{found} {expected}");
}

#[test]
fn figures_are_those_of_scikit_learn() {
    let recorded: Recorded = serde_json::from_str(include_str!("recorded.json")).unwrap();
    let figures = figures(&recorded);
    assert_eq!(figures.samples, 24);
    let counts = |row: &Vec<u64>| -> Vec<(usize, u64)> {
        let counts = row.iter().copied().enumerate();
        counts.filter(|(_, count)| *count > 0).collect()
    };
    let rows: Vec<_> = recorded.confusion.iter().map(counts).collect();
    assert_eq!(figures.rows().collect::<Vec<_>>(), rows);
    near(figures.loss, recorded.loss);
    near(figures.top1_accuracy, recorded.top1);
    near(figures.top5_accuracy, recorded.top5);
    // `balanced_accuracy_score` is the mean recall of the classes that have samples.
    let [_, recalls, _, supports] = &recorded.each;
    near(figures.balanced_accuracy, recalls.iter().sum::<f64>() / 6.0);
    let largest = supports.iter().copied().fold(0.0, f64::max);
    near(figures.majority_baseline, largest / 24.0);
    for (class, of) in figures.classes.iter().enumerate() {
        let [precision, recall, f1, support] = &recorded.each;
        near(of.figures.precision, precision[class]);
        near(of.figures.recall, recall[class]);
        near(of.figures.f1, f1[class]);
        near(of.support as f64, support[class]);
    }
    for (found, expected) in [
        (figures.macro_average, recorded.r#macro),
        (figures.weighted_average, recorded.weighted),
    ] {
        near(found.precision, expected[0]);
        near(found.recall, expected[1]);
        near(found.f1, expected[2]);
    }
}

#[test]
fn mistakes_are_in_the_order_of_their_number() {
    let names = ["a", "b", "c"].map(str::to_owned);
    let mut confusion = Confusion::new(3);
    for (truth, predicted) in [(0, 1), (2, 0), (2, 0), (1, 1)] {
        confusion.add(truth, predicted);
    }
    let of = |confusion| ClassificationMetrics::of(&names, &confusion, 0.5, 1.0);
    let figures = of(confusion).unwrap();
    let mistake = |truth, predicted, count| ConfusedPair {
        truth,
        predicted,
        count,
    };
    assert_eq!(figures.mistakes(), [mistake(2, 0, 2), mistake(0, 1, 1)]);
    assert_eq!(of(Confusion::new(3)), None);
}
