//! Operations of a training step that tch lacks or has slower, on [`tch`] tensors: batch
//! normalisation fused with what follows it (CPU), the fused optimizers, gradients set to zero in place,
//! autocast on the CPU, and memory that the process keeps. Beside them, JPEGs to pixels
//! ([`jpeg`]), and images to other sizes ([`resize`]).
//!
//! Three layers: `csrc/` holds a C interface that no C++ exception leaves; `ffi` declares it; the
//! other modules offer safe functions. It knows no model, no rank and no data, and holds no state
//! between calls but libtorch's own and a count of layers.

#![warn(missing_docs)]

pub mod jpeg;
pub mod resize;

mod autocast;
mod error;
mod ffi;
mod memory;
mod norm;
mod optimizer;
mod progress;
mod ranks;

pub use autocast::autocast_bf16;
pub use error::Error;
pub use memory::keep_freed_memory;
pub use norm::{BatchNorm, Statistics, batch_norm_instruction_set};
pub use optimizer::{
    AdamOptions, SgdOptions, adam_step, clear_grads, clip_grads, grad_norm, lerp, move_grads,
    sgd_step, zero_grads,
};
pub use progress::{count_layer, layers_computed};
pub use ranks::{Ranks, SumOverRanks};
