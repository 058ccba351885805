use protocol::{DataFile, OutOfFold, Part, SplitMix64, ValidationSum};

use super::*;

fn rows(values: impl IntoIterator<Item = f32>) -> Vec<Targets> {
    let row = |value| Targets::from_iter([(0, value)]);
    values.into_iter().map(row).collect()
}

fn predictions<'a>(
    objective: Objective,
    targets: &'a [Targets],
    outputs: &'a [f32],
) -> Predictions<'a> {
    Predictions {
        objective,
        samples: (0..).zip(targets).collect(),
        outputs,
    }
}

/// Returns 0/1 targets of which some are unknown, and outputs with many ties.
fn example() -> (Vec<Targets>, Vec<f32>) {
    let truth = |at: u16| f32::from(at * 7 % 5 < 2);
    let targets = (0..60).map(|at| if at % 9 == 4 { f32::NAN } else { truth(at) });
    let outputs = (0..60).map(|at| f32::from(at * at % 11) / 4.0 - 2.0 + truth(at));
    (rows(targets), outputs.collect())
}

fn assert_near(found: impl IntoIterator<Item = f64>, expected: &[f64]) {
    let found = Vec::from_iter(found);
    let is_near = std::iter::zip(&found, expected).all(|(one, other)| (one - other).abs() < 1e-6);
    assert!(is_near && found.len() == expected.len(), "{found:?}");
}

/// The threshold is that with the highest F1 on scikit-learn's `precision_recall_curve`.
#[test]
fn the_metrics_of_a_label_are_those_of_scikit_learn() {
    let (targets, outputs) = example();
    let predictions = predictions(Objective::MultiLabel, &targets, &outputs);
    let stats = [OutputStats {
        threshold: Some(0.29),
        ..moments(targets.iter(), 1)[0]
    }];
    let evaluation = predictions.evaluate(&stats);
    let metrics = || evaluation.metrics.values();
    assert_near(
        metrics().map(|metric| metric.value),
        &[0.681227, 0.803571, 0.6, 0.857143, 0.705882],
    );
    assert_near(
        metrics().take(2).flat_map(|metric| metric.baseline),
        &[0.396226, 0.5],
    );
    assert_near([predictions.loss(&stats)], &[0.473292]);
    assert_eq!(evaluation.outputs[0].known, 53);
    assert_eq!(evaluation.outputs[0].positives, Some(21));
    let tuned = predictions.calibrate(&stats).bootstrap();
    assert_eq!(
        predictions.evaluate(&tuned.output_stats()).bootstrap(),
        tuned
    );
    assert_eq!(evaluation.mistakes.len(), 15);
    assert_eq!(evaluation.mistakes[0].sample, 0);
}

#[test]
fn the_metrics_of_a_number_are_those_of_scikit_learn() {
    let (targets, outputs) = example();
    let evaluation = predictions(Objective::Regression, &targets, &outputs)
        .calibrate(&moments(targets.iter(), 1));
    assert_near(
        evaluation.metrics.values().map(|metric| metric.value),
        &[1.108491, 1.247167, -5.501767],
    );
    assert_near(evaluation.metrics[&Metric::Mae].baseline, &[0.478462]);
}

#[test]
fn a_label_without_positives_is_left_out_of_the_means() {
    let targets = rows([1.0, 0.0]);
    let evaluation = predictions(Objective::MultiLabel, &targets, &[1.0, 3.0, -1.0, 2.0])
        .calibrate(&moments(targets.iter(), 2))
        .bootstrap();
    let scores = evaluation.scores();
    assert!(scores.iter().map(|(_, value)| value).eq([1.0; 5]));
    assert_eq!(evaluation.metrics[&Metric::Map].interval, None);
    assert_eq!(evaluation.outputs[1].metrics.len(), 0);
    assert_eq!(evaluation.outputs[1].stats.threshold, Some(0.5));
}

