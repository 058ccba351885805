use tch::kind::FLOAT_CPU;
use tch::{Device, Reduction};

use super::*;
use crate::probe::folds::stratified_folds;

fn labelled(features: Tensor, labels: &Tensor, class_weights: &[f64]) -> Samples {
    let classes = Vec::from_iter((0..120).map(|at| labels.int64_value(&[at]) as u32));
    let objective = Objective::SingleLabel;
    let folds = stratified_folds(objective, &classes, &Vec::from_iter(0..120));
    Samples::new(objective, features, labels, &folds, class_weights)
}

/// Returns the probe of three outputs, its best penalty, and its weight and bias, which require gradients.
fn fitted(samples: Samples) -> (LinearProbe<'static>, Search, [Tensor; 2]) {
    let probe = LinearProbe::new(samples, 3, ALONE).unwrap();
    let search = probe.cross_validate().unwrap();
    let head = probe.fit(&search).unwrap();
    (
        probe,
        search,
        head.map(|tensor| tensor.set_requires_grad(true)),
    )
}

/// Returns three classes of 40 samples, whose separation grows with `apart`. The features differ widely
/// in scale and offset.
fn samples(apart: f64) -> Samples {
    let labels = Tensor::arange(120, (Kind::Int64, Device::Cpu)).remainder(3);
    let chirp = |count, rate: f64| (Tensor::arange(count, FLOAT_CPU).square() * rate).sin();
    let noise = chirp(2400, 0.37).view([120, 20]);
    let centres = chirp(60, 1.7).view([3, 20]) * apart;
    let scales = Tensor::linspace(0.5, 5.0, 20, FLOAT_CPU);
    let features = (centres.index_select(0, &labels) + noise + 3.0) * scales;
    labelled(features, &labels, &[])
}

#[test]
fn the_classifier_minimizes_the_penalized_loss_of_the_original_features() {
    let (regression, search, [weight, bias]) = fitted(samples(0.3));
    let (features, labels) = (regression.samples.features, regression.samples.labels);
    let logits = features.linear(&weight, Some(&bias));
    let loss = logits.cross_entropy_loss::<Tensor>(&labels, None, Reduction::Mean, -100, 0.0);
    let intercept = (regression.mean.linear(&weight, Some(&bias)) / INTERCEPT).square();
    let squares = (&weight * &regression.deviation).square().sum(None) + intercept.sum(None);
    (loss + squares / (2.0 * search.inverse_penalty * 120.0)).backward();
    let slope = weight.grad().abs().max().double_value(&[]);
    assert!(slope < 5e-3, "{slope}");
}

#[test]
fn class_weights_multiply_the_odds_of_a_teacher_once() {
    let samples = samples(0.3);
    let logits = samples.features.narrow(1, 0, 3);
    let weights = [0.5, 1.0, 4.0];
    let expected = (&logits + Tensor::from_slice(&weights).log()).softmax(1, Kind::Float);
    let samples = samples
        .with_soft_targets(&logits.softmax(1, Kind::Float))
        .with_weighted_probabilities(&weights);
    let (probe, _, [weight, bias]) = fitted(samples);
    let found = probe.samples.features.linear(&weight, Some(&bias));
    let error = (found.softmax(1, Kind::Float) - expected).abs().max();
    assert!(error.double_value(&[]) < 0.05, "{error}");
}

#[test]
fn a_probe_reproduces_the_probabilities_of_a_linear_teacher_and_ignores_the_classes() {
    let samples = samples(0.3);
    let targets = samples.features.narrow(1, 0, 3).softmax(1, Kind::Float);
    let (probe, _, [weight, bias]) = fitted(samples.with_soft_targets(&targets));
    let logits = probe.samples.features.linear(&weight, Some(&bias));
    let error = (logits.softmax(1, Kind::Float) - targets)
        .abs()
        .max()
        .double_value(&[]);
    assert!(error < 0.03, "{error}");
}

#[test]
fn ridge_and_binary_regression_minimize_their_penalized_loss_without_the_unknown_targets() {
    for objective in [Objective::MultiLabel, Objective::Regression] {
        let classes = samples(0.3);
        let (features, folds) = (classes.features, Vec::try_from(classes.folds).unwrap());
        let targets = classes.labels.one_hot(3).to_kind(Kind::Float);
        let _ = targets.narrow(0, 0, 30).select(1, 2).fill_(f64::NAN);
        let samples = Samples::new(objective, features.copy(), &targets, &folds, &[]);
        let (probe, search, [weight, bias]) = fitted(samples);
        let loss = probe.samples.elementwise.as_ref().unwrap();
        let held_out = loss.losses(&probe.out_of_fold(&search), &targets);
        assert!((held_out.mean(None).double_value(&[]) - search.loss).abs() < 1e-5);
        let intercept = (probe.mean.linear(&weight, Some(&bias)) - &probe.offset) / INTERCEPT;
        let squares =
            (&weight * &probe.deviation).square().sum(None) + intercept.square().sum(None);
        let total = loss
            .losses(&features.linear(&weight, Some(&bias)), &targets)
            .sum(None);
        ((total + squares / (2.0 * search.inverse_penalty)) / 120.0).backward();
        let slope = weight.grad().abs().max().double_value(&[]);
        assert!(slope < 0.05, "{objective}: {slope}");
    }
}

