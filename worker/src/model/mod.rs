//! The libtorch interpreter of `models`, and the files that weights come from and go to.
//! It knows nothing of ranks, steps or data. Its only randomness is the seed of the initial weights.

pub mod state;
pub mod weights;

mod init;
mod layers;
mod network;
mod no_grad;
mod norm;
mod parameter;
mod pretrained;
mod random;

pub use kernels::Statistics;
pub use network::{Explained, Network};
pub(crate) use no_grad::no_grad;
pub use parameter::Parameter;
pub use state::LoadError;
