//! Integration tests that run several ranks as threads, each with its own store connection. A rank that must
//! be killed runs as a separate process.

#![allow(
    clippy::unwrap_used,
    reason = "helpers of tests are not recognised as tests"
)]

mod ranks;

mod collectives;
mod failure;
mod impostor;
mod nccl;
mod reducer;
mod rendezvous;
