//! Images as bands of measurements, with the values that their files hold.
//!
//! ```text
//! TIFF, DICOM, .npy, PNG ─ read ─▶ Raster ─ levels ─▶ 8-bit layers for the worker
//!                                     └──── survey ─▶ --bands and --intensity-range for a new run
//! ```
//!
//! This crate does no IO and links no tensor library, so that the coordinator can use it too. A damaged file is an
//! error, and its declared size is checked before anything is allocated.

mod declared;
pub mod dicom;
mod image;
pub mod levels;
mod npy;
mod png;
pub mod survey;
pub mod tiff;

#[cfg(test)]
mod tests;

use std::panic::catch_unwind;

pub use self::declared::{Declared, Number, Scaling, Stored};
pub use self::image::{Error, Format, MAX_VALUES, Raster, SampleType};

/// Reads a file. Returns `None` for a picture whose values are no measurements, such as a JPEG or a TIFF with a palette.
pub fn read(file: &[u8]) -> Result<Option<Raster>, Error> {
    let read = || match Format::of(file) {
        Some(Format::Dicom) => dicom::read(file).map(Some),
        Some(Format::Npy) => npy::read(file).map(Some),
        Some(Format::Png) => png::read(file).map(Some),
        Some(Format::Tiff) => tiff::read(file),
        None => Ok(None),
    };
    // The decoders contain asserts, and one bad file must not end a run.
    catch_unwind(read).unwrap_or_else(|_| Err(Error::corrupt("the decoder panicked")))
}
