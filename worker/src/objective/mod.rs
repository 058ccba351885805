//! What training does differently for each [`Objective`](protocol::Objective): the loss, and the scale of the targets
//! and of the head. The crate `scoring` has the metrics.

mod elementwise;
mod loss;
mod supervision;

pub(crate) use elementwise::{Elementwise, class_weights};
pub use loss::Loss;
pub(crate) use supervision::{Subset, Supervision, activation_maps};
