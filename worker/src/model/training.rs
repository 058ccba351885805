//! Selects the training kernels of `--convolution fused` for the layers that they support. libtorch computes all others.

use kernels::{Error, training};
use models::Layer;
use models::layer::{Activation, Attention, Conv, SqueezeExcite};
use settings::training::Convolution;
use tch::{Kind, Tensor};

use super::layers::{activate, attend, per_position};
use super::pass::Forward;

impl<'a> Forward<'a> {
    /// Returns whether the training kernels are selected and support `x`.
    pub(super) fn fuses(self, x: &Tensor) -> bool {
        self.convolution == Convolution::Fused && training::suits(x)
    }

    /// Applies the first of `layers`, or the first few, if a kernel supports them. Returns their output and the layers
    /// that remain.
    pub(super) fn fused_layers<'l>(
        self,
        layers: &'l [Layer],
        x: &Tensor,
    ) -> Result<Option<(Tensor, &'l [Layer])>, Error> {
        if !self.fuses(x) {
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

    /// Applies a depthwise convolution, one whose windows tile the input, or one with a small output. Returns `None` for
    /// any other.
    pub(super) fn fused_conv(
        self,
        conv: &Conv,
        weight: &Tensor,
        bias: Option<&Tensor>,
        x: &Tensor,
    ) -> Result<Option<Tensor>, Error> {
        if !self.fuses(x) {
            return Ok(None);
        }
        let is_depthwise = [conv.input, conv.output] == [conv.groups; 2];
        let fits = x.size()[2..].iter().all(|side| *side >= conv.kernel as i64);
        match (conv.kernel, conv.stride, conv.padding) {
            (3, 1 | 2, 1) | (5, 1 | 2, 2) | (7, 1 | 2, 3) if is_depthwise => {
                training::depthwise(x, weight, bias, conv.stride).map(Some)
            }
            (kernel, stride, 0) if kernel == stride && conv.groups == 1 && fits => {
                training::linear(&patches(x, kernel as i64), weight, bias).map(Some)
            }
            (3, 1 | 2, 1) | (1, 2, 0) if bias.is_none() && suits_taps(conv, x) => {
                training::by_taps(x, weight, conv.stride, conv.padding).map(Some)
            }
            _ => Ok(None),
        }
    }

    fn fused_squeeze_excite(self, layer: &SqueezeExcite, x: &Tensor) -> Result<Tensor, Error> {
        // The gradient of a sum is a view, whereas that of a mean is a tensor as large as `x`.
        let positions = x.size()[2] * x.size()[3];
        let mean = x.sum_dim_intlist([2, 3].as_slice(), true, Kind::Float) / positions as f64;
        let reduced = activate(
            layer.activation,
            &self.fused_linear(&layer.reduce.name, &mean)?,
        );
        let expanded = self.fused_linear(&layer.expand.name, &reduced)?;
        training::scale(x, &activate(layer.gate, &expanded), None)
    }

    fn fused_attention(self, layer: &Attention, x: &Tensor) -> Result<Tensor, Error> {
        let qkv = self.fused_linear(&layer.qkv.name, x)?;
        let heads = per_position(&qkv, |qkv| attend(qkv, layer.heads));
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

/// Returns whether [`training::by_taps`] is faster than libtorch. With fewer channels or larger maps, copying the
/// positions of each tap costs more than it saves.
fn suits_taps(conv: &Conv, x: &Tensor) -> bool {
    let area: i64 = x.size()[2..].iter().product();
    conv.groups == 1 && conv.input.min(conv.output) >= 64 && area <= (4 * conv.stride as i64).pow(2)
}

/// Moves each patch of `size` pixels a side into the channels of one position, in the order `[height, width, channel]`.
/// Rows and columns that fill no patch are dropped, as in a convolution.
fn patches(x: &Tensor, size: i64) -> Tensor {
    if size == 1 {
        return x.shallow_clone();
    }
    per_position(x, |x| {
        let shape = x.size();
        let (batch, down, across) = (shape[0], shape[1] / size, shape[2] / size);
        let covered = match shape[1] % size + shape[2] % size {
            0 => x.shallow_clone(),
            _ => x.narrow(1, 0, down * size).narrow(2, 0, across * size),
        };
        let rows = covered.reshape([batch, down, size, across, -1]);
        rows.transpose(2, 3).reshape([batch, down, across, -1])
    })
}
