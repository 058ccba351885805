//! Chroma upsampling and YCbCr to RGB conversion, matching libjpeg's `jdsample.c` and `jdcolor.c`: chroma is
//! interpolated between sample centres, and colours use 16 fractional bits. The compiler vectorises these
//! plain loops twice, for the baseline instruction set and for AVX2.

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
pub(super) struct Planes {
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
}

pub(super) fn to_rgb(planes: &Planes) -> Vec<u8> {
    #[cfg(target_arch = "x86_64")]
    if std::arch::is_x86_feature_detected!("avx2") {
        #[target_feature(enable = "avx2")]
        fn with_avx2(planes: &Planes) -> Vec<u8> {
            rows_to_rgb(planes)
        }
        // SAFETY: the processor has AVX2.
        return unsafe { with_avx2(planes) };
    }
    rows_to_rgb(planes)
}

#[inline(always)]
fn rows_to_rgb(planes: &Planes) -> Vec<u8> {
    let Planes {
        luma, blue, red, ..
    } = planes;
    let mut rgb = vec![0; 3 * luma.width * luma.height];
    let mut sums = vec![0; blue.width + 2];
    let mut chroma = [(); 2].map(|()| vec![0; 2 * blue.width]);
    let mut levels = [(); 3].map(|()| vec![0; luma.width]);
    for (y, pixels) in rgb.chunks_exact_mut(3 * luma.width).enumerate() {
        for (plane, chroma) in [blue, red].into_iter().zip(&mut chroma) {
            match planes.sampling {
                Sampling::One => chroma[..plane.width].copy_from_slice(plane.row(y)),
                Sampling::Two => {
                    for (sum, &sample) in sums[1..].iter_mut().zip(plane.row(y)) {
                        *sum = sample.into();
                    }
                    widen::<1, 2, 2>(&mut sums, chroma);
                }
                Sampling::Four => {
                    let near = y / 2;
                    let next = if y % 2 == 0 {
                        near.saturating_sub(1)
                    } else {
                        near + 1
                    };
                    blend(plane.row(near), plane.row(next), &mut sums);
                    widen::<8, 7, 4>(&mut sums, chroma);
                }
            }
        }
        convert(luma.row(y), &chroma, &mut levels);
        interleave(&levels, pixels);
    }
    rgb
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
        *pair = [(sum + left + LEFT) >> BITS, (sum + right + RIGHT) >> BITS].map(|it| it as u8);
    }
}

/// Converts a row from YCbCr to planar RGB. Each coefficient, such as 1.402 for red, is split into an integer
/// and a 16-bit fraction, which SIMD multiplies quickly.
#[inline(always)]
fn convert(luma: &[u8], [blue, red]: &[Vec<u8>; 2], [r, g, b]: &mut [Vec<u8>; 3]) {
    let samples = luma.iter().zip(blue).zip(red);
    for ((r, (g, b)), ((&y, &cb), &cr)) in r.iter_mut().zip(g.iter_mut().zip(b)).zip(samples) {
        let (y, cb, cr) = (i32::from(y), i32::from(cb) - 128, i32::from(cr) - 128);
        let rounded = |sum: i32| (sum + (1 << 15)) >> 16;
        let level = |level: i32| level.clamp(0, 255) as u8;
        *r = level(y + cr + rounded(26_345 * cr));
        *g = level(y - cr + rounded(18_734 * cr - 22_554 * cb));
        *b = level(y + 2 * cb + rounded(-14_942 * cb));
    }
}

/// Interleaves planar RGB. Merging this loop with `convert` would prevent vectorisation.
#[inline(always)]
fn interleave([r, g, b]: &[Vec<u8>; 3], pixels: &mut [u8]) {
    for (pixel, ((&r, &g), &b)) in pixels
        .as_chunks_mut()
        .0
        .iter_mut()
        .zip(r.iter().zip(g).zip(b))
    {
        *pixel = [r, g, b];
    }
}
