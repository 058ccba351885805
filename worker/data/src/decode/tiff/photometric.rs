//! The photometric interpretation of a TIFF. The `tiff` crate does not return palette indices, and inverts
//! some `WhiteIsZero` images, so the tag is patched to `BlackIsZero` to get the raw samples.

use std::borrow::Cow;
use std::io::Cursor;

use tiff::decoder::Decoder;
use tiff::tags::{ByteOrder, Tag};

use super::super::DecodeError;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Photometric {
    WhiteIsZero,
    BlackIsZero,
    Rgb,
    Palette,
    Cmyk,
    YCbCr,
    Other,
}

impl Photometric {
    pub(super) fn of(tag: u16) -> Self {
        match tag {
            0 => Self::WhiteIsZero,
            1 => Self::BlackIsZero,
            2 => Self::Rgb,
            3 => Self::Palette,
            5 => Self::Cmyk,
            6 => Self::YCbCr,
            _ => Self::Other,
        }
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::WhiteIsZero | Self::BlackIsZero => "grey levels",
            Self::Rgb => "RGB",
            Self::Palette => "palette colours",
            Self::Cmyk => "CMYK",
            Self::YCbCr => "YCbCr",
            Self::Other => "an unsupported colour space",
        }
    }

    pub(super) fn is_grey(self) -> bool {
        matches!(self, Self::WhiteIsZero | Self::BlackIsZero)
    }

    /// Returns the number of samples that make up a colour.
    pub(super) fn channels(self) -> usize {
        match self {
            Self::WhiteIsZero | Self::BlackIsZero | Self::Palette => 1,
            Self::Rgb | Self::YCbCr => 3,
            Self::Cmyk => 4,
            Self::Other => usize::MAX,
        }
    }

    /// Returns the file, patched if necessary so that the `tiff` crate returns its samples as stored.
    pub(super) fn as_samples<'a>(
        self,
        decoder: &mut Decoder<Cursor<&[u8]>>,
        file: &'a [u8],
    ) -> Result<Cow<'a, [u8]>, DecodeError> {
        if !matches!(self, Self::WhiteIsZero | Self::Palette) {
            return Ok(file.into());
        }
        let Some(place) = place_of_value(decoder, file) else {
            let what = "it has no PhotometricInterpretation tag";
            return Err(DecodeError::Corrupt(what.to_owned()));
        };
        let mut file = file.to_vec();
        let grey = match decoder.byte_order() {
            ByteOrder::LittleEndian => [1, 0],
            ByteOrder::BigEndian => [0, 1],
        };
        if let Some(value) = file.get_mut(place..place + 2) {
            value.copy_from_slice(&grey);
        }
        Ok(file.into())
    }
}

/// Returns the file offset of the `PhotometricInterpretation` value in the first IFD (TIFF 6.0, section 2).
/// BigTIFF has wider fields.
fn place_of_value(decoder: &mut Decoder<Cursor<&[u8]>>, file: &[u8]) -> Option<usize> {
    let order = decoder.byte_order();
    let short = |at: usize| {
        let bytes = file.get(at..)?.first_chunk()?;
        Some(match order {
            ByteOrder::LittleEndian => u16::from_le_bytes(*bytes),
            ByteOrder::BigEndian => u16::from_be_bytes(*bytes),
        })
    };
    let (count, entry, value) = match short(2)? {
        43 => (8, 20, 12),
        _ => (2, 12, 8),
    };
    let directory = usize::try_from(decoder.ifd_pointer()?.0).ok()?;
    let first = directory.checked_add(count)?;
    // An IFD has at most 65,535 entries.
    let entries = (0..usize::from(u16::MAX)).map(|number| first + number * entry);
    for at in entries {
        if short(at)? == Tag::PhotometricInterpretation.to_u16() {
            return Some(at + value);
        }
    }
    None
}
