//! The driver of all fault tests. A [`Cluster`] runs a coordinator and its workers on [`Machines`], injects each
//! [`Fault`] into a [`Target`], restarts processes as a supervisor would, and judges how they have ended.

mod cluster;
mod flapping;
mod inject;
mod injection;
pub mod interrupt;
mod kind;
mod machines;
mod recovery;
mod verdict;

pub(crate) use cluster::BREAKS_GROUPS;
pub use cluster::Cluster;
pub use injection::{Injection, Outcome};
pub use kind::{Fault, Target};
pub use machines::Machines;
pub use recovery::{PATIENCE, Recovery, Stopwatch, kill_and_recover, steps_lost};
