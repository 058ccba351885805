//! The subcommands that apply a model to images.

mod cli;
mod extract;
pub mod latency;
mod model;
mod pass;
pub mod predict;
mod relations;
pub mod review;
pub mod survey;
pub mod teach;
