//! Compares this crate's operations with libtorch's own, or with their published definitions.

#![allow(
    clippy::unwrap_used,
    reason = "helpers of tests are not recognised as tests"
)]

mod convolution;
mod norm;
mod operations;
mod training;
