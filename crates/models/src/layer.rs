//! The kinds of layers. A layer is as coarse as the fused kernel that computes it, and its name is the prefix of its
//! tensors in timm's state dict.
//!
//! Every layer maps a feature map `[channels, height, width]` to another. A sequence of tokens is a feature map with
//! one row, so [`Linear`], [`LayerNorm`] and [`LayerScale`] act on the channels of each position in either case.

use protocol::ImageSize;

use crate::graph::Graph;

#[derive(Debug, Clone, PartialEq)]
pub enum Layer {
    /// A convolution with a bias.
    Conv(Conv),
    ConvBn(ConvBn),
    Linear(Linear),
    LayerNorm(LayerNorm),
    Activation(Activation),
    LayerScale(LayerScale),
    SqueezeExcite(SqueezeExcite),
    Tokens(Tokens),
    Attention(Attention),
    /// A skip connection: the input is added to the output of these layers.
    Residual(Vec<Layer>, Branch),
    ResNetBlock(ResNetBlock),
    /// The stage with this index of an exported model. Its input and output may have any shape after the batch.
    Exported(&'static Graph, usize),
}

impl Layer {
    pub(crate) fn norm(name: String, channels: usize) -> Self {
        Self::LayerNorm(LayerNorm { name, channels })
    }
}

/// The shape of a square 2D convolution, as in `torch.nn.Conv2d`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Conv {
    pub name: String,
    pub input: usize,
    pub output: usize,
    pub kernel: usize,
    pub stride: usize,
    pub padding: usize,
    pub groups: usize,
}

impl Conv {
    /// A convolution whose padding keeps the size of the feature map at stride 1.
    pub fn new(name: String, input: usize, output: usize, kernel: usize, stride: usize) -> Self {
        Self {
            name,
            input,
            output,
            kernel,
            stride,
            padding: kernel / 2,
            groups: 1,
        }
    }

    /// A 1×1 convolution.
    pub fn pointwise(name: String, input: usize, output: usize) -> Self {
        Self::new(name, input, output, 1, 1)
    }

    /// A convolution with one filter for each channel.
    pub fn depthwise(name: String, channels: usize, kernel: usize, stride: usize) -> Self {
        Self {
            groups: channels,
            ..Self::new(name, channels, channels, kernel, stride)
        }
    }

    /// A convolution over non-overlapping patches of `size` pixels a side.
    pub fn patches(name: String, input: usize, output: usize, size: usize) -> Self {
        Self {
            padding: 0,
            ..Self::new(name, input, output, size, size)
        }
    }

    /// The height or width of the output for an input of `size`.
    pub fn output_size(&self, size: usize) -> usize {
        (size + 2 * self.padding).saturating_sub(self.kernel) / self.stride + 1
    }
}

/// A convolution without a bias, followed by BatchNorm and an optional activation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConvBn {
    pub conv: Conv,
    /// The name of the BatchNorm layer.
    pub norm: String,
    pub activation: Option<Activation>,
    /// Whether a 3×3 max pooling with stride 2 and padding 1 follows. It requires ReLU as the activation.
    pub max_pool: bool,
}

impl ConvBn {
    /// The constant that BatchNorm adds to the variance: PyTorch's default.
    pub const EPSILON: f64 = 1e-5;

    pub fn new(conv: Conv, norm: String, activation: Option<Activation>) -> Self {
        Self {
            conv,
            norm,
            activation,
            max_pool: false,
        }
    }
}

/// A fully connected layer with a bias, as `torch.nn.Linear`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Linear {
    pub name: String,
    pub input: usize,
    pub output: usize,
}

impl Linear {
    pub fn new(name: String, input: usize, output: usize) -> Self {
        Self {
            name,
            input,
            output,
        }
    }
}

/// Layer normalization over the channels of each position.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LayerNorm {
    pub name: String,
    pub channels: usize,
}

impl LayerNorm {
    /// The constant that is added to the variance: timm's value for ConvNeXt and ViT.
    pub const EPSILON: f64 = 1e-6;
}

/// The activation functions of `torch.nn` with these names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Activation {
    Relu,
    /// The exact form, with the error function.
    Gelu,
    Silu,
    Sigmoid,
    Hardswish,
    Hardsigmoid,
}

/// Multiplies each channel by a learned factor, the tensor `NAME.gamma`.
#[derive(Debug, Clone, PartialEq)]
pub struct LayerScale {
    pub name: String,
    pub channels: usize,
    /// The initial value of the factors.
    pub initial: f64,
}

/// Squeeze-and-excitation: multiplies the input by `gate(expand(activation(reduce(mean))))`, where `mean` is the
/// average over all positions. Both convolutions are 1×1 and have a bias.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SqueezeExcite {
    pub reduce: Conv,
    pub activation: Activation,
    pub expand: Conv,
    pub gate: Activation,
}

/// Turns a grid of patches into a sequence, row by row, puts the class token first, and adds position embeddings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tokens {
    pub channels: usize,
    /// The rows and columns of patches.
    pub grid: ImageSize,
}

impl Tokens {
    /// The name of the class token, `[1, 1, channels]`.
    pub const CLASS_TOKEN: &str = "cls_token";
    /// The name of the position embeddings, `[1, 1 + patches, channels]`.
    pub const POSITIONS: &str = "pos_embed";
}

/// Multi-head self-attention. The output of `qkv` is laid out as `[3, heads, channels / heads]`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Attention {
    pub qkv: Linear,
    pub heads: usize,
    pub projection: Linear,
}

/// The residual branch of a block, which stochastic depth drops for some samples.
#[derive(Debug, Clone, PartialEq)]
pub struct Branch {
    /// A name that no other branch of the network has, such as `layer1.0` or `blocks.0.attn`.
    pub name: String,
    /// The share of `--drop-path` that applies to it. It rises linearly over the blocks, as in timm.
    pub depth: f64,
}

impl Branch {
    /// The branch of the block with this `index`, in a network whose block `last` has the full rate.
    pub(crate) fn new(name: String, index: usize, last: usize) -> Self {
        let depth = index as f64 / last as f64;
        Self { name, depth }
    }
}

/// A block of a ResNet: `relu(body(x) + shortcut(x))`. Unlike [`Layer::Residual`], it is computed with the sum and
/// the ReLU fused into the last BatchNorm.
#[derive(Debug, Clone, PartialEq)]
pub struct ResNetBlock {
    /// It has the name of the block, such as `layer1.0`.
    pub branch: Branch,
    /// The convolutions before the last one, each with ReLU.
    pub body: Vec<ConvBn>,
    /// The convolution whose output is added to the shortcut. It has no activation of its own.
    pub last: ConvBn,
    /// The projection of the input, or `None` for the identity.
    pub shortcut: Option<ConvBn>,
}
