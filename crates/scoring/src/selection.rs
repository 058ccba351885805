//! Ranks models by what their run has asked for: its metric, after its thresholds, or else the loss.

use crate::{DecisionRule, Metric, MinRecall, Truth};

/// Compares the outputs of several models for the same images, as each model would be delivered.
#[derive(Debug, Clone, Copy)]
pub struct Ranking<'a> {
    pub truth: Truth<'a>,
    /// The value of `--metric`, unless that is the loss.
    pub metric: Option<Metric>,
    /// Whether rare and frequent classes count equally in the loss.
    pub balances_loss: bool,
    pub demands: &'a [MinRecall],
}

impl<'a> Ranking<'a> {
    /// Ranks by the loss, without a threshold.
    pub fn by_loss(truth: Truth<'a>) -> Self {
        Self {
            truth,
            metric: None,
            balances_loss: false,
            demands: &[],
        }
    }

    /// Returns numbers that are lower for a better model. The second, its loss, decides ties.
    pub fn cost(self, outputs: &[f32]) -> [f64; 2] {
        let balanced = self
            .balances_loss
            .then(|| self.truth.balanced_loss(outputs));
        let loss = balanced
            .flatten()
            .unwrap_or_else(|| self.truth.loss(outputs));
        let of_metric = self
            .metric
            .map(|metric| metric.cost(self.figure(outputs).1));
        [of_metric.unwrap_or(loss), loss]
    }

    /// Returns the metric, or else the headline metric, with its value once the model is calibrated on these images.
    pub fn figure(self, outputs: &[f32]) -> (Metric, f64) {
        let objective = self.truth.objective;
        let metric = self.metric.unwrap_or(Metric::headline(objective));
        let (temperature, stats) = self.truth.calibrate(outputs, self.demands);
        let rule = DecisionRule::of(objective.classes(&stats), temperature);
        let calibrated = Truth {
            stats: objective.targets(&stats),
            ..self.truth
        };
        (metric, calibrated.value(outputs, metric, &rule))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Objective;

    #[test]
    fn the_metric_prefers_a_model_that_finds_the_rare_class_to_one_with_a_lower_loss() {
        let labels = [[0; 18].as_slice(), &[1; 2]].concat();
        let truth = Truth {
            objective: Objective::SingleLabel,
            labels: &labels,
            targets: &[],
            stats: &[],
        };
        let model = |first_flagged: usize, logit: f32| {
            let row = |image| {
                if image < first_flagged {
                    [2.0, 0.0]
                } else {
                    [0.0, logit]
                }
            };
            Vec::from_iter((0..20).flat_map(row))
        };
        let (blind, eager) = (model(20, 0.0), model(13, 6.0));
        let by_loss = Ranking::by_loss(truth);
        assert!(by_loss.cost(&blind) < by_loss.cost(&eager));
        let by_metric = Ranking {
            metric: Some(Metric::BalancedAccuracy),
            ..by_loss
        };
        assert!(by_metric.cost(&eager) < by_metric.cost(&blind));
        assert_eq!(by_metric.figure(&blind), (Metric::BalancedAccuracy, 0.5));

        // The blind model reaches the recall only by flagging every image.
        let demands = &[MinRecall {
            output: 1,
            recall: 0.1,
        }];
        assert_eq!(
            Ranking { demands, ..by_loss }.figure(&blind),
            (Metric::Accuracy, 0.1)
        );
    }
}
