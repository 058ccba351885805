//! The losses that compare each output with its own target. A target of NaN has no loss and no gradient.

use protocol::Objective;
use tch::{Device, Kind, Reduction, Tensor};

#[derive(Debug)]
pub(crate) enum Elementwise {
    /// `BCEWithLogitsLoss`, with its `pos_weight`.
    BinaryCrossEntropy(Option<Tensor>),
    /// `MSELoss`.
    SquaredError,
}

impl Elementwise {
    /// Returns `None` for an objective with classes. `weights` are those of the positive samples.
    pub(crate) fn new(objective: Objective, weights: &[f64], device: Device) -> Option<Self> {
        match objective {
            Objective::SingleLabel => None,
            Objective::MultiLabel => Some(Self::BinaryCrossEntropy(class_weights(weights, device))),
            Objective::Regression => Some(Self::SquaredError),
        }
    }

    /// Returns the loss of each of the `outputs`, to whose shape the `targets` are broadcast.
    pub(crate) fn losses(&self, outputs: &Tensor, targets: &Tensor) -> Tensor {
        masked(targets, |targets| match self {
            Self::BinaryCrossEntropy(weights) => outputs.binary_cross_entropy_with_logits(
                &targets.expand_as(outputs),
                None,
                weights.as_ref(),
                Reduction::None,
            ),
            Self::SquaredError => (outputs - targets).square(),
        })
    }

    /// Returns the derivatives of [`losses`](Self::losses), for the linear probe, which does not use autograd.
    pub(crate) fn gradients(&self, outputs: &Tensor, targets: &Tensor) -> Tensor {
        masked(targets, |targets| match self {
            Self::BinaryCrossEntropy(None) => outputs.sigmoid() - targets,
            Self::BinaryCrossEntropy(Some(weights)) => {
                let positive = targets * weights;
                outputs.sigmoid() * (&positive - targets + 1.0) - positive
            }
            Self::SquaredError => (outputs - targets) * 2.0,
        })
    }

    /// Returns the intercept of a model without features, given the `sum` and the count of the `known` targets: the
    /// mean for regression, and the log-odds for a label. Additive smoothing of 0.5 keeps the log-odds finite.
    pub(crate) fn constant(&self, sum: &Tensor, known: &Tensor) -> Tensor {
        let odds = || (sum + 0.5) / (known - sum + 0.5);
        match self {
            Self::BinaryCrossEntropy(None) => odds().log(),
            Self::BinaryCrossEntropy(Some(weights)) => (odds() * weights).log(),
            Self::SquaredError => sum / known.clamp_min(1.0),
        }
    }
}

/// Returns the weights as float32 on `device`, or `None` for an unweighted loss, whose list is empty.
pub(crate) fn class_weights(weights: &[f64], device: Device) -> Option<Tensor> {
    let weights = (!weights.is_empty()).then(|| Tensor::from_slice(weights))?;
    Some(weights.to_kind(Kind::Float).to_device(device))
}

/// NaN is replaced before `function` too, because a masked NaN would still reach the gradient.
fn masked(targets: &Tensor, function: impl FnOnce(&Tensor) -> Tensor) -> Tensor {
    let unknown = targets.isnan();
    function(&targets.masked_fill(&unknown, 0.0)).masked_fill(&unknown, 0.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_gradients_are_those_of_autograd() {
        let targets = Tensor::from_slice(&[1.0, 0.0, f32::NAN, 1.0]).view([2, 2]);
        for (objective, weights) in [
            (Objective::MultiLabel, &[][..]),
            (Objective::MultiLabel, &[3.0, 0.5]),
            (Objective::Regression, &[]),
        ] {
            let outputs = Tensor::from_slice(&[0.3_f32, -2.0, 1.5, 4.0])
                .view([2, 2])
                .set_requires_grad(true);
            let loss = Elementwise::new(objective, weights, Device::Cpu).unwrap();
            loss.losses(&outputs, &targets).sum(None).backward();
            let gradients = loss.gradients(&outputs, &targets);
            assert!(gradients.allclose(&outputs.grad(), 0.0, 1e-6, false));
            assert_eq!(outputs.grad().double_value(&[1, 0]), 0.0);
        }
    }
}
