//! The layers that only pass over their input: LayerNorm, average pooling, and the scaling of channels.

use super::map::Map;
use super::tasks;
use crate::simd::{Element, Isa, each_vector, prefetch, vectorized};
use crate::tensors::Scratch;

/// The positions of one task.
const POSITIONS: usize = 128;

/// Prefetches for a pass in the order of memory. The processor's prefetcher stops at the end of each page.
#[inline(always)]
pub(super) fn stream<T>(row: &[T], at: usize) {
    prefetch(row.as_ptr().wrapping_add(at).wrapping_byte_add(2048));
}

/// Adds the first values of each row to `sums`. The rows are `stride` apart, and the last may end after those values.
#[inline(never)]
pub(super) fn add_rows<S: Isa, E: Element>(isa: S, rows: &[E], stride: usize, sums: &mut [f32]) {
    const BAND: usize = 8;
    vectorized!(isa, {
        for band in rows.chunks(BAND * stride) {
            for at in isa.vectors(sums.len()) {
                let mut sum = isa.splat(0.0);
                for row in 0..BAND {
                    // The next band, in the order of its memory.
                    prefetch(
                        band.as_ptr()
                            .wrapping_add(BAND * (stride + at) + row * S::LANES),
                    );
                    sum = sum + isa.load(band, row * stride + at);
                }
                isa.add_to(sums, at, sum);
            }
        }
    });
}

/// Averages each image over its positions, into `[batch, channels]`.
pub(crate) fn mean<S: Isa, E: Element>(isa: S, x: Map<'_, E>, y: &mut [f32]) {
    let (area, channels) = (x.shape.area(), x.shape.channels);
    tasks::each_item(y.chunks_mut(channels), |image, sums| {
        sums.fill(0.0);
        add_rows(
            isa,
            &x.values[image * area * channels..][..area * channels],
            channels,
            sums,
        );
        sums.iter_mut().for_each(|sum| *sum /= area as f32);
    });
}

/// Divides the values of `groups` equal parts of `y` into tasks. Each item has its group and its offset.
fn grouped<E>(
    y: &mut [E],
    groups: usize,
    channels: usize,
) -> impl Iterator<Item = (usize, usize, &mut [E])> {
    let (size, most) = (y.len() / groups, POSITIONS * channels);
    y.chunks_mut(size).enumerate().flat_map(move |(group, y)| {
        (y.chunks_mut(most).enumerate())
            .map(move |(task, y)| (group, group * size + task * most, y))
    })
}

/// Writes `x * factors + residual`. The factors are `[channels]` or `[batch, channels]`, and the residual may be empty.
pub(crate) fn scale<S: Isa, E: Element>(
    isa: S,
    x: Map<'_, E>,
    factors: &[f32],
    residual: &[E],
    y: &mut [E],
) {
    let channels = x.shape.channels;
    tasks::each_item(
        grouped(y, factors.len() / channels, channels),
        |_, (group, start, y)| {
            let factors = &factors[group * channels..][..channels];
            vectorized!(isa, {
                for (row, y) in y.chunks_exact_mut(channels).enumerate() {
                    let start = start + row * channels;
                    let (x, y, factors) = (
                        &x.values[start..][..channels],
                        &mut y[..channels],
                        &factors[..channels],
                    );
                    let residual = (!residual.is_empty()).then(|| &residual[start..][..channels]);
                    each_vector!(isa, channels, |at| {
                        stream(x, at);
                        stream(y, at);
                        let mut value = isa.load(x, at) * isa.load(factors, at);
                        if let Some(residual) = residual {
                            stream(residual, at);
                            value = value + isa.load(residual, at);
                        }
                        isa.store(y, at, value);
                    });
                }
            });
        },
    );
}

/// Writes the gradients of the input and the factors of [`scale`].
pub(crate) fn scale_gradients<S: Isa, E: Element>(
    isa: S,
    x: Map<'_, E>,
    factors: &[f32],
    grad: &[E],
    x_grad: &mut [E],
    factors_grad: &mut [f32],
) {
    let (channels, groups) = (x.shape.channels, factors.len() / x.shape.channels);
    let parts = (x.shape.positions() / groups).div_ceil(POSITIONS);
    let mut sums = Scratch::<f32>::new(groups * parts * channels);
    let items = grouped(x_grad, groups, channels).zip(sums.chunks_mut(channels));
    tasks::each_item(items, |_, ((group, start, x_grad), sums)| {
        let factors = &factors[group * channels..][..channels];
        sums.fill(0.0);
        vectorized!(isa, {
            for (row, x_grad) in x_grad.chunks_exact_mut(channels).enumerate() {
                let [x, grad] =
                    [x.values, grad].map(|all| &all[start + row * channels..][..channels]);
                each_vector!(isa, channels, |at| {
                    stream(x, at);
                    stream(grad, at);
                    stream(x_grad, at);
                    let value = isa.load(grad, at);
                    isa.add_to(&mut sums[..channels], at, value * isa.load(x, at));
                    isa.store(
                        &mut x_grad[..channels],
                        at,
                        value * isa.load(&factors[..channels], at),
                    );
                });
            }
        });
    });
    for (sums, to) in sums
        .chunks(parts * channels)
        .zip(factors_grad.chunks_mut(channels))
    {
        tasks::add_parts(sums, channels, to);
    }
}

