//! The forward pass of each kind of layer.
//!
//! All activations are `[B, C, H, W]`, and channels_last if the input is. A sequence of tokens is `[B, C, 1, T]`, which
//! in that format has the memory layout of `[B, T, C]`.

use kernels::{BatchNorm, Error, winograd};
use models::Layer;
use models::layer::{
    Activation, Attention, Conv, ConvBn, LayerNorm, Linear, ResNetBlock, SqueezeExcite, Tokens,
};
use tch::Tensor;

use super::exported;
use super::norm::{MOMENTUM, Then, batch_norm};
use super::pass::Forward;

impl<'a> Forward<'a> {
    pub(super) fn layers(self, layers: &[Layer], input: &Tensor) -> Result<Tensor, Error> {
        let (mut x, mut rest) = (input.shallow_clone(), layers);
        while let [layer, others @ ..] = rest {
            (x, rest) = match self.fused_layers(rest, &x)? {
                Some(done) => done,
                None => (self.layer(layer, &x)?, others),
            };
            // A GPU only queues the work, so a layer counts as progress only on a CPU.
            if self.kernels.are_synchronous() {
                kernels::count_layer(&x)?;
            }
        }
        Ok(x)
    }

    fn layer(self, layer: &Layer, x: &Tensor) -> Result<Tensor, Error> {
        Ok(match layer {
            Layer::Conv(conv) => self.conv_with_bias(conv, x),
            Layer::ConvBn(conv) => self.conv_bn(conv, x)?,
            Layer::Linear(linear) => per_position(x, |x| self.linear(linear, x)),
            Layer::LayerNorm(norm) => per_position(x, |x| self.layer_norm(norm, x)),
            Layer::Activation(activation) => activate(*activation, x),
            Layer::LayerScale(scale) => per_position(x, |x| x * self.get(&scale.name, "gamma")),
            Layer::SqueezeExcite(gate) => self.squeeze_excite(gate, x),
            Layer::Tokens(_) => per_position(x, |x| self.tokens(x)),
            Layer::Attention(attention) => per_position(x, |x| self.attention(attention, x)),
            Layer::Residual(body, branch) => match self.mask(branch) {
                Some(mask) => add_masked(x, &self.layers(body, x)?, mask),
                None => self.layers(body, x)? + x,
            },
            Layer::ResNetBlock(block) => self.resnet_block(block, x)?,
            Layer::Exported(graph, stage) => exported::stage(self, graph, *stage, x)?,
        })
    }

