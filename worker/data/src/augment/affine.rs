//! Small random affine transforms, like torchvision's `RandomAffine` with bilinear interpolation. Border pixels are
//! repeated, because a fill colour would show the model corners that no validation image has.

use models::ImageSize;

use super::random::Random;

/// The largest shear, relative to the largest rotation.
const SHEAR: f64 = 0.7;
/// The largest translation, as a fraction of the image's side.
const TRANSLATION: f64 = 0.05;
/// The number of pixels that each stage of the transform handles at once, so that the compiler vectorizes it.
const LANES: usize = 32;

/// A map from an output pixel's offset from the centre, `(x, y, 1)`, to that of its input, one row per axis.
#[derive(Debug, Clone, Copy)]
pub(super) struct Affine(pub(super) [[f32; 3]; 2]);

impl Affine {
    pub(super) const IDENTITY: Self = Self([[1.0, 0.0, 0.0], [0.0, 1.0, 0.0]]);

    /// Samples a rotation by at most `degrees`, a horizontal shear and a translation. A rectangle is transformed as
    /// if it were squashed to a square, or a small rotation would move the ends of a long image out of it.
    pub(super) fn draw(random: &mut Random, degrees: f64, size: ImageSize) -> Self {
        let mut within = |limit: f64| random.between(-limit, limit);
        let angle = within(degrees.to_radians());
        let shear = within(SHEAR * degrees.to_radians());
        let [right, down] =
            [size.width, size.height].map(|side| within(TRANSLATION * f64::from(side)));
        let ratio = f64::from(size.width) / f64::from(size.height);
        // Use the `libm` crate: the system's C library differs between machines in the last bit.
        let (sin, cos) = libm::sincos(angle);
        let rows = [
            [cos, (cos * shear - sin) * ratio, right],
            [sin / ratio, sin * shear + cos, down],
        ];
        Self(rows.map(|row| row.map(|value| value as f32)))
    }

    /// Transforms an RGB image in place. `input` is a scratch buffer.
    pub(super) fn apply(self, image: &mut [u8], size: ImageSize, input: &mut Vec<u8>) {
        let (width, height) = (size.width as usize, size.height as usize);
        // A position on the last column or row gives its next neighbours the weight 0, so padding can stand for them.
        image.clone_into(input);
        input.resize(3 * (size.area() + width) + size_of::<u64>(), 0);
        let [centre_x, centre_y] = [width, height].map(|side| (side - 1) as f32 / 2.0);
        for (y, row) in image.chunks_exact_mut(3 * width).enumerate() {
            for (run, pixels) in row.chunks_mut(3 * LANES).enumerate() {
                let (x, y) = ((run * LANES) as f32 - centre_x, y as f32 - centre_y);
                let (columns, across) = positions(self.0[0], x, y, width - 1);
                let (rows, down) = positions(self.0[1], x, y, height - 1);
                let corners = corners(input, width, &columns, &rows);
                let blended = blend(&corners, &across, &down);
                for (pixel, rgb) in pixels.as_chunks_mut::<3>().0.iter_mut().zip(blended) {
                    pixel.copy_from_slice(&rgb.to_le_bytes()[..3]);
                }
            }
        }
    }
}

/// Locates the output pixels from the offset `(x, y)` rightwards on one axis of the input, whose last index is `last`.
/// Returns the index of the input pixel before each position, and the weight of the next one.
fn positions([a, b, shift]: [f32; 3], x: f32, y: f32, last: usize) -> ([u32; LANES], [f32; LANES]) {
    let (mut firsts, mut weights, last) = ([0; LANES], [0.0; LANES], last as f32);
    for lane in 0..LANES {
        let at = last / 2.0 + (a * (x + lane as f32) + b * y + shift);
        let at = if at > 0.0 { at } else { 0.0 };
        let at = if at < last { at } else { last };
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

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Transforms one pixel at a time, with the same rounding.
    fn reference(Affine(rows): Affine, input: &[u8], size: ImageSize) -> Vec<u8> {
        let (width, height) = (size.width as usize, size.height as usize);
        let level = |at: usize| {
            let x = (at / 3 % width) as f32 - (width - 1) as f32 / 2.0;
            let y = (at / 3 / width) as f32 - (height - 1) as f32 / 2.0;
            let [(left, right, across), (top, bottom, down)] =
                [(rows[0], width - 1), (rows[1], height - 1)].map(|([a, b, shift], last)| {
                    let position = last as f32 / 2.0 + (a * x + b * y + shift);
                    let position = position.clamp(0.0, last as f32);
                    let first = position as usize;
                    (first, (first + 1).min(last), position - first as f32)
                });
            let [upper, lower] = [top, bottom].map(|y| {
                let [one, other] =
                    [left, right].map(|x| f32::from(input[3 * (y * width + x) + at % 3]));
                one + (other - one) * across
            });
            (upper + (lower - upper) * down + 0.5) as u8
        };
        (0..input.len()).map(level).collect()
    }

    proptest! {
        #[test]
        fn vectorization_changes_no_bit(width in 1_u32..70, height in 1_u32..20, degrees in 0.0..180.0, seed: u64) {
            let (size, mut random) = (ImageSize { width, height }, Random::of(seed, 1, 0, "affine"));
            let affine = Affine::draw(&mut random, degrees, size);
            let mut image = Vec::from_iter((0..3 * size.area()).map(|_| random.below(256) as u8));
            let expected = reference(affine, &image, size);
            affine.apply(&mut image, size, &mut Vec::new());
            prop_assert_eq!(image, expected);
        }
    }

    #[test]
    fn pixels_are_interpolated_around_the_centre_and_the_border_is_repeated() {
        for (rows, expected) in [
            ([[1.0, 0.0, 0.0], [0.0, 1.0, 0.0]], [0, 100, 40, 200]),
            ([[0.0, -1.0, 0.0], [1.0, 0.0, 0.0]], [100, 200, 0, 40]),
            ([[1.0, 0.0, 0.25], [0.0, 1.0, 0.5]], [53, 150, 80, 200]),
        ] {
            let mut image = [0, 100, 40, 200].map(|grey| [grey; 3]);
            Affine(rows).apply(image.as_flattened_mut(), 2.into(), &mut Vec::new());
            assert_eq!(image, expected.map(|grey| [grey; 3]));
        }
    }

    #[test]
    fn rotations_fill_their_range() {
        let angle = |sample| {
            let Affine([[cos, ..], [sin, ..]]) =
                Affine::draw(&mut Random::of(1, 1, sample, "affine"), 15.0, 64.into());
            sin.atan2(cos).to_degrees().round() as i32
        };
        let angles = std::collections::BTreeSet::from_iter((0..1000).map(angle));
        assert!(angles.into_iter().eq(-15..=15));
    }
}
