//! Fuses layers into the operations of an inference pass. BatchNorm and layer scales are folded into the weights before
//! them, and activations and skip connections become part of the convolution before them.

use kernels::fused::{self, Convolution, Geometry};
use kernels::{Error, training};
use models::Layer;
use models::layer::{Activation, Conv, ConvBn, LayerNorm, Linear};
use tch::Tensor;

use crate::model::norm::{Statistics, Then, batch_norm};
use crate::model::pass::Forward;

#[derive(Debug)]
pub(in crate::model) enum Operation {
    Convolution(Convolution),
    /// `last(body(x))`, to which `last` adds `shortcut(x)` before its activation.
    Residual {
        body: Vec<Operation>,
        last: Convolution,
        shortcut: Option<Convolution>,
    },
    /// The BatchNorm, ReLU and max pooling of this layer, which have a fused kernel of their own.
    NormMaxPool(ConvBn),
    LayerNorm(LayerNorm),
    /// Multiplies the input by the result of the two convolutions on its mean.
    SqueezeExcite([Convolution; 2]),
    /// Attention with this many heads, on the concatenated queries, keys and values.
    Attention(usize),
    /// A layer that libtorch computes.
    Unfused(Layer),
}

/// A convolution into which further layers may be folded.
struct Draft {
    weight: Tensor,
    bias: Tensor,
    geometry: Geometry,
    activation: Option<Activation>,
}

/// Returns operations that compute `layers` with the current values of their tensors.
pub(super) fn fuse(layers: &[Layer], pass: Forward<'_>) -> Result<Vec<Operation>, Error> {
    let mut fusion = Fusion::new(layers, pass)?;
    fusion.close()?;
    Ok(fusion.done)
}

/// The operations so far, followed by a convolution that is still open.
struct Fusion<'a> {
    pass: Forward<'a>,
    done: Vec<Operation>,
    open: Option<Draft>,
}

impl<'a> Fusion<'a> {
    fn new(layers: &[Layer], pass: Forward<'a>) -> Result<Self, Error> {
        let mut fusion = Self {
            pass,
            done: Vec::new(),
            open: None,
        };
        layers.iter().try_for_each(|layer| fusion.add(layer))?;
        Ok(fusion)
    }

    fn add(&mut self, layer: &Layer) -> Result<(), Error> {
        let pass = self.pass;
        let linear = self.open.as_mut().filter(|open| open.activation.is_none());
        match (layer, linear) {
            (Layer::Activation(activation), Some(open)) => open.activation = Some(*activation),
            (Layer::LayerScale(scale), Some(open)) => open.scale(pass.get(&scale.name, "gamma")),
            (Layer::Conv(conv), _) if has_kernel(conv) => self.begin(Draft::biased(conv, pass))?,
            (Layer::ConvBn(layer), _) if layer.max_pool && has_kernel(&layer.conv) => {
                self.begin(Draft::new(&layer.conv, pass))?;
                self.push(Operation::NormMaxPool(layer.clone()))?;
            }
            (Layer::ConvBn(layer), _) if has_kernel(&layer.conv) => {
                self.begin(Draft::folded(layer, pass))?
            }
            (Layer::Linear(linear), _) => self.begin(Draft::linear(linear, pass))?,
            (Layer::LayerNorm(norm), _) => self.push(Operation::LayerNorm(norm.clone()))?,
            (Layer::SqueezeExcite(gate), _) => {
                let reduce = Draft::biased(&gate.reduce, pass).pack_with(gate.activation)?;
                let expand = Draft::biased(&gate.expand, pass).pack_with(gate.gate)?;
                self.push(Operation::SqueezeExcite([reduce, expand]))?;
            }
            (Layer::Attention(attention), _) => {
                self.begin(Draft::linear(&attention.qkv, pass))?;
                self.push(Operation::Attention(attention.heads))?;
                self.begin(Draft::linear(&attention.projection, pass))?;
            }
            (Layer::Residual(body, _), _) => {
                let body = Self::new(body, pass)?;
                let can_add = |last: &Draft| last.activation.is_none() && !last.geometry.depthwise;
                self.push(match body.open.filter(can_add) {
                    Some(last) => Operation::Residual {
                        body: body.done,
                        last: last.pack()?,
                        shortcut: None,
                    },
                    None => Operation::Unfused(layer.clone()),
                })?;
            }
            (Layer::ResNetBlock(block), _) => {
                let body = Vec::from_iter(block.body.iter().cloned().map(Layer::ConvBn));
                let pack = |layer| Draft::folded(layer, pass).pack();
                self.push(Operation::Residual {
                    body: fuse(&body, pass)?,
                    last: Draft::folded(&block.last, pass).pack_with(Activation::Relu)?,
                    shortcut: block.shortcut.as_ref().map(pack).transpose()?,
                })?;
            }
            _ => self.push(Operation::Unfused(layer.clone()))?,
        }
        Ok(())
    }

    fn begin(&mut self, draft: Draft) -> Result<(), Error> {
        self.close()?;
        self.open = Some(draft);
        Ok(())
    }

