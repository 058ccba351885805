//! An exponential moving average (EMA) of the weights, which is validated and saved instead of the trained
//! weights. It is part of the replicated state.

use tch::Tensor;

use crate::model::{Network, Parameter, no_grad};

/// An EMA of a model's parameters (Polyak, Juditsky: "Acceleration of stochastic approximation by averaging",
/// 1992). It starts from the initial weights and is updated after each step, like
/// `torch.optim.swa_utils.get_ema_multi_avg_fn`. The decay is lower during the first steps.
#[derive(Debug)]
pub struct Ema {
    decay: f64,
    names: Vec<String>,
    weights: Vec<Tensor>,
    averages: Vec<Tensor>,
}

impl Ema {
    /// Creates an EMA that starts from the current values of `parameters`.
    pub fn new(parameters: &[Parameter], decay: f64) -> Self {
        let weights = parameters.iter().map(|p| p.tensor.detach());
        let weights: Vec<Tensor> = weights.collect();
        Self {
            decay,
            names: parameters.iter().map(|p| p.name.clone()).collect(),
            averages: no_grad(|| weights.iter().map(Tensor::copy).collect()),
            weights,
        }
    }

    /// Updates the EMA after an optimizer step. `before` is the number of earlier steps in the run.
    pub fn update(&self, before: u32) -> Result<(), kernels::Error> {
        let share = 1.0 - warmed_up_decay(self.decay, before);
        kernels::lerp(&self.averages, &self.weights, share)
    }

    /// Resets the EMA to the current weights.
    pub fn restart(&self) -> Result<(), kernels::Error> {
        kernels::lerp(&self.averages, &self.weights, 1.0)
    }

    /// Returns the EMA tensors by parameter name. They share memory with the EMA.
    pub fn state(&self) -> Vec<(String, Tensor)> {
        let averages = self.averages.iter().map(Tensor::shallow_clone);
        self.names.iter().cloned().zip(averages).collect()
    }

    /// Returns the state dict of `model` with each parameter replaced by its EMA.
    pub fn in_place_of_weights(&self, model: &Network) -> Vec<(String, Tensor)> {
        let mut averages = self.state().into_iter().peekable();
        let averaged = |entry: (String, Tensor)| {
            let average = averages.next_if(|(name, _)| *name == entry.0);
            average.unwrap_or(entry)
        };
        model.state().into_iter().map(averaged).collect()
    }
}

/// Returns the EMA decay after `before` steps. Without this warm-up, a short run would end close to its
/// initial weights. TensorFlow's `ExponentialMovingAverage` does the same with `num_updates`.
fn warmed_up_decay(decay: f64, before: u32) -> f64 {
    let before = f64::from(before);
    decay.min((1.0 + before) / (10.0 + before))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_average_keeps_little_at_first_and_its_share_later() {
        assert_eq!(
            [0, 8, 440, 441].map(|before| warmed_up_decay(0.98, before)),
            [0.1, 0.5, 0.98, 0.98]
        );
    }
}
