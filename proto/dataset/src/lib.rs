//! Describes a data set without decoding it: the list of its images, and the memory that they need once decoded.

pub mod manifest;
pub mod memory;
