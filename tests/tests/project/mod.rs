//! Tests of the repository itself: its architecture, its manual, and compatibility with its releases.

pub(crate) mod architecture;
mod docs;
mod quick_start;
mod released;
