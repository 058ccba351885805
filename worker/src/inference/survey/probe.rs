//! Cross-validates a linear probe on image features, in stratified folds that keep groups whole.

use protocol::groups::Groups;
use protocol::{Objective, SplitMix64};
use tch::{Device, Kind, Tensor};
use worker_control::TrainError;

use crate::probe::fixed_penalty::{self, with_ones};
use crate::probe::folds::stratified_folds;
use crate::probe::logistic::{ALONE, LinearProbe, Samples};

#[derive(Debug, Clone, Copy)]
pub(super) struct Settings {
    pub(super) folds: usize,
    pub(super) seed: u64,
    /// Whether the predictions treat all classes as equally frequent.
    pub(super) balanced: bool,
    /// Whether to skip the classifier that reveals label errors. The probabilities are then all 0.
    pub(super) skip_label_errors: bool,
}

/// The out-of-fold predictions, like those of scikit-learn's `cross_val_predict`.
pub(super) struct Predictions {
    /// The classes that the probe of `--recipe probe` predicts, int64 `[N]`.
    pub(super) classes: Tensor,
    /// The class probabilities with a fixed L2 penalty, `[N, classes]`. With label noise, cross-validation would pick
    /// a strong penalty, whose probabilities are too flat to reveal label errors.
    pub(super) probabilities: Tensor,
    /// The fold of each image, or `None` if no other fold has an image of its class to learn from.
    pub(super) folds: Vec<Option<usize>>,
}

/// Returns the fold of each image, given its class or stratum and its group.
pub(super) fn assign_folds(labels: &[u32], groups: &[u32], settings: Settings) -> Vec<usize> {
    let mut order: Vec<u32> = (0..labels.len() as u32).collect();
    SplitMix64::keyed(&[settings.seed]).shuffle(&mut order);

    Groups::by_key(groups.iter().copied().map(Some)).folds(labels, settings.folds, &order)
}

/// Predicts each image with a classifier that was fitted to the other folds. `groups` has each image's group.
pub(super) fn cross_validate(
    features: &Tensor,
    labels: &[u32],
    groups: &[u32],
    settings: Settings,
) -> Result<Predictions, TrainError> {
    let folds = assign_folds(labels, groups, settings);
    let (on, objective) = (features.device(), Objective::SingleLabel);
    let classes = labels.iter().max().map_or(1, |last| i64::from(last + 1));
    let tensor = |values: &[i64]| Tensor::from_slice(values).to_device(on);
    let truth = tensor(&Vec::from_iter(labels.iter().copied().map(i64::from)));
    let inputs = with_ones(features);
    let mut predictions = Predictions {
        classes: truth.zeros_like(),
        probabilities: Tensor::zeros([labels.len() as i64, classes], (Kind::Float, on)),
        folds: vec![None; labels.len()],
    };
    for fold in 0..settings.folds {
        let (own, others): (Vec<i64>, Vec<i64>) =
            (0..labels.len() as i64).partition(|at| folds[*at as usize] == fold);
        if own.is_empty() || others.is_empty() {
            continue;
        }
        let mut counts = vec![0; classes as usize];
        others
            .iter()
            .for_each(|at| counts[labels[*at as usize] as usize] += 1);
        for at in own.iter().map(|at| *at as usize) {
            predictions.folds[at] = (counts[labels[at] as usize] > 0).then_some(fold);
        }
        let of_others = |all: &[u32]| Vec::from_iter(others.iter().map(|at| all[*at as usize]));
        let inner_folds = stratified_folds(objective, &of_others(labels), &of_others(groups));
        let weight = |count: &i64| others.len() as f64 / (classes * count.max(&1)) as f64;
        let class_weights = Vec::from_iter(counts.iter().filter(|_| settings.balanced).map(weight));
        let (own, others) = (tensor(&own), tensor(&others));
        let given = truth.index_select(0, &others);
        let (rows, on_host) = (features.index_select(0, &others), given.to(Device::Cpu));
        let samples = Samples::new(objective, rows, &on_host, &inner_folds, &class_weights);
        let probe = LinearProbe::new(samples, classes, ALONE)?;
        let [weight, bias] = probe.fit(&probe.cross_validate()?)?;
        let logits = features.index_select(0, &own).linear(&weight, Some(bias));
        let predicted = logits.argmax(1, false);
        let _ = predictions.classes.index_copy_(0, &own, &predicted);
        if settings.skip_label_errors {
            continue;
        }
        let weights = fixed_penalty::fit(&inputs.index_select(0, &others), &given, classes, ALONE)?;
        let mut logits = inputs.index_select(0, &own).matmul(&weights.tr());
        if settings.balanced {
            // Logit adjustment (Menon et al., 2021) aims at the same classifier as balanced class weights.
            logits -= tensor(&counts).clamp_min(1).to_kind(Kind::Float).log();
        }
        let _ = predictions
            .probabilities
            .index_copy_(0, &own, &logits.softmax(-1, Kind::Float));
    }
    Ok(predictions)
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(in crate::inference::survey) fn settings(folds: usize, seed: u64) -> Settings {
        Settings {
            folds,
            seed,
            balanced: false,
            skip_label_errors: false,
        }
    }

    fn right(features: &Tensor, labels: &[u32], groups: &[u32], balanced: bool) -> Vec<bool> {
        let settings = Settings {
            balanced,
            ..settings(5, 1)
        };
        let found = cross_validate(features, labels, groups, settings).unwrap();
        let found = Vec::<i64>::try_from(found.classes).unwrap();
        Vec::from_iter((0..labels.len()).map(|at| found[at] == i64::from(labels[at])))
    }

    fn share(right: &[bool]) -> f64 {
        right.iter().filter(|right| **right).count() as f64 / right.len() as f64
    }

    #[test]
    fn meaningless_labels_are_learnt_from_copies_unless_those_share_a_fold() {
        tch::manual_seed(1);
        let features = Tensor::randn([40, 60], (Kind::Float, Device::Cpu)).repeat([4, 1]);
        let labels: Vec<u32> = (0..160).map(|at| at % 2).collect();
        let accuracy = |groups: u32| {
            let groups = Vec::from_iter((0..160).map(|at| at % groups));
            share(&right(&features, &labels, &groups, false))
        };
        assert!(accuracy(160) > 0.9 && accuracy(40) < 0.7);
    }

    #[test]
    fn skipping_label_errors_changes_no_prediction() {
        let features = Tensor::arange(20, (Kind::Float, Device::Cpu)).unsqueeze(1);
        let (labels, groups): (Vec<_>, Vec<_>) = (0..20).map(|at| (at / 10, at)).unzip();
        let mut settings = settings(2, 1);
        let both = cross_validate(&features, &labels, &groups, settings).unwrap();
        settings.skip_label_errors = true;
        let one = cross_validate(&features, &labels, &groups, settings).unwrap();
        assert_eq!((one.classes, one.folds), (both.classes, both.folds));
        assert_eq!(one.probabilities, both.probabilities.zeros_like());
    }

    #[test]
    fn balancing_recalls_the_rare_class() {
        let labels: Vec<u32> = (0..200).map(|at| u32::from(at >= 190)).collect();
        // The rare class lies within the upper third of the other.
        let value = |at: u16| f32::from(if at < 190 { at } else { at * 4 - 620 });
        let features = Tensor::from_slice(&Vec::from_iter((0..200).map(value))).unsqueeze(1);
        let recall =
            |balanced| share(&right(&features, &labels, &Vec::from_iter(0..200), balanced)[190..]);
        assert_eq!((recall(false), recall(true)), (0.0, 1.0));
    }
}
