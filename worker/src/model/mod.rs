//! Runs the architectures of the `models` crate in libtorch, and reads and writes their weight files. This
//! module is independent of ranks, steps and data. Its randomness comes only from the seeds that it is given.

pub mod state;
pub mod weights;

mod drop_path;
mod exported;
mod fused;
mod gpu;
mod init;
mod layers;
mod multilayer;
mod network;
mod no_grad;
mod norm;
mod parameter;
mod pass;
mod pretrained;
mod random;
mod training;

pub use exported::sample_keys;
pub use network::{Explained, Network};
pub(crate) use no_grad::no_grad;
pub use norm::{MOMENTUM, Statistics};
pub use parameter::Parameter;
pub use state::LoadError;
