//! Compares the type of a file with those of the training images.
//!
//! A type alone is no fault: an array of Hounsfield units suits a model of DICOM files. It is one where it decides
//! how the values are scaled, or cannot hold those of training.

use std::fmt::{self, Display, Formatter};

use models::bands::Declarations;
use models::preprocessing::Preprocessing;
use protocol::warning::{Warning, WarningKind};
use serde::{Deserialize, Serialize};

use super::{Observation, Profile};
use crate::image::{Format, Raster, SampleType};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Container {
    /// Any other image format, such as JPEG, PNG or TIFF.
    Picture,
    Dicom,
    Npy,
}

impl Container {
    pub(super) fn of(file: &[u8]) -> Self {
        match Format::of(file) {
            Some(Format::Dicom) => Self::Dicom,
            Some(Format::Npy) => Self::Npy,
            _ => Self::Picture,
        }
    }
}

/// How a file stores its values.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Encoding {
    pub(super) container: Container,
    /// NumPy's name of the type, or only its width, such as `16-bit`, for a file that is read as a photograph.
    dtype: String,
    /// The bits that are in use.
    bits: u8,
    /// Whether its values are the whole numbers from 0 to 255.
    pub(super) is_bytes: bool,
}

impl Encoding {
    pub(super) fn of_photograph(bits: u8) -> Self {
        Self {
            container: Container::Picture,
            dtype: format!("{bits}-bit"),
            bits,
            is_bytes: bits == 8,
        }
    }

    pub(super) fn of_raster(container: Container, raster: &Raster) -> Self {
        let stored = raster.declared.stored;
        Self {
            container,
            dtype: stored.to_string(),
            bits: stored.significant_bits,
            is_bytes: raster.sample_type == SampleType::U8,
        }
    }
}

impl Display for Encoding {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let container = match self.container {
            Container::Picture => "images",
            Container::Dicom => "DICOM files",
            Container::Npy => "arrays",
        };
        match self.is_bytes {
            true => write!(f, "8-bit {container}"),
            false => write!(f, "{} {container}", self.dtype),
        }
    }
}

pub(super) fn other_type(
    profile: &Profile,
    image: &Observation,
    preprocessing: &Preprocessing,
) -> Option<Warning> {
    let (found, usual) = (&image.encoding, profile.types.last()?);
    let is_picture = |encoding: &Encoding| encoding.container == Container::Picture;
    let is_alike = |known: &Encoding| match found.is_bytes {
        // Bytes are told apart from wider values by `has_values_of_bytes`.
        _ if preprocessing.intensity_range.is_fixed() => !found.is_bytes || known.is_bytes,
        _ if known.is_bytes != found.is_bytes => false,
        true => found.container != Container::Dicom || known.container == Container::Dicom,
        // A deep photograph is scaled by its bit depth, and any other file by its percentiles.
        false => preprocessing.reads_measurements() || is_picture(known) == is_picture(found),
    };
    if profile.types.iter().any(is_alike)
        || preprocessing.intensity_range.is_fixed() && has_values_of_bytes(profile)
    {
        return None;
    }
    let cause = match found.is_bytes && !usual.is_bytes {
        true => format!("has 8-bit values, which do not have the units of the model's {usual}"),
        false => {
            let dtype = &found.dtype;
            let file = match found.container {
                Container::Dicom => "is a DICOM file of",
                Container::Picture | Container::Npy => "has",
            };
            format!("{file} {dtype} values, but the model was trained on {usual}")
        }
    };
    let remedy = "pass files of the type that the model was trained on";
    Some(Warning::new(WarningKind::InputType, cause, remedy))
}

/// Whether the training images use the range from 0 to 255, whatever their type.
fn has_values_of_bytes(profile: &Profile) -> bool {
    let mut extents = profile.bands.iter().flatten().map(|band| band.extent());
    extents.clone().any(|[_, high]| high > 127.0)
        && extents.all(|[low, high]| low >= 0.0 && high <= 255.0)
}

/// Returns a warning if a file declares another bit depth, and its values bear that out. Many files declare more bits
/// than they use.
pub(super) fn other_depth(
    profile: &Profile,
    image: &Observation,
    preprocessing: &Preprocessing,
) -> Option<Warning> {
    let is_dicom = |encoding: &&Encoding| encoding.container == Container::Dicom;
    let found = Some(&image.encoding).filter(is_dicom)?.bits;
    let depths = Vec::from_iter(
        profile
            .types
            .iter()
            .filter(is_dicom)
            .map(|known| known.bits),
    );
    let usual = *depths.iter().min_by_key(|bits| bits.abs_diff(found))?;
    let (ranges, band) = (profile.bands.first()?.as_ref()?, image.bands[0].as_ref()?);
    // Values that have a unit, or that the reading has scaled, do not depend on the depth.
    let is_adjusted = matches!(
        preprocessing.declarations,
        Declarations::Depth(_) | Declarations::Window
    );
    let are_counts = !is_adjusted && image.units.is_none() && ranges.extent()[0] >= 0.0;
    let surplus = (band.quantiles[2] / ranges.typical_high).log2();
    let expected = f32::from(found) - f32::from(usual);
    let is_scaled = expected != 0.0 && surplus / expected > 0.5;
    (preprocessing.intensity_range.is_fixed() && are_counts && is_scaled).then(|| {
        let cause = format!("has a bit depth of {found}, but the training images have {usual}");
        let remedy =
            format!("scale its values to {usual} bits, or train with --intensity-range per-image");
        Warning::new(WarningKind::InputType, cause, remedy)
    })
}
