//! Selects the members of an ensemble, which averages their outputs: the calibrated logits, or the predicted numbers.

use std::iter::zip;

use protocol::calibration::{TEMPERATURE_PENALTY, TEMPERATURES};

use crate::paired::{block_losses, is_clearly_lower};
use crate::{Classified, DecisionRule, Evaluated, Evaluation, ImageGroups, Metric, Ranking};

/// The most members of an ensemble, unless the user names a number.
pub const DEFAULT_SIZE: usize = 3;
/// The number of models that are considered for each member. The worst models of a study are of little use.
pub const CONTENDERS_PER_MEMBER: usize = 4;

/// Forward selection (Caruana et al.: "Ensemble selection from libraries of models", 2004), without replacement. It
/// starts with the first of the models' `outputs`, and adds the model that lowers the `cost` of the mean most, until
/// none does or there are `most`. A cost's second number decides ties. Returns their indices and their mean.
pub fn select(
    outputs: &[Vec<f32>],
    most: usize,
    cost: impl Fn(&[f32]) -> [f64; 2],
) -> (Vec<usize>, Vec<f32>) {
    let (mut members, mut mean) = (vec![0], outputs[0].clone());
    while members.len() < most {
        let count = members.len() as f32;
        let with = |index: usize| {
            let extended =
                zip(&mean, &outputs[index]).map(|(mean, own)| (mean * count + own) / (count + 1.0));
            let extended = Vec::from_iter(extended);
            (cost(&extended), index, extended)
        };
        let others = (0..outputs.len()).filter(|index| !members.contains(index));
        let finite = others
            .map(with)
            .filter(|(cost, ..)| cost.iter().all(|part| part.is_finite()));
        match finite.reduce(|best, next| if next.0 < best.0 { next } else { best }) {
            Some((lowest, index, extended)) if lowest < cost(&mean) => {
                members.push(index);
                mean = extended;
            }
            _ => break,
        }
    }
    (members, mean)
}

/// Returns what [`select`] does for the default size, if that has a better headline metric than the first model, and a
/// loss that is lower by more than noise.
pub fn select_if_clearly_better(
    outputs: &[Vec<f32>],
    ranking: Ranking<'_>,
    groups: &ImageGroups,
) -> Option<(Vec<usize>, Vec<f32>)> {
    let (members, mean) = select(outputs, DEFAULT_SIZE, |outputs| ranking.cost(outputs));
    let blocks = |outputs: &[f32]| block_losses(&ranking.truth.image_losses(outputs), groups);
    let is_clear = is_clearly_lower(&blocks(&mean), &blocks(&outputs[0]))?;
    let cost = |outputs: &[f32]| {
        let (metric, value) = ranking.figure(outputs);
        metric.cost(value)
    };
    let is_better = cost(&mean) < cost(&outputs[0]);
    (is_clear && is_better).then_some((members, mean))
}

/// The logits of some images, with a row for each of their `labels`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Logits<'a> {
    pub(crate) values: &'a [f32],
    pub(crate) labels: &'a [u32],
}

impl<'a> Logits<'a> {
    pub(crate) fn rows(self) -> impl Iterator<Item = (&'a [f32], usize)> {
        let rows = self.values.chunks(self.values.len() / self.labels.len());
        zip(rows, self.labels.iter().map(|label| *label as usize))
    }

    pub(crate) fn cross_entropies(&self, temperature: f64) -> impl Iterator<Item = f64> {
        let loss = move |(row, label): (&[f32], usize)| {
            let highest = row.iter().copied().fold(f32::MIN, f32::max);
            let scaled = |logit: f32| f64::from(logit - highest) / temperature;
            row.iter()
                .map(|logit| scaled(*logit).exp())
                .sum::<f64>()
                .ln()
                - scaled(row[label])
        };
        self.rows().map(loss)
    }

    pub(crate) fn cross_entropy(&self, temperature: f64) -> f64 {
        self.cross_entropies(temperature).sum::<f64>() / self.labels.len() as f64
    }

    /// Returns each image's cross-entropy at the temperature that makes their mean lowest.
    pub(crate) fn lowest_image_losses(&self) -> Vec<f64> {
        let sum = |losses: &[f64]| losses.iter().sum::<f64>();
        TEMPERATURES
            .into_iter()
            .map(|temperature| Vec::from_iter(self.cross_entropies(temperature)))
            .min_by(|one, other| sum(one).total_cmp(&sum(other)))
            .unwrap_or_default()
    }