    fn push(&mut self, operation: Operation) -> Result<(), Error> {
        self.close()?;
        self.done.push(operation);
        Ok(())
    }

    fn close(&mut self) -> Result<(), Error> {
        let packed = self.open.take().map(Draft::pack).transpose()?;
        self.done.extend(packed.map(Operation::Convolution));
        Ok(())
    }
}

/// Returns whether [`Convolution`] supports the shape of `conv`.
fn has_kernel(conv: &Conv) -> bool {
    let depthwise = [conv.input, conv.output] == [conv.groups; 2];
    conv.groups == 1 || depthwise && [3, 5, 7].contains(&conv.kernel) && conv.stride <= 2
}

impl Draft {
    fn new(conv: &Conv, pass: Forward<'_>) -> Self {
        let weight = pass.get(&conv.name, "weight").shallow_clone();
        Self {
            bias: Tensor::zeros(conv.output as i64, (weight.kind(), weight.device())),
            weight,
            geometry: Geometry {
                stride: conv.stride,
                padding: conv.padding,
                depthwise: conv.groups > 1,
            },
            activation: None,
        }
    }

    fn biased(conv: &Conv, pass: Forward<'_>) -> Self {
        Self {
            bias: pass.get(&conv.name, "bias").shallow_clone(),
            ..Self::new(conv, pass)
        }
    }

    /// A fully connected layer is a 1×1 convolution.
    fn linear(linear: &Linear, pass: Forward<'_>) -> Self {
        let conv = Conv::pointwise(linear.name.clone(), linear.input, linear.output);
        let mut draft = Self::biased(&conv, pass);
        draft.weight = draft.weight.unsqueeze(2).unsqueeze(3);
        draft
    }

    /// Folds BatchNorm, with its running statistics, into the convolution.
    fn folded(layer: &ConvBn, pass: Forward<'_>) -> Self {
        let (mut draft, norm) = (Self::new(&layer.conv, pass), pass.norm(layer));
        draft.bias -= norm.running_mean;
        draft.scale(&(norm.weight / (norm.running_var + ConvBn::EPSILON).sqrt()));
        draft.bias = &draft.bias + norm.bias;
        draft.activation = layer.activation;
        draft
    }

    /// Multiplies each output channel by its factor.
    fn scale(&mut self, factors: &Tensor) {
        self.weight = &self.weight * factors.view([-1, 1, 1, 1]);
        self.bias = &self.bias * factors;
    }

    fn pack_with(mut self, activation: Activation) -> Result<Convolution, Error> {
        self.activation = Some(activation);
        self.pack()
    }

    fn pack(self) -> Result<Convolution, Error> {
        let activation = match self.activation {
            None => fused::Activation::Identity,
            Some(Activation::Relu) => fused::Activation::Relu,
            Some(Activation::Gelu) => fused::Activation::Gelu,
            Some(Activation::Silu) => fused::Activation::Silu,
            Some(Activation::Sigmoid) => fused::Activation::Sigmoid,
            Some(Activation::Hardswish) => fused::Activation::Hardswish,
            Some(Activation::Hardsigmoid) => fused::Activation::Hardsigmoid,
        };
        Convolution::new(&self.weight, &self.bias, self.geometry, activation)
    }
}

impl Operation {
    pub(super) fn run(&self, x: &Tensor, pass: Forward<'_>) -> Result<Tensor, Error> {
        match self {
            Self::Convolution(convolution) => convolution.forward(x, None),
            Self::Residual {
                body,
                last,
                shortcut,
            } => {
                let inner =
                    (body.iter()).try_fold(x.shallow_clone(), |x, next| next.run(&x, pass))?;
                let projected = shortcut
                    .as_ref()
                    .map(|layer| layer.forward(x, None))
                    .transpose()?;
                last.forward(&inner, Some(projected.as_ref().unwrap_or(x)))
            }
            Self::NormMaxPool(layer) => batch_norm(
                pass.kernels,
                pass.norm(layer),
                x,
                Then::ReluMaxPool,
                Statistics::Running,
            ),
            Self::LayerNorm(norm) => {
                let [weight, bias] = ["weight", "bias"].map(|part| pass.get(&norm.name, part));
                training::layer_norm(x, weight, bias, LayerNorm::EPSILON)
            }
            Self::SqueezeExcite([reduce, expand]) => {
                let reduced = reduce.forward(&training::mean(x)?, None)?;
                training::scale(x, &expand.forward(&reduced, None)?, None)
            }
            Self::Attention(heads) => training::attention(x, *heads),
            // libtorch selects kernels by batch size, so it gets one image at a time.
            Self::Unfused(layer) => each_image(x, |x| pass.layers(std::slice::from_ref(layer), x)),
        }
    }
}

fn each_image(
    x: &Tensor,
    function: impl Fn(&Tensor) -> Result<Tensor, Error>,
) -> Result<Tensor, Error> {
    let outputs: Result<_, _> = x.split(1, 0).iter().map(function).collect();
    outputs.map(super::joined)
}
