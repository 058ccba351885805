//! Compares the rankings and the thresholds with those of scikit-learn, which `record.py` has recorded for random
//! logits with ties and rare classes.

use serde::Deserialize;

use super::*;
use crate::{Classified, Metric, Objective, Truth};

#[derive(Deserialize)]
struct Case {
    labels: Vec<u32>,
    logits: Vec<f32>,
    temperature: f64,
    recall: f64,
    auroc: f64,
    average_precision: Vec<f64>,
    /// The thresholds of `precision_recall_curve` for class 0: the highest with enough recall, and the next lower one.
    thresholds: [f64; 2],
    /// The recall and the precision of class 0, the balanced accuracy and the macro F1, at the first of them.
    figures: [f64; 4],
}

#[track_caller]
fn near(found: f64, expected: f64) {
    assert!((found - expected).abs() < 1e-9, "{found} {expected}");
}

#[test]
fn rankings_and_thresholds_are_those_of_scikit_learn() {
    let cases: Vec<Case> = serde_json::from_str(include_str!("recorded.json")).unwrap();
    for case in cases {
        let classes = case.average_precision.len();
        let image = |(truth, row): (&u32, &[f32])| {
            Evaluated::of(
                0,
                *truth,
                &Vec::from_iter(row.iter().map(|logit| f64::from(*logit).exp())),
            )
        };
        let classified = Classified {
            classes,
            images: &Vec::from_iter(zip(&case.labels, case.logits.chunks(classes)).map(image)),
            top5_correct: 0,
            logits: &case.logits,
            groups: &ImageGroups::independent(case.labels.len()),
        };
        let demand = MinRecall {
            output: 0,
            recall: case.recall,
        };
        let rule = DecisionRule::meeting(&[demand], &case.logits, &case.labels, case.temperature);
        let (evaluation, _) = classified.evaluate(&rule);
        near(evaluation.value(Metric::Auroc).unwrap(), case.auroc);
        assert_eq!(evaluation.rankings.len(), classes);
        for (ranking, expected) in zip(&evaluation.rankings, case.average_precision) {
            near(ranking.average_precision, expected);
            assert_eq!(ranking.curve.last().unwrap()[0], 1.0);
        }
        let point = &evaluation.operating_points[0];
        let chosen = [
            point.false_alarm_rate.unwrap(),
            point.recall[0].unwrap().value,
        ];
        let is_chosen = |at: &[f32; 2]| {
            zip(at, chosen).all(|(own, chosen)| (f64::from(*own) - chosen).abs() < 1e-5)
        };
        assert!(
            point.curve.iter().any(is_chosen),
            "{chosen:?} {:?}",
            point.curve
        );
        near(
            point.threshold,
            case.thresholds[0].midpoint(case.thresholds[1]),
        );
        let [recall, precision] =
            [point.recall, point.precision].map(|both| both[0].unwrap().value);
        let [balanced, f1] =
            [Metric::BalancedAccuracy, Metric::F1].map(|metric| evaluation.value(metric).unwrap());
        zip([recall, precision, balanced, f1], case.figures)
            .for_each(|(found, expected)| near(found, expected));
        assert!(recall >= case.recall && recall >= point.recall[1].unwrap().value);
        assert_eq!(
            DecisionRule::of(&evaluation.output_stats(), case.temperature),
            rule
        );
    }
}

#[test]
fn a_class_without_images_has_no_threshold() {
    let demand = MinRecall {
        output: 1,
        recall: 0.9,
    };
    assert_eq!(
        DecisionRule::meeting(&[demand], &[1.0, 0.0], &[0], 1.0).thresholds,
        []
    );
    assert_eq!(
        DecisionRule::meeting(&[demand], &[], &[], 1.0).thresholds,
        []
    );
}

