//! Turns the logits of a single-label model into probabilities and a class. Whatever predicts, scores or draws takes its
//! classes from here, so that they are those of `predict`.

use std::cmp::Ordering;
use std::iter::zip;

use protocol::OutputStats;

/// The probability from which an image gets `class`, even if another is more probable.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Threshold {
    pub class: u32,
    pub probability: f64,
}

impl Threshold {
    /// Returns how many times this threshold a `probability` is.
    pub(crate) fn factor(self, probability: f64) -> f64 {
        probability / self.probability.max(f64::MIN_POSITIVE)
    }
}

/// How a model decides. By default, it takes the most probable class, and is not calibrated.
#[derive(Debug, Clone, PartialEq)]
pub struct DecisionRule {
    /// The divisor of the logits before the softmax.
    pub temperature: f64,
    pub thresholds: Vec<Threshold>,
}

impl Default for DecisionRule {
    fn default() -> Self {
        Self::of(&[], 1.0)
    }
}

impl DecisionRule {
    /// Reads the `stats` of single-label weights.
    pub fn of(stats: &[OutputStats], temperature: f64) -> Self {
        let thresholds = zip(0.., stats).filter_map(|(class, own)| {
            let probability = own.threshold?;
            Some(Threshold { class, probability })
        });
        Self {
            temperature,
            thresholds: thresholds.collect(),
        }
    }

    /// Returns the calibrated probabilities of one image.
    pub fn probabilities(&self, logits: &[f32]) -> Vec<f64> {
        let highest = f64::from(logits.iter().copied().fold(f32::MIN, f32::max));
        let weight = |logit: &f32| ((f64::from(*logit) - highest) / self.temperature).exp();
        let mut weights = Vec::from_iter(logits.iter().map(weight));
        let sum: f64 = weights.iter().sum();
        weights.iter_mut().for_each(|weight| *weight /= sum);
        weights
    }

    /// Returns the class whose threshold the image exceeds by the largest factor, if it reaches any.
    pub fn flagged(&self, logits: &[f32]) -> Option<u32> {
        self.thresholds.first()?;
        let probabilities = self.probabilities(logits);
        let factor = |own: &Threshold| {
            let probability = *probabilities.get(own.class as usize)?;
            (probability >= own.probability).then(|| (own.factor(probability), own.class))
        };
        let reached = self.thresholds.iter().filter_map(factor);
        reached
            .min_by(|one, other| other.0.total_cmp(&one.0))
            .map(|(_, class)| class)
    }

    /// Returns the class of one image.
    pub fn class(&self, logits: &[f32]) -> u32 {
        let most_probable = || (0..logits.len() as u32).min_by(descending(logits));
        self.flagged(logits).or_else(most_probable).unwrap_or(0)
    }

    /// Returns the class of one image, and then the most probable others, up to `count` in all.
    pub fn top(&self, logits: &[f32], count: usize) -> Vec<u32> {
        let (first, by_logit) = (self.class(logits), descending(logits));
        let order = |a: &u32, b: &u32| (*a != first).cmp(&(*b != first)).then(by_logit(a, b));
        let mut classes = Vec::from_iter(0..logits.len() as u32);
        if count < classes.len() {
            classes.select_nth_unstable_by(count, order);
            classes.truncate(count);
        }
        classes.sort_unstable_by(order);
        classes
    }
}

/// Orders classes by their `logits`, the highest first. A tie goes to the lower class, and NaN counts as infinity.
fn descending(logits: &[f32]) -> impl Fn(&u32, &u32) -> Ordering + Copy {
    let logit = |class: &u32| match logits[*class as usize] {
        value if value.is_nan() => f32::INFINITY,
        // Adding 0 makes both zeros equal.
        value => value + 0.0,
    };
    move |a, b| logit(b).total_cmp(&logit(a)).then(a.cmp(b))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_class_comes_first_once_its_calibrated_probability_reaches_the_threshold() {
        let logits = [2.0, 0.0, 2.0, 1.0];
        let rule = |temperature| DecisionRule {
            temperature,
            thresholds: vec![Threshold {
                class: 1,
                probability: 0.1,
            }],
        };
        assert_eq!(rule(1.0).top(&logits, 3), [0, 2, 3]);
        assert_eq!(rule(2.0).top(&logits, 3), [1, 0, 2]);
        assert_eq!(rule(2.0).top(&logits, 9), [1, 0, 2, 3]);
        assert_eq!([1.0, 2.0].map(|at| rule(at).class(&logits)), [0, 1]);
    }

    #[test]
    fn a_tie_goes_to_the_first_class_and_nan_is_the_highest() {
        let class = |logits: &[f32]| DecisionRule::default().class(logits);
        assert_eq!(class(&[-0.0, 0.0]), 0);
        assert_eq!(class(&[1.0, -f32::NAN, 9.0]), 1);
    }
}
