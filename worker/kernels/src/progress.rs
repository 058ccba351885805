//! A counter of computed layers, which shows progress during a step that takes minutes.

use tch::Tensor;

use crate::error::{Context, Error};
use crate::ffi;

/// Counts the layer that produced `output`: now, and again when the backward pass reaches it.
///
/// # Errors
/// [`Error::Failed`] if libtorch cannot register the gradient hook.
pub fn count_layer(output: &Tensor) -> Result<(), Error> {
    // SAFETY: the tensor is alive for the call, and the hook holds no reference to it.
    unsafe { ffi::kernels_count_layer(output.as_ptr().cast_mut()) }.context("counting a layer")
}

/// The number of layers that this process has counted.
pub fn layers_computed() -> u64 {
    // SAFETY: the function only reads an atomic counter.
    unsafe { ffi::kernels_layers_computed() }
}
