//! Image resizing that is bit-identical to Pillow 13's `Image.resize(…, BILINEAR)`: an antialiasing triangle
//! filter, widened by the scale factor, whose weights have 22 fractional bits.
//!
//! The vertical pass is plain loops that the compiler vectorises. The horizontal pass takes most of the time,
//! so it also has an AVX2 version with identical results.

use std::ops::Range;

/// The number of fractional bits in a filter weight.
const FRACTION: u32 = 22;
const HALF: i32 = 1 << (FRACTION - 1);
/// The number of sums that the vertical pass keeps in registers at once.
const TOGETHER: usize = 64;
/// The number of rows that the horizontal pass resizes at once.
const ROWS: usize = 4;
/// The padding bytes after each buffered row, which SIMD loads may read but which have zero weight.
const PADDING: usize = 16;

/// The resampling filter for one axis of an image: the input pixels and weights of each output pixel.
#[derive(Debug)]
pub struct AxisFilter {
    length: usize,
    scaled: usize,
    /// For each output pixel, its first input pixel and the end of its range in `weights`.
    windows: Vec<(usize, usize)>,
    weights: Vec<i32>,
}

impl AxisFilter {
    /// Creates the filter that resizes `length` pixels to `scaled`, and computes only the output range
    /// `kept`.
    #[must_use]
    pub fn new(length: u32, scaled: u32, kept: Range<u32>) -> Self {
        let scale = f64::from(length) / f64::from(scaled);
        let reach = scale.max(1.0);
        let mut windows = Vec::with_capacity(kept.len());
        let mut weights = Vec::with_capacity(kept.len() * (2.0 * reach + 2.0) as usize);
        for pixel in kept {
            let centre = (f64::from(pixel) + 0.5) * scale;
            // The casts round down, and clamp negative positions to 0.
            let from = (centre - reach + 0.5) as u32;
            let to = ((centre + reach + 0.5) as u32).min(length);
            let weight = |at: u32| {
                let distance = (f64::from(at) - centre + 0.5) * (1.0 / reach);
                (1.0 - distance.abs()).max(0.0)
            };
            let sum: f64 = (from..to).map(weight).sum();
            let rounded = |at| (weight(at) / sum * f64::from(1 << FRACTION) + 0.5) as i32;
            weights.extend((from..to).map(rounded));
            windows.push((from as usize, weights.len()));
        }
        Self {
            length: length as usize,
            scaled: scaled as usize,
            windows,
            weights,
        }
    }

    /// Returns the number of output pixels.
    #[must_use]
    pub fn kept(&self) -> usize {
        self.windows.len()
    }

    /// Returns, for each output pixel, its first input pixel and its weights.
    fn windows(&self) -> impl Iterator<Item = (usize, &[i32])> {
        let mut begin = 0;
        self.windows.iter().map(move |&(first, end)| {
            let weights = &self.weights[begin..end];
            begin = end;
            (first, weights)
        })
    }

    /// Returns whether this vertical pass runs before the horizontal one. The order affects rounding.
    fn goes_first(&self, across: &Self) -> bool {
        let fewer = |side: &Self| side.length as i64 - side.scaled as i64;
        fewer(self) > 0 && fewer(self) > 2 * fewer(across)
    }
}

/// Resizes an interleaved RGB image, whose rows are `stride` pixels apart, into `scaled`.
///
/// # Panics
/// Panics if the image is smaller than `across` and `down` expect, or `scaled` has the wrong length.
pub fn resize(
    rgb: &[u8],
    stride: usize,
    across: &AxisFilter,
    down: &AxisFilter,
    scaled: &mut [u8],
) {
    #[cfg(target_arch = "x86_64")]
    if std::arch::is_x86_feature_detected!("avx2") {
        // SAFETY: the processor has AVX2.
        return unsafe { avx2::resize(rgb, stride, across, down, scaled) };
    }
    let rows = |rows: &[u8], scaled: &mut [u8]| scale_rows(rows, across, scaled);
    scale((rgb, 3 * stride), across, down, scaled, rows);
}

