//! JPEG decoding that is bit-identical to Pillow's: libjpeg, with its two slowest parts in SIMD.
//!
//! libjpeg-turbo's own x86-64 SIMD code needs NASM, which would be another build prerequisite. Instead,
//! libjpeg parses the file, and this module supplies the inverse DCT (`dct`) and the conversion to RGB
//! (`colour`), both with libjpeg's exact results. `colour` handles only the common YCbCr subsamplings, and
//! libjpeg converts the rest.

mod colour;
#[cfg(target_arch = "x86_64")]
mod dct;
mod libjpeg;

use std::panic::{AssertUnwindSafe, catch_unwind};

pub use colour::Planes;
use libjpeg::Decompress;
use mozjpeg_sys::J_COLOR_SPACE::{JCS_CMYK, JCS_RGB};

/// libjpeg's error message for a file that it cannot decode.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct JpegError(String);

/// The decoded pixels of a JPEG in row-major order.
pub enum JpegPixels {
    /// YCbCr planes, which are converted row by row.
    Planes(Planes),
    /// Interleaved RGB bytes.
    Rgb(Vec<u8>),
    /// Interleaved CMYK bytes as stored in the file. Adobe software writes them inverted.
    Cmyk(Vec<u8>),
}

/// A JPEG whose header has been read, but whose pixels are not yet decoded.
pub struct Jpeg<'a> {
    decompress: Decompress<'a>,
}

impl<'a> Jpeg<'a> {
    /// Reads the header of a JPEG.
    ///
    /// # Errors
    /// Fails if the bytes are not a JPEG, or are a variant that libjpeg does not support.
    pub fn open(bytes: &'a [u8]) -> Result<Self, JpegError> {
        raised(|| Decompress::open(bytes)).map(|decompress| Self { decompress })
    }

    /// Returns the width and height from the header.
    #[must_use]
    pub fn size(&self) -> (u32, u32) {
        self.decompress.size()
    }

    /// Decodes the pixels, and returns them with their width and height. Regions missing from a damaged file are grey,
    /// as in Pillow. Unless `draft` is 0, the image is halved up to three times while both sides keep that many pixels.
    ///
    /// # Errors
    /// Fails if the data is unsupported by libjpeg or too damaged to decode.
    pub fn decode(mut self, draft: u32) -> Result<(JpegPixels, (u32, u32)), JpegError> {
        let (width, height) = self.size();
        let divisor = width.min(height).checked_div(draft).unwrap_or(1);
        raised(move || {
            let size = self.decompress.scale(1 << divisor.clamp(1, 8).ilog2());
            let pixels = match self.decompress.is_cmyk() {
                true => JpegPixels::Cmyk(self.decompress.pixels(JCS_CMYK, 4)),
                false => match self.decompress.planes() {
                    Some(planes) => JpegPixels::Planes(planes),
                    None => JpegPixels::Rgb(self.decompress.pixels(JCS_RGB, 3)),
                },
            };
            (pixels, size)
        })
    }
}

/// Runs `call`, and converts a libjpeg error, which unwinds with its message, into a [`JpegError`].
fn raised<T>(call: impl FnOnce() -> T) -> Result<T, JpegError> {
    // Unwinding is safe: the decompressor is dropped with the error, and nothing else was modified.
    catch_unwind(AssertUnwindSafe(call)).map_err(|panic| {
        let text = panic.downcast_ref::<String>();
        JpegError(text.map_or("libjpeg failed", String::as_str).to_owned())
    })
}
