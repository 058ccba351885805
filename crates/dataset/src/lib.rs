//! Describes a data set without decoding it: the list of its images, their bytes in folders, archives and buckets, and
//! the memory that they need once decoded.

mod archive;
pub mod content_id;
mod extension;
pub mod image_file;
pub mod machine_cache;
pub mod manifest;
pub mod memory;
pub mod patience;
pub mod storage;

pub use archive::ArchiveError;
pub use archive::convert::print_progress;
