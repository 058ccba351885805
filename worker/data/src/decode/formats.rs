//! Decodes formats other than JPEG, mostly with the `image` crate. The pixels match Pillow's
//! `convert("RGB")`, except for greyscale images of more than 8 bits.

use std::io::Cursor;

use image::metadata::Orientation;
use image::{ColorType, DynamicImage, ImageDecoder, ImageError, ImageFormat, ImageReader, Limits};
use input::content::not_an_image;

use super::{DecodeError, ExifOrientation, Image, MAX_PIXELS, check_size, gif, orientation, tiff};

/// The memory limit of one decoder: twice the size of the largest 16-bit RGBA image.
const MAX_MEMORY: u64 = 16 * MAX_PIXELS;

pub(super) fn decode(bytes: &[u8], turning: ExifOrientation) -> Result<Image, DecodeError> {
    if let Some(other) = not_an_image(bytes) {
        return Err(DecodeError::UnknownFormat(other));
    }
    let format = match bytes {
        // BigTIFF, which the `image` crate does not recognise.
        [b'I', b'I', 43, 0, ..] | [b'M', b'M', 0, 43, ..] => ImageFormat::Tiff,
        _ => image::guess_format(bytes).map_err(|error| refused(&error))?,
    };
    match format {
        ImageFormat::Tiff => tiff::decode(bytes),
        ImageFormat::Gif => gif::decode(bytes),
        format => by_image(bytes, format, turning),
    }
}

fn by_image(
    bytes: &[u8],
    format: ImageFormat,
    turning: ExifOrientation,
) -> Result<Image, DecodeError> {
    let mut reader = ImageReader::with_format(Cursor::new(bytes), format);
    let mut limits = Limits::no_limits();
    limits.max_alloc = Some(MAX_MEMORY);
    reader.limits(limits);
    let mut decoder = reader.into_decoder().map_err(|error| refused(&error))?;
    let (width, height) = decoder.dimensions();
    check_size(width as usize, height as usize)?;
    let orientation = match turning {
        ExifOrientation::Ignore => Orientation::NoTransforms,
        ExifOrientation::Apply => {
            // Unreadable metadata is treated as absent.
            let exif = decoder.exif_metadata().ok().flatten();
            let xmp = decoder.xmp_metadata().ok().flatten();
            orientation::wanted(exif.as_deref(), xmp.as_deref())
        }
    };
    let image = DynamicImage::from_decoder(decoder).map_err(|error| refused(&error))?;
    let image = Image {
        rgb: to_rgb(image),
        width,
        height,
    };
    Ok(orientation::turn(image, orientation))
}

fn refused(error: &ImageError) -> DecodeError {
    match error {
        // The file is already in memory, so an I/O error can only mean that it is truncated.
        ImageError::IoError(error) => DecodeError::Corrupt(format!("it is truncated: {error}")),
        error => DecodeError::Corrupt(error.to_string()),
    }
}

/// Converts an image to 8-bit RGB, dropping alpha. 16-bit values keep their upper 8 bits. Pillow does the
/// same for colour images, but clips greyscale values at 255.
fn to_rgb(image: DynamicImage) -> Vec<u8> {
    match image.color() {
        ColorType::L8 | ColorType::La8 | ColorType::Rgb8 | ColorType::Rgba8 => {
            image.into_rgb8().into_raw()
        }
        _ => {
            let values = image.into_rgb16().into_raw().into_iter();
            values.map(|value| (value >> 8) as u8).collect()
        }
    }
}
