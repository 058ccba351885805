//! Composites a transparent image on a background. This precedes resizing, so that the colours under transparent
//! pixels cannot bleed into visible ones.

use models::preprocessing::Transparency;

/// A pixel is light if all its channels have at least this level.
const LIGHT: u8 = 192;
/// The percentage of light pixels, weighted by alpha, above which an image would vanish on white.
const LIGHT_PERCENT: u64 = 95;

/// Blends interleaved RGB bytes with the background. `alpha` yields the opacity of each pixel.
pub(super) fn composite(
    rgb: &mut [u8],
    alpha: impl Iterator<Item = u8> + Clone,
    transparency: Transparency,
) {
    let pixels = rgb.as_chunks_mut::<3>().0;
    if transparency == Transparency::Ignore || alpha.clone().all(|alpha| alpha == u8::MAX) {
        return;
    }
    let is_black = transparency == Transparency::Black
        || (transparency == Transparency::Auto && vanishes_on_white(pixels, alpha.clone()));
    let background = if is_black { 0 } else { 255 };
    for (pixel, alpha) in pixels.iter_mut().zip(alpha.map(u32::from)) {
        let behind = background * (255 - alpha) + 127;
        *pixel = pixel.map(|level| ((u32::from(level) * alpha + behind) / 255) as u8);
    }
}

fn vanishes_on_white(pixels: &[[u8; 3]], alpha: impl Iterator<Item = u8>) -> bool {
    let (mut light, mut visible) = (0, 0);
    for (pixel, alpha) in pixels.iter().zip(alpha.map(u64::from)) {
        visible += alpha;
        if pixel.iter().all(|level| *level >= LIGHT) {
            light += alpha;
        }
    }
    100 * light > LIGHT_PERCENT * visible
}
