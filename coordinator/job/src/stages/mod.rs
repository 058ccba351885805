//! The work of each stage of a job.

pub(crate) mod comparison;
pub mod ensemble;
pub(crate) mod export;
pub mod paired;
pub(crate) mod teaching;
pub mod test;
pub(crate) mod trials;
