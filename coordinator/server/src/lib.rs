//! Runs one training job. `coordinator_core` makes the decisions; this crate connects it to the workers, the local
//! processes, the run directory and the observers.

pub mod admin;
pub mod app;
pub mod launcher;
pub mod net;
pub mod observe;
pub mod rpc;
pub mod runtime;

#[cfg(test)]
#[path = "../../tests/fixture/run_directory.rs"]
mod fixture;
