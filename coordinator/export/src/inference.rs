//! The parameters of layers in the form that inference needs. The ONNX and HTML interpreters share them.

use models::layer::{ConvBn, Tokens};

use crate::weights::{Tensor, Weights};

/// The weight and bias of a convolution, a linear layer or a normalization layer.
#[derive(Debug)]
pub(crate) struct Parameters {
    pub(crate) weight: Tensor,
    pub(crate) bias: Tensor,
}

impl Parameters {
    /// Reads `NAME.weight` and `NAME.bias`.
    pub(crate) fn read(weights: &Weights, name: &str) -> Self {
        Self {
            weight: weights.tensor(&format!("{name}.weight")),
            bias: weights.tensor(&format!("{name}.bias")),
        }
    }

    /// Folds BatchNorm into the preceding convolution. The result is computed in float64, and is equivalent to
    /// `gamma * (conv(x) - mean) / sqrt(variance + epsilon) + beta`.
    pub(crate) fn folded(weights: &Weights, layer: &ConvBn) -> Self {
        let ConvBn { conv, norm, .. } = layer;
        let mut weight = weights.tensor(&format!("{}.weight", conv.name));
        let of_norm = |part: &str| weights.tensor(&format!("{norm}.{part}"));
        let (gamma, mut bias) = (of_norm("weight"), of_norm("bias"));
        let (mean, variance) = (of_norm("running_mean"), of_norm("running_var"));
        let fan_in = weight.values.len() / conv.output;
        for (channel, filter) in weight.values.chunks_exact_mut(fan_in).enumerate() {
            let at = |tensor: &Tensor| f64::from(tensor.values[channel]);
            let scale = at(&gamma) / (at(&variance) + ConvBn::EPSILON).sqrt();
            for value in filter {
                *value = (f64::from(*value) * scale) as f32;
            }
            bias.values[channel] = (at(&bias) - at(&mean) * scale) as f32;
        }
        Self { weight, bias }
    }

    /// Splits the output channels into `parts` equal chunks, and returns the parameters of chunk `index`.
    pub(crate) fn chunk(&self, index: usize, parts: usize) -> Self {
        let chunk = |tensor: &Tensor| {
            let length = tensor.values.len() / parts;
            let mut shape = tensor.shape.clone();
            shape[0] /= parts;
            let values = tensor.values[index * length..][..length].to_vec();
            Tensor { shape, values }
        };
        Self {
            weight: chunk(&self.weight),
            bias: chunk(&self.bias),
        }
    }
}

/// The position embeddings, with the class token added to the first one. Adding them to a sequence of patches that
/// is padded with one leading zero token computes [`Tokens`].
pub(crate) fn token_embeddings(weights: &Weights) -> Tensor {
    let mut embeddings = weights.tensor(Tokens::POSITIONS);
    let class_token = weights.tensor(Tokens::CLASS_TOKEN);
    for (sum, value) in embeddings.values.iter_mut().zip(class_token.values) {
        *sum += value;
    }
    embeddings
}
