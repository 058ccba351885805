//! Image resizing that is bit-identical to Pillow 13's `Image.resize(…, BILINEAR)`: an antialiasing triangle
//! filter, widened by the scale factor, whose weights have 22 fractional bits.
//!
//! Both passes also have an AVX2 version with identical results.

use std::ops::Range;

/// The number of fractional bits in a filter weight.
const FRACTION: u32 = 22;
const HALF: i32 = 1 << (FRACTION - 1);
/// The number of sums that the vertical pass keeps in registers at once.
const TOGETHER: usize = 32;
/// The number of rows that the horizontal pass resizes at once.
const ROWS: usize = 4;
/// The padding bytes after each buffered row, which SIMD code may read and write.
const PADDING: usize = 16;

/// The offset of a row in a buffer, and its weight.
type Tap = (usize, i32);

/// The resampling filter for one axis of an image: the input pixels and weights of each output pixel.
#[derive(Debug)]
pub struct AxisFilter {
    length: usize,
    scaled: usize,
    /// For each output pixel, its first input pixel and the end of its range in `weights`.
    windows: Vec<(usize, usize)>,
    weights: Vec<i32>,
    /// Whether this horizontal pass stands for the vertical one of an upright image.
    is_transposed: bool,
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
            is_transposed: false,
        }
    }

    /// Returns the filter for an axis that is stored backwards. Its output is backwards too, with the same values.
    #[must_use]
    pub fn mirrored(&self) -> Self {
        let (mut windows, mut weights) = (Vec::new(), Vec::new());
        for (first, own) in Vec::from_iter(self.windows()).into_iter().rev() {
            weights.extend(own.iter().rev());
            windows.push((self.length - first - own.len(), weights.len()));
        }
        Self {
            windows,
            weights,
            ..*self
        }
    }

    /// Makes this vertical filter the horizontal one of an image whose rows are stored as columns. The two passes keep
    /// their order, and so their rounding.
    #[must_use]
    pub fn transposed(self) -> Self {
        Self {
            is_transposed: true,
            ..self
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
        let leads = |down: &Self, across: &Self| fewer(down) > 0 && fewer(down) > 2 * fewer(across);
        match across.is_transposed {
            true => !leads(across, self),
            false => leads(self, across),
        }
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
    let row =
        |y: usize, place: &mut [u8]| place.copy_from_slice(&rgb[3 * y * stride..][..place.len()]);
    resize_rows(row, across, down, scaled);
}

/// Like [`resize`], for an image whose rows `row` writes on demand, so that it is never in memory as a whole.
pub fn resize_rows(
    mut row: impl FnMut(usize, &mut [u8]),
    across: &AxisFilter,
    down: &AxisFilter,
    scaled: &mut [u8],
) {
    #[cfg(target_arch = "x86_64")]
    if std::arch::is_x86_feature_detected!("avx2") {
        // SAFETY: the processor has AVX2.
        return unsafe { avx2::resize(&mut row, across, down, scaled) };
    }
    let rows = |rows: &[u8], scaled: &mut [u8]| scale_rows(rows, across, scaled);
    scale(&mut row, across, down, scaled, rows, add_rows);
}

/// Runs both resize passes. `scale_rows` is the horizontal pass over [`ROWS`] padded rows, and `add_rows` the
/// vertical one.
#[inline(always)]
fn scale(
    source: &mut dyn FnMut(usize, &mut [u8]),
    across: &AxisFilter,
    down: &AxisFilter,
    scaled: &mut [u8],
    scale_rows: impl Fn(&[u8], &mut [u8]),
    mut add_rows: impl FnMut(&[u8], &[Tap], &mut [u8]),
) {
    let (whole, row) = (3 * across.length, 3 * across.kept());
    assert_eq!(scaled.len(), row * down.kept());
    let goes_first = down.goes_first(across);
    let line = if goes_first { whole } else { row } + PADDING;
    // `lines` is a ring of the latest inputs of the vertical pass, counted from the first row that it needs.
    let reach = down.windows().map(|(_, weights)| weights.len()).max();
    let slots = (reach.unwrap_or(0) + ROWS).next_power_of_two();
    let mut lines = vec![0; slots * line];
    let top = down.windows.first().map_or(0, |window| window.0);
    let offset = |y: usize| ((y - top) & (slots - 1)) * line;
    let [mut rows, mut made] = [whole, row].map(|bytes| vec![0; ROWS * (bytes + PADDING)]);
    let (mut windows, mut next, mut taps) = (down.windows(), top, Vec::new());
    for scaled in scaled.chunks_mut(ROWS * row) {
        for (number, (first, weights)) in windows.by_ref().take(ROWS).enumerate() {
            while next < first + weights.len() {
                let lines = &mut lines[offset(next)..][..ROWS * line];
                let places = if goes_first { &mut *lines } else { &mut rows };
                for (place, y) in places
                    .chunks_exact_mut(whole + PADDING)
                    .zip(next..down.length)
                {
                    source(y, &mut place[..whole]);
                }
                if !goes_first {
                    scale_rows(&rows, lines);
                }
                next += ROWS;
            }
            taps.clear();
            taps.extend((first..).map(offset).zip(weights.iter().copied()));
            let place = match goes_first {
                true => &mut rows[number * line..][..whole],
                false => &mut scaled[number * row..][..row],
            };
            add_rows(&lines, &taps, place);
        }
        if goes_first {
            scale_rows(&rows, &mut made);
            for (place, made) in scaled.chunks_exact_mut(row).zip(made.chunks(row + PADDING)) {
                place.copy_from_slice(&made[..row]);
            }
        }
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
fn add_rows(rows: &[u8], taps: &[Tap], scaled: &mut [u8]) {
    for (number, part) in scaled.chunks_mut(TOGETHER).enumerate() {
        let mut sums = [HALF; TOGETHER];
        for (offset, weight) in taps {
            let row = &rows[offset + number * TOGETHER..][..part.len()];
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

    use super::{AxisFilter, FRACTION, HALF, PADDING, ROWS, TOGETHER, Tap};

    /// The bits in the lower half of a weight. Weights are split because the fast multiply takes 16 bits.
    const LOWER: u32 = FRACTION / 2;

    /// The upper and the lower halves of two weights, with both packed in each `i32`.
    type Halves = [i32; 2];

    #[target_feature(enable = "avx2")]
    pub(super) fn resize(
        source: &mut dyn FnMut(usize, &mut [u8]),
        across: &AxisFilter,
        down: &AxisFilter,
        scaled: &mut [u8],
    ) {
        // With the same number of taps for all pixels, the loop over them is predictable.
        let reach = across.windows().map(|(_, weights)| weights.len());
        let pairs = reach.fold(1, usize::max).div_ceil(2);
        let (mut starts, mut all) = (Vec::new(), Vec::new());
        for (first, weights) in across.windows() {
            let start = first.min(across.length.saturating_sub(2 * pairs));
            let weight = |x: usize| weights.get(x.wrapping_sub(first)).copied().unwrap_or(0);
            starts.push(3 * start);
            all.extend(
                (0..pairs)
                    .map(|pair| start + 2 * pair)
                    .map(|x| halves(weight(x), weight(x + 1))),
            );
        }
        let quads = quads(&starts, &all, pairs);
        let rows = |rows: &[u8], scaled: &mut [u8]| match (&quads, pairs) {
            (Some(quads), 1) => scale_quads::<1>(rows, quads, scaled),
            (Some(quads), _) => scale_quads::<2>(rows, quads, scaled),
            (None, _) => scale_rows(rows, &starts, &all, scaled),
        };
        let mut paired = Vec::new();
        let add = |rows: &[u8], taps: &[Tap], scaled: &mut [u8]| {
            if scaled.len() < TOGETHER {
                return super::add_rows(rows, taps, scaled);
            }
            paired.clear();
            paired.extend(taps.chunks(2).map(|pair| {
                let (one, two) = (pair[0], pair.get(1).copied().unwrap_or((pair[0].0, 0)));
                ([one.0, two.0], halves(one.1, two.1))
            }));
            add_rows(rows, &paired, scaled);
        };
        super::scale(source, across, down, scaled, rows, add);
    }

    fn halves(one: i32, two: i32) -> Halves {
        let lower = (1 << LOWER) - 1;
        [
            one >> LOWER | two >> LOWER << 16,
            one & lower | (two & lower) << 16,
        ]
    }

    /// The vertical pass in AVX2, over pairs of rows.
    #[target_feature(enable = "avx2")]
    fn add_rows(rows: &[u8], pairs: &[([usize; 2], Halves)], scaled: &mut [u8]) {
        let (length, zero) = (scaled.len(), _mm256_setzero_si256());
        let mut offsets = pairs.iter().flat_map(|pair| pair.0);
        assert!(length >= TOGETHER && offsets.all(|offset| offset + length <= rows.len()));
        for at in (0..length).step_by(TOGETHER) {
            // The last bytes overlap those before them.
            let at = at.min(length - TOGETHER);
            // SAFETY: every row has `length` bytes.
            let load = |offset: usize| unsafe {
                _mm256_loadu_si256(rows.as_ptr().add(offset + at).cast())
            };
            let mut sums = [Sums::new(); 4];
            for &([one, two], weights) in pairs {
                let (one, two) = (load(one), load(two));
                let left = _mm256_unpacklo_epi8(one, two);
                let right = _mm256_unpackhi_epi8(one, two);
                sums[0].add(_mm256_unpacklo_epi8(left, zero), weights);
                sums[1].add(_mm256_unpackhi_epi8(left, zero), weights);
                sums[2].add(_mm256_unpacklo_epi8(right, zero), weights);
                sums[3].add(_mm256_unpackhi_epi8(right, zero), weights);
            }
            let levels = _mm256_packus_epi16(sums[0].pack(sums[1]), sums[2].pack(sums[3]));
            // SAFETY: a whole vector follows `at`.
            unsafe { _mm256_storeu_si256(scaled.as_mut_ptr().add(at).cast(), levels) };
        }
    }

    /// Four adjacent bytes of an output row, whose inputs lie within 16 bytes.
    #[derive(Clone, Copy, Default)]
    struct Quad {
        /// The offset of those 16 bytes in a row.
        start: usize,
        /// For each pair of taps: the shuffle that makes 16-bit pairs of their levels, and both [`Halves`].
        pairs: [[[i32; 4]; 3]; 2],
    }

    /// Rearranges the horizontal filter for [`scale_quads`]. Returns `None` if it shrinks too much for that.
    fn quads(starts: &[usize], weights: &[Halves], pairs: usize) -> Option<Vec<[Quad; 4]>> {
        /// The bits of a shuffle that clear the upper byte of both levels.
        const WIDEN: i32 = 0x8000_8000_u32.cast_signed();
        let bytes = 3 * starts.len();
        let mut quads = (pairs <= 2).then(|| vec![[Quad::default(); 4]; bytes.div_ceil(16)])?;
        for (quad, first) in quads
            .as_flattened_mut()
            .iter_mut()
            .zip((0..bytes).step_by(4))
        {
            let outputs = [0, 1, 2, 3].map(|at| (first + at).min(bytes - 1));
            let inputs = outputs.map(|byte| starts[byte / 3] + byte % 3);
            quad.start = inputs.into_iter().min()?;
            for (pair, [shuffle, upper, lower]) in quad.pairs[..pairs].iter_mut().enumerate() {
                for at in 0..4 {
                    let left = (inputs[at] - quad.start + 6 * pair) as i32;
                    if left + 3 >= 16 {
                        return None;
                    }
                    shuffle[at] = WIDEN | left | (left + 3) << 16;
                    [upper[at], lower[at]] = weights[outputs[at] / 3 * pairs + pair];
                }
            }
        }
        Some(quads)
    }

    /// The horizontal pass of a filter with one or two `PAIRS` of taps. It computes 16 bytes of each row at a time.
    /// Each 256-bit register holds two rows, one per 128-bit lane.
    #[target_feature(enable = "avx2")]
    fn scale_quads<const PAIRS: usize>(rows: &[u8], quads: &[[Quad; 4]], scaled: &mut [u8]) {
        let (length, row) = (rows.len() / ROWS, scaled.len() / ROWS);
        assert!(16 * quads.len() <= row);
        // SAFETY: the array is as long as half a vector.
        let both = |four: &[i32; 4]| unsafe {
            _mm256_loadu2_m128i(four.as_ptr().cast(), four.as_ptr().cast())
        };
        for (number, quads) in quads.iter().enumerate() {
            let mut sums = [[Sums::new(); 4]; 2];
            for (at, quad) in quads.iter().enumerate() {
                assert!(quad.start + 16 <= length);
                for (two, sums) in sums.iter_mut().enumerate() {
                    // SAFETY: there are four rows, and each has 16 bytes from the start of the quad on.
                    let pixels = unsafe {
                        let row = rows.as_ptr().add(2 * two * length + quad.start);
                        _mm256_loadu2_m128i(row.add(length).cast(), row.cast())
                    };
                    for [shuffle, upper, lower] in &quad.pairs[..PAIRS] {
                        let levels = _mm256_shuffle_epi8(pixels, both(shuffle));
                        sums[at].add_each(levels, [both(upper), both(lower)]);
                    }
                }
            }
            for (two, [a, b, c, d]) in sums.into_iter().enumerate() {
                // SAFETY: there are four rows, and each has room for all quads.
                unsafe {
                    let place = scaled.as_mut_ptr().add(2 * two * row + 16 * number);
                    let levels = _mm256_packus_epi16(a.pack(b), c.pack(d));
                    _mm256_storeu2_m128i(place.add(row).cast(), place.cast(), levels);
                }
            }
        }
    }

    /// The horizontal pass of any filter, one pixel at a time. Each 256-bit register holds two rows, one per 128-bit
    /// lane.
    #[target_feature(enable = "avx2")]
    fn scale_rows(rows: &[u8], starts: &[usize], weights: &[Halves], scaled: &mut [u8]) {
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
        let pairs = weights.len() / starts.len();
        assert!(3 * starts.len() < row);
        for (pixel, (&start, weights)) in starts.iter().zip(weights.chunks_exact(pairs)).enumerate()
        {
            assert!(start + 6 * (pairs - 1) + PADDING <= length);
            // SAFETY: there are four rows, and each has at least 16 bytes from any pair of pixels on.
            let load = |two: usize, group: usize| unsafe {
                let row = rows.as_ptr().add(2 * two * length + start + 12 * group);
                _mm256_loadu2_m128i(row.add(length).cast(), row.cast())
            };
            let mut sums = [Sums::new(); 2];
            let (groups, last) = weights.as_chunks::<2>();
            for (group, weights) in groups.iter().enumerate() {
                for (two, sums) in sums.iter_mut().enumerate() {
                    let pixels = load(two, group);
                    sums.add(_mm256_shuffle_epi8(pixels, left), weights[0]);
                    sums.add(_mm256_shuffle_epi8(pixels, right), weights[1]);
                }
            }
            if let &[weights] = last {
                for (two, sums) in sums.iter_mut().enumerate() {
                    sums.add(_mm256_shuffle_epi8(load(two, groups.len()), left), weights);
                }
            }
            let levels = sums[0].pack(sums[1]);
            let levels = _mm256_packus_epi16(levels, levels);
            let pixels = [
                _mm256_extract_epi32(levels, 0),
                _mm256_extract_epi32(levels, 4),
                _mm256_extract_epi32(levels, 1),
                _mm256_extract_epi32(levels, 5),
            ];
            for (number, levels) in pixels.into_iter().enumerate() {
                // SAFETY: the fourth byte belongs to the next pixel, or to the padding.
                unsafe {
                    let place = scaled.as_mut_ptr().add(number * row + 3 * pixel);
                    place.cast::<i32>().write_unaligned(levels);
                }
            }
        }
    }

    /// Eight weighted sums, for the upper and for the lower halves of the weights.
    #[derive(Clone, Copy)]
    struct Sums([__m256i; 2]);

    impl Sums {
        #[target_feature(enable = "avx2")]
        fn new() -> Self {
            Self([_mm256_setzero_si256(), _mm256_set1_epi32(HALF)])
        }

        /// Adds a pair of 16-bit levels to each sum.
        #[target_feature(enable = "avx2")]
        fn add(&mut self, pairs: __m256i, [upper, lower]: Halves) {
            self.add_each(pairs, [_mm256_set1_epi32(upper), _mm256_set1_epi32(lower)]);
        }

        /// Like [`Self::add`], with other weights for each sum.
        #[target_feature(enable = "avx2")]
        fn add_each(&mut self, pairs: __m256i, weights: [__m256i; 2]) {
            for (sum, half) in self.0.iter_mut().zip(weights) {
                *sum = _mm256_add_epi32(*sum, _mm256_madd_epi16(pairs, half));
            }
        }

        /// Rounds these sums and the `next` to 16-bit levels.
        #[target_feature(enable = "avx2")]
        fn pack(self, next: Self) -> __m256i {
            let whole = |Self([upper, lower])| {
                let sum = _mm256_add_epi32(_mm256_slli_epi32(upper, LOWER as i32), lower);
                _mm256_srai_epi32(sum, FRACTION as i32)
            };
            _mm256_packs_epi32(whole(self), whole(next))
        }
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
            for size in [1, 24, 30, 31, 45, 61, 100] {
                let across = AxisFilter::new(width, size, 0..size);
                let down = AxisFilter::new(height, size, 0..size);
                let mut pixels = vec![0; 3 * (size * size) as usize];
                let mut plain = pixels.clone();
                resize(&image, 61, &across, &down, &mut pixels);
                let rows = |rows: &[u8], scaled: &mut [u8]| scale_rows(rows, &across, scaled);
                let mut row = |y: usize, row: &mut [u8]| {
                    row.copy_from_slice(&image[3 * 61 * y..][..row.len()])
                };
                scale(&mut row, &across, &down, &mut plain, rows, add_rows);
                assert_eq!(pixels, plain, "{width}x{height} to {size}");
            }
        }
    }
}
