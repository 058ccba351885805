//! Winograd's algorithm for 3×3 convolutions with stride 1 and padding 1, in float32 on the CPU. It needs a quarter of
//! the multiplications of libtorch's direct convolution, and has a relative error of about 2e-6.

use tch::Tensor;

use crate::error::Error;
use crate::ffi::{self, pointer};

/// Returns whether [`convolve`] supports `input` and is faster than libtorch. The answer depends on the shape of an
/// image, the precision and the instruction set, and never on a measurement, so that runs are repeatable.
pub fn suits(input: &Tensor, outputs: usize) -> bool {
    // SAFETY: the tensor is alive for the call.
    unsafe { ffi::kernels_suits_winograd(pointer(input), outputs as i64) != 0 }
}

/// Convolves `input` `[N, C, H, W]` with `weight` `[K, C, 3, 3]`. The result is channels_last, and differentiable once.
/// Only the weight's gradient depends on the number of threads.
///
/// # Errors
/// [`Error::Failed`] if a tensor has another shape, dtype or device, or the processor lacks AVX2.
pub fn convolve(input: &Tensor, weight: &Tensor) -> Result<Tensor, Error> {
    // SAFETY: the tensors are alive for the call, and `out` is writable. The shim checks them.
    ffi::new_tensor("Winograd's convolution", |out| unsafe {
        ffi::kernels_winograd(pointer(input), pointer(weight), out)
    })
}
