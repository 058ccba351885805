//! Scores any outputs for one set of images, as comparing and combining models requires.

use protocol::{Objective, OutputStats, Targets};

use crate::accuracy::interval_in_groups;
use crate::decision::DecisionRule;
use crate::ensemble::Logits;
use crate::evaluation::class_stats;
use crate::groups::ImageGroups;
use crate::metric::Metric;
use crate::predictions::Predictions;
use crate::recall::MinRecall;

/// The classes or the targets of some images. The methods take a row of outputs for each image.
#[derive(Debug, Clone, Copy)]
pub struct Truth<'a> {
    pub objective: Objective,
    pub labels: &'a [u32],
    pub targets: &'a [Targets],
    /// Without classes, the statistics of each output.
    pub stats: &'a [OutputStats],
}

impl<'a> Truth<'a> {
    fn logits(self, values: &'a [f32]) -> Option<Logits<'a>> {
        let labels = self.labels;
        self.objective
            .has_classes()
            .then_some(Logits { values, labels })
    }

    fn predictions(self, outputs: &'a [f32]) -> Predictions<'a> {
        Predictions {
            objective: self.objective,
            samples: (0..).zip(self.targets).collect(),
            outputs,
        }
    }

    /// Returns the mean loss, for classes at the temperature that makes it lowest.
    pub fn loss(self, outputs: &'a [f32]) -> f64 {
        match self.logits(outputs) {
            Some(logits) => logits.lowest_loss(),
            None => self.predictions(outputs).loss(self.stats),
        }
    }

    /// Returns the mean loss, for classes at this `temperature`.
    pub fn loss_at(self, outputs: &'a [f32], temperature: f64) -> f64 {
        match self.logits(outputs) {
            Some(logits) => logits.cross_entropy(temperature),
            None => self.loss(outputs),
        }
    }

    /// Returns the loss of each image. Their mean is [`Self::loss`].
    pub fn image_losses(self, outputs: &'a [f32]) -> Vec<f64> {
        match self.logits(outputs) {
            Some(logits) => logits.lowest_image_losses(),
            None => self.predictions(outputs).image_losses(self.stats),
        }
    }

    /// Returns the value of a `metric`, or NaN if it is undefined. The `rule` decides between classes.
    pub fn value(self, outputs: &'a [f32], metric: Metric, rule: &DecisionRule) -> f64 {
        let evaluation = match self.logits(outputs) {
            Some(logits) => logits.evaluate(metric, rule),
            None => self.predictions(outputs).evaluate(self.stats),
        };
        evaluation.value(metric).unwrap_or(f64::NAN)
    }

    pub fn headline(self, outputs: &'a [f32], rule: &DecisionRule) -> f64 {
        self.value(outputs, Metric::headline(self.objective), rule)
    }

    /// Returns whether the `rule` gives each image its class. Without classes, it is empty.
    pub fn hits(self, outputs: &'a [f32], rule: &DecisionRule) -> Vec<bool> {
        let rows = self.logits(outputs).into_iter().flat_map(Logits::rows);
        rows.map(|(row, label)| rule.class(row) as usize == label)
            .collect()
    }

    /// Returns the 95 % confidence interval of [`Self::headline`] on images in these `groups`.
    pub fn headline_interval(
        self,
        outputs: &'a [f32],
        rule: &DecisionRule,
        groups: &ImageGroups,
    ) -> Option<[f64; 2]> {
        match self.logits(outputs) {
            Some(_) => Some(interval_in_groups(&self.hits(outputs, rule), groups)),
            None => {
                self.predictions(outputs)
                    .evaluate(self.stats)
                    .in_groups(groups)
                    .bootstrap()
                    .headline()?
                    .1
                    .interval
            }
        }
    }

    /// Returns the temperature of classes, and the thresholds or margins, which meet the `demands`.
    pub fn calibrate(self, outputs: &'a [f32], demands: &[MinRecall]) -> (f64, Vec<OutputStats>) {
        let temperature = self
            .logits(outputs)
            .map_or(1.0, |logits| logits.temperature());
        (temperature, self.tune(outputs, temperature, demands))
    }

    /// Returns the thresholds or margins of a model with this `temperature`, which meet the `demands`.
    pub fn tune(
        self,
        outputs: &'a [f32],
        temperature: f64,
        demands: &[MinRecall],
    ) -> Vec<OutputStats> {
        if self.objective.has_classes() {
            let rule = DecisionRule::meeting(demands, outputs, self.labels, temperature);
            let thresholds = rule
                .thresholds
                .iter()
                .map(|own| (own.class, own.probability));
            return class_stats(thresholds, outputs.len() / self.labels.len().max(1));
        }
        let mut stats = self
            .predictions(outputs)
            .calibrate(self.stats)
            .output_stats();
        for demand in demands {
            demand.set_for_label(&mut stats, outputs, self.targets.iter());
        }
        stats
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_losses_of_the_images_average_to_the_loss_in_every_task() {
        let rows = [[1.0, 0.0], [f32::NAN, 1.0], [0.0, 1.0]];
        let stats = OutputStats {
            std: 2.0,
            ..OutputStats::default()
        };
        let outputs = [3.0, -1.0, 0.5, 2.0, 1.0, 0.0];
        for objective in [
            Objective::SingleLabel,
            Objective::MultiLabel,
            Objective::Regression,
        ] {
            let truth = Truth {
                objective,
                labels: &[0, 1, 1],
                targets: &rows.map(|row| (0..).zip(row).collect()),
                stats: &[stats; 2],
            };
            let mean = truth.image_losses(&outputs).iter().sum::<f64>() / 3.0;
            assert!((mean - truth.loss(&outputs)).abs() < 1e-12, "{objective}");
        }
    }
}
