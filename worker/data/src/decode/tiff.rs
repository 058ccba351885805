//! Decodes the first image of a TIFF, with all the sample formats that Pillow reads. The `image` crate lacks
//! palettes, 2-bit and 4-bit greyscale, and sample types other than unsigned integers.

mod photometric;

use std::io::Cursor;

use image::metadata::Orientation;
use photometric::Photometric;
use tiff::TiffError;
use tiff::decoder::{Decoder, DecodingResult, Limits};
use tiff::tags::Tag;

use super::colour::{cmyk_to_rgb, unmultiplied, ycbcr_to_rgb};
use super::{DecodeError, Image, MAX_PIXELS, check_size, orientation};

/// The decoder's memory limit: the size of the largest image with four 32-bit channels.
const MAX_MEMORY: usize = 16 * MAX_PIXELS as usize;

/// The `FillOrder` value for least significant bit first, which fax machines write.
const LOWEST_BIT_FIRST: u16 = 2;
const ASSOCIATED_ALPHA: u16 = 1;
const UNCOMPRESSED: u16 = 1;
const JPEG: u16 = 7;

/// The pixel layout that a TIFF's tags describe.
struct Layout {
    photometric: Photometric,
    width: usize,
    height: usize,
    /// The number of samples per pixel. `bits` is the number of bits per sample.
    samples: usize,
    bits: u16,
    /// Whether the colours are premultiplied by alpha.
    multiplied: bool,
    /// The colour map of a palette image: all red values, then all green, then all blue.
    palette: Vec<u16>,
    reversed: bool,
}

pub(super) fn decode(bytes: &[u8]) -> Result<Image, DecodeError> {
    let mut decoder = open(bytes)?;
    let (width, height) = decoder.dimensions().map_err(refused)?;
    check_size(width as usize, height as usize)?;
    let turned = decoder.find_tag_unsigned(Tag::Orientation);
    let layout = Layout::read(&mut decoder)?;
    let bytes = layout.photometric.as_samples(&mut decoder, bytes)?;
    let mut decoder = open(&bytes)?;
    let mut samples = DecodingResult::U8(Vec::new());
    let stored = decoder
        .read_image_to_buffer(&mut samples)
        .map_err(refused)?;
    if samples.as_buffer(0).as_bytes().len() < stored.complete_len {
        return Err(refused(TiffError::LimitsExceeded));
    }
    let image = Image {
        rgb: layout.to_rgb(levels(&layout, samples)?, stored.planes)?,
        width,
        height,
    };
    // The orientation tag is part of the TIFF format, and Pillow always applies it.
    let turned = turned.ok().flatten().and_then(Orientation::from_exif);
    Ok(orientation::turn(
        image,
        turned.unwrap_or(Orientation::NoTransforms),
    ))
}

fn open(bytes: &[u8]) -> Result<Decoder<Cursor<&[u8]>>, DecodeError> {
    let mut limits = Limits::default();
    limits.decoding_buffer_size = MAX_MEMORY;
    limits.intermediate_buffer_size = MAX_MEMORY;
    let decoder = Decoder::new(Cursor::new(bytes)).map_err(refused)?;
    Ok(decoder.with_limits(limits))
}

fn refused(error: TiffError) -> DecodeError {
    match error {
        TiffError::IoError(error) => DecodeError::Corrupt(format!("it is truncated: {error}")),
        TiffError::UnsupportedError(error) => DecodeError::Corrupt(format!("a TIFF with {error}")),
        error => DecodeError::Corrupt(error.to_string()),
    }
}

impl Layout {
    fn read(decoder: &mut Decoder<Cursor<&[u8]>>) -> Result<Self, DecodeError> {
        let (width, height) = decoder.dimensions().map_err(refused)?;
        let mut number = |tag, absent: u16| {
            let value = decoder.find_tag_unsigned(tag).map_err(refused)?;
            Ok::<_, DecodeError>(value.unwrap_or(absent))
        };
        let photometric = Photometric::of(number(Tag::PhotometricInterpretation, 1)?);
        let samples = usize::from(number(Tag::SamplesPerPixel, 1)?);
        let reversed = number(Tag::FillOrder, 1)? == LOWEST_BIT_FIRST;
        let compression = number(Tag::Compression, UNCOMPRESSED)?;
        let other = match compression {
            JPEG if samples == 2 => Some("a TIFF with a JPEG of two components"),
            UNCOMPRESSED => None,
            _ => reversed.then_some("a compressed TIFF with the lowest bit first (FillOrder 2)"),
        };
        if let Some(other) = other {
            return Err(DecodeError::Corrupt(other.to_owned()));
        }
        let mut list = |tag| decoder.find_tag_unsigned_vec::<u16>(tag).map_err(refused);
        let bits = list(Tag::BitsPerSample)?.and_then(|bits| bits.first().copied());
        let extra = list(Tag::ExtraSamples)?.and_then(|extra| extra.first().copied());
        Ok(Self {
            photometric,
            width: width as usize,
            height: height as usize,
            samples,
            bits: bits.unwrap_or(1),
            multiplied: extra == Some(ASSOCIATED_ALPHA),
            palette: list(Tag::ColorMap)?.unwrap_or_default(),
            reversed,
        })
    }