/// Runs both resize passes. `scale_rows` is the horizontal pass over [`ROWS`] padded rows.
#[inline(always)]
fn scale(
    (rgb, stride): (&[u8], usize),
    across: &AxisFilter,
    down: &AxisFilter,
    scaled: &mut [u8],
    scale_rows: impl Fn(&[u8], &mut [u8]),
) {
    let (whole, row) = (3 * across.length, 3 * across.windows.len());
    assert_eq!(scaled.len(), row * down.windows.len());
    let mut rows = vec![0; ROWS * (whole + PADDING)];
    let mut windows = down.windows();
    if down.goes_first(across) {
        let mut made = vec![0; ROWS * row];
        for scaled in scaled.chunks_mut(ROWS * row) {
            let places = rows.chunks_exact_mut(whole + PADDING);
            for (place, (first, weights)) in places.zip(windows.by_ref()) {
                add_rows(&rgb[first * stride..], stride, weights, &mut place[..whole]);
            }
            scale_rows(&rows, &mut made);
            scaled.copy_from_slice(&made[..scaled.len()]);
        }
        return;
    }
    // `lines` holds the horizontally resized rows, starting at input row `first`.
    let (mut lines, mut first) = (
        Vec::new(),
        down.windows.first().map_or(0, |window| window.0),
    );
    for (scaled, (from, weights)) in scaled.chunks_exact_mut(row).zip(windows) {
        lines.drain(..(from - first) * row);
        first = from;
        while lines.len() < weights.len() * row {
            let next = first + lines.len() / row;
            for (place, y) in rows
                .chunks_exact_mut(whole + PADDING)
                .zip(next..down.length)
            {
                place[..whole].copy_from_slice(&rgb[y * stride..][..whole]);
            }
            let end = lines.len();
            lines.resize(end + ROWS * row, 0);
            scale_rows(&rows, &mut lines[end..]);
        }
        add_rows(&lines, row, weights, scaled);
    }
}

fn scale_rows(rows: &[u8], across: &AxisFilter, scaled: &mut [u8]) {
    let rows = rows.chunks_exact(rows.len() / ROWS);
    for (row, scaled) in rows.zip(scaled.chunks_exact_mut(scaled.len() / ROWS)) {
        for ((first, weights), pixel) in across.windows().zip(scaled.as_chunks_mut::<3>().0) {
            let mut sums = [HALF; 3];
            for (pixel, weight) in row[3 * first..].as_chunks::<3>().0.iter().zip(weights) {
                for (sum, level) in sums.iter_mut().zip(pixel) {
                    *sum += weight * i32::from(*level);
                }
            }
            *pixel = sums.map(level);
        }
    }
}

#[inline(always)]
fn add_rows(rows: &[u8], stride: usize, weights: &[i32], scaled: &mut [u8]) {
    for (number, part) in scaled.chunks_mut(TOGETHER).enumerate() {
        let mut sums = [HALF; TOGETHER];
        for (row, weight) in rows.chunks(stride).zip(weights) {
            let row = &row[number * TOGETHER..][..part.len()];
            for (sum, level) in sums.iter_mut().zip(row) {
                *sum += weight * i32::from(*level);
            }
        }
        for (place, sum) in part.iter_mut().zip(sums) {
            *place = level(sum);
        }
    }
}

fn level(sum: i32) -> u8 {
    (sum >> FRACTION).clamp(0, 255) as u8
}

#[cfg(target_arch = "x86_64")]
mod avx2 {
    use std::arch::x86_64::*;

    use super::{AxisFilter, FRACTION, HALF, PADDING, ROWS};

    /// The bits in the lower half of a weight. Weights are split because the fast multiply takes 16 bits.
    const LOWER: u32 = FRACTION / 2;

    /// The upper and the lower halves of four pixels' weights, with two adjacent pixels packed in each `i32`.
    type Halves = [[i32; 2]; 2];

    #[target_feature(enable = "avx2")]
    pub(super) fn resize(
        rgb: &[u8],
        stride: usize,
        across: &AxisFilter,
        down: &AxisFilter,
        scaled: &mut [u8],
    ) {
        let halves = |weights: &[i32]| -> Halves {
            let weight = |at: usize| weights.get(at).copied().unwrap_or(0);
            let lower = |at| weight(at) & ((1 << LOWER) - 1);
            let upper = |at| weight(at) >> LOWER;
            [
                [upper(0) | upper(1) << 16, upper(2) | upper(3) << 16],
                [lower(0) | lower(1) << 16, lower(2) | lower(3) << 16],
            ]
        };
        let windows: Vec<(usize, usize)> = across
            .windows()
            .map(|(first, weights)| (first, weights.len().div_ceil(4)))
            .collect();
        let weights: Vec<Halves> = across
            .windows()
            .flat_map(|(_, weights)| weights.chunks(4).map(halves))
            .collect();
        let rows = |rows: &[u8], scaled: &mut [u8]| scale_rows(rows, &windows, &weights, scaled);
        super::scale((rgb, 3 * stride), across, down, scaled, rows);
    }