/// A LayerNorm over the channels of each position.
#[derive(Clone, Copy)]
pub(crate) struct LayerNorm<'a> {
    pub(crate) weight: &'a [f32],
    pub(crate) epsilon: f32,
}

impl LayerNorm<'_> {
    pub(crate) fn forward<S: Isa, E: Element>(self, isa: S, x: &[E], bias: &[f32], y: &mut [E]) {
        let channels = self.weight.len();
        let (size, ones) = (POSITIONS * channels, &vec![1.0; channels][..]);
        tasks::each_item(x.chunks(size).zip(y.chunks_mut(size)), |_, (x, y)| {
            vectorized!(isa, {
                for (x, y) in x.chunks_exact(channels).zip(y.chunks_exact_mut(channels)) {
                    let (x, y, weight, bias) = (
                        &x[..channels],
                        &mut y[..channels],
                        &self.weight[..channels],
                        &bias[..channels],
                    );
                    let [mean, scale] = self.statistics(isa, x, ones);
                    each_vector!(isa, channels, |at| {
                        stream(y, at);
                        let normalized = (isa.load(x, at) - mean) * scale;
                        isa.store(
                            y,
                            at,
                            normalized.mul_add(isa.load(weight, at), isa.load(bias, at)),
                        );
                    });
                }
            });
        });
    }

    /// Writes the gradient of `x`, and returns those of the weight and the bias, one after the other.
    pub(crate) fn backward<S: Isa, E: Element>(
        self,
        isa: S,
        x: &[E],
        grad: &[E],
        x_grad: &mut [E],
    ) -> Vec<f32> {
        let channels = self.weight.len();
        let (size, ones) = (POSITIONS * channels, &vec![1.0; channels][..]);
        let mut sums = Scratch::<f32>::new(x.len().div_ceil(size) * 2 * channels);
        tasks::each_item(
            x_grad.chunks_mut(size).zip(sums.chunks_mut(2 * channels)),
            |task, (x_grad, sums)| {
                sums.fill(0.0);
                vectorized!(isa, {
                    let (weight_sums, bias_sums) = sums.split_at_mut(channels);
                    let (weight, bias_sums) =
                        (&self.weight[..channels], &mut bias_sums[..channels]);
                    for (row, x_grad) in x_grad.chunks_exact_mut(channels).enumerate() {
                        let [x, grad] =
                            [x, grad].map(|all| &all[task * size + row * channels..][..channels]);
                        let [mean, scale] = self.statistics(isa, x, ones);
                        let [mut total, mut product] = [isa.splat(0.0); 2];
                        each_vector!(isa, channels, |at| {
                            stream(grad, at);
                            let (normalized, value) =
                                ((isa.load(x, at) - mean) * scale, isa.load(grad, at));
                            let weighted = value * isa.load(weight, at);
                            (total, product) =
                                (total + weighted, weighted.mul_add(normalized, product));
                            isa.add_to(weight_sums, at, value * normalized);
                            isa.add_to(bias_sums, at, value);
                        });
                        let (offset, slope) = (
                            -total.sum() / channels as f32,
                            -scale * product.sum() / channels as f32,
                        );
                        each_vector!(isa, channels, |at| {
                            stream(x_grad, at);
                            let weighted = isa.load(grad, at).mul_add(isa.load(weight, at), offset);
                            isa.store(
                                x_grad,
                                at,
                                (isa.load(x, at) - mean).mul_add(slope, weighted) * scale,
                            );
                        });
                    }
                });
            },
        );
        let mut gradients = vec![0.0; 2 * channels];
        tasks::add_parts(&sums, 2 * channels, &mut gradients);
        gradients
    }

    /// Returns the mean of a row and the inverse of its standard deviation. `ones` masks the lanes beyond the row.
    #[inline(always)]
    fn statistics<S: Isa, E: Element>(self, isa: S, x: &[E], ones: &[f32]) -> [f32; 2] {
        let ([mut sum, mut squares], ones) = ([isa.splat(0.0); 2], &ones[..x.len()]);
        // A sum of distances from the first value does not lose the mean of a row that is almost constant.
        let origin = x[0].to_float();
        each_vector!(isa, x.len(), |at| {
            stream(x, at);
            sum = sum + isa.load(ones, at).mul_add(-origin, isa.load(x, at));
        });
        let mean = origin + sum.sum() / x.len() as f32;
        each_vector!(isa, x.len(), |at| {
            let deviation = isa.load(ones, at).mul_add(-mean, isa.load(x, at));
            squares = deviation.mul_add(deviation, squares);
        });
        [
            mean,
            1.0 / (squares.sum() / x.len() as f32 + self.epsilon).sqrt(),
        ]
    }
}
