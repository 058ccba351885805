//! Converts between a [`Raster`] and the input of resizing.

use image::codecs::pnm::PnmDecoder;
use models::preprocessing::Preprocessing;
use raster::tiff::Contents;
use raster::{Raster, SampleType, levels};

use super::{DecodeError, Image, Original};

/// Whether a photograph has more than 8 bits, so that its decoded levels are not the values of its file.
pub(super) fn has_deep_samples(file: &[u8]) -> bool {
    const PNG_BIT_DEPTH: usize = 24;
    file.starts_with(b"\x89PNG") && file.get(PNG_BIT_DEPTH) == Some(&16)
        || PnmDecoder::new(file).is_ok_and(|decoder| decoder.header().maximal_sample() > 255)
        || Contents::of(file).is_ok_and(|contents| contents.bits() > 8)
}

pub(super) fn of_photograph(image: Original) -> Raster {
    let size = image.size();
    let rgb = image.into_upright().rgb;
    Raster::interleaved(
        [size.height as usize, size.width as usize, 3],
        SampleType::U8,
        &rgb,
        f32::from,
    )
}

pub(super) fn layers(
    raster: &Raster,
    preprocessing: &Preprocessing,
) -> Result<Vec<Original>, DecodeError> {
    let layer = |rgb| {
        Original::from(Image {
            rgb,
            width: raster.width,
            height: raster.height,
        })
    };
    Ok(levels::layers(raster, preprocessing)?
        .into_iter()
        .map(layer)
        .collect())
}
