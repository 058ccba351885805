//! The random draws that move an image's pixels. The host and the device apply the same ones.

use models::ImageSize;

use super::affine::Affine;
use super::crop;
use super::part::Region;

/// The geometric transforms of one image, in the order in which they apply.
#[derive(Debug, Clone, Copy)]
pub(super) struct Geometry {
    /// The part of the source that is resized to the output's size.
    pub(super) crop: Region,
    /// Whether the image is flipped horizontally, and vertically.
    pub(super) flips: [bool; 2],
    pub(super) affine: Option<Affine>,
}

impl Geometry {
    /// Crops and flips each layer of an image of the size `from` on the host, into one of the size `to`. Without a
    /// rotation, that is faster than a warp.
    pub(super) fn crop_and_flip(
        &self,
        mut image: Vec<u8>,
        from: ImageSize,
        to: ImageSize,
    ) -> Vec<u8> {
        if from != to || self.crop != Region::whole(from) {
            image = crop::resized(&image, from, self.crop, to);
        }
        for layer in image.chunks_exact_mut(3 * to.area()) {
            if self.flips[0] {
                flip(layer, to.width as usize);
            }
            if self.flips[1] {
                flip_vertically(layer, to.width as usize);
            }
        }
        image
    }
}

/// Flips an image horizontally, like torchvision's `hflip`.
pub(super) fn flip(image: &mut [u8], width: usize) {
    for row in image.chunks_exact_mut(3 * width) {
        let (pixels, _) = row.as_chunks_mut::<3>();
        pixels.reverse();
    }
}

/// Flips an image vertically, like torchvision's `vflip`.
fn flip_vertically(image: &mut [u8], width: usize) {
    let mut rows = image.chunks_exact_mut(3 * width);
    while let (Some(upper), Some(lower)) = (rows.next(), rows.next_back()) {
        upper.swap_with_slice(lower);
    }
}
