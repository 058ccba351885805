//! End-to-end tests on real processes. They form one test binary, because linking takes longer than compiling
//! any one of them.

#![allow(
    clippy::expect_used,
    clippy::panic,
    clippy::unwrap_used,
    reason = "a test fails by panicking"
)]

mod cluster;
mod data;
mod fault_tolerance;
mod gpu;
mod project;
mod results;
mod training;