/// The absolute errors are uniform on (0, 1), so a margin is its own coverage, and the true MAE is 0.5.
#[test]
fn prediction_and_confidence_intervals_cover_as_often_as_they_claim() {
    let mut random = SplitMix64::new(1);
    let mut draw = |images| {
        let outputs =
            Vec::from_iter((0..images).map(|_| random.below(2_000_000) as f32 / 1e6 - 1.0));
        let targets = rows(vec![0.0; images]);
        predictions(Objective::Regression, &targets, &outputs)
            .calibrate(&moments(targets.iter(), 1))
            .bootstrap()
    };
    assert!(draw(8).outputs[0].stats.margin.is_none());
    assert!(draw(9).outputs[0].stats.margin.is_some());
    let draws = Vec::from_iter((0..1000).map(|_| draw(39)));
    let margins = draws.iter().flat_map(|draw| draw.outputs[0].stats.margin);
    let coverage = margins.sum::<f64>() / 1000.0;
    assert!((coverage - 0.9).abs() < 0.005, "{coverage}");
    let intervals = draws
        .iter()
        .flat_map(|draw| draw.metrics[&Metric::Mae].interval);
    let hits = intervals
        .filter(|[low, high]| (*low..*high).contains(&0.5))
        .count();
    assert!((920..970).contains(&hits), "{hits}");
}

#[test]
fn outputs_that_are_not_finite_have_no_loss_and_no_metrics() {
    let targets = rows([1.0, f32::NAN]);
    let diverged = predictions(Objective::MultiLabel, &targets, &[0.0, f32::NAN]);
    let stats = moments(targets.iter(), 1);
    assert!(diverged.loss(&stats).is_nan() && diverged.calibrate(&stats).metrics.is_empty());
}

#[test]
fn moments_count_zeros_but_neither_unknown_nor_test_targets() {
    let file = |(targets, part)| DataFile {
        targets,
        part,
        ..DataFile::default()
    };
    let parts = [Part::Any, Part::Train, Part::Train, Part::Test];
    let targets = rows([0.0, 6.0, f32::NAN, 1e9]);
    let files = Vec::from_iter(targets.into_iter().zip(parts).map(file));
    let stats = standardization(&files, 2).into_iter();
    assert_near(
        stats.flat_map(|output| [output.mean, output.std]),
        &[3.0, 3.0, 0.0, 1.0],
    );
    assert_near(
        positive_weights(rows([1.0, 0.0, 0.0, f32::NAN]).iter(), 2),
        &[2.0, 1.0],
    );
}

#[test]
fn a_mistake_is_listed_even_if_a_correct_label_has_a_higher_loss() {
    let targets = rows([1.0]);
    let stats = OutputStats {
        threshold: Some(0.1),
        ..OutputStats::default()
    };
    let evaluation =
        predictions(Objective::MultiLabel, &targets, &[-1.0, -1.0]).evaluate(&[stats; 2]);
    assert_eq!(evaluation.mistakes[0].output, 1);
}

/// Returns the tuned threshold for runs of images, each with its number, its truth and its logit.
fn threshold(runs: &[(usize, f32, f32)]) -> f64 {
    let cells = runs
        .iter()
        .flat_map(|&(images, truth, logit)| vec![(truth, logit); images]);
    let (truths, logits): (Vec<f32>, Vec<f32>) = cells.unzip();
    let targets = rows(truths);
    let evaluation = predictions(Objective::MultiLabel, &targets, &logits)
        .calibrate(&moments(targets.iter(), 1));
    evaluation.outputs[0].stats.threshold.unwrap()
}

#[test]
fn a_threshold_moves_only_as_far_as_the_evidence_allows() {
    // One positive image is no evidence, even if it ranks first.
    assert_eq!(threshold(&[(1, 1.0, -4.0), (49, 0.0, -5.0)]), 0.5);
    // Nor are a few that rank among the negative ones, although predicting them would raise the F1 from 0.
    assert_eq!(
        threshold(&[(25, 0.0, -3.0), (4, 1.0, -4.0), (20, 0.0, -5.0)]),
        0.5
    );
    // Many well-ranked images move it in either direction, and a straggler does not move it further.
    let lowered = threshold(&[
        (20, 1.0, -1.0),
        (5, 0.0, -3.0),
        (1, 1.0, -4.0),
        (80, 0.0, -5.0),
    ]);
    let raised = threshold(&[(20, 1.0, 3.0), (20, 0.0, 1.0), (60, 0.0, -1.0)]);
    let between = |above: f64, below: f64| sigmoid(above).midpoint(sigmoid(below));
    assert_near([lowered, raised], &[between(-1.0, -3.0), between(3.0, 1.0)]);
}

#[test]
fn a_label_without_negatives_is_left_out_of_the_means() {
    let row = |[first, second]: [f32; 2]| Targets::from_iter([(0, first), (1, second)]);
    let targets = [[0.0, 1.0], [1.0, 1.0], [0.0, f32::NAN]].map(row);
    let outputs = [2.0, 1.0, 1.0, 1.0, -1.0, 1.0];
    let evaluation = predictions(Objective::MultiLabel, &targets, &outputs)
        .calibrate(&moments(targets.iter(), 2));
    assert_eq!(evaluation.value(Metric::Map), Some(0.5));
    assert_eq!(evaluation.metrics, evaluation.outputs[0].metrics);
    assert_eq!(
        evaluation.output_doubts(),
        [
            Doubt::FewPerLabel(vec![0]),
            Doubt::WithoutNegatives(vec![1])
        ]
    );
}

