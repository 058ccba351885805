//! The data pipeline, from a directory of classes to normalised batches. Images are decoded into a uint8
//! cache, before training or on demand. Batches are prefetched by a background thread or gathered on the device.
//!
//! This crate must stay independent of splits and ranks: callers pass indices into the manifest.

pub mod augment;
pub mod batches;
pub mod cache;
pub mod decode;
pub mod demo;
pub mod loader;
pub mod pictures;
pub mod pipeline;

mod checksum;
mod error;
mod finisher;
mod labels;
mod normalise;
mod records;
mod resident;

pub use augment::{Augmentation, Augmented};
pub use batches::{Batch, Batches};
pub use cache::{Cache, OnDemand};
pub use dataset::image_file::{ImageFile, ReadError};
pub use dataset::manifest::{DataFile, Manifest};
pub use dataset::memory::{available_memory, fits_in_memory};
pub use decode::Transform;
pub use error::DataError;
pub use labels::{IGNORE_INDEX, Labels};
pub use loader::Loader;
pub use normalise::Normaliser;
pub use records::Records;
pub use resident::{Resident, ResidentBatches};
