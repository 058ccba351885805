//! Assembles a run from its components and maps its outcome to an exit code. This is the only module that may
//! import every other.

mod build;
pub mod check;
mod continuation;
pub mod exit;
mod open;
mod reserved;
pub mod run;
mod signals;
pub mod spec;
mod weights;
