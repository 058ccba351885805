//! A decoded file, and the limits of its size.

use input::content::{is_dicom, is_npy};

use crate::declared::{Declared, Number, Stored};

/// The most values in all bands of an image. They take 1 GiB.
pub const MAX_VALUES: u64 = 1 << 28;

/// A large image has at most this many values per byte of its file, which is twice what Deflate achieves on zeros.
const MAX_VALUES_PER_BYTE: u64 = 2048;
const SMALL_IMAGE: u64 = 1 << 24;

/// Values that mark missing data by convention, even where a file does not declare them.
const USUAL_NO_DATA: [f32; 2] = [-9999.0, -32768.0];
/// Many programs mark missing data with the lowest or the highest float32.
const LARGEST_MEASUREMENT: f32 = 1e30;

/// Why a file cannot be read, worded to follow its name.
#[derive(Debug, PartialEq, thiserror::Error)]
pub enum Error {
    #[error("is corrupt or unsupported: {0}")]
    Corrupt(String),
    /// The string says what the file is, and what to do about it.
    #[error("is {0}")]
    Unsupported(String),
    #[error("declares {0}x{1} pixels in {2} bands; the limit is {MAX_VALUES} values")]
    TooLarge(u64, u64, u64),
    #[error("has {found} {}, but --bands {bands} needs {needed}", if *.found == 1 { "band" } else { "bands" })]
    Bands {
        found: usize,
        bands: String,
        needed: usize,
    },
}

impl Error {
    pub(crate) fn corrupt(what: impl ToString) -> Self {
        Self::Corrupt(what.to_string())
    }

    pub(crate) fn truncated() -> Self {
        Self::corrupt("it is truncated")
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Format {
    Dicom,
    Npy,
    Png,
    Tiff,
}

impl Format {
    /// Detects the format from the start of a file.
    pub fn of(start: &[u8]) -> Option<Self> {
        match start {
            _ if is_dicom(start) => Some(Self::Dicom),
            _ if is_npy(start) => Some(Self::Npy),
            [0x89, b'P', b'N', b'G', ..] => Some(Self::Png),
            [b'I', b'I', 42 | 43, 0, ..] | [b'M', b'M', 0, 42 | 43, ..] => Some(Self::Tiff),
            _ => None,
        }
    }

    /// Whether the worker's decoders of photographs read this format too.
    pub fn holds_photographs(self) -> bool {
        matches!(self, Self::Png | Self::Tiff)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SampleType {
    U8,
    U16,
    /// A signed, wider or floating-point type, which does not say what is white.
    Other,
}

impl SampleType {
    pub(crate) fn of(stored: Stored) -> Self {
        match (stored.number, stored.bits) {
            (Number::Unsigned, 8) => Self::U8,
            (Number::Unsigned, 16) => Self::U16,
            _ => Self::Other,
        }
    }
}

#[derive(Debug, Clone, PartialEq)]
pub struct Raster {
    pub height: u32,
    pub width: u32,
    /// The values of each band in row-major order. There is at least one band.
    pub bands: Vec<Vec<f32>>,
    pub sample_type: SampleType,
    /// The number of leading bands that hold the grey levels or the colours: 1 or 3.
    pub colours: usize,
    /// The index of the band that the file declares as transparency.
    pub alpha: Option<usize>,
    /// The value that the file declares as missing data.
    pub no_data: Option<f32>,
    pub declared: Declared,
}

impl Raster {
    /// Splits `values`, which have the bands of each pixel side by side. Three bands or more start with colours.
    pub fn interleaved<T: Copy>(
        [height, width, bands]: [usize; 3],
        sample_type: SampleType,
        values: &[T],
        to_float: impl Fn(T) -> f32,
    ) -> Self {
        let band = |band| {
            values
                .chunks_exact(bands)
                .map(|pixel| to_float(pixel[band]))
                .collect()
        };
        Self {
            height: height as u32,
            width: width as u32,
            bands: (0..bands).map(band).collect(),
            sample_type,
            colours: if bands >= 3 { 3 } else { 1 },
            alpha: None,
            no_data: None,
            declared: Declared::of(match sample_type {
                SampleType::U8 => Stored::new(Number::Unsigned, 8),
                SampleType::U16 => Stored::new(Number::Unsigned, 16),
                SampleType::Other => Stored::new(Number::Float, 32),
            }),
        }
    }

    /// Whether a `band` looks like transparency, because at least half of it is opaque or clear.
    pub(crate) fn looks_like_alpha(&self, band: usize) -> bool {
        let values = &self.bands[band];
        let extreme = values
            .iter()
            .filter(|value| [0.0, 1.0, 255.0, 65535.0].contains(value));
        2 * extreme.count() >= values.len()
    }

    /// Whether `value` is a measurement, as opposed to NaN or a marker of missing data.
    #[inline]
    pub fn is_measured(&self, value: f32) -> bool {
        value.abs() < LARGEST_MEASUREMENT
            && Some(value) != self.no_data
            && !USUAL_NO_DATA.contains(&value)
    }

    /// Sets the pixels that are `missing` to NaN in all bands but the transparency.
    pub(crate) fn mark_missing(&mut self, missing: &[bool]) {
        let bands = self.bands.iter_mut().enumerate();
        for (_, band) in bands.filter(|(index, _)| Some(*index) != self.alpha) {
            for (value, _) in band
                .iter_mut()
                .zip(missing)
                .filter(|(_, is_missing)| **is_missing)
            {
                *value = f32::NAN;
            }
        }
    }

    /// Returns about `most` measurements of a band, which are spread over the image.
    pub fn sample(&self, band: usize, most: usize) -> Vec<f32> {
        let values = &self.bands[band];
        // A step that shares a factor with the width would visit only some columns.
        let is_coprime = |step: &usize| {
            (2..=*step).all(|factor| {
                !step.is_multiple_of(factor) || !(self.width as usize).is_multiple_of(factor)
            })
        };
        let step = (values.len().div_ceil(most).max(1)..)
            .find(is_coprime)
            .unwrap_or(1);
        values
            .iter()
            .step_by(step)
            .copied()
            .filter(|value| self.is_measured(*value))
            .collect()
    }
}

/// Checks the size that a file of `file_bytes` declares, and returns the number of its values.
pub(crate) fn checked_size(shape: [usize; 3], file_bytes: usize) -> Result<usize, Error> {
    let [height, width, bands] = shape.map(|length| length as u64);
    match height.saturating_mul(width).saturating_mul(bands) {
        0 => Err(Error::corrupt("it has no pixels")),
        values if values > MAX_VALUES || bands > u16::MAX.into() => {
            Err(Error::TooLarge(width, height, bands))
        }
        values if values > SMALL_IMAGE.max(MAX_VALUES_PER_BYTE * file_bytes as u64) => {
            Err(Error::corrupt(format!(
                "{file_bytes} bytes cannot hold the {width}x{height} pixels that it declares"
            )))
        }
        values => Ok(values as usize),
    }
}
