//! Chroma upsampling and YCbCr to RGB conversion, matching libjpeg's `jdsample.c` and `jdcolor.c`: chroma is
//! interpolated between sample centres, and colours use 16 fractional bits. The compiler vectorises the
//! upsampling, and the conversion has an AVX2 version with identical results.

use mozjpeg_sys::DCTSIZE;

/// The samples of one colour component in row-major order, padded to whole blocks.
pub(super) struct Plane {
    samples: Vec<u8>,
    /// The number of samples per row, including the padding after `width`.
    stride: usize,
    width: usize,
    height: usize,
    /// The number of sample rows in one row of MCUs.
    rows: usize,
}

impl Plane {
    /// Allocates a plane for `down` rows of MCUs, each of which is `blocks` blocks high.
    fn new(width: usize, height: usize, blocks: usize, down: usize) -> Self {
        let (stride, rows) = (width.next_multiple_of(DCTSIZE), blocks * DCTSIZE);
        Self {
            samples: vec![0; stride * rows * down],
            stride,
            width,
            height,
            rows,
        }
    }

    /// Returns the plane's rows for writing, grouped by row of MCUs.
    pub(super) fn places(&mut self) -> impl Iterator<Item = impl Iterator<Item = &mut [u8]>> {
        let of_mcus = self.samples.chunks_exact_mut(self.stride * self.rows);
        of_mcus.map(|rows| rows.chunks_exact_mut(self.stride))
    }

    /// Returns a row of samples. Rows below the image repeat the last row.
    fn row(&self, number: usize) -> &[u8] {
        &self.samples[self.stride * number.min(self.height - 1)..][..self.width]
    }
}

/// The chroma subsampling: the number of pixels that share one chroma sample.
#[derive(Clone, Copy)]
enum Sampling {
    /// 4:4:4, no subsampling.
    One,
    /// 4:2:2, two adjacent pixels in a row.
    Two,
    /// 4:2:0, a square of 2×2 pixels.
    Four,
}

/// The planes of a YCbCr image with 4:4:4, 4:2:2 or 4:2:0 subsampling.
pub struct Planes {
    pub(super) luma: Plane,
    pub(super) blue: Plane,
    pub(super) red: Plane,
    sampling: Sampling,
}

impl Planes {
    /// Allocates the planes for these luma sampling factors. Returns `None` if libjpeg must convert the
    /// image.
    pub(super) fn new(width: usize, height: usize, luma: (i32, i32)) -> Option<Self> {
        let sampling = match luma {
            (1, 1) => Sampling::One,
            (2, 1) => Sampling::Two,
            (2, 2) => Sampling::Four,
            _ => return None,
        };
        let (across, down) = (luma.0 as usize, luma.1 as usize);
        let mcus = height.div_ceil(down * DCTSIZE);
        let chroma = width.div_ceil(across);
        // libjpeg does not interpolate chroma rows of two samples or fewer.
        let interpolated = across == 1 || chroma > 2;
        let chroma = || Plane::new(chroma, height.div_ceil(down), 1, mcus);
        interpolated.then(|| Self {
            luma: Plane::new(width, height, down, mcus),
            blue: chroma(),
            red: chroma(),
            sampling,
        })
    }

    /// Returns a function that writes a row of the image as interleaved RGB bytes.
    pub fn rows(&self) -> impl FnMut(usize, &mut [u8]) {
        let mut sums = vec![0; self.blue.width + 2];
        let mut chroma = [(); 2].map(|()| vec![0; 2 * self.blue.width]);
        move |y, pixels| {
            #[cfg(target_arch = "x86_64")]
            if is_x86_feature_detected!("avx2") && self.luma.width >= avx2::PIXELS {
                // SAFETY: the processor has AVX2.
                return unsafe { avx2::row(self, y, &mut sums, &mut chroma, pixels) };
            }
            self.upsample(y, &mut sums, &mut chroma);
            convert(self.luma.row(y), &chroma, pixels);
        }
    }

