//! Applies a [`Warp`] on the host, as `grid_sample` does on the device, and rounds the result to 8 bits.

use models::ImageSize;

use super::warp::Warp;

/// The number of pixels that each stage handles at once, so that the compiler vectorizes it.
const LANES: usize = 32;

/// Resamples each layer of an `image` of the size `from` into one of the size `to`.
pub(super) fn warped(mut image: Vec<u8>, warp: &Warp, from: ImageSize, to: ImageSize) -> Vec<u8> {
    let (width, layers) = (from.width as usize, image.len() / (3 * from.area()));
    // A position on the last column or row gives its next neighbours the weight 0, so padding can stand for them.
    image.resize(image.len() + 3 * width + size_of::<u64>(), 0);
    let [horizontal, vertical] = warp.in_pixels(from);
    let [centre_x, centre_y] = [to.width, to.height].map(|side| (side - 1) as f32 / 2.0);
    let mut warped = vec![0; layers * 3 * to.area()];
    for (at, row) in warped.chunks_exact_mut(3 * to.width as usize).enumerate() {
        let (layer, y) = (at / to.height as usize, at % to.height as usize);
        let input = &image[layer * 3 * from.area()..];
        for (run, pixels) in row.chunks_mut(3 * LANES).enumerate() {
            let (x, y) = ((run * LANES) as f32 - centre_x, y as f32 - centre_y);
            let (columns, across) = positions(horizontal, x, y);
            let (rows, down) = positions(vertical, x, y);
            let blended = blend(&corners(input, width, &columns, &rows), &across, &down);
            for (pixel, rgb) in pixels.as_chunks_mut::<3>().0.iter_mut().zip(blended) {
                pixel.copy_from_slice(&rgb.to_le_bytes()[..3]);
            }
        }
    }
    warped
}

/// Locates the output pixels from the offset `(x, y)` rightwards on one `axis` of the input. Returns the index of the
/// input pixel before each position, and the weight of the next one.
fn positions(axis: [f32; 5], x: f32, y: f32) -> ([u32; LANES], [f32; LANES]) {
    let [per_column, per_row, centre, low, high] = axis;
    let (mut firsts, mut weights) = ([0; LANES], [0.0; LANES]);
    for lane in 0..LANES {
        let at = per_column * (x + lane as f32) + (per_row * y + centre);
        let at = if at > low { at } else { low };
        let at = if at < high { at } else { high };
        firsts[lane] = floor(at);
        weights[lane] = at - firsts[lane] as i32 as f32;
    }
    (firsts, weights)
}

/// Returns the four pixels around each position: upper left, upper right, lower left and lower right. A pixel's channels
/// are the three low bytes of its word.
fn corners(
    input: &[u8],
    width: usize,
    columns: &[u32; LANES],
    rows: &[u32; LANES],
) -> [[u32; LANES]; 4] {
    let mut corners = [[0; LANES]; 4];
    for lane in 0..LANES {
        let first = 3 * (rows[lane] as usize * width + columns[lane] as usize);
        for (corner, at) in [(0, first), (2, first + 3 * width)] {
            let mut pair = [0; 8];
            pair.copy_from_slice(&input[at..at + 8]);
            let pair = u64::from_le_bytes(pair);
            (corners[corner][lane], corners[corner + 1][lane]) = (pair as u32, (pair >> 24) as u32);
        }
    }
    corners
}

/// Interpolates bilinearly between the [`corners`], and returns pixels in the same format.
fn blend(corners: &[[u32; LANES]; 4], across: &[f32; LANES], down: &[f32; LANES]) -> [u32; LANES] {
    let lerp = |from: f32, to: f32, weight: f32| from + (to - from) * weight;
    let mut pixels = [0; LANES];
    for lane in 0..LANES {
        for shift in [0, 8, 16] {
            let level = |corner: usize| f32::from((corners[corner][lane] >> shift) as u8);
            let upper = lerp(level(0), level(1), across[lane]);
            let lower = lerp(level(2), level(3), across[lane]);
            pixels[lane] |= floor(lerp(upper, lower, down[lane]) + 0.5) << shift;
        }
    }
    pixels
}

/// Rounds a number from 0 to 2²³ down. Unlike `as u32`, which saturates, this vectorizes.
fn floor(value: f32) -> u32 {
    // From here on floats are whole numbers, so the sum holds the nearest integer in its low bits.
    const WHOLE: f32 = (1 << 23) as f32;
    let nearest = value + WHOLE;
    nearest.to_bits() - WHOLE.to_bits() - u32::from(nearest - WHOLE > value)
}
