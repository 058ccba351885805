//! Returns the samples of pages as they are stored, and works around the layouts that the `tiff` crate misreads.

use std::borrow::Cow;

use tiff::TiffError;
use tiff::decoder::DecodingResult;
use tiff::tags::Tag;

use super::patch::set_tag;
use super::{PLANAR, Photometric, Tiff, describe_page, lzw, open};
use crate::image::{Error, checked_size};

const BLACK_IS_ZERO: u32 = 1;
/// The `PhotometricInterpretation` value of a mask.
const MASK: u16 = 4;

pub struct Samples {
    pub values: DecodingResult,
    /// The number of planes that follow each other. It is 1 if the samples of each pixel lie side by side.
    pub planes: usize,
}

impl Samples {
    pub fn of_first_page(file: &[u8]) -> Result<Self, Error> {
        let height = open(file)?.dimensions()?.1;
        Self::read(&mut open(&prepared(file, [0])?)?, height)
    }

    /// Reads the current page of a [`prepared`] file, whose image had `height` rows before.
    pub(super) fn read(tiff: &mut Tiff<'_>, height: u32) -> Result<Self, Error> {
        let mut values = DecodingResult::U8(Vec::new());
        let layout = tiff.read_image_to_buffer(&mut values)?;
        if values.as_buffer(0).as_bytes().len() < layout.complete_len {
            return Err(TiffError::LimitsExceeded.into());
        }
        let rows = [
            layout.planes,
            tiff.dimensions()?.1 as usize,
            height as usize,
        ];
        match &mut values {
            DecodingResult::U8(values) => drop_padding(values, rows),
            DecodingResult::U16(values) => drop_padding(values, rows),
            DecodingResult::U32(values) => drop_padding(values, rows),
            DecodingResult::U64(values) => drop_padding(values, rows),
            DecodingResult::I8(values) => drop_padding(values, rows),
            DecodingResult::I16(values) => drop_padding(values, rows),
            DecodingResult::I32(values) => drop_padding(values, rows),
            DecodingResult::I64(values) => drop_padding(values, rows),
            DecodingResult::F16(values) => drop_padding(values, rows),
            DecodingResult::F32(values) => drop_padding(values, rows),
            DecodingResult::F64(values) => drop_padding(values, rows),
        }
        Ok(Self {
            values,
            planes: layout.planes,
        })
    }

    pub(super) fn into_floats(self) -> Vec<f32> {
        fn floats<T>(values: Vec<T>, to_float: impl Fn(T) -> f32) -> Vec<f32> {
            values.into_iter().map(to_float).collect()
        }
        match self.values {
            DecodingResult::U8(values) => floats(values, f32::from),
            DecodingResult::U16(values) => floats(values, f32::from),
            DecodingResult::U32(values) => floats(values, |value| value as f32),
            DecodingResult::U64(values) => floats(values, |value| value as f32),
            DecodingResult::I8(values) => floats(values, f32::from),
            DecodingResult::I16(values) => floats(values, f32::from),
            DecodingResult::I32(values) => floats(values, |value| value as f32),
            DecodingResult::I64(values) => floats(values, |value| value as f32),
            DecodingResult::F16(values) => floats(values, f32::from),
            DecodingResult::F32(values) => values,
            DecodingResult::F64(values) => floats(values, |value| value as f32),
        }
    }
}

/// Keeps the first `height` of the `rows` of each plane.
fn drop_padding<T: Copy>(values: &mut Vec<T>, [planes, rows, height]: [usize; 3]) {
    if rows > height {
        let stored = values.len() / planes;
        let kept = stored / rows * height;
        for plane in 1..planes {
            values.copy_within(plane * stored..plane * stored + kept, plane * kept);
        }
        values.truncate(planes * kept);
    }
}

/// Returns the file, changed if necessary so that the `tiff` crate reads these `pages` correctly.
pub(super) fn prepared(
    file: &[u8],
    pages: impl IntoIterator<Item = usize>,
) -> Result<Cow<'_, [u8]>, Error> {
    let (mut tiff, mut copy) = (open(file)?, Cow::Borrowed(file));
    for page in pages {
        tiff.seek_to_image(page)?;
        if is_sparse(&mut tiff) {
            return Err(Error::Unsupported(
                "a sparse TIFF, which is not read: copy it with `gdal_translate`".to_owned(),
            ));
        }
        let ((width, height), _, samples) = describe_page(&mut tiff)?;
        let tag = Tag::PhotometricInterpretation;
        let photometric = tiff.find_tag_unsigned(tag)?.unwrap_or(1);
        // Subsampled chroma takes fewer bytes than the tags imply, and the decoder refuses it by name.
        if tiff.find_tag_unsigned(Tag::Compression)? == Some(lzw::LZW)
            && !is_subsampled(&mut tiff, Photometric::of(photometric))
        {
            lzw::unpack(&mut tiff, file, copy.to_mut())?;
        }
        // The decoder returns all samples as they are stored only if they are grey levels.
        let is_converted = match Photometric::of(photometric) {
            Photometric::WhiteIsZero | Photometric::Palette => true,
            Photometric::Rgb => samples > 3,
            _ => photometric == MASK,
        };
        if is_converted {
            set_tag(&mut tiff, copy.to_mut(), tag, &[BLACK_IS_ZERO])?;
        }
        // It fails on the padding below the last tiles of further planes, unless that counts as rows of the image.
        if samples > 1
            && tiff.find_tag_unsigned(Tag::PlanarConfiguration)? == Some(PLANAR)
            && let Some(rows) = tiff
                .find_tag_unsigned(Tag::TileLength)?
                .and_then(|tile| height.checked_next_multiple_of(tile))
                .filter(|rows| *rows > height)
        {
            checked_size([rows as usize, width as usize, samples], file.len())?;
            set_tag(&mut tiff, copy.to_mut(), Tag::ImageLength, &[rows])?;
        }
    }
    Ok(copy)
}

fn is_subsampled(tiff: &mut Tiff<'_>, photometric: Photometric) -> bool {
    photometric == Photometric::YCbCr
        && !tiff
            .get_tag_u32_vec(Tag::ChromaSubsampling)
            .is_ok_and(|factors| factors == [1, 1])
}

/// Whether the current page omits strips or tiles, as with GDAL's `SPARSE_OK`.
fn is_sparse(tiff: &mut Tiff<'_>) -> bool {
    [Tag::StripOffsets, Tag::TileOffsets]
        .into_iter()
        .any(|tag| {
            tiff.get_tag_u64_vec(tag)
                .is_ok_and(|offsets| offsets.contains(&0))
        })
}
