//! An exponential moving average of the weights, which is validated and saved in their place. It is a
//! part of the replicated state.

use tch::Tensor;

use crate::model::{Network, Parameter, no_grad};

/// The average (Polyak, Juditsky: "Acceleration of stochastic approximation by averaging", 1992). It
/// begins with the initial weights, and each step moves it towards the new ones, as
/// `torch.optim.swa_utils.get_ema_multi_avg_fn` does. In the first steps it keeps less of itself.
#[derive(Debug)]
pub struct Ema {
    decay: f64,
    names: Vec<String>,
    weights: Vec<Tensor>,
    averages: Vec<Tensor>,
}

impl Ema {
    /// An average that begins with these.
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

    /// Takes the weights after a step into account, which so many steps of the run came `before`.
    pub fn update(&self, before: u32) -> Result<(), kernels::Error> {
        self.approach(1.0 - warmed_up_decay(self.decay, before))
    }

    /// Begins anew with the weights as they are.
    pub fn restart(&self) -> Result<(), kernels::Error> {
        self.approach(1.0)
    }

    fn approach(&self, share: f64) -> Result<(), kernels::Error> {
        kernels::lerp(&self.averages, &self.weights, share)
    }

    /// The averages, under the names of the parameters. Shares their memory.
    pub fn state(&self) -> Vec<(String, Tensor)> {
        let named = self.names.iter().zip(&self.averages);
        named
            .map(|(name, average)| (name.clone(), average.shallow_clone()))
            .collect()
    }

    /// The state of `model` with the averages in place of its weights.
    pub fn in_place_of_weights(&self, model: &Network) -> Vec<(String, Tensor)> {
        let mut averages = self.state().into_iter().peekable();
        let state = model.state().into_iter();
        state
            .map(|entry| {
                averages
                    .next_if(|(name, _)| *name == entry.0)
                    .unwrap_or(entry)
            })
            .collect()
    }
}

/// The share of itself that an average keeps: a run of few steps would else end close to its initial
/// weights. TensorFlow's `ExponentialMovingAverage` does the same with `num_updates`.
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
