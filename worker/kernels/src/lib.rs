//! Operations on [`tch`] tensors that tch lacks or runs more slowly: fused optimizers, in-place gradient operations,
//! and for the CPU fused BatchNorm, [`winograd`] convolutions, [`fused`] inference layers, [`training`] layers, autocast
//! and allocator tuning. The crate also calls ATen's [`operators`] by name, decodes JPEGs ([`jpeg`]) and resizes images
//! ([`resize`]).
//!
//! The CPU kernels are in `compute`, on slices and over the vectors of `simd`. `tensors` checks tensors and lends their
//! memory, and `node` connects the kernels to autograd. `csrc/` is a C interface to the parts of libtorch that tch lacks,
//! which lets no C++ exception escape, and `ffi` declares it. The crate is independent of models, process groups and data
//! sets. Its only state between calls is libtorch's own and a counter of layers.

#![warn(missing_docs)]

pub mod fused;
pub mod jpeg;
pub mod node;
pub mod operators;
pub mod resize;
pub mod training;
pub mod winograd;

mod autocast;
mod compute;
mod convolution;
mod error;
mod ffi;
mod memory;
mod norm;
mod optimizer;
mod progress;
mod ranks;
mod simd;
mod tensors;
mod threads;

pub use autocast::{autocast_bf16, autocast_fp16, autocast_kind, without_autocast};
pub use error::Error;
pub use memory::keep_freed_memory;
pub use norm::{BatchNorm, Statistics};
pub use optimizer::{
    AdamOptions, RecycledGrads, SgdOptions, adam_step, clear_grads, clip_grads, grad_norm, lerp,
    move_grads, sgd_step, unscale_grads, zero_grads,
};
pub use progress::{count_layer, layers_computed};
pub use ranks::{Ranks, SumOverRanks};
pub use simd::instruction_set;