    /// The horizontal pass in AVX2. Each 256-bit register holds two rows, one per 128-bit lane.
    #[target_feature(enable = "avx2")]
    fn scale_rows(
        rows: &[u8],
        windows: &[(usize, usize)],
        mut weights: &[Halves],
        scaled: &mut [u8],
    ) {
        // Shuffles two adjacent pixels into 16-bit pairs per channel, with a fourth channel of zeros.
        let pairs = |at: i8| {
            let [r, g, b] = [at, at + 1, at + 2];
            let (r2, g2, b2) = (r + 3, g + 3, b + 3);
            _mm256_broadcastsi128_si256(_mm_setr_epi8(
                r, -1, r2, -1, g, -1, g2, -1, b, -1, b2, -1, -1, -1, -1, -1,
            ))
        };
        let (left, right) = (pairs(0), pairs(6));
        let length = rows.len() / ROWS;
        let row = scaled.len() / ROWS;
        for (pixel, &(first, groups)) in windows.iter().enumerate() {
            // The sums for rows 0–1 and for rows 2–3, each for the upper and the lower halves of the weights.
            let mut sums = [_mm256_setzero_si256(); 4];
            let (now, later) = weights.split_at(groups);
            weights = later;
            for (&[upper, lower], at) in now.iter().zip((3 * first..).step_by(12)) {
                assert!(at + PADDING <= length);
                for two in [0, 1] {
                    // SAFETY: there are four rows, and each has at least 16 bytes from `at` on.
                    let pixels = unsafe {
                        let row = rows.as_ptr().add(2 * two * length + at);
                        _mm256_loadu2_m128i(row.add(length).cast(), row.cast())
                    };
                    let (left, right) = (
                        _mm256_shuffle_epi8(pixels, left),
                        _mm256_shuffle_epi8(pixels, right),
                    );
                    let products = _mm256_add_epi32(
                        _mm256_madd_epi16(left, _mm256_set1_epi32(upper[0])),
                        _mm256_madd_epi16(right, _mm256_set1_epi32(upper[1])),
                    );
                    sums[2 * two] = _mm256_add_epi32(sums[2 * two], products);
                    let products = _mm256_add_epi32(
                        _mm256_madd_epi16(left, _mm256_set1_epi32(lower[0])),
                        _mm256_madd_epi16(right, _mm256_set1_epi32(lower[1])),
                    );
                    sums[2 * two + 1] = _mm256_add_epi32(sums[2 * two + 1], products);
                }
            }
            let (one, two) = (whole(sums[0], sums[1]), whole(sums[2], sums[3]));
            let levels = _mm256_packs_epi32(one, two);
            let levels = _mm256_packus_epi16(levels, levels);
            let pixels = [
                _mm256_extract_epi32(levels, 0),
                _mm256_extract_epi32(levels, 4),
                _mm256_extract_epi32(levels, 1),
                _mm256_extract_epi32(levels, 5),
            ];
            for (number, levels) in pixels.into_iter().enumerate() {
                let [r, g, b, _] = levels.to_le_bytes();
                scaled[number * row + 3 * pixel..][..3].copy_from_slice(&[r, g, b]);
            }
        }
    }

    /// Combines the sums of the upper and the lower halves, and rounds to an integer.
    #[inline]
    #[target_feature(enable = "avx2")]
    fn whole(upper: __m256i, lower: __m256i) -> __m256i {
        let sum = _mm256_add_epi32(_mm256_slli_epi32(upper, LOWER as i32), lower);
        _mm256_srai_epi32(
            _mm256_add_epi32(sum, _mm256_set1_epi32(HALF)),
            FRACTION as i32,
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn processors_with_and_without_avx2_give_the_same_pixels() {
        let image: Vec<u8> = (0..3 * 61 * 83_u32)
            .map(|at| ((at * at) >> 7) as u8)
            .collect();
        for (width, height) in [(61, 83), (7, 83), (61, 5), (1, 1)] {
            for size in [1, 24, 100] {
                let (across, down) = (
                    AxisFilter::new(width, size, 0..size),
                    AxisFilter::new(height, size, 0..size),
                );
                let mut pixels = vec![0; 3 * (size * size) as usize];
                let mut plain = pixels.clone();
                resize(&image, 61, &across, &down, &mut pixels);
                let rows = |rows: &[u8], scaled: &mut [u8]| scale_rows(rows, &across, scaled);
                scale((&image, 3 * 61), &across, &down, &mut plain, rows);
                assert_eq!(pixels, plain, "{width}x{height} to {size}");
            }
        }
    }
}