#[test]
fn only_the_bootstrap_adds_intervals_and_it_changes_no_value() {
    let (targets, outputs) = example();
    let quick = predictions(Objective::MultiLabel, &targets, &outputs)
        .calibrate(&moments(targets.iter(), 1));
    let complete = quick.clone().bootstrap();
    assert!(
        quick
            .metrics
            .values()
            .all(|estimate| estimate.interval.is_none())
    );
    assert!(
        complete
            .metrics
            .values()
            .all(|estimate| estimate.interval.is_some())
    );
    assert_eq!(
        (quick.scores(), quick.output_stats()),
        (complete.scores(), complete.output_stats())
    );
}

#[test]
fn out_of_fold_predictions_give_the_margin_and_the_mistakes_but_not_the_validation_metrics() {
    let files = vec![DataFile::default(); 19];
    let (train, validation) = (Vec::from_iter(0..17), [17, 18]);
    let evaluator = Evaluator {
        min_recall: &[],
        objective: Objective::Regression,
        files: &files,
        outputs: 1,
        train: &train,
        fine_tuned: &[],
    };
    // All targets are 0, and the error of each sample is 19 minus its index.
    let sum = |samples: &[u32]| ValidationSum {
        outputs: samples.iter().map(|sample| 19.0 - *sample as f32).collect(),
        ..ValidationSum::default()
    };
    let out_of_fold = |samples: &[u32]| OutOfFold {
        samples: samples.to_vec(),
        sum: sum(samples),
    };
    let chunks = [(&validation[..], &sum(&validation))];
    let (loss, alone) = evaluator.validate(&chunks, None, &[], 1.0);
    let (same_loss, pooled) = evaluator.validate(&chunks, Some(&out_of_fold(&train)), &[], 1.0);
    assert_eq!(
        (loss, alone.validation.scores()),
        (same_loss, pooled.validation.scores())
    );
    assert_eq!(alone.validation.output_stats()[0].margin, None);
    assert_eq!(pooled.validation.output_stats()[0].margin, Some(18.0));
    assert_eq!(pooled.worst_samples()[..2], [0, 1]);
    assert_eq!(
        pooled.cross_validated.unwrap().value(Metric::Mae),
        Some(10.0)
    );
    let accepted = [&train[..], &[], &[3, 3], &[17], &[99]]
        .map(|samples| evaluator.accepts_out_of_fold(&out_of_fold(samples)));
    assert_eq!(accepted, [true, true, false, false, false]);
}

#[test]
fn images_that_have_trained_the_backbone_are_scored_but_do_not_calibrate() {
    let samples = Vec::from_iter(0..200);
    // Every other target is 1. The outputs are that target, which a threshold of 0.5 does not separate, or far too high.
    let file = |sample: &u32| DataFile {
        targets: [(0, (sample % 2) as f32)].into_iter().collect(),
        ..DataFile::default()
    };
    let files = Vec::from_iter(samples.iter().map(file));
    let output = |sample: &u32| {
        if *sample < 191 {
            0.5 + (sample % 2) as f32
        } else {
            9.0
        }
    };
    let sum = ValidationSum {
        outputs: samples.iter().map(output).collect(),
        ..ValidationSum::default()
    };
    let stats = |objective, fine_tuned| {
        let evaluator = Evaluator {
            min_recall: &[],
            objective,
            files: &files,
            outputs: 1,
            train: &samples,
            fine_tuned: &samples[..fine_tuned],
        };
        let (_, breakdown) = evaluator.validate(&[(&samples, &sum)], None, &[], 1.0);
        assert_eq!(breakdown.validation.samples, 200);
        breakdown.validation.output_stats()[0]
    };
    let margins = [0, 191, 192, 200].map(|seen| stats(Objective::Regression, seen).margin);
    assert_eq!(margins, [Some(0.5), Some(9.0), None, None]);
    let [tuned, some, none] =
        [0, 191, 200].map(|seen| stats(Objective::MultiLabel, seen).threshold);
    assert!(tuned > Some(0.6), "{tuned:?}");
    assert_eq!([some, none], [Some(0.5); 2]);
}
