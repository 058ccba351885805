//! Measures how a quantised model's outputs differ from the float model's, and carries the run's calibration over.
//!
//! Fitting the calibration again would be worse: a probe's rests on all its cross-validated images, and a rare label has
//! too few validation images for a threshold.

use std::iter::zip;

use scoring::{DecisionRule, OutputStats, Truth};

/// One output of both models. All but the means are sums over the images.
struct Output {
    float_mean: f64,
    own_mean: f64,
    float_variance: f64,
    own_variance: f64,
    covariance: f64,
    squared_difference: f64,
    /// For a regression target, the quantised model's absolute error as a multiple of the float model's.
    error_ratio: f64,
}

pub(super) struct Drift(Vec<Output>);

/// Returns the quotient, or 1 where the images say nothing about it.
fn ratio(dividend: f64, divisor: f64) -> f64 {
    Some(dividend / divisor)
        .filter(|ratio| ratio.is_finite() && *ratio > 0.0)
        .unwrap_or(1.0)
}

impl Drift {
    /// `float` and `own` have a row for each image of `truth`.
    pub(super) fn new(truth: Truth<'_>, float: &[f32], own: &[f32]) -> Self {
        let images = truth.labels.len();
        let width = float.len() / images;
        let output = |at: usize| {
            let [float, own] = [float, own].map(|all| {
                Vec::from_iter(
                    all[at..]
                        .iter()
                        .step_by(width)
                        .map(|value| f64::from(*value)),
                )
            });
            let [float_mean, own_mean] =
                [&float, &own].map(|values| values.iter().sum::<f64>() / images as f64);
            let [float_error, own_error] = [&float, &own].map(|values| {
                let errors = zip(values, truth.targets)
                    .map(|(value, row)| (value - f64::from(row.get(at as u32))).abs());
                errors.filter(|error| !error.is_nan()).sum()
            });
            let centred =
                zip(&float, &own).map(|(float, own)| (float - float_mean, own - own_mean));
            Output {
                float_mean,
                own_mean,
                float_variance: centred.clone().map(|(float, _)| float * float).sum(),
                own_variance: centred.clone().map(|(_, own)| own * own).sum(),
                covariance: centred.map(|(float, own)| float * own).sum(),
                squared_difference: zip(&float, &own)
                    .map(|(float, own)| (float - own).powi(2))
                    .sum(),
                error_ratio: ratio(own_error, float_error),
            }
        };
        Self((0..width).map(output).collect())
    }

    /// Returns the root mean square of the differences, in standard deviations of each output of the float model.
    pub(super) fn deviation(&self) -> f64 {
        let changed = self
            .0
            .iter()
            .filter(|output| output.squared_difference != 0.0);
        let sum = changed.fold(0.0, |sum, output| {
            sum + output.squared_difference / output.float_variance
        });
        (sum / self.0.len() as f64).sqrt()
    }

    /// Returns the share by which the error of the most affected regression target grows.
    pub(super) fn error_growth(&self) -> f64 {
        self.0
            .iter()
            .map(|output| output.error_ratio)
            .fold(0.0, f64::max)
            - 1.0
    }

    /// Returns the temperature at which the quantised logits best predict the float model's calibrated ones.
    pub(super) fn temperature(&self, float: f64) -> f64 {
        let sum = |term: fn(&Output) -> f64| self.0.iter().map(term).sum();
        float
            * ratio(
                sum(|output| output.own_variance),
                sum(|output| output.covariance),
            )
    }

    /// Returns the rule of the quantised model. A threshold is a calibrated probability, which the temperature preserves.
    pub(super) fn rule(&self, float: &DecisionRule) -> DecisionRule {
        DecisionRule {
            temperature: self.temperature(float.temperature),
            ..float.clone()
        }
    }

    /// Moves each threshold along the least-squares line between the logits, and scales each margin with its error.
    pub(super) fn stats(&self, float: &[OutputStats]) -> Vec<OutputStats> {
        let moved = |(stats, output): (&OutputStats, &Output)| OutputStats {
            threshold: stats.threshold.map(|threshold| {
                let distance = (threshold / (1.0 - threshold)).ln() - output.float_mean;
                let logit =
                    output.own_mean + distance * ratio(output.own_variance, output.covariance);
                1.0 / (1.0 + (-logit).exp())
            }),
            margin: stats.margin.map(|margin| margin * output.error_ratio),
            ..*stats
        };
        zip(float, &self.0).map(moved).collect()
    }
}

#[cfg(test)]
mod tests {
    use scoring::{Objective, Targets};

    use super::*;

    #[test]
    fn the_calibration_follows_outputs_that_are_scaled_and_shifted() {
        let targets = [0.0, 0.0, f32::NAN].map(|value| Targets::from_iter([(0, value)]));
        let truth = Truth {
            objective: Objective::Regression,
            labels: &[0; 3],
            targets: &targets,
            stats: &[],
        };
        let float = [1.0, 3.0, 8.0];
        let drift = Drift::new(truth, &float, &float.map(|value| 2.0 * value + 1.0));
        let sigmoid = |logit: f64| 1.0 / (1.0 + (-logit).exp());
        let stats = OutputStats {
            threshold: Some(sigmoid(-2.0)),
            margin: Some(4.0),
            ..OutputStats::default()
        };
        let moved = drift.stats(&[stats])[0];
        assert!((moved.threshold.unwrap() - sigmoid(-3.0)).abs() < 1e-12);
        assert_eq!((moved.margin, drift.temperature(1.5)), (Some(10.0), 3.0));
    }
}
