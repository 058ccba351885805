//! Depthwise convolutions and their gradients, with weights `[kernel, kernel, channels]` in float32.
//!
//! They work on runs of one row, whose outputs share their loads, and skip the padding, which is most of a window on a
//! small map. The last vector of a pixel may reach into the next pixel, and those lanes are never stored.

use std::ops::Range;

use super::map::{Map, Shape, Window};
use super::output::{Output, Sums};
use super::tasks;
use crate::simd::{Element, Floats, Isa, LINE, MOST_LANES, opaque, prefetch, unrolled, vectorized};
use crate::tensors::Scratch;

/// The outputs of a run. With the taps of one row and one loaded value, they fit into 16 registers.
const RUN: usize = 7;
/// The run of a transposed convolution must begin at a multiple of its stride.
const TRANSPOSED_RUN: usize = 8;

/// Returns whether there are kernels for this window.
pub(crate) fn supports(window: Window) -> bool {
    matches!((window.kernel, window.stride), (3 | 5 | 7, 1 | 2)) && window.padding < window.kernel
}

/// Calls `$function` with the kernel and the stride of a [supported](supports) window as its last constants.
macro_rules! with_window {
    ($window:expr, $job:ident.$function:ident::<$S:ty>$arguments:tt) => {
        match ($window.kernel, $window.stride) {
            (3, 1) => $job.$function::<$S, 3, 1> $arguments,
            (3, _) => $job.$function::<$S, 3, 2> $arguments,
            (5, 1) => $job.$function::<$S, 5, 1> $arguments,
            (5, _) => $job.$function::<$S, 5, 2> $arguments,
            (_, 1) => $job.$function::<$S, 7, 1> $arguments,
            _ => $job.$function::<$S, 7, 2> $arguments,
        }
    };
}

/// Convolves `x` into `y`.
pub(crate) fn convolve<S: Isa, E: Element>(
    isa: S,
    x: Map<'_, E>,
    window: Window,
    weight: &[f32],
    y: &Output<'_, E>,
) {
    let job = Job {
        x,
        padding: window.padding,
        target: window.output(x.shape, x.shape.channels),
    };
    job.write(isa, RUN, y, &|line, sums| {
        with_window!(window, job.forward::<S>(isa, line, weight, sums))
    });
}

/// Writes the gradient of an input of the shape `target`, for a [centered](Window::centered) window.
pub(crate) fn input_gradient<S: Isa, E: Element>(
    isa: S,
    grad: Map<'_, E>,
    window: Window,
    weight: &[f32],
    target: Shape,
    y: &Output<'_, E>,
) {
    if window.stride == 1 {
        let rotated = Vec::from_iter(weight.chunks(target.channels).rev()).concat();
        return convolve(isa, grad, window, &rotated, y);
    }
    let job = Job {
        x: grad,
        padding: window.padding,
        target,
    };
    job.write(isa, TRANSPOSED_RUN, y, &|line, sums| match window.kernel {
        3 => job.transposed::<S, 3>(isa, line, weight, sums),
        5 => job.transposed::<S, 5>(isa, line, weight, sums),
        _ => job.transposed::<S, 7>(isa, line, weight, sums),
    });
}

/// Returns the gradients of the weight and the bias, `[taps + 1, channels]`.
pub(crate) fn parameter_gradients<S: Isa, E: Element>(
    isa: S,
    x: Map<'_, E>,
    grad: Map<'_, E>,
    window: Window,
) -> Vec<f32> {
    let job = Job {
        x,
        padding: window.padding,
        target: grad.shape,
    };
    let (lines, size) = (
        grad.shape.batch * grad.shape.height,
        (window.taps() + 1) * job.stride(),
    );
    let parts = grad.shape.positions().div_ceil(256).min(lines).min(32);
    let mut sums = Scratch::<f32>::new(parts * size);
    tasks::each_item(sums.chunks_mut(size), |part, sums| {
        sums.fill(0.0);
        for line in tasks::share(lines, parts, part).map(|line| job.line(line)) {
            with_window!(
                window,
                job.add_gradients::<S>(isa, line, grad.line(line.image, line.row), sums)
            );
        }
    });
    let mut total = vec![0.0; size];
    tasks::add_parts(&sums, size, &mut total);
    Vec::from_iter(
        total
            .chunks(job.stride())
            .map(|row| &row[..x.shape.channels]),
    )
    .concat()
}