/// The model prefers the first of two demanded classes, so their separate thresholds would leave the second too few images.
#[test]
fn the_recall_of_each_class_holds_although_they_compete_for_images() {
    let demands = [0, 1].map(|output| MinRecall {
        output,
        recall: 0.75,
    });
    const DRAWS: usize = 200;
    let mut random = protocol::SplitMix64::new(1);
    let mut draw = |images: u32| {
        let labels = Vec::from_iter((0..images).map(|at| at % 3));
        let cells = labels
            .iter()
            .flat_map(|label| (0..3).map(move |class| (*label, class)));
        let logit = |(label, class): (u32, u32)| {
            random.below(4000) as f32 / 1000.0
                + 2.4 * f32::from(label == class)
                + [1.5, 0.0, 2.0][class as usize]
        };
        (Vec::from_iter(cells.map(logit)), labels)
    };
    let (new, new_labels) = draw(6000);
    for images in [90, 300] {
        let mut held = [0, 0];
        for _ in 0..DRAWS {
            let (logits, labels) = draw(images);
            let rule = DecisionRule::meeting(&demands, &logits, &labels, 1.0);
            for class in [0, 1] {
                let rows = zip(new.chunks(3), &new_labels).filter(|(_, label)| **label == class);
                held[class as usize] +=
                    usize::from(rows.filter(|(row, _)| rule.class(row) == class).count() >= 1500);
            }
        }
        assert!(
            held.iter().all(|held| 100 * held >= 93 * DRAWS),
            "{images}: {held:?}"
        );
    }
}

#[test]
fn recalls_that_exclude_each_other_leave_each_class_its_own_threshold() {
    let demands = [0, 1].map(|output| MinRecall {
        output,
        recall: 0.8,
    });
    let labels = Vec::from_iter((0..80).map(|at| at % 2));
    let logits = Vec::from_iter((0..80).flat_map(|at| [(at / 2) as f32 / 10.0, 2.0]));
    let thresholds = |demands| DecisionRule::meeting(demands, &logits, &labels, 1.0).thresholds;
    assert_eq!(
        thresholds(&demands),
        [thresholds(&demands[..1]), thresholds(&demands[1..])].concat()
    );
}

#[test]
fn a_higher_recall_needs_more_images_and_a_perfect_one_cannot_be_promised() {
    let demand = |recall| MinRecall { output: 0, recall };
    let needed = [0.5, 0.8, 0.9, 0.95, 0.99].map(|recall| demand(recall).images_needed());
    assert_eq!(needed, [5, 14, 29, 59, 299].map(Some));
    assert_eq!(demand(1.0).images_needed(), None);
    assert_eq!(demand(1.0).rank(1000), None);
    let ranks = [0, 28, 29, 50, 100_000].map(|positives| demand(0.9).rank(positives));
    assert_eq!(ranks, [None, None, Some(29), Some(49), Some(90_157)]);
}

/// The scores of the class are uniform, so a threshold t has the recall 1 - t on new images.
#[test]
fn the_demanded_recall_holds_in_nineteen_of_twenty_draws() {
    for (recall, positives) in [
        (0.8, 14),
        (0.9, 29),
        (0.9, 50),
        (0.9, 200),
        (0.95, 120),
        (0.99, 1000),
    ] {
        let demand = MinRecall { output: 0, recall };
        let holds = crate::groups::simulation::rate(4000, |random| {
            let mut score = || random.below(1 << 40) as f64 / (1_u64 << 40) as f64;
            // So many other images leave no gap below the last positive one.
            let images = Vec::from_iter((0..positives + 2000).map(|at| (score(), at < positives)));
            1.0 - demand.threshold(images.into_iter()).unwrap() >= recall
        });
        assert!(
            (0.94..0.99).contains(&holds),
            "{recall} of {positives}: {holds}"
        );
    }
}

#[test]
fn the_threshold_of_a_label_leaves_out_unknown_targets() {
    let targets = [1.0, 0.0, 1.0, f32::NAN, 0.0].map(|truth| Targets::from_iter([(0, truth)]));
    let truth = Truth {
        objective: Objective::MultiLabel,
        labels: &[],
        targets: &targets,
        stats: &[OutputStats::default()],
    };
    let demand = MinRecall {
        output: 0,
        recall: 0.2,
    };
    let (_, stats) = truth.calibrate(&[2.0, 1.0, -1.0, -2.0, -3.0], &[demand]);
    near(
        stats[0].threshold.unwrap(),
        sigmoid(-1.0).midpoint(sigmoid(-3.0)),
    );
}
