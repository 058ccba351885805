//! Finds, reads and changes the runs that are stored on disk or in a bucket.

pub mod find;
pub mod identity;
pub mod inputs;
pub mod latest;
pub(crate) mod location;
pub mod remote;
pub mod run_change;
pub mod run_data;
pub mod stages_left;
pub(crate) mod teacher;
