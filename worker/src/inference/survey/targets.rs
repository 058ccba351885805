//! Cross-validates a linear probe for multi-label classification or regression.

use scoring::{Objective, OutputStats, Targets, moments, positive_weights};
use tch::{Kind, Tensor};
use worker_control::TrainError;

use super::probe::{Settings, assign_folds};
use crate::inference::{rows_of, values};
use crate::probe::folds::stratified_folds;
use crate::probe::logistic::{ALONE, LinearProbe, Samples};

/// The readable images, with one entry for each row of the features.
pub(super) struct Problem<'a> {
    pub(super) objective: Objective,
    pub(super) outputs: usize,
    pub(super) targets: Vec<&'a Targets>,
    pub(super) strata: Vec<u32>,
    pub(super) groups: Vec<u32>,
}

impl Problem<'_> {
    /// Returns each image's fold, and its row of out-of-fold logits or numbers. Both are empty if there is only one fold.
    pub(super) fn cross_validate(
        &self,
        features: &Tensor,
        settings: Settings,
    ) -> Result<(Vec<usize>, Vec<f32>), TrainError> {
        let folds = assign_folds(&self.strata, &self.groups, settings);
        let mut outputs = vec![0.0; folds.len() * self.outputs];
        let select = |rows: &[usize]| rows_of(features, rows);
        let mut priors = Vec::new();
        for fold in (0..settings.folds).filter(|fold| folds.contains(fold)) {
            let (own, others): (Vec<usize>, Vec<usize>) =
                (0..folds.len()).partition(|row| folds[*row] == fold);
            if others.is_empty() {
                return Ok((Vec::new(), Vec::new()));
            }
            let scales = match self.objective {
                Objective::Regression => {
                    moments(others.iter().map(|row| self.targets[*row]), self.outputs)
                }
                _ => vec![
                    OutputStats {
                        std: 1.0,
                        ..OutputStats::default()
                    };
                    self.outputs
                ],
            };
            let [weight, mut bias] = self.fit(select(&others), &others, &scales, settings)?;
            if self.objective == Objective::MultiLabel {
                // A fold with many positive images leaves few to train on. With its own mean logit, it would rank
                // below the others, and the pooled AUROC of a rare label would fall below chance.
                let logits = select(&others).linear(&weight, Some(&bias));
                let prior = logits.mean_dim([0].as_slice(), false, Kind::Float);
                bias -= &prior;
                priors.push(prior);
            }
            let predicted = values(&(select(&own).matmul(&weight.tr()) + bias));
            for (row, predicted) in own.iter().zip(predicted.chunks(self.outputs)) {
                let row = &mut outputs[row * self.outputs..];
                for ((output, value), scale) in row.iter_mut().zip(predicted).zip(&scales) {
                    *output = (f64::from(*value) * scale.std + scale.mean) as f32;
                }
            }
        }
        if !priors.is_empty() {
            let prior = Tensor::stack(&priors, 0).mean_dim([0].as_slice(), false, Kind::Float);
            for (output, prior) in outputs.iter_mut().zip(values(&prior).iter().cycle()) {
                *output += prior;
            }
        }
        Ok((folds, outputs))
    }

    /// Returns the weight and the bias that predict the standardized targets of `rows` from their `features`.
    fn fit(
        &self,
        features: Tensor,
        rows: &[usize],
        scales: &[OutputStats],
        settings: Settings,
    ) -> Result<[Tensor; 2], TrainError> {
        let targets = rows.iter().map(|row| self.targets[*row]);
        let dense = targets.clone().flat_map(|row| {
            let scales = scales.iter().zip(0..);
            scales
                .map(move |(scale, at)| ((f64::from(row.get(at)) - scale.mean) / scale.std) as f32)
        });
        let dense = Tensor::from_slice(&Vec::from_iter(dense)).view([-1, self.outputs as i64]);
        let weights = positive_weights(targets.filter(|_| settings.balanced), self.outputs);
        let of_rows = |all: &[u32]| Vec::from_iter(rows.iter().map(|row| all[*row]));
        let (strata, groups) = (of_rows(&self.strata), of_rows(&self.groups));
        let folds = stratified_folds(self.objective, &strata, &groups);
        let samples = Samples::new(self.objective, features, &dense, &folds, &weights);
        let probe = LinearProbe::new(samples, self.outputs as i64, ALONE)?;
        probe.fit(&probe.cross_validate()?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::inference::survey::probe::tests::settings;

    /// Returns the outputs for 60 images in 20 groups, whose features are their number. The first target is wrong.
    fn predict(objective: Objective, target: fn(u8) -> f32) -> Vec<f32> {
        let value = |at: u8| match at {
            0 => target(40),
            1 => f32::NAN,
            _ => target(at),
        };
        let targets = Vec::from_iter((0..60).map(|at| Targets::from_iter([(0, value(at))])));
        let problem = Problem {
            objective,
            outputs: 1,
            targets: targets.iter().collect(),
            strata: vec![0; 60],
            groups: (0..60).map(|at| at % 20).collect(),
        };
        let features = Tensor::arange(60, tch::kind::FLOAT_CPU)
            .unsqueeze(1)
            .repeat([1, 16]);
        let (folds, outputs) = problem.cross_validate(&features, settings(3, 1)).unwrap();
        assert_eq!(folds[..20], folds[40..]);
        outputs
    }

    #[test]
    fn held_out_groups_get_logits_or_numbers_in_their_units() {
        let numbers = predict(Objective::Regression, |at| 1000.0 + f32::from(at));
        for (found, at) in numbers.iter().zip(1000_u16..) {
            assert!((found - f32::from(at)).abs() < 8.0, "{numbers:?}");
        }
        let logits = predict(Objective::MultiLabel, |at| f32::from(at >= 30));
        assert!(logits[..20].iter().all(|logit| *logit < 0.0), "{logits:?}");
        assert!(logits[40..].iter().all(|logit| *logit > 0.0), "{logits:?}");
    }
}
