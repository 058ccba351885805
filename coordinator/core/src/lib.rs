//! The run as a pure state machine: `Run::step(now, Event) -> Vec<Action>`.
//!
//! It owns the membership, the data split, the shards, the learning rate schedule and early stopping. It
//! performs no I/O, reads no clock (`now` is an argument), spawns nothing and holds no lock.
//!
//! A [`study::Study`] is a second state machine, which places several runs on one pool of workers.
//! A [`plan::Plan`] decides which stage of a job comes next.

pub mod event;
pub mod run;
pub mod words;

pub mod balance;
pub mod budget;
pub mod calibration;
pub mod class_weights;
pub mod connected;
pub mod correspondence;
pub mod demands;
pub mod early_stopping;
pub mod known;
pub mod plan;
pub mod scaling;
pub mod schedule;
pub mod search;
pub mod shard;
pub mod split;
pub mod study;
pub mod threads;
pub mod transport;

#[cfg(test)]
mod fixtures;

pub use event::{Action, Command, Event, Fact, Outcome, RunError, WorkerId};
pub use protocol::warning;
pub use run::{Run, RunSpec};
