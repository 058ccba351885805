//! A worker, which is one rank of a run. Its agent talks to the coordinator, and its training thread owns
//! every tensor. The state machines in `worker_control` decide what both do next.

pub mod agent;
pub mod cli;
pub mod commands;
pub mod error;
mod features;
pub mod inference;
pub mod launcher;
pub mod model;
pub mod objective;
pub mod policy;
mod probe;
pub mod trainer;
