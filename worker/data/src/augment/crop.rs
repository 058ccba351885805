//! Random crops resized to the model's input size, like torchvision's `RandomResizedCrop`.

use kernels::resize::{AxisFilter, resize};

use super::part::{Region, RegionRanges};
use super::random::Random;

/// Samples a crop of a square image with at least the fraction `scale` of its area. It falls back to the whole
/// image if no sampled crop fits.
pub(super) fn draw(random: &mut Random, side: u32, scale: f64) -> Region {
    let ranges = RegionRanges {
        area: (scale, 1.0),
        ratio: (3.0 / 4.0, 4.0 / 3.0),
    };
    ranges.draw(random, side).unwrap_or(Region::whole(side))
}

/// Resizes a crop of a square image to `size` × `size`, like torchvision's `resized_crop` with Pillow: the
/// filter reads no pixel outside the crop.
pub(super) fn resized((image, side): (&[u8], u32), part: Region, (place, size): (&mut [u8], u32)) {
    let axis = |length| AxisFilter::new(length, size, 0..size);
    let (across, down) = (axis(part.width), axis(part.height));
    let side = side as usize;
    let first = part.top as usize * side + part.left as usize;
    resize(&image[3 * first..], side, &across, &down, place);
}
