//! Decodes formats other than JPEG, mostly with the `image` crate. The pixels of opaque 8-bit images match
//! Pillow's `convert("RGB")`.

use std::io::Cursor;

use image::codecs::pnm::PnmDecoder;
use image::metadata::Orientation;
use image::{ColorType, DynamicImage, ImageDecoder, ImageError, ImageFormat, ImageReader, Limits};
use input::content::not_an_image;
use models::preprocessing::{BitDepth, Preprocessing, Transparency};

use super::alpha::composite;
use super::depth::Shifts;
use super::{
    DecodeError, ExifOrientation, Image, MAX_PIXELS, Original, Stored, check_size, gif,
    orientation, tiff,
};

/// The memory limit of one decoder: twice the size of the largest 16-bit RGBA image.
const MAX_MEMORY: u64 = 16 * MAX_PIXELS;

pub(super) fn decode(bytes: &[u8], preprocessing: Preprocessing) -> Result<Original, DecodeError> {
    if let Some(other) = not_an_image(bytes) {
        return Err(DecodeError::UnknownFormat(other));
    }
    let format = match bytes {
        // BigTIFF, which the `image` crate does not recognise.
        [b'I', b'I', 43, 0, ..] | [b'M', b'M', 0, 43, ..] => ImageFormat::Tiff,
        _ => image::guess_format(bytes).map_err(|error| refused(&error))?,
    };
    match format {
        ImageFormat::Tiff => tiff::decode(bytes, preprocessing).map(Original::from),
        ImageFormat::Gif => gif::decode(bytes, preprocessing.transparency).map(Original::from),
        format => by_image(bytes, format, preprocessing),
    }
}

fn by_image(
    bytes: &[u8],
    format: ImageFormat,
    preprocessing: Preprocessing,
) -> Result<Original, DecodeError> {
    let mut reader = ImageReader::with_format(Cursor::new(bytes), format);
    let mut limits = Limits::no_limits();
    limits.max_alloc = Some(MAX_MEMORY);
    reader.limits(limits);
    let mut decoder = reader.into_decoder().map_err(|error| refused(&error))?;
    let (width, height) = decoder.dimensions();
    check_size(width as usize, height as usize)?;
    let orientation = match preprocessing.exif_orientation {
        ExifOrientation::Ignore => Orientation::NoTransforms,
        ExifOrientation::Apply => {
            // Unreadable metadata is treated as absent.
            let exif = decoder.exif_metadata().ok().flatten();
            let xmp = decoder.xmp_metadata().ok().flatten();
            let in_png = || (format == ImageFormat::Png).then(|| orientation::png_exif(bytes))?;
            let in_pnm =
                || (format == ImageFormat::Pnm).then(|| orientation::pnm_comment(bytes))?;
            orientation::wanted(
                exif.or_else(in_png).as_deref(),
                xmp.as_deref().or_else(in_pnm),
            )
        }
    };
    let image = DynamicImage::from_decoder(decoder).map_err(|error| refused(&error))?;
    let depth = match format {
        ImageFormat::Pnm if declares_its_range(bytes) => BitDepth::Sixteen,
        _ => preprocessing.bit_depth,
    };
    let transparency = match format {
        ImageFormat::Bmp if has_unused_alpha(&image) => Transparency::Ignore,
        _ => preprocessing.transparency,
    };
    let rgb = to_rgb(image, depth, transparency);
    let stored = Stored::Rgb(Image { rgb, width, height });
    Ok(Original {
        stored,
        orientation,
    })
}

fn refused(error: &ImageError) -> DecodeError {
    match error {
        // The file is already in memory, so an I/O error can only mean that it is truncated.
        ImageError::IoError(error) => DecodeError::Corrupt(format!("it is truncated: {error}")),
        error => DecodeError::Corrupt(error.to_string()),
    }
}

/// Whether a PGM or PPM file names a white level below 65,535. The decoder then scales its samples.
fn declares_its_range(pnm: &[u8]) -> bool {
    PnmDecoder::new(pnm).is_ok_and(|decoder| decoder.header().maximal_sample() < u16::MAX.into())
}

/// Whether alpha is 0 everywhere. Windows programs write such BMP files, and browsers show them as opaque.
fn has_unused_alpha(image: &DynamicImage) -> bool {
    let rgba = image.as_rgba8();
    rgba.is_some_and(|rgba| rgba.pixels().all(|pixel| pixel[3] == 0))
}

/// Converts an image to opaque 8-bit RGB.
fn to_rgb(image: DynamicImage, depth: BitDepth, transparency: Transparency) -> Vec<u8> {
    let rgba = match image.color() {
        // The image crate converts grey to RGB through floats, which is far slower than decoding a PNG file.
        ColorType::L8 => {
            let pixels = image.as_bytes().iter().map(|level| [*level; 3]);
            return Vec::from_iter(pixels).into_flattened();
        }
        ColorType::Rgb8 => return image.into_rgb8().into_raw(),
        ColorType::La8 | ColorType::Rgba8 => image.into_rgba8().into_raw(),
        _ => {
            let samples = image.into_rgba16().into_raw();
            let pixels = samples.as_chunks::<4>().0.iter();
            let ranges = pixels.clone().map(|&[r, g, b, a]| (r.max(g).max(b), a));
            let shifts = Shifts::of(depth, ranges);
            let narrow = |&[r, g, b, alpha]: &[u16; 4]| {
                let [r, g, b] = [r, g, b].map(|sample| shifts.colour(sample));
                [r, g, b, shifts.alpha(alpha)]
            };
            pixels.map(narrow).collect::<Vec<_>>().into_flattened()
        }
    };
    let pixels = rgba.as_chunks::<4>().0.iter();
    let rgb: Vec<[u8; 3]> = pixels.clone().map(|&[r, g, b, _]| [r, g, b]).collect();
    let mut rgb = rgb.into_flattened();
    composite(&mut rgb, pixels.map(|pixel| pixel[3]), transparency);
    rgb
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_grey_level_becomes_the_colour_that_the_image_crate_gives_it() {
        let levels = image::GrayImage::from_raw(16, 16, Vec::from_iter(0..=255)).unwrap();
        let image = DynamicImage::from(levels);
        let expected = image.to_rgb8().into_raw();
        let found = to_rgb(image, BitDepth::Auto, Transparency::Auto);
        assert_eq!(found, expected);
    }
}