    /// Converts 8-bit samples to interleaved RGB. If there are several planes, `levels` holds them in
    /// sequence.
    fn to_rgb(&self, levels: Vec<u8>, planes: usize) -> Result<Vec<u8>, DecodeError> {
        let pixels = self.width * self.height;
        // The decoder may omit extra samples that are not colours, so count those it returned.
        let samples = levels.len() / pixels.max(1);
        let needed = self.photometric.channels();
        if samples < needed {
            return Err(self.unsupported());
        }
        let (next, step) = match planes {
            1 => (1, samples),
            _ => (pixels, 1),
        };
        let sample = |pixel: usize, number: usize| levels[pixel * step + number * next];
        let first = |pixel: usize| [0, 1, 2].map(|number| sample(pixel, number));
        let four = |pixel: usize| [0, 1, 2, 3].map(|number| sample(pixel, number));
        let color = |index: u8| {
            let size = self.palette.len() / 3;
            let of = |plane: usize| self.palette.get(plane * size + usize::from(index));
            [0, 1, 2].map(|plane| of(plane).map_or(0, |level| (level >> 8) as u8))
        };
        let pixel = |at: usize| match self.photometric {
            Photometric::WhiteIsZero | Photometric::BlackIsZero => [sample(at, 0); 3],
            Photometric::Palette => color(sample(at, 0)),
            Photometric::Rgb if self.multiplied && samples > 3 => unmultiplied(four(at)),
            Photometric::Rgb => first(at),
            Photometric::Cmyk => cmyk_to_rgb(four(at)),
            Photometric::YCbCr => ycbcr_to_rgb(first(at)),
            Photometric::Other => [0; 3],
        };
        Ok((0..pixels).flat_map(pixel).collect())
    }

    fn unsupported(&self) -> DecodeError {
        DecodeError::Corrupt(format!(
            "a TIFF of {} with BitsPerSample {} and SamplesPerPixel {}",
            self.photometric.name(),
            self.bits,
            self.samples
        ))
    }
}

/// Converts each sample to one byte. Unsigned 16-bit samples keep their upper 8 bits.
fn levels(layout: &Layout, samples: DecodingResult) -> Result<Vec<u8>, DecodeError> {
    let grey = layout.photometric.is_grey() && layout.samples == 1;
    Ok(match samples {
        DecodingResult::U8(bytes) if layout.bits == 8 => unpacked(layout, bytes),
        DecodingResult::U8(bytes) if layout.samples == 1 && matches!(layout.bits, 1 | 2 | 4) => {
            unpacked(layout, bytes)
        }
        DecodingResult::I8(values) => values.into_iter().map(|value| value as u8).collect(),
        DecodingResult::U16(values) if layout.photometric != Photometric::Palette => {
            values.iter().map(|value| (value >> 8) as u8).collect()
        }
        DecodingResult::I16(values) if grey => scaled(values.iter().copied().map(f64::from)),
        DecodingResult::U32(values) if grey => scaled(values.iter().copied().map(f64::from)),
        DecodingResult::I32(values) if grey => scaled(values.iter().copied().map(f64::from)),
        DecodingResult::F32(values) if grey => scaled(values.iter().copied().map(f64::from)),
        _ => return Err(layout.unsupported()),
    })
}

/// Scales greyscale samples whose type does not define the white level. White is inferred from the maximum
/// value to be 1, 255, or the 16-bit or 32-bit maximum, with a margin because sharpened images overshoot.
fn scaled(values: impl Iterator<Item = f64> + Clone) -> Vec<u8> {
    let factor = match values.clone().fold(0.0, f64::max) {
        ..2.0 => 255.0,
        ..512.0 => 1.0,
        ..131_072.0 => 1.0 / 256.0,
        _ => 1.0 / 16_777_216.0,
    };
    // The cast saturates, and maps NaN to 0.
    values.map(|value| (value * factor) as u8).collect()
}

/// Unpacks samples of up to 8 bits from byte-aligned rows, and scales grey levels to 0–255.
fn unpacked(layout: &Layout, bytes: Vec<u8>) -> Vec<u8> {
    let (bits, grey) = (usize::from(layout.bits), layout.photometric.is_grey());
    let highest = (1_u16 << bits) - 1;
    let level = |value: u8| match layout.photometric {
        Photometric::WhiteIsZero => 255 - value,
        _ => value,
    };
    let byte = |byte: u8| {
        if layout.reversed {
            byte.reverse_bits()
        } else {
            byte
        }
    };
    if bits == 8 {
        return bytes.into_iter().map(|value| level(byte(value))).collect();
    }
    let in_row = layout.width;
    let sample = |row: &[u8], at: usize| {
        let shift = 8 - bits - at * bits % 8;
        let value = u16::from(byte(row[at * bits / 8]) >> shift) & highest;
        if grey {
            level((value * (255 / highest)) as u8)
        } else {
            value as u8
        }
    };
    let rows = bytes.chunks_exact((in_row * bits).div_ceil(8).max(1));
    let row = |row| (0..in_row).map(move |at| sample(row, at));
    rows.flat_map(row).collect()
}
