//! Layers for training in float32 on the CPU, each of which is one autograd node.
//!
//! Inputs are non-empty `[N, C, H, W]`, and results are channels_last and differentiable once. An image has bitwise the
//! same result in any batch, and no result or gradient depends on the number of threads. Each function returns
//! [`Error::Failed`] if a tensor has another shape, dtype or device, or the processor lacks AVX2.

use tch::Tensor;

use crate::error::Error;
use crate::ffi::{self, nullable, pointer};

/// Returns whether these layers support `input`, and autocast is disabled in this thread.
pub fn suits(input: &Tensor) -> bool {
    // SAFETY: the tensor is alive for the call.
    unsafe { ffi::kernels_suits_training(pointer(input)) != 0 }
}

/// Applies a linear layer to the channels of each position. `weight` is `[K, C]`, or a convolution's `[K, c, h, w]`,
/// whose inputs are then the `C` channels in the order `[h, w, c]`.
pub fn linear(input: &Tensor, weight: &Tensor, bias: Option<&Tensor>) -> Result<Tensor, Error> {
    // SAFETY: the tensors are alive for the call, and `out` is writable. The shim checks them.
    ffi::new_tensor("the linear layer", |out| unsafe {
        ffi::kernels_linear(pointer(input), pointer(weight), nullable(bias), out)
    })
}

/// Applies two [`linear`] layers with GELU between them. Each is given as its weight and its bias.
pub fn mlp(input: &Tensor, first: [&Tensor; 2], second: [&Tensor; 2]) -> Result<Tensor, Error> {
    let parameters = [first[0], first[1], second[0], second[1]].map(pointer);
    // SAFETY: the input and the four parameters are alive for the call, and `out` is writable. The shim checks them.
    ffi::new_tensor("the fused MLP", |out| unsafe {
        ffi::kernels_mlp(pointer(input), parameters.as_ptr(), out)
    })
}

/// Applies a depthwise convolution with `weight` `[C, 1, K, K]` and a padding of `K / 2`. `K` is 3, 5 or 7, and the stride
/// 1 or 2.
pub fn depthwise(
    input: &Tensor,
    weight: &Tensor,
    bias: Option<&Tensor>,
    stride: usize,
) -> Result<Tensor, Error> {
    let (bias, stride) = (nullable(bias), stride as i64);
    // SAFETY: the tensors are alive for the call, and `out` is writable. The shim checks them.
    ffi::new_tensor("the depthwise convolution", |out| unsafe {
        ffi::kernels_depthwise(pointer(input), pointer(weight), bias, stride, out)
    })
}

/// Applies a convolution with `weight` `[K, C, S, S]` as one matrix product for each tap, without the positions at which
/// that tap reads padding. This is faster than libtorch on small maps with many channels.
pub fn by_taps(
    input: &Tensor,
    weight: &Tensor,
    stride: usize,
    padding: usize,
) -> Result<Tensor, Error> {
    let (stride, padding) = (stride as i64, padding as i64);
    // SAFETY: the tensors are alive for the call, and `out` is writable. The shim checks them.
    ffi::new_tensor("the convolution by taps", |out| unsafe {
        ffi::kernels_by_taps(pointer(input), pointer(weight), stride, padding, out)
    })
}

/// Returns `input * factors + residual`. The factors are `[C]` for all images, or `[N, C, 1, 1]`.
pub fn scale(input: &Tensor, factors: &Tensor, residual: Option<&Tensor>) -> Result<Tensor, Error> {
    // SAFETY: the tensors are alive for the call, and `out` is writable. The shim checks them.
    ffi::new_tensor("scaling channels", |out| unsafe {
        ffi::kernels_scale(pointer(input), pointer(factors), nullable(residual), out)
    })
}
