//! Runs the architectures of the `models` crate in libtorch, and reads and writes their weight files. This
//! module is independent of ranks, steps and data. Its only randomness is the seeded weight initialization.

pub mod state;
pub mod weights;

mod fused;
mod init;
mod layers;
mod network;
mod no_grad;
mod norm;
mod parameter;
mod pretrained;
mod random;
mod training;

pub use network::{Explained, Network};
pub(crate) use no_grad::no_grad;
pub use norm::{MOMENTUM, Statistics};
pub use parameter::Parameter;
pub use state::LoadError;
