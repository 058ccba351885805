//! A count of computed layers, by which a step that takes minutes shows that it makes progress.

use tch::Tensor;

use crate::error::{Error, of};
use crate::ffi;

/// Counts the layer that produced `output`: now, and again when the backward pass reaches it.
///
/// # Errors
/// [`Error::Failed`] when libtorch refuses the gradient hook.
pub fn count_layer(output: &Tensor) -> Result<(), Error> {
    // SAFETY: the tensor is alive for the call, and the hook holds no reference to it.
    unsafe { ffi::kernels_count_layer(output.as_ptr().cast_mut()) }
        .check()
        .map_err(of("counting a layer"))
}

/// The number of layers that this process has counted.
pub fn layers_computed() -> u64 {
    // SAFETY: it reads an atomic number.
    unsafe { ffi::kernels_layers_computed() }
}