/// One row of pixels of the target.
#[derive(Clone, Copy)]
struct Line {
    image: usize,
    row: usize,
}

/// Where a line's sums go, and the memory of its outputs, which is prefetched.
struct Target<'a, E> {
    sums: &'a mut [f32],
    outputs: *const E,
}

#[derive(Clone, Copy)]
struct Job<'a, E> {
    x: Map<'a, E>,
    padding: usize,
    target: Shape,
}

/// The rows of `x` under the windows of a line, without those in the padding.
struct Windows<'a, E> {
    /// The row of the window at which `values` begins, and that at which it ends.
    taps: Range<usize>,
    values: &'a [E],
    length: usize,
}

impl<'a, E> Windows<'a, E> {
    #[inline(always)]
    fn rows(&self) -> impl Iterator<Item = (usize, &'a [E])> {
        let Self { values, length, .. } = *self;
        let rows = self.taps.clone().enumerate();
        rows.map(move |(index, tap)| (tap, &values[index * length..][..length]))
    }

    /// Prefetches what the run after the one at `offset` reads of the last rows. The previous line has read the others.
    #[inline(always)]
    fn prefetch<S: Isa, const STRIDE: usize>(&self, offset: usize, channels: usize, at: usize) {
        let next = self
            .values
            .as_ptr_range()
            .end
            .wrapping_add(offset)
            .wrapping_add((RUN * STRIDE + 2) * channels);
        for row in 1..=STRIDE {
            prefetch_share::<S, E>(next.wrapping_sub(row * self.length), RUN * STRIDE, at);
        }
    }
}

#[allow(
    clippy::needless_range_loop,
    reason = "the indices are those of registers"
)]
impl<'a, E: Element> Job<'a, E> {
    /// Returns the floats in a row of sums.
    #[inline(always)]
    fn stride(self) -> usize {
        self.target.channels.next_multiple_of(MOST_LANES)
    }

    fn line(self, index: usize) -> Line {
        Line {
            image: index / self.target.height,
            row: index % self.target.height,
        }
    }