    /// Returns the whole image as interleaved RGB bytes.
    #[must_use]
    pub fn to_rgb(&self) -> Vec<u8> {
        let (mut rgb, mut row) = (vec![0; 3 * self.luma.width * self.luma.height], self.rows());
        for (y, pixels) in rgb.chunks_exact_mut(3 * self.luma.width).enumerate() {
            row(y, pixels);
        }
        rgb
    }

    /// Writes the blue and the red chroma of each pixel in row `y`.
    #[inline(always)]
    fn upsample(&self, y: usize, sums: &mut [u16], chroma: &mut [Vec<u8>; 2]) {
        for (plane, chroma) in [&self.blue, &self.red].into_iter().zip(chroma) {
            match self.sampling {
                Sampling::One => chroma[..plane.width].copy_from_slice(plane.row(y)),
                Sampling::Two => {
                    for (sum, &sample) in sums[1..].iter_mut().zip(plane.row(y)) {
                        *sum = sample.into();
                    }
                    widen::<1, 2, 2>(sums, chroma);
                }
                Sampling::Four => {
                    let near = y / 2;
                    let next = if y.is_multiple_of(2) {
                        near.saturating_sub(1)
                    } else {
                        near + 1
                    };
                    blend(plane.row(near), plane.row(next), sums);
                    widen::<8, 7, 4>(sums, chroma);
                }
            }
        }
    }
}

/// Interpolates chroma vertically: writes `3 * near + next` to `sums`, starting at index 1.
#[inline(always)]
fn blend(near: &[u8], next: &[u8], sums: &mut [u16]) {
    for ((sum, &near), &next) in sums[1..].iter_mut().zip(near).zip(next) {
        *sum = 3 * u16::from(near) + u16::from(next);
    }
}

/// Upsamples chroma horizontally: each sum gives two samples, weighted 3:1 with its left and right neighbour.
/// `LEFT` and `RIGHT` are the rounding biases, which round halves in opposite directions.
#[inline(always)]
fn widen<const LEFT: u16, const RIGHT: u16, const BITS: u32>(sums: &mut [u16], out: &mut [u8]) {
    let last = sums.len() - 1;
    (sums[0], sums[last]) = (sums[1], sums[last - 1]);
    let neighbours = sums.iter().zip(&sums[1..]).zip(&sums[2..]);
    for (pair, ((left, sum), right)) in out.as_chunks_mut::<2>().0.iter_mut().zip(neighbours) {
        let sum = 3 * sum;
        *pair = ((sum + left + LEFT) >> BITS | (sum + right + RIGHT) >> BITS << 8).to_le_bytes();
    }
}

/// Converts a row from YCbCr to RGB. Each coefficient, such as 1.402 for red, is split into an integer
/// and a 16-bit fraction, which SIMD multiplies quickly.
#[inline(always)]
fn convert(luma: &[u8], [blue, red]: &[Vec<u8>; 2], pixels: &mut [u8]) {
    let samples = luma.iter().zip(blue).zip(red);
    for ([r, g, b], ((&y, &cb), &cr)) in pixels.as_chunks_mut().0.iter_mut().zip(samples) {
        let (y, cb, cr) = (i32::from(y), i32::from(cb) - 128, i32::from(cr) - 128);
        let rounded = |sum: i32| (sum + (1 << 15)) >> 16;
        let level = |level: i32| level.clamp(0, 255) as u8;
        *r = level(y + cr + rounded(26_345 * cr));
        *g = level(y - cr + rounded(18_734 * cr - 22_554 * cb));
        *b = level(y + 2 * cb + rounded(-14_942 * cb));
    }
}

#[cfg(target_arch = "x86_64")]
mod avx2 {
    use std::arch::x86_64::*;

    /// The number of pixels that are converted at once.
    pub(super) const PIXELS: usize = 32;

