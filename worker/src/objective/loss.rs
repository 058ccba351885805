//! The training loss of each objective, with optional label smoothing and class weights.

use protocol::Objective;
use settings::training::Training;
use tch::{Device, Kind, Reduction, TchError, Tensor};
use worker_data::IGNORE_INDEX;

use super::{Elementwise, class_weights};

/// The training criterion, like `CrossEntropyLoss`, `BCEWithLogitsLoss` or `MSELoss` of `torch.nn`. Validation uses
/// neither smoothing nor weights.
#[derive(Debug)]
pub struct Loss {
    /// `None` stands for cross-entropy.
    elementwise: Option<Elementwise>,
    smoothing: f64,
    weights: Option<Weights>,
}

/// The class weights of the loss. They are in device memory, so that a captured CUDA graph can read them.
#[derive(Debug)]
struct Weights {
    /// The weight of each class, float32 `[classes]`.
    per_class: Tensor,
    /// The global batch size divided by the sum of its samples' weights, float32 `[]`.
    normalizer: Tensor,
}

impl Loss {
    /// Creates the loss with the label smoothing of `settings` and no class weights.
    pub fn new(objective: Objective, settings: &Training) -> Self {
        Self {
            elementwise: Elementwise::new(objective, &[], Device::Cpu),
            smoothing: settings.label_smoothing,
            weights: None,
        }
    }

    /// Sets the class weights for a step whose global batch has `samples` samples with a total weight of
    /// `sum`. For labels, they weight the positive samples.
    pub fn set_class_weights(
        &mut self,
        per_class: &[f64],
        samples: u32,
        sum: f64,
        device: Device,
    ) -> Result<(), TchError> {
        if let Some(elementwise) = &mut self.elementwise {
            // A captured CUDA graph keeps reading the first tensor.
            if let Elementwise::BinaryCrossEntropy(weights @ None) = elementwise {
                *weights = class_weights(per_class, device);
            }
            return Ok(());
        }
        let weights = match &mut self.weights {
            Some(weights) => weights,
            empty => {
                let per_class = Tensor::f_from_slice(per_class)?.f_to_kind(Kind::Float)?;
                empty.insert(Weights {
                    per_class: per_class.f_to_device(device)?,
                    normalizer: Tensor::f_zeros([0_i64; 0], (Kind::Float, device))?,
                })
            }
        };
        let _ = weights.normalizer.f_fill_(f64::from(samples) / sum)?;
        Ok(())
    }

    /// Returns these samples' contribution to the mean loss of the global batch, float32 `[]`. `share` is one
    /// sample's fraction of that batch. `logits` are float32 `[N, classes]`. `labels` are int64 class indices
    /// `[N]` or, for mixed images and soft targets, float32 class probabilities `[N, classes]`. Without classes, they are the targets,
    /// and the mean is over the outputs too.
    pub fn part(&self, logits: &Tensor, labels: &Tensor, share: f64) -> Tensor {
        if let Some(elementwise) = &self.elementwise {
            let smoothed = (self.smoothing > 0.0)
                .then(|| labels * (1.0 - self.smoothing) + self.smoothing / 2.0);
            let losses = elementwise.losses(logits, smoothed.as_ref().unwrap_or(labels));
            return losses.sum(Kind::Float) * (share / logits.size()[1] as f64);
        }
        let weights = self.weights.as_ref();
        let per_class = weights.map(|weights| &weights.per_class);
        let sum = logits.cross_entropy_loss(
            labels,
            per_class,
            Reduction::Sum,
            IGNORE_INDEX,
            self.smoothing,
        );
        match weights {
            Some(weights) if labels.kind() == Kind::Int64 => sum * share * &weights.normalizer,
            // With class probabilities as targets, PyTorch divides by the sample count and not by the total
            // weight.
            _ => sum * share,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each case has the loss and then the gradients of PyTorch's `binary_cross_entropy_with_logits` or `mse_loss`
    /// on the whole batch, in which the unknown target has a weight of 0.
    #[test]
    fn micro_batches_add_up_to_the_loss_and_gradients_of_pytorch() {
        let targets = Tensor::from_slice(&[1.0, 0.0, f32::NAN, 1.0, 0.0, 0.0]).view([3, 2]);
        let plain = [0.39063_f32, -0.07093, 0.01987, 0.0, -0.003, 0.0553, 0.11849];
        let weighted = [0.62367, -0.19735, 0.0152, 0.0, 0.00676, 0.03583, 0.11136];
        let squared = [2.465, -0.23333, -0.66667, 0.0, 1.0, -0.23333, 0.3];
        for (objective, is_weighted_and_smoothed, expected) in [
            (Objective::MultiLabel, false, plain),
            (Objective::MultiLabel, true, weighted),
            (Objective::Regression, false, squared),
        ] {
            let outputs = Tensor::from_slice(&[0.3_f32, -2.0, 1.5, 4.0, -0.7, 0.9])
                .view([3, 2])
                .set_requires_grad(true);
            let mut loss = Loss::new(objective, &settings::read([]).unwrap());
            if is_weighted_and_smoothed {
                loss.smoothing = 0.1;
                loss.set_class_weights(&[3.0, 0.5], 3, 3.0, Device::Cpu)
                    .unwrap();
            }
            let part = |first, rows| {
                let [outputs, targets] =
                    [&outputs, &targets].map(|tensor| tensor.narrow(0, first, rows));
                loss.part(&outputs, &targets, 1.0 / 3.0)
            };
            let total = part(0, 2) + part(2, 1);
            total.backward();
            let found = Tensor::cat(&[total.view([1]), outputs.grad().view([6])], 0);
            let expected = Tensor::from_slice(&expected);
            assert!(found.allclose(&expected, 0.0, 1e-5, false), "{found}");
        }
    }
}
