//! The training loss: cross-entropy with optional label smoothing and class weights.

use settings::training::Training;
use tch::{Device, Kind, Reduction, TchError, Tensor};
use worker_data::IGNORE_INDEX;

/// The training criterion, like `torch.nn.CrossEntropyLoss`. Validation uses plain cross-entropy instead.
#[derive(Debug)]
pub struct Loss {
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
    pub fn new(settings: &Training) -> Self {
        Self {
            smoothing: settings.label_smoothing,
            weights: None,
        }
    }

    /// Sets the class weights for a step whose global batch has `samples` samples with a total weight of
    /// `sum`.
    pub fn set_class_weights(
        &mut self,
        per_class: &[f64],
        samples: u32,
        sum: f64,
        device: Device,
    ) -> Result<(), TchError> {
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
    /// `[N]` or, for mixed images, float32 class probabilities `[N, classes]`.
    pub fn part(&self, logits: &Tensor, labels: &Tensor, share: f64) -> Tensor {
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
