//! Helpers for network addresses and wall-clock time, independent of any run.

pub mod bind;
pub mod clock;
pub mod url;
