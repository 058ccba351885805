//! The network and the files its weights come from and go to.
//! Knows nothing of ranks, steps or data; the only randomness is the seed of fresh weights.

pub mod resnet;
pub mod state;
pub mod weights;

mod builder;
mod no_grad;
mod norm;
mod parameter;
mod random;

pub use common::resnet::Model;
pub use kernels::Statistics;
pub(crate) use no_grad::no_grad;
pub use parameter::Parameter;
pub(crate) use parameter::group_of;
pub use resnet::{Explained, Head, ResNet, is_counter, is_statistic};
pub use state::{LoadError, Mismatch};