    /// Writes the lines that `compute` sums in runs of `length`.
    fn write<S: Isa>(
        self,
        isa: S,
        length: usize,
        y: &Output<'_, E>,
        compute: &(dyn Fn(Line, Target<'_, E>) + Sync),
    ) {
        let Shape {
            batch,
            height,
            width,
            channels,
        } = self.target;
        let memory = || Scratch::new(width.next_multiple_of(length) * self.stride());
        tasks::each(batch * height, memory, |sums, line| {
            let rows = line * width..(line + 1) * width;
            let outputs = y.start().wrapping_add(rows.start * channels);
            compute(self.line(line), Target { sums, outputs });
            let sums = Sums {
                values: sums,
                stride: self.stride(),
                rows,
                columns: 0..channels,
            };
            // SAFETY: each task has its own line.
            unsafe { y.write(isa, &sums) };
        });
    }

    #[inline(always)]
    fn windows<const KERNEL: usize, const STRIDE: usize>(self, line: Line) -> Windows<'a, E> {
        let (
            Shape {
                height,
                width,
                channels,
                ..
            },
            top,
        ) = (self.x.shape, line.row * STRIDE);
        let taps = self.padding.saturating_sub(top)..KERNEL.min(height + self.padding - top);
        let (first, length) = (
            line.image * height + top.saturating_sub(self.padding),
            width * channels,
        );
        Windows {
            values: &self.x.values[first * length..][..taps.len() * length],
            taps,
            length,
        }
    }

    /// Returns the offset in a row of `x` at which the windows of a run begin. It wraps around in the padding, so that
    /// nothing is loaded from there.
    #[inline(always)]
    fn offset<const STRIDE: usize>(self, left: usize) -> usize {
        (left * STRIDE)
            .wrapping_sub(self.padding)
            .wrapping_mul(self.x.shape.channels)
    }

    #[inline(never)]
    fn forward<S: Isa, const KERNEL: usize, const STRIDE: usize>(
        self,
        isa: S,
        line: Line,
        weight: &[f32],
        to: Target<'_, E>,
    ) {
        vectorized!(isa, {
            let (windows, channels, stride) = (
                self.windows::<KERNEL, STRIDE>(line),
                self.x.shape.channels,
                self.stride(),
            );
            for left in (0..self.target.width).step_by(RUN) {
                let start = self.offset::<STRIDE>(left);
                for at in isa.vectors(channels) {
                    windows.prefetch::<S, STRIDE>(start, channels, at);
                    prefetch_share::<S, E>(to.outputs.wrapping_add(left * channels), RUN, at);
                    let mut sums = [isa.splat(0.0); RUN];
                    for (row, values) in windows.rows() {
                        let taps = load_run::<S, f32, KERNEL>(
                            isa,
                            weight,
                            row * KERNEL * channels + at,
                            channels,
                        );
                        let mut offsets = Offsets(start.wrapping_add(at), channels);
                        unrolled!(column, (RUN - 1) * STRIDE + KERNEL, {
                            if let Some(value) = isa.try_load(values, offsets.next()) {
                                for output in 0..RUN {
                                    if let Some(tap) =
                                        taps.get(column.wrapping_sub(output * STRIDE))
                                    {
                                        sums[output] = value.mul_add(*tap, sums[output]);
                                    }
                                }
                            }
                        });
                    }
                    for output in 0..RUN {
                        isa.store_whole(to.sums, (left + output) * stride + at, sums[output]);
                    }
                }
            }
        });
    }

    /// Computes a line of the transposed convolution with stride 2.
    #[inline(never)]
    fn transposed<S: Isa, const KERNEL: usize>(
        self,
        isa: S,
        line: Line,
        weight: &[f32],
        to: Target<'_, E>,
    ) {
        vectorized!(isa, {
            let (
                Shape {
                    height,
                    width,
                    channels,
                    ..
                },
                padding,
                stride,
            ) = (self.x.shape, KERNEL / 2, self.stride());
            let rows = (line.row + 1).saturating_sub(padding) / 2
                ..height.min((line.row + padding) / 2 + 1);
            let newest = (line.image * height + (line.row + padding) / 2) * width;
            for left in (0..self.target.width).step_by(TRANSPOSED_RUN) {
                let start = (left / 2).wrapping_sub(padding / 2).wrapping_mul(channels);
                let next = (newest + (left + TRANSPOSED_RUN + padding) / 2) * channels;
                for at in isa.vectors(channels) {
                    prefetch_share::<S, E>(
                        self.x.values.as_ptr().wrapping_add(next),
                        TRANSPOSED_RUN / 2,
                        at,
                    );
                    prefetch_share::<S, E>(
                        to.outputs.wrapping_add(left * channels),
                        TRANSPOSED_RUN,
                        at,
                    );
                    let mut sums = [isa.splat(0.0); TRANSPOSED_RUN];
                    for row in rows.clone() {
                        let (values, first) = (
                            self.x.line(line.image, row),
                            (line.row + padding - 2 * row) * KERNEL,
                        );
                        let taps = load_run::<S, f32, KERNEL>(
                            isa,
                            weight,
                            first * channels + at,
                            channels,
                        );
                        let mut offsets = Offsets(start.wrapping_add(at), channels);
                        unrolled!(
                            column,
                            KERNEL / 4 + (TRANSPOSED_RUN + KERNEL / 2).div_ceil(2),
                            {
                                if let Some(value) = isa.try_load(values, offsets.next()) {
                                    for output in 0..TRANSPOSED_RUN {
                                        if let Some(tap) = taps.get(
                                            (output + padding + padding / 2 * 2)
                                                .wrapping_sub(2 * column),
                                        ) {
                                            sums[output] = value.mul_add(*tap, sums[output]);
                                        }
                                    }
                                }
                            }
                        );
                    }
                    for output in 0..TRANSPOSED_RUN {
                        isa.store_whole(to.sums, (left + output) * stride + at, sums[output]);
                    }
                }
            }
        });
    }

    /// Adds the part of a line with the gradients `grad` to the gradients of the taps and the bias.
    #[inline(never)]
    fn add_gradients<S: Isa, const KERNEL: usize, const STRIDE: usize>(
        self,
        isa: S,
        line: Line,
        grad: &[E],
        sums: &mut [f32],
    ) {
        vectorized!(isa, {
            let (windows, channels, stride) = (
                self.windows::<KERNEL, STRIDE>(line),
                self.x.shape.channels,
                self.stride(),
            );
            for left in (0..self.target.width).step_by(RUN) {
                let start = self.offset::<STRIDE>(left);
                for at in isa.vectors(channels) {
                    windows.prefetch::<S, STRIDE>(start, channels, at);
                    prefetch_share::<S, E>(
                        grad.as_ptr().wrapping_add((left + RUN) * channels),
                        RUN,
                        at,
                    );
                    let grads = load_run::<S, E, RUN>(isa, grad, left * channels + at, channels);
                    let mut total = grads[0];
                    for output in 1..RUN {
                        total = total + grads[output];
                    }
                    isa.add_to(sums, KERNEL * KERNEL * stride + at, total);
                    for (row, values) in windows.rows() {
                        let (mut taps, mut offsets) = (
                            [isa.splat(0.0); KERNEL],
                            Offsets(start.wrapping_add(at), channels),
                        );
                        unrolled!(column, (RUN - 1) * STRIDE + KERNEL, {
                            if let Some(value) = isa.try_load(values, offsets.next()) {
                                for output in 0..RUN {
                                    if let Some(tap) =
                                        taps.get_mut(column.wrapping_sub(output * STRIDE))
                                    {
                                        *tap = value.mul_add(grads[output], *tap);
                                    }
                                }
                            }
                        });
                        for tap in 0..KERNEL {
                            let at = (row * KERNEL + tap) * stride + at;
                            isa.store_whole(sums, at, isa.load_whole(sums, at) + taps[tap]);
                        }
                    }
                }
            }
        });
    }
}

/// An offset and its step.
struct Offsets(usize, usize);

impl Offsets {
    #[inline(always)]
    fn next(&mut self) -> usize {
        let offset = self.0;
        self.0 = opaque(offset.wrapping_add(self.1));
        offset
    }
}

/// Loads `COUNT` vectors that are `stride` apart.
#[inline(always)]
fn load_run<S: Isa, T: Element, const COUNT: usize>(
    isa: S,
    from: &[T],
    at: usize,
    stride: usize,
) -> [Floats<S>; COUNT] {
    let mut vectors = [isa.splat(0.0); COUNT];
    let mut offsets = Offsets(at, stride);
    unrolled!(index, COUNT, {
        vectors[index] = isa.load(from, offsets.next());
    });
    vectors
}

/// Prefetches the share of `count` consecutive pixels that belongs to the vector of channels at `at`. A loop over the
/// channels thus prefetches all of them in the order of memory, whereas its own accesses jump too much for the processor's
/// prefetcher.
#[inline(always)]
fn prefetch_share<S: Isa, E>(first: *const E, count: usize, at: usize) {
    for line in 0..(count * S::LANES * size_of::<E>()).div_ceil(LINE) {
        prefetch(
            first
                .wrapping_add(at * count)
                .wrapping_byte_add(line * LINE),
        );
    }
}
