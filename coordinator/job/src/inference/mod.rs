//! Applies a model to images, in worker processes on this machine. Stages and subcommands share this code.

pub mod candidate;
pub mod images;
pub mod inventory;
pub mod judge;
pub mod latency;
mod onnx;
pub mod samples;
pub mod seen;
pub mod weights;
pub mod workers;