    pub(super) fn get(self, layer: &str, part: &str) -> &'a Tensor {
        &self.tensors[&format!("{layer}.{part}")]
    }

    fn conv(self, conv: &Conv, bias: Option<&Tensor>, x: &Tensor) -> Tensor {
        let [stride, padding] = [conv.stride, conv.padding].map(|size| [size as i64; 2]);
        let weight = self.get(&conv.name, "weight");
        x.conv2d(weight, bias, stride, padding, [1, 1], conv.groups as i64)
    }

    pub(super) fn uses_winograd(self, conv: &Conv, x: &Tensor) -> bool {
        let shape = [conv.kernel, conv.stride, conv.padding, conv.groups];
        shape == [3, 1, 1, 1] && self.kernels.train_on_cpu(x) && winograd::is_faster(x, conv.output)
    }

    fn conv_without_bias(self, conv: &Conv, x: &Tensor) -> Result<Tensor, Error> {
        let weight = self.get(&conv.name, "weight");
        if self.uses_winograd(conv, x) {
            return winograd::convolve(x, weight);
        }
        let fused = self.fused_conv(conv, weight, None, x)?;
        Ok(fused.unwrap_or_else(|| self.conv(conv, None, x)))
    }

    fn conv_with_bias(self, conv: &Conv, x: &Tensor) -> Tensor {
        self.conv(conv, Some(self.get(&conv.name, "bias")), x)
    }

    pub(super) fn norm(self, ConvBn { norm, .. }: &ConvBn) -> BatchNorm<'a> {
        BatchNorm {
            weight: self.get(norm, "weight"),
            bias: self.get(norm, "bias"),
            running_mean: self.get(norm, "running_mean"),
            running_var: self.get(norm, "running_var"),
            momentum: MOMENTUM,
            epsilon: ConvBn::EPSILON,
        }
    }

    fn conv_bn(self, layer: &ConvBn, x: &Tensor) -> Result<Tensor, Error> {
        let (x, norm) = (self.conv_without_bias(&layer.conv, x)?, self.norm(layer));
        let forward = |then| batch_norm(self.kernels, norm, &x, then, self.statistics);
        match layer.activation {
            _ if layer.max_pool => forward(Then::ReluMaxPool),
            None => forward(Then::Nothing),
            Some(Activation::Relu) => forward(Then::Relu),
            Some(Activation::Silu) => forward(Then::Silu),
            Some(Activation::Hardswish) => forward(Then::Hardswish),
            Some(other) => Ok(activate(other, &forward(Then::Nothing)?)),
        }
    }

    /// The order of the last convolution, the shortcut and the last BatchNorm decides the order in which gradients are
    /// summed, and so their last bits.
    fn resnet_block(self, block: &ResNetBlock, x: &Tensor) -> Result<Tensor, Error> {
        let mut out = x.shallow_clone();
        for conv in &block.body {
            out = self.conv_bn(conv, &out)?;
        }
        out = self.conv_without_bias(&block.last.conv, &out)?;
        let shortcut = match &block.shortcut {
            None => x.shallow_clone(),
            Some(conv) => self.conv_bn(conv, x)?,
        };
        let norm = self.norm(&block.last);
        let forward = |then| batch_norm(self.kernels, norm, &out, then, self.statistics);
        match self.mask(&block.branch) {
            Some(mask) => Ok(add_masked(&shortcut, &forward(Then::Nothing)?, mask).relu_()),
            None => forward(Then::AddRelu(&shortcut)),
        }
    }

    fn squeeze_excite(self, layer: &SqueezeExcite, x: &Tensor) -> Tensor {
        let reduced = self.conv_with_bias(&layer.reduce, &x.adaptive_avg_pool2d([1, 1]));
        let expanded = self.conv_with_bias(&layer.expand, &activate(layer.activation, &reduced));
        x * activate(layer.gate, &expanded)
    }

    fn linear(self, Linear { name, .. }: &Linear, x: &Tensor) -> Tensor {
        x.linear(self.get(name, "weight"), Some(self.get(name, "bias")))
    }

    fn layer_norm(self, LayerNorm { name, channels }: &LayerNorm, x: &Tensor) -> Tensor {
        let [weight, bias] = ["weight", "bias"].map(|part| Some(self.get(name, part)));
        x.layer_norm([*channels as i64], weight, bias, LayerNorm::EPSILON, true)
    }

    /// Prepends the class token and adds position embeddings, mapping `[B, H, W, C]` to `[B, 1, 1 + H·W, C]`.
    fn tokens(self, patches: &Tensor) -> Tensor {
        let class = self.tensors[Tokens::CLASS_TOKEN].expand([patches.size()[0], -1, -1], false);
        let tokens = Tensor::cat(&[class, patches.flatten(1, 2)], 1);
        (tokens + &self.tensors[Tokens::POSITIONS]).unsqueeze(1)
    }

    /// Applies multi-head self-attention to tokens `[B, 1, T, C]`.
    fn attention(self, layer: &Attention, x: &Tensor) -> Tensor {
        let heads = attend(&self.linear(&layer.qkv, x), layer.heads);
        self.linear(&layer.projection, &heads)
    }
}

/// Returns `shortcut + branch * mask`. Under autocast, the float32 mask does not widen the result.
fn add_masked(shortcut: &Tensor, branch: &Tensor, mask: &Tensor) -> Tensor {
    shortcut.addcmul(branch, &mask.to_kind(branch.kind()))
}

/// Maps queries, keys and values `[B, 1, T, 3·C]` to the concatenated outputs of all heads, `[B, 1, T, C]`.
fn attend(qkv: &Tensor, heads: usize) -> Tensor {
    let (size, none) = (qkv.size(), None::<Tensor>);
    let qkv = qkv.reshape([size[0], size[2], 3, heads as i64, -1]);
    let qkv = qkv.permute([2, 0, 3, 1, 4]).unbind(0);
    let heads = Tensor::scaled_dot_product_attention(
        &qkv[0], &qkv[1], &qkv[2], none, 0.0, false, None, false,
    );
    heads
        .transpose(1, 2)
        .reshape([size[0], 1, size[2], size[3] / 3])
}

/// Applies a function of `[B, H, W, C]` to `[B, C, H, W]`. For channels_last input, neither permutation copies.
fn per_position(x: &Tensor, function: impl FnOnce(&Tensor) -> Tensor) -> Tensor {
    function(&x.permute([0, 2, 3, 1])).permute([0, 3, 1, 2])
}

pub(super) fn activate(activation: Activation, x: &Tensor) -> Tensor {
    match activation {
        Activation::Relu => x.relu(),
        Activation::Gelu => x.gelu("none"),
        Activation::Silu => x.silu(),
        Activation::Sigmoid => x.sigmoid(),
        Activation::Hardswish => x.hardswish(),
        Activation::Hardsigmoid => x.hardsigmoid(),
    }
}