    /// For each third of 16 interleaved pixels, the shuffle of each channel, whose even pixels precede its odd ones.
    const INTERLEAVE: [[[u8; 32]; 3]; 3] = {
        let (mut shuffles, mut byte) = ([[[0x80; 32]; 3]; 3], 0);
        while byte < 48 {
            let (shuffle, pixel) = (&mut shuffles[byte / 16][byte % 3], byte as u8 / 3);
            shuffle[byte % 16] = pixel / 2 + pixel % 2 * 8;
            shuffle[byte % 16 + 16] = shuffle[byte % 16];
            byte += 1;
        }
        shuffles
    };

    #[target_feature(enable = "avx2")]
    pub(super) fn row(
        planes: &super::Planes,
        y: usize,
        sums: &mut [u16],
        chroma: &mut [Vec<u8>; 2],
        pixels: &mut [u8],
    ) {
        planes.upsample(y, sums, chroma);
        let luma = planes.luma.row(y);
        let (blue, red) = (&chroma[0][..luma.len()], &chroma[1][..luma.len()]);
        // SAFETY: the slice is as long as a vector.
        let load = |bytes: &[u8]| unsafe { _mm256_loadu_si256(bytes[..PIXELS].as_ptr().cast()) };
        let even = |both| _mm256_and_si256(both, _mm256_set1_epi16(0xFF));
        let odd = |both| _mm256_srli_epi16::<8>(both);
        for at in (0..luma.len()).step_by(PIXELS) {
            // The last pixels overlap those before them.
            let at = at.min(luma.len() - PIXELS);
            let (y, cb, cr) = (load(&luma[at..]), load(&blue[at..]), load(&red[at..]));
            let (even, odd) = (
                convert(even(y), even(cb), even(cr)),
                convert(odd(y), odd(cb), odd(cr)),
            );
            let place = pixels[3 * at..][..3 * PIXELS]
                .as_mut_ptr()
                .cast::<__m128i>();
            for (third, shuffles) in INTERLEAVE.iter().enumerate() {
                let channel = |c: usize| {
                    _mm256_shuffle_epi8(_mm256_packus_epi16(even[c], odd[c]), load(&shuffles[c]))
                };
                let bytes = _mm256_or_si256(_mm256_or_si256(channel(0), channel(1)), channel(2));
                // SAFETY: `place` has room for six halves of a vector.
                unsafe { _mm256_storeu2_m128i(place.add(third + 3), place.add(third), bytes) };
            }
        }
    }

    /// Converts 16-bit samples. Red and blue get the same results from fractions of 15 bits.
    #[inline]
    #[target_feature(enable = "avx2")]
    fn convert(y: __m256i, cb: __m256i, cr: __m256i) -> [__m256i; 3] {
        let add = |a, b| _mm256_add_epi16(a, b);
        let centre = _mm256_set1_epi16(-128);
        let (cb, cr) = (add(cb, centre), add(cr, centre));
        let times = |chroma, fraction| _mm256_mulhrs_epi16(chroma, _mm256_set1_epi16(fraction));
        let green = |pairs| {
            let sum = _mm256_madd_epi16(pairs, _mm256_set1_epi32(-22_554 << 16 | 18_734));
            _mm256_srai_epi32::<16>(_mm256_add_epi32(sum, _mm256_set1_epi32(1 << 15)))
        };
        let green = _mm256_packs_epi32(
            green(_mm256_unpacklo_epi16(cr, cb)),
            green(_mm256_unpackhi_epi16(cr, cb)),
        );
        [
            add(add(y, cr), times(cr, 13_173)),
            add(_mm256_sub_epi16(y, cr), green),
            add(add(y, add(cb, cb)), times(cb, -7_471)),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn processors_with_and_without_avx2_agree_on_every_colour() {
        let mut planes = Planes::new(1 << 16, 1, (1, 1)).unwrap();
        let chroma = [0, 8].map(|bits| Vec::from_iter((0..1 << 16).map(|at| (at >> bits) as u8)));
        [planes.blue.samples, planes.red.samples] = chroma.clone();
        let mut plain = vec![0; 3 << 16];
        for level in 0..=255 {
            planes.luma.samples.fill(level);
            convert(planes.luma.row(0), &chroma, &mut plain);
            assert!(planes.to_rgb() == plain, "luma {level}");
        }
    }
}
