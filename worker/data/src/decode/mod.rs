//! One image file to S×S RGB bytes, as torchvision's transforms make them: Pillow's
//! `convert("RGB")`, then a [`Transform`]; the notebook's is `Resize((S, S))`.
//!
//! It knows no manifest, no tensor and no thread. The same bytes give the same pixels on every
//! worker, and a file that cannot be decoded is an error, never a panic. The content of a file
//! tells its format; its name does not.

mod colour;
mod formats;
mod gif;
mod jpeg;
mod orientation;
mod resize;
mod tiff;
mod transform;

use std::fs::File;
use std::io::{self, Read};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;

pub use models::preprocessing::Resize;
pub use transform::{ExifOrientation, Transform};

/// Larger images are refused: the header alone may claim any size. It is Pillow's limit, above
/// which it raises `DecompressionBombError`: twice `Image.MAX_IMAGE_PIXELS`.
pub const MAX_PIXELS: u64 = 178_956_970;

/// So are longer sides, of which each pixel costs the resizing memory of its own. One pixel high, and
/// scaled to the largest square, it still has a length of 32 bits.
const MAX_SIDE: usize = 900_000;

/// Larger files are refused before they are read.
pub const MAX_BYTES: u64 = 256 << 20;

/// Why a file cannot be decoded. The messages do not contain the file's name; the caller puts it in
/// front.
#[derive(Debug, thiserror::Error)]
pub enum DecodeError {
    /// The file could not be read.
    #[error("cannot be read: {0}")]
    Read(#[from] io::Error),
    /// The file has no bytes.
    #[error("is empty")]
    Empty,
    /// The first bytes are those of no format that is read. Holds what it is, and the way out.
    #[error("is {0}")]
    UnknownFormat(&'static str),
    /// The JPEG stops before its end-of-image marker.
    #[error("is truncated: no end-of-image marker")]
    Truncated,
    /// The file is larger than [`MAX_BYTES`].
    #[error("has {0} bytes, more than the limit of {MAX_BYTES}")]
    TooManyBytes(u64),
    /// The image is larger than [`MAX_PIXELS`], or has a longer side than is read.
    #[error("is {width}x{height} pixels; at most {MAX_PIXELS} are read, and {MAX_SIDE} a side")]
    TooManyPixels {
        /// Pixels in a row, as the header says.
        width: usize,
        /// Rows, as the header says.
        height: usize,
    },
    /// The JPEG has more scans than any program writes.
    #[error("is a JPEG of {0} scans, more than the limit of {limit}", limit = jpeg::MAX_SCANS)]
    TooManyScans(usize),
    /// The contents break the format, or use a part of it that is not supported
    /// (a lossless JPEG, a TIFF in CIELAB or compressed with Zstandard).
    #[error("is corrupt or unsupported: {0}")]
    Corrupt(String),
}

/// An image in its original size.
struct Image {
    /// Row by row, R G B in turn.
    rgb: Vec<u8>,
    width: u32,
    height: u32,
}

/// Decodes the file to three bytes for each pixel of the square: row by row, R G B in turn, 0–255. The
/// larger copy follows, if there is one.
pub fn decode(path: &Path, transform: Transform) -> Result<Vec<u8>, DecodeError> {
    decode_bytes(&read(path)?, transform)
}

/// The bytes of the file.
pub fn read(path: &Path) -> Result<Vec<u8>, DecodeError> {
    let file = File::open(path)?;
    let length = file.metadata()?.len();
    if length > MAX_BYTES {
        return Err(DecodeError::TooManyBytes(length));
    }
    let mut bytes = Vec::with_capacity(length as usize);
    // The limit holds also for a file that grows meanwhile.
    file.take(MAX_BYTES).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// [`decode`] for a file in memory.
pub fn decode_bytes(bytes: &[u8], transform: Transform) -> Result<Vec<u8>, DecodeError> {
    if bytes.is_empty() {
        return Err(DecodeError::Empty);
    }
    let image = if bytes.starts_with(&jpeg::START_OF_IMAGE) {
        jpeg::decode(bytes, transform.exif_orientation)?
    } else {
        unless_it_panics(|| formats::decode(bytes, transform.exif_orientation))?
    };
    let mut pixels = resize::resize(&image, transform.size, transform.resize);
    if let Some(larger) = transform.larger {
        pixels.extend(resize::resize(&image, larger, transform.resize));
    }
    Ok(pixels)
}

/// Runs a decoder. They have asserts and unwraps on their way, and one bad file must not end a run:
/// a panic is an error of that file. The decoder is dropped with it, and no state survives.
fn unless_it_panics<T>(decoder: impl FnOnce() -> Result<T, DecodeError>) -> Result<T, DecodeError> {
    catch_unwind(AssertUnwindSafe(decoder)).unwrap_or_else(|panic| {
        // libjpeg's errors arrive as one, with their text.
        let said = panic.downcast_ref::<String>();
        let said = said.map_or("the decoder panicked", String::as_str);
        Err(DecodeError::Corrupt(said.to_owned()))
    })
}

fn check_size(width: usize, height: usize) -> Result<(), DecodeError> {
    let pixels = (width as u64).saturating_mul(height as u64);
    if pixels > MAX_PIXELS || width.max(height) > MAX_SIDE {
        Err(DecodeError::TooManyPixels { width, height })
    } else {
        Ok(())
    }
}
