//! Reads the bands of a TIFF or GeoTIFF: the samples of each pixel, and then those of further pages of the same size.

mod patch;
mod photometric;

use std::io::Cursor;

use models::ImageSize;
use patch::set_tag;
use photometric::BLACK_IS_ZERO;
pub use photometric::Photometric;
use tiff::TiffError;
use tiff::decoder::{Decoder, DecodingResult, Limits};
use tiff::tags::Tag;

use crate::declared::Declared;
use crate::image::{Error, MAX_VALUES, Raster, SampleType, checked_size};

/// The bits of `NewSubfileType` that mark an overview and a mask.
const AUXILIARY_PAGE: u32 = 0b101;
/// The `ExtraSamples` value of a sample that is not alpha.
const UNSPECIFIED: u16 = 0;
/// The `SampleFormat` value of unsigned integers.
const UNSIGNED: u16 = 1;
/// The `PlanarConfiguration` value of bands that follow each other.
const PLANAR: u16 = 2;
/// The most pages that are looked at.
const MAX_PAGES: usize = 4096;

type Tiff<'a> = Decoder<Cursor<&'a [u8]>>;

impl From<TiffError> for Error {
    fn from(error: TiffError) -> Self {
        match error {
            TiffError::IoError(_) => Self::truncated(),
            TiffError::UnsupportedError(error) => Self::corrupt(format!(
                "a TIFF with {error}; save it with Deflate or LZW compression"
            )),
            error => Self::corrupt(error),
        }
    }
}

/// What the tags of a file say about its bands.
#[derive(Debug)]
pub struct Contents {
    /// The index and the samples per pixel of each page that holds bands.
    pages: Vec<(usize, usize)>,
    size: (u32, u32),
    photometric: Photometric,
    bits: u16,
    is_unsigned: bool,
    alpha: Option<usize>,
    /// The pages of another size or depth than the first, apart from those that are marked as overviews or masks.
    pub other_pages: usize,
}

impl Contents {
    /// Reads the tags of all pages, and no pixels.
    pub fn of(file: &[u8]) -> Result<Self, Error> {
        let mut tiff = open(file)?;
        let photometric = Photometric::of(
            tiff.find_tag_unsigned(Tag::PhotometricInterpretation)?
                .unwrap_or(1),
        );
        let (size, bits, samples) = describe_page(&mut tiff)?;
        let extras: Vec<u16> = tiff
            .find_tag_unsigned_vec(Tag::ExtraSamples)?
            .unwrap_or_default();
        let formats: Vec<u16> = tiff
            .find_tag_unsigned_vec(Tag::SampleFormat)?
            .unwrap_or_default();
        let declared = extras.iter().position(|kind| *kind != UNSPECIFIED);
        // Like Pillow, take an undeclared fourth sample of an RGB image for alpha.
        let implied =
            (extras.is_empty() && photometric == Photometric::Rgb && samples == 4).then_some(3);
        let alpha = declared
            .map(|at| samples.saturating_sub(extras.len()) + at)
            .or(implied);
        let mut contents = Self {
            pages: vec![(0, samples)],
            size,
            photometric,
            bits,
            is_unsigned: formats.iter().all(|format| *format == UNSIGNED),
            alpha,
            other_pages: 0,
        };
        for index in 1..MAX_PAGES {
            if !tiff.more_images() {
                break;
            }
            tiff.next_image()?;
            let kind: u32 = tiff.find_tag_unsigned(Tag::NewSubfileType)?.unwrap_or(0);
            match describe_page(&mut tiff)? {
                _ if kind & AUXILIARY_PAGE != 0 => {}
                (own_size, own_bits, samples) if (own_size, own_bits) == (size, bits) => {
                    contents.pages.push((index, samples))
                }
                _ => contents.other_pages += 1,
            }
        }
        Ok(contents)
    }

    pub fn bands(&self) -> usize {
        self.pages.iter().map(|(_, samples)| samples).sum()
    }

    /// Returns the number of leading bands that make up the picture.
    pub fn colours(&self) -> usize {
        self.photometric.channels().min(self.bands())
    }

    /// Whether the file is read as a picture with transparency.
    pub fn has_alpha(&self) -> bool {
        self.alpha.is_some()
    }

    pub fn bits(&self) -> u16 {
        self.bits
    }

    pub(crate) fn size(&self) -> ImageSize {
        ImageSize::new(self.size.1, self.size.0)
    }

    pub(crate) fn pages(&self) -> usize {
        self.pages.len()
    }

    pub(crate) fn has_unsigned_bytes(&self) -> bool {
        self.bits == 8 && self.is_unsigned
    }

    /// ImageJ saves the lookup table of a stack as a palette, and an inverting one as `WhiteIsZero`. Neither changes what
    /// the samples measure.
    pub(crate) fn holds_measurements(&self) -> bool {
        self.bits >= 8
            && match self.photometric {
                Photometric::BlackIsZero | Photometric::Rgb => true,
                Photometric::WhiteIsZero => self.bits > 8 || self.pages() > 1,
                Photometric::Palette => self.pages() > 1,
                Photometric::Cmyk | Photometric::YCbCr | Photometric::Other => false,
            }
    }
}

fn open(file: &[u8]) -> Result<Tiff<'_>, Error> {
    let mut limits = Limits::default();
    limits.decoding_buffer_size = size_of::<f64>() * MAX_VALUES as usize;
    limits.intermediate_buffer_size = limits.decoding_buffer_size;
    Ok(Decoder::new(Cursor::new(file))?.with_limits(limits))
}

