//! Reads and applies an image's orientation tag. Like Pillow's `Image.getexif`, it looks in EXIF first and
//! then in XMP.

use image::metadata::Orientation;
use image::{DynamicImage, RgbImage};
use models::ImageSize;

use super::Image;

/// The identifier that precedes EXIF data in a JPEG, and in some files of other formats.
pub(super) const EXIF: &[u8] = b"Exif\0\0";

/// Returns the orientation in the metadata. `exif` is a TIFF structure, with or without the [`EXIF`] prefix,
/// and `xmp` is XML.
pub(super) fn wanted(exif: Option<&[u8]>, xmp: Option<&[u8]>) -> Orientation {
    let exif = exif.map(|chunk| chunk.strip_prefix(EXIF).unwrap_or(chunk));
    exif.and_then(Orientation::from_exif_chunk)
        .or_else(|| xmp.and_then(in_xmp))
        .unwrap_or(Orientation::NoTransforms)
}

/// Returns the `eXIf` chunk of a PNG. The decoder misses one that follows the pixels, where ImageMagick puts it.
pub(super) fn png_exif(png: &[u8]) -> Option<&[u8]> {
    let mut rest = png.get(8..)?;
    loop {
        let (length, chunk) = rest.split_first_chunk()?;
        let (kind, chunk) = chunk.split_first_chunk::<4>()?;
        let (data, after) = chunk.split_at_checked(u32::from_be_bytes(*length) as usize)?;
        match kind {
            b"eXIf" => return Some(data),
            b"IEND" => return None,
            // A checksum of 4 bytes ends each chunk.
            _ => rest = after.get(4..)?,
        }
    }
}

/// Returns the comment on the second line of a PPM or PGM file. The Python client puts an image's orientation there.
pub(super) fn pnm_comment(pnm: &[u8]) -> Option<&[u8]> {
    let comment = pnm.get(2..)?.strip_prefix(b"\n#")?;
    comment.split(|byte| *byte == b'\n').next()
}

/// Returns the value of the first `tiff:Orientation` attribute or element.
fn in_xmp(xmp: &[u8]) -> Option<Orientation> {
    const NAME: &[u8] = b"tiff:Orientation";
    let value = xmp.windows(NAME.len()).enumerate().find_map(|(at, name)| {
        let rest = &xmp[at + NAME.len()..];
        let value = rest
            .strip_prefix(b"=\"")
            .or_else(|| rest.strip_prefix(b">"));
        value.filter(|_| name == NAME)?.first().copied()
    });
    Orientation::from_exif(value?.wrapping_sub(b'0'))
}

/// How a file's axes relate to those of the upright image.
pub(super) struct Axes {
    /// Whether the file's rows are the image's columns.
    pub(super) are_swapped: bool,
    /// Whether the file's horizontal and vertical axes run backwards.
    pub(super) are_mirrored: [bool; 2],
}

pub(super) fn axes(orientation: Orientation) -> Axes {
    let (are_swapped, are_mirrored) = match orientation {
        Orientation::NoTransforms => (false, [false, false]),
        Orientation::FlipHorizontal => (false, [true, false]),
        Orientation::FlipVertical => (false, [false, true]),
        Orientation::Rotate180 => (false, [true, true]),
        Orientation::Rotate90FlipH => (true, [false, false]),
        Orientation::Rotate270 => (true, [true, false]),
        Orientation::Rotate90 => (true, [false, true]),
        Orientation::Rotate270FlipH => (true, [true, true]),
    };
    Axes {
        are_swapped,
        are_mirrored,
    }
}

/// Returns the size that an image of the `stored` size has once it is turned.
pub(super) fn upright(stored: ImageSize, orientation: Orientation) -> ImageSize {
    match axes(orientation).are_swapped {
        true => ImageSize::new(stored.width, stored.height),
        false => stored,
    }
}

pub(super) fn turn(image: Image, orientation: Orientation) -> Image {
    if orientation == Orientation::NoTransforms {
        return image;
    }
    // `from_raw` fails only if the buffer is too short, which no decoder produces.
    let image = RgbImage::from_raw(image.width, image.height, image.rgb).unwrap_or_default();
    let mut image = DynamicImage::ImageRgb8(image);
    image.apply_orientation(orientation);
    Image {
        width: image.width(),
        height: image.height(),
        rgb: image.into_rgb8().into_raw(),
    }
}
