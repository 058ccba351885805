//! Hands the CPU's training kernels the layers that they support. libtorch computes all others.

use kernels::{Error, training};
use models::Layer;
use models::layer::{Activation, Attention, Conv, LayerNorm, SqueezeExcite};
use tch::Tensor;

use super::layers::activate;
use super::pass::Forward;

impl<'a> Forward<'a> {
    /// Applies the first of `layers`, or the first few, if a kernel supports them. Returns their output and the layers
    /// that remain.
    pub(super) fn fused_layers<'l>(
        self,
        layers: &'l [Layer],
        x: &Tensor,
    ) -> Result<Option<(Tensor, &'l [Layer])>, Error> {
        if !self.kernels.train_on_cpu(x) {
            return Ok(None);
        }
        Ok(match layers {
            [
                Layer::Linear(first),
                Layer::Activation(Activation::Gelu),
                Layer::Linear(second),
                rest @ ..,
            ] => {
                let [first, second] = [first, second].map(|layer| self.parameters(&layer.name));
                Some((training::mlp(x, first, second)?, rest))
            }
            [layer, rest @ ..] => self.fused_layer(layer, x)?.map(|output| (output, rest)),
            [] => None,
        })
    }

    fn fused_layer(self, layer: &Layer, x: &Tensor) -> Result<Option<Tensor>, Error> {
        match layer {
            Layer::Conv(conv) => {
                let [weight, bias] = self.parameters(&conv.name);
                self.fused_conv(conv, weight, Some(bias), x)
            }
            Layer::LayerNorm(norm) => {
                let [weight, bias] = self.parameters(&norm.name);
                training::layer_norm(x, weight, bias, LayerNorm::EPSILON).map(Some)
            }
            Layer::SqueezeExcite(gate) => self.fused_squeeze_excite(gate, x).map(Some),
            Layer::Attention(attention) => self.fused_attention(attention, x).map(Some),
            Layer::Residual(body, branch) => {
                let [body @ .., Layer::LayerScale(scale)] = &body[..] else {
                    return Ok(None);
                };
                let gamma = self.get(&scale.name, "gamma");
                let masked = self.mask(branch).map(|mask| mask * gamma.view([-1, 1, 1]));
                let factors = masked.as_ref().unwrap_or(gamma);
                training::scale(&self.layers(body, x)?, factors, Some(x)).map(Some)
            }
            _ => Ok(None),
        }
    }

    /// Applies a convolution that has one group or is depthwise. Returns `None` for any other.
    pub(super) fn fused_conv(
        self,
        conv: &Conv,
        weight: &Tensor,
        bias: Option<&Tensor>,
        x: &Tensor,
    ) -> Result<Option<Tensor>, Error> {
        if !self.kernels.train_on_cpu(x) {
            return Ok(None);
        }
        let is_depthwise = [conv.input, conv.output] == [conv.groups; 2];
        match (conv.kernel, conv.stride, conv.padding) {
            (3, 1 | 2, 1) | (5, 1 | 2, 2) | (7, 1 | 2, 3) if is_depthwise => {
                training::depthwise(x, weight, bias, conv.stride).map(Some)
            }
            (_, stride, padding) if conv.groups == 1 && fills_vectors(conv, x) => {
                training::convolve(x, weight, bias, stride, padding).map(Some)
            }
            _ => Ok(None),
        }
    }

    fn fused_squeeze_excite(self, layer: &SqueezeExcite, x: &Tensor) -> Result<Tensor, Error> {
        let reduced = self.fused_linear(&layer.reduce.name, &training::mean(x)?)?;
        let reduced = activate(layer.activation, &reduced);
        let expanded = self.fused_linear(&layer.expand.name, &reduced)?;
        training::scale(x, &activate(layer.gate, &expanded), None)
    }

    fn fused_attention(self, layer: &Attention, x: &Tensor) -> Result<Tensor, Error> {
        let qkv = self.fused_linear(&layer.qkv.name, x)?;
        let heads = training::attention(&qkv, layer.heads)?;
        self.fused_linear(&layer.projection.name, &heads)
    }

    fn fused_linear(self, name: &str, x: &Tensor) -> Result<Tensor, Error> {
        let [weight, bias] = self.parameters(name);
        training::linear(x, weight, Some(bias))
    }

    fn parameters(self, name: &str) -> [&'a Tensor; 2] {
        ["weight", "bias"].map(|part| self.get(name, part))
    }
}

/// Returns whether the channels that a convolution computes fill a vector. libtorch is faster for fewer, as in the spatial
/// attention of CBAM. The channels of an image need no gradient.
fn fills_vectors(conv: &Conv, x: &Tensor) -> bool {
    const LANES: usize = 8;
    conv.kernel == 1 || conv.output >= LANES && (conv.input >= LANES || !x.requires_grad())
}
