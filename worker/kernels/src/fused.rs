//! The layers of an inference pass in float32 on the CPU. A convolution adds its bias and a residual, and applies its
//! activation, while the result is still in the cache.
//!
//! Inputs are `[N, C, H, W]`, and results are channels_last. An image has bitwise the same result in any batch and with
//! any number of threads. No function is differentiable. Each returns [`Error::Failed`] if a tensor has another shape,
//! dtype or device, or the processor lacks AVX2.

use tch::Tensor;

use crate::error::Error;
use crate::ffi::{self, pointer};

/// The activation functions of `torch.nn` with these names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names are PyTorch's")]
pub enum Activation {
    Identity,
    Relu,
    Gelu,
    Silu,
    Sigmoid,
    Hardswish,
    Hardsigmoid,
}

/// The geometry of a square convolution, apart from the size of its kernel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Geometry {
    /// The step from one window to the next.
    pub stride: usize,
    /// The zeros on each side of the input.
    pub padding: usize,
    /// Whether each channel has its own filter. The kernel is then 3, 5 or 7, and the stride 1 or 2.
    pub depthwise: bool,
}

/// A convolution whose weights are packed in the order in which the kernels read them.
#[derive(Debug)]
pub struct Convolution {
    packed: Tensor,
    bias: Tensor,
    kernel: i64,
    geometry: Geometry,
    activation: Activation,
}

/// Returns whether these layers support `input`, and neither autocast nor autograd is enabled in this thread.
pub fn suits(input: &Tensor) -> bool {
    // SAFETY: the tensor is alive for the call.
    unsafe { ffi::kernels_suits_inference(pointer(input)) != 0 }
}

/// Returns the number of in-place operations that libtorch has applied to the tensor and its aliases. Packed weights
/// are out of date once it has changed.
pub fn version(tensor: &Tensor) -> i64 {
    // SAFETY: the tensor is alive for the call.
    unsafe { ffi::kernels_version(pointer(tensor)) }
}

impl Convolution {
    /// Packs a copy of `weight`, which has the shape that `torch.nn.Conv2d` gives it.
    pub fn new(
        weight: &Tensor,
        bias: &Tensor,
        geometry: Geometry,
        activation: Activation,
    ) -> Result<Self, Error> {
        let packed = if geometry.depthwise {
            weight.select(1, 0).permute([1, 2, 0]).contiguous()
        } else {
            // SAFETY: the tensor is alive for the call, and `out` is writable. The shim checks it.
            ffi::new_tensor("packing weights", |out| unsafe {
                ffi::kernels_pack(pointer(weight), out)
            })?
        };
        Ok(Self {
            packed,
            bias: bias.copy(),
            kernel: weight.size()[2],
            geometry,
            activation,
        })
    }

    /// Returns `activation(convolution(input) + bias + residual)`. A depthwise convolution takes no residual.
    pub fn forward(&self, input: &Tensor, residual: Option<&Tensor>) -> Result<Tensor, Error> {
        let layer = ffi::PackedConvolution {
            weight: pointer(&self.packed),
            bias: pointer(&self.bias),
            kernel: self.kernel,
            stride: self.geometry.stride as i64,
            padding: self.geometry.padding as i64,
            depthwise: self.geometry.depthwise.into(),
            activation: self.activation as i32,
        };
        let residual = ffi::nullable(residual);
        // SAFETY: all tensors are alive for the call, and `out` is writable. The shim checks them.
        ffi::new_tensor("the fused convolution", |out| unsafe {
            ffi::kernels_convolve(pointer(input), &layer, residual, out)
        })
    }
}

/// Normalizes the channels of each position, as `torch.nn.LayerNorm` does.
pub fn layer_norm(
    input: &Tensor,
    weight: &Tensor,
    bias: &Tensor,
    epsilon: f64,
) -> Result<Tensor, Error> {
    // SAFETY: the tensors are alive for the call, and `out` is writable. The shim checks them.
    ffi::new_tensor("layer normalization", |out| unsafe {
        ffi::kernels_layer_norm(pointer(input), pointer(weight), pointer(bias), epsilon, out)
    })
}

/// Averages each channel over all positions, to `[N, C, 1, 1]`.
pub fn mean(input: &Tensor) -> Result<Tensor, Error> {
    // SAFETY: the tensor is alive for the call, and `out` is writable. The shim checks it.
    ffi::new_tensor("average pooling", |out| unsafe {
        ffi::kernels_mean(pointer(input), out)
    })
}