    /// Returns the mean cross-entropy at the temperature that makes it lowest.
    pub(crate) fn lowest_loss(&self) -> f64 {
        TEMPERATURES
            .map(|temperature| self.cross_entropy(temperature))
            .into_iter()
            .fold(f64::NAN, f64::min)
    }

    /// Returns the temperature for predictions, which a penalty keeps near 1 if the images are few.
    pub(crate) fn temperature(&self) -> f64 {
        let cost = |temperature: f64| {
            self.cross_entropy(temperature) * self.labels.len() as f64
                + TEMPERATURE_PENALTY * temperature.ln().powi(2)
        };
        let costs = TEMPERATURES.map(|temperature| (cost(temperature), temperature));
        costs
            .into_iter()
            .min_by(|one, other| one.0.total_cmp(&other.0))
            .map_or(1.0, |(_, temperature)| temperature)
    }

    /// Evaluates the decisions of the `rule` as far as the `metric` needs it.
    pub(crate) fn evaluate(self, metric: Metric, rule: &DecisionRule) -> Evaluation {
        let decide = |(row, label): (&[f32], usize)| Evaluated {
            sample: 0,
            truth: label as u32,
            predicted: rule.class(row),
            loss: 0.0,
        };
        let classified = Classified {
            classes: self.values.len() / self.labels.len(),
            images: &Vec::from_iter(self.rows().map(decide)),
            top5_correct: 0,
            logits: if metric == Metric::Auroc {
                self.values
            } else {
                &[]
            },
            groups: &ImageGroups::independent(self.labels.len()),
        };
        classified.evaluate(&DecisionRule::default()).0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_model_joins_if_it_corrects_the_others_and_not_if_it_is_only_good() {
        let squared_error = |outputs: &[f32]| {
            let squares = outputs.iter().map(|output| f64::from(output * output));
            [0.0, squares.sum::<f64>()]
        };
        let outputs = [
            vec![1.0, 1.0],
            vec![1.1, 1.1],
            vec![f32::NAN, 0.0],
            vec![-2.0, -1.0],
            vec![1.5, 0.5],
        ];
        assert_eq!(
            select(&outputs, 2, squared_error),
            (vec![0, 3], vec![-0.5, 0.0])
        );
        assert_eq!(select(&outputs, 9, squared_error).0, [0, 3, 4]);
        assert_eq!(select(&outputs[..3], 9, squared_error).0, [0]);
        let never_negative =
            |outputs: &[f32]| [f64::from(outputs[0] < 0.0), squared_error(outputs)[1]];
        assert_eq!(select(&outputs[..4], 2, never_negative).0, [0]);
    }

    #[test]
    fn an_ensemble_is_clearly_better_only_if_it_corrects_enough_images() {
        let truth = crate::Truth {
            objective: crate::Objective::SingleLabel,
            labels: &[0; 64],
            targets: &[],
            stats: &[],
        };
        let wrong_on = |images: std::ops::Range<usize>| {
            let logit = |image| if images.contains(&image) { -1.0 } else { 9.0 };
            Vec::from_iter((0..64).flat_map(|image| [logit(image), 0.0]))
        };
        let in_groups = |size, first, second| {
            let groups = ImageGroups::new((0..64).map(|image: u32| image / size));
            let outputs = [wrong_on(first), wrong_on(second)];
            select_if_clearly_better(&outputs, Ranking::by_loss(truth), &groups)
                .map(|(members, _)| members)
        };
        let members = |first, second| in_groups(1, first, second);
        assert_eq!(in_groups(10, 0..10, 10..20), None);
        assert_eq!(members(0..10, 10..20), Some(vec![0, 1]));
        assert_eq!(members(0..10, 1..11), None);
        assert_eq!(members(0..10, 0..10), None);
    }

    #[test]
    fn the_lowest_loss_does_not_depend_on_the_confidence() {
        // Three of four images are right, so the best probability is 0.75.
        let entropy = -(0.75 * 0.75_f64.ln() + 0.25 * 0.25_f64.ln());
        for confidence in [0.5, 1.0, 4.0] {
            let values = [3_f32.ln() * confidence, 0.0].repeat(4000);
            let labels = [0, 0, 0, 1].repeat(1000);
            let logits = Logits {
                values: &values,
                labels: &labels,
            };
            let evaluation = logits.evaluate(Metric::Accuracy, &DecisionRule::default());
            assert!(
                (logits.lowest_loss() - entropy).abs() < 1e-6,
                "{confidence}"
            );
            assert_eq!(
                (logits.temperature(), evaluation.value(Metric::Accuracy)),
                (confidence.into(), Some(0.75))
            );
        }
    }
}
