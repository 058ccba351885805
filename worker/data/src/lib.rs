//! The data pipeline, from a directory of classes to normalised batches. Images are decoded once into a uint8
//! cache. Batches are then prefetched by a background thread or gathered on the device.
//!
//! This crate must stay independent of splits and ranks: callers pass indices into the manifest.

pub mod augment;
pub mod batches;
pub mod cache;
pub mod decode;
pub mod demo;
pub mod loader;

mod checksum;
mod error;
mod normalise;
mod records;
mod resident;

pub use augment::{Augmentation, Augmented};
pub use batches::{Batch, Batches};
pub use cache::{BadFile, Cache, FillResult};
pub use dataset::image_file::{ImageFile, ReadError};
pub use dataset::manifest::{DataFile, Manifest};
pub use dataset::memory::{available_memory, bytes_needed, fits_in_memory};
pub use decode::{ExifOrientation, Resize, Transform};
pub use error::DataError;
pub use loader::{Images, Loader};
pub use normalise::Normaliser;
pub use records::Records;
pub use resident::{Resident, ResidentBatches};