/// Returns overlapping classes of 90, 20 and 10 samples, with balanced weights.
pub(in crate::probe) fn unbalanced() -> Samples {
    let classes = [vec![0_i64; 90], vec![1; 20], vec![2; 10]];
    let labels = Tensor::from_slice(&classes.concat());
    let range = |end| Tensor::arange(end, tch::kind::DOUBLE_CPU);
    let noise = (range(480).square() * 0.37).sin().view([120, 4]);
    let centres = (range(12) * 1.7).sin().view([3, 4]) * 0.6;
    let features = (noise + centres.index_select(0, &labels)).to_kind(Kind::Float);
    labelled(features, &labels, &[4.0 / 9.0, 2.0, 4.0])
}

/// Asserts the class probabilities of the samples 0, 100 and 119.
pub(in crate::probe) fn assert_probabilities(logits: &Tensor, expected: [f32; 9]) {
    let rows = Tensor::from_slice(&[0_i64, 100, 119]);
    let found = logits.index_select(0, &rows).softmax(1, Kind::Float);
    let expected = Tensor::from_slice(&expected).view([3, 3]);
    assert!(found.allclose(&expected, 0.0, 3e-3, false), "{found}");
}

/// The expected values are those of scikit-learn's `LogisticRegression(class_weight="balanced")` on the same
/// inputs and folds, scored by the weighted `log_loss` and by `balanced_accuracy_score`.
#[test]
fn balanced_weights_give_scikit_learns_search_and_classifier() {
    let (_, search, [weight, bias]) = fitted(unbalanced());
    assert_eq!(search.inverse_penalty, 0.06);
    let Search { loss, accuracy, .. } = search;
    assert!((loss - 1.0289).abs() < 1e-3, "{loss}");
    assert!((accuracy - 0.4167).abs() < 1e-3, "{accuracy}");
    #[allow(
        clippy::approx_constant,
        reason = "these are scikit-learn's probabilities"
    )]
    let expected = [
        0.5838, 0.3183, 0.0978, 0.5144, 0.3948, 0.0908, 0.0971, 0.1952, 0.7077,
    ];
    let logits = unbalanced().features.linear(&weight, Some(&bias));
    assert_probabilities(&logits, expected);
}

#[test]
fn the_baseline_is_the_loss_of_the_frequencies_or_of_the_mean() {
    let baseline = |samples| {
        LinearProbe::new(samples, 3, ALONE)
            .unwrap()
            .baseline_loss()
            .unwrap()
    };
    assert!((baseline(unbalanced()) - 3_f64.ln()).abs() < 1e-5);
    let binary_entropy = 3_f64.ln() - 2.0 / 3.0 * 2_f64.ln();
    for (objective, expected) in [
        (Objective::MultiLabel, binary_entropy),
        (Objective::Regression, 2.0 / 9.0),
    ] {
        let classes = samples(0.0);
        let targets = classes.labels.one_hot(3).to_kind(Kind::Float);
        let found = baseline(Samples::new(
            objective,
            classes.features,
            &targets,
            &[0; 120],
            &[],
        ));
        assert!((found - expected).abs() < 1e-4, "{objective}: {found}");
    }
}

#[test]
fn other_features_are_scored_by_the_classifiers_of_the_folds() {
    let (mut probe, search, _) = fitted(samples(1.0));
    let own = probe.samples.features.shallow_clone();
    // Neighbouring samples have different classes.
    let of_others = probe.held_out_loss(&search, &own.roll(1, 0)).unwrap();
    assert!(of_others > 3_f64.ln(), "{of_others}");
    assert_eq!(probe.held_out_loss(&search, &own).unwrap(), search.loss);
}

#[test]
fn only_samples_that_are_new_to_the_backbone_are_scored_unless_they_are_too_few() {
    // The backbone separates the first 90 samples, and the features of the others are noise.
    let accuracy = |unseen_from| {
        let mut mixed = samples(2.0);
        let noise = samples(0.0).features.narrow(0, 90, 30);
        mixed.features = Tensor::cat(&[mixed.features.narrow(0, 0, 90), noise], 0);
        let unseen = Vec::from_iter((0..120).map(|row| row >= unseen_from));
        fitted(mixed.with_unseen(&unseen)).1.accuracy
    };
    let [all, unseen, too_few] = [0, 90, 111].map(accuracy);
    assert!(all > 0.75 && unseen < 0.6, "{all}, {unseen}");
    assert_eq!(too_few, all);
}

#[test]
fn noise_gets_a_strong_penalty_and_separable_classes_a_weak_one() {
    let [noise, separable] = [0.0, 1.0].map(|apart| fitted(samples(apart)).1);
    assert!(noise.inverse_penalty < 0.01 && noise.accuracy < 0.5);
    assert!((noise.loss - 3_f64.ln()).abs() < 0.05, "{}", noise.loss);
    assert!(separable.inverse_penalty > 0.1 && separable.accuracy > 0.95);
}

#[test]
fn identical_features_give_the_weighted_class_frequencies() {
    let mut samples = samples(0.0);
    let _ = samples.features.fill_(2.0);
    samples.weights = samples.labels.eq(0).to_kind(Kind::Float) + 1.0;
    let row = samples.features.get(0);
    let (.., [weight, bias]) = fitted(samples);
    let found = row.linear(&weight, Some(&bias)).softmax(0, Kind::Float);
    let expected = Tensor::from_slice(&[0.5_f32, 0.25, 0.25]);
    assert!(found.allclose(&expected, 0.0, 0.02, false), "{found}");
}
