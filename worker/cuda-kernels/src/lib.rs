//! Fused GPU kernels for what surrounds the convolutions of a ResNet: BatchNorm with its shortcut, ReLU and pooling, the
//! input from bytes to the stem, and Adam. The convolutions stay in cuDNN.
//!
//! `kernels.cu` has the kernels, and the other modules check their tensors and launch them. [`Kernels::of`] compiles
//! them, and compares each with plain libtorch before it is used. Results repeat bit for bit.

#![warn(missing_docs)]

pub mod check;

mod adam;
mod images;
mod launch;
mod load;
mod norm;
mod resnet;
mod stem;

pub use adam::AdamParameter;
pub use images::Images;
pub use launch::Kernels;
pub use load::{compile, compile_ahead};
pub use norm::Statistics;
pub use resnet::{Part, Unit};
