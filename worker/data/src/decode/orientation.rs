//! Reads and applies an image's orientation tag. Like Pillow's `Image.getexif`, it looks in EXIF first and
//! then in XMP.

use std::io::{Read, read_to_string};

use data_encoding::HEXLOWER_PERMISSIVE;
use flate2::read::ZlibDecoder;
use image::metadata::Orientation;
use image::{DynamicImage, RgbImage};
use models::ImageSize;

use super::Image;

/// The identifier that precedes EXIF data in a JPEG, and in some files of other formats.
pub(super) const EXIF: &[u8] = b"Exif\0\0";

/// The keyword of the text chunk in which exiv2, GIMP and ImageMagick store the EXIF data of a PNG.
const RAW_PROFILE: &[u8] = b"Raw profile type exif\0";
/// So much of a compressed profile is read, which is Pillow's limit for a text chunk.
const MAX_PROFILE_BYTES: u64 = 1 << 20;

/// Returns the orientation in the metadata. `exif` is a TIFF structure after any number of [`EXIF`] prefixes,
/// and `xmp` is XML.
pub(super) fn wanted(exif: Option<&[u8]>, xmp: Option<&[u8]>) -> Orientation {
    exif.and_then(in_exif)
        .or_else(|| xmp.and_then(in_xmp))
        .unwrap_or(Orientation::NoTransforms)
}

/// Returns the orientation tag of the first directory. The standard makes it a SHORT, and the `image` crate reads no
/// other type, but some cameras write a LONG.
fn in_exif(mut tiff: &[u8]) -> Option<Orientation> {
    while let Some(rest) = tiff.strip_prefix(EXIF) {
        tiff = rest;
    }
    let is_big_endian = match tiff.first_chunk::<4>()? {
        b"MM\0*" => true,
        b"II*\0" => false,
        _ => return None,
    };
    let number = |at: usize, length: usize| {
        let bytes = tiff.get(at..at + length)?.iter();
        let append = |number, byte: &u8| number << 8 | usize::from(*byte);
        Some(match is_big_endian {
            true => bytes.fold(0, append),
            false => bytes.rfold(0, append),
        })
    };
    // A directory has a count, and then entries with a tag, a type, a count and a value.
    let directory = number(4, 4)?;
    let mut entries = (directory + 2..).step_by(12).take(number(directory, 2)?);
    let entry = entries.find(|&entry| number(entry, 2) == Some(0x112))?;
    let length = match number(entry + 2, 2)? {
        3 => 2,
        4 => 4,
        _ => return None,
    };
    Orientation::from_exif(number(entry + 8, length)?.try_into().ok()?)
}

/// Returns the `eXIf` chunk of a PNG, or else its raw profile. The decoder misses a chunk that follows the pixels,
/// where ImageMagick puts it.
pub(super) fn png_exif(png: &[u8]) -> Option<Vec<u8>> {
    match png_chunks(png).find(|(kind, _)| *kind == b"eXIf") {
        Some((_, exif)) => Some(exif.to_vec()),
        None => png_chunks(png).find_map(|(kind, data)| raw_profile(*kind, data)),
    }
}

/// Returns the type and the data of each chunk.
fn png_chunks(png: &[u8]) -> impl Iterator<Item = (&[u8; 4], &[u8])> {
    let mut rest = png.get(8..);
    std::iter::from_fn(move || {
        let (length, chunk) = rest?.split_first_chunk()?;
        let (kind, chunk) = chunk.split_first_chunk::<4>()?;
        let (data, after) = chunk.split_at_checked(u32::from_be_bytes(*length) as usize)?;
        // A checksum of 4 bytes ends each chunk.
        rest = after.get(4..);
        (kind != b"IEND").then_some((kind, data))
    })
}

/// Decodes a text chunk with the keyword [`RAW_PROFILE`]. Lines of hexadecimal digits follow a header of three lines.
fn raw_profile(kind: [u8; 4], data: &[u8]) -> Option<Vec<u8>> {
    let data = data.strip_prefix(RAW_PROFILE)?;
    let text = match &kind {
        b"tEXt" => read_to_string(data),
        // The first byte names the compression, of which there is only one.
        b"zTXt" => read_to_string(ZlibDecoder::new(data.get(1..)?).take(MAX_PROFILE_BYTES)),
        _ => return None,
    };
    let digits = String::from_iter(text.ok()?.lines().skip(3));
    HEXLOWER_PERMISSIVE.decode(digits.as_bytes()).ok()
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
