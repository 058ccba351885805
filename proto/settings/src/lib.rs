//! The training hyperparameters that the coordinator and the workers share, and the parsing of settings from text.

pub mod augment;
pub mod image_sizes;
mod parse;
pub mod training;

pub use parse::*;
