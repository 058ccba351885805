//! Decodes JPEGs with libjpeg, as Pillow does, so that the pixels are identical.

mod header;
#[cfg(test)]
mod tests;

use header::{XMP, metadata};
use image::metadata::Orientation;
use kernels::jpeg::{Jpeg, JpegError, JpegPixels};
use models::ImageSize;
use models::preprocessing::Preprocessing;

use super::colour::cmyk_to_rgb;
use super::orientation::EXIF;
use super::{DecodeError, ExifOrientation, Image, Original, Stored, check_size, orientation};

/// The marker at the start of every JPEG file.
pub(super) const START_OF_IMAGE: [u8; 2] = [0xFF, 0xD8];

/// The maximum number of scans in a JPEG. Even a tiny scan costs a pass over all pixels, so a small file
/// could take hours. Encoders write about ten; libjpeg-turbo's fuzzers use the same limit.
pub(super) const MAX_SCANS: usize = 500;

impl From<JpegError> for DecodeError {
    fn from(error: JpegError) -> Self {
        Self::Corrupt(error.to_string())
    }
}

/// Reads and checks the header, and finds the orientation to apply.
fn open(jpeg: &[u8], preprocessing: Preprocessing) -> Result<(Jpeg<'_>, Orientation), DecodeError> {
    // libjpeg would fill a truncated image with grey. Like Pillow, reject a file without an end-of-image
    // marker, and ignore any bytes after the marker.
    let scans = header::scans(jpeg).ok_or(DecodeError::Truncated)?;
    if scans > MAX_SCANS {
        return Err(DecodeError::TooManyScans(scans));
    }
    let opened = Jpeg::open(jpeg)?;
    let (width, height) = opened.size();
    check_size(width as usize, height as usize)?;
    let orientation = match preprocessing.exif_orientation {
        ExifOrientation::Ignore => Orientation::NoTransforms,
        ExifOrientation::Apply => orientation::wanted(metadata(jpeg, EXIF), metadata(jpeg, XMP)),
    };
    Ok((opened, orientation))
}

/// Returns the full size of the upright image.
pub(super) fn size(jpeg: &[u8], preprocessing: Preprocessing) -> Result<ImageSize, DecodeError> {
    let (opened, orientation) = open(jpeg, preprocessing)?;
    let (width, height) = opened.size();
    Ok(orientation::upright(
        ImageSize::new(height, width),
        orientation,
    ))
}

pub(super) fn decode(jpeg: &[u8], preprocessing: Preprocessing) -> Result<Original, DecodeError> {
    let (opened, orientation) = open(jpeg, preprocessing)?;
    let (pixels, (width, height)) = opened.decode(preprocessing.jpeg_draft)?;
    let of_rgb = |rgb| Stored::Rgb(Image { rgb, width, height });
    let stored = match pixels {
        JpegPixels::Planes(planes) => Stored::Planes(planes, width, height),
        JpegPixels::Rgb(rgb) => of_rgb(rgb),
        JpegPixels::Cmyk(pixels) => {
            // Adobe software writes inverted CMYK, and Pillow assumes that convention for every file.
            let rgb = |pixel: &[u8; 4]| cmyk_to_rgb(pixel.map(|value| 255 - value));
            of_rgb(pixels.as_chunks().0.iter().flat_map(rgb).collect())
        }
    };
    Ok(Original {
        stored,
        orientation,
    })
}