/// Returns the width and the height of the current page, its bits per sample, and its samples per pixel.
fn describe_page(tiff: &mut Tiff<'_>) -> Result<((u32, u32), u16, usize), Error> {
    let bits: Vec<u16> = tiff
        .find_tag_unsigned_vec(Tag::BitsPerSample)?
        .unwrap_or_default();
    let samples: u16 = tiff.find_tag_unsigned(Tag::SamplesPerPixel)?.unwrap_or(1);
    Ok((
        tiff.dimensions()?,
        bits.first().copied().unwrap_or(1),
        samples.into(),
    ))
}

pub(crate) fn read(file: &[u8]) -> Result<Option<Raster>, Error> {
    let contents = Contents::of(file)?;
    if !contents.holds_measurements() {
        return Ok(None);
    }
    if !matches!(contents.bits, 8 | 16 | 32 | 64) {
        return Err(Error::corrupt(format!(
            "a TIFF with {} bits per sample; save it with 16 or 32",
            contents.bits
        )));
    }
    let (width, height) = contents.size;
    checked_size(
        [height as usize, width as usize, contents.bands()],
        file.len(),
    )?;
    let (mut tiff, mut file) = (open(file)?, std::borrow::Cow::Borrowed(file));
    let no_data = tiff
        .get_tag_ascii_string(Tag::GdalNodata)
        .ok()
        .and_then(|text| text.trim().parse().ok());
    if let Some(images) = imagej_images(&mut tiff).filter(|images| *images > contents.pages.len()) {
        return Err(Error::Unsupported(format!(
            "an ImageJ stack of {images} images without a page for each: save it in parts"
        )));
    }
    for (page, samples) in &contents.pages {
        tiff.seek_to_image(*page)?;
        if is_sparse(&mut tiff) {
            return Err(Error::Unsupported(
                "a sparse TIFF, which is not read: copy it with `gdal_translate`".to_owned(),
            ));
        }

        // The decoder returns all samples as they are stored only if they are grey levels.
        if *samples > 3
            || matches!(
                contents.photometric,
                Photometric::WhiteIsZero | Photometric::Palette
            )
        {
            set_tag(
                &mut tiff,
                file.to_mut(),
                Tag::PhotometricInterpretation,
                BLACK_IS_ZERO,
            )?;
        }
        // It fails on the padding below the last tiles of further planes, unless that counts as rows of the image.
        if *samples > 1
            && tiff.find_tag_unsigned(Tag::PlanarConfiguration)? == Some(PLANAR)
            && let Some(rows) = tiff
                .find_tag_unsigned(Tag::TileLength)?
                .and_then(|tile| height.checked_next_multiple_of(tile))
        {
            checked_size([rows as usize, width as usize, *samples], file.len())?;
            set_tag(&mut tiff, file.to_mut(), Tag::ImageLength, rows)?;
        }
    }
    let mut tiff = open(&file)?;
    let mut raster = Raster {
        height,
        width,
        bands: Vec::new(),
        sample_type: SampleType::Other,
        colours: contents.colours(),
        alpha: contents.alpha,
        no_data,
        declared: Declared::default(),
    };
    for (page, samples) in contents.pages {
        tiff.seek_to_image(page)?;
        add_page(&mut tiff, samples, &mut raster)?;
    }
    Ok(Some(raster))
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

/// Returns the number of images that ImageJ's description of a file states.
fn imagej_images(tiff: &mut Tiff<'_>) -> Option<usize> {
    let description = tiff.get_tag_ascii_string(Tag::ImageDescription).ok()?;
    let mut lines = description.strip_prefix("ImageJ=")?.lines();
    lines.find_map(|line| line.strip_prefix("images=")?.parse().ok())
}

fn add_page(tiff: &mut Tiff<'_>, samples: usize, raster: &mut Raster) -> Result<(), Error> {
    let mut decoded = DecodingResult::U8(Vec::new());
    let is_planar = tiff.read_image_to_buffer(&mut decoded)?.planes > 1;
    fn floats<T>(values: Vec<T>, to_float: impl Fn(T) -> f32) -> Vec<f32> {
        values.into_iter().map(to_float).collect()
    }
    let values;
    (raster.sample_type, values) = match decoded {
        DecodingResult::U8(values) => (SampleType::U8, floats(values, f32::from)),
        DecodingResult::U16(values) => (SampleType::U16, floats(values, f32::from)),
        DecodingResult::U32(values) => (SampleType::Other, floats(values, |value| value as f32)),
        DecodingResult::U64(values) => (SampleType::Other, floats(values, |value| value as f32)),
        DecodingResult::I8(values) => (SampleType::Other, floats(values, f32::from)),
        DecodingResult::I16(values) => (SampleType::Other, floats(values, f32::from)),
        DecodingResult::I32(values) => (SampleType::Other, floats(values, |value| value as f32)),
        DecodingResult::I64(values) => (SampleType::Other, floats(values, |value| value as f32)),
        DecodingResult::F16(values) => (SampleType::Other, floats(values, f32::from)),
        DecodingResult::F32(values) => (SampleType::Other, values),
        DecodingResult::F64(values) => (SampleType::Other, floats(values, |value| value as f32)),
    };
    let pixels = raster.width as usize * raster.height as usize;
    let stored = raster.width as usize * tiff.dimensions()?.1 as usize;
    if values.len() != stored * samples || stored < pixels {
        return Err(Error::corrupt("a TIFF whose samples do not match its tags"));
    }
    raster
        .bands
        .extend((0..samples).map(|band| match is_planar {
            true => values[band * stored..][..pixels].to_vec(),
            false => values[band..].iter().step_by(samples).copied().collect(),
        }));
    Ok(())
}
