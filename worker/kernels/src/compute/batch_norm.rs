//! BatchNorm (Ioffe and Szegedy, arXiv 1502.03167) together with a residual and an activation. libtorch makes a pass over
//! memory for each operation; this makes two passes forward and two backward.
//!
//! Tasks are fixed blocks of positions, whose sums are added in order in float64.

use super::activation::{Activation, specialized};
use super::channelwise::stream;
use super::tasks;
use crate::simd::{Element, Floats, Isa, each_vector, vectorized};

/// The positions of a block.
const BLOCK: usize = 256;

/// For each channel, the sum of its values and that of their squared deviations from the mean.
pub(crate) struct Moments {
    pub(crate) count: f64,
    pub(crate) totals: Vec<f64>,
    pub(crate) spreads: Vec<f64>,
}

impl Moments {
    pub(crate) fn of<S: Isa, E: Element>(isa: S, x: &[E], channels: usize) -> Self {
        // For each block, the first row, and the sums of the distances from it and of their squares. Sums of the raw values
        // would lose the variance of a channel with a large mean to cancellation.
        let mut blocks = vec![0.0; x.len().div_ceil(BLOCK * channels) * 3 * channels];
        tasks::each_item(
            x.chunks(BLOCK * channels)
                .zip(blocks.chunks_mut(3 * channels)),
            |_, (x, block)| {
                vectorized!(isa, {
                    let [origin, sums, squares] = split(block, channels);
                    each_vector!(isa, channels, |at| {
                        isa.store(origin, at, isa.load(&x[..channels], at));
                    });
                    for x in x.chunks_exact(channels) {
                        let x = &x[..channels];
                        each_vector!(isa, channels, |at| {
                            stream(x, at);
                            let distance = isa.load(x, at) - isa.load(origin, at);
                            isa.add_to(sums, at, distance);
                            isa.store(
                                squares,
                                at,
                                distance.mul_add(distance, isa.load(squares, at)),
                            );
                        });
                    }
                });
            },
        );
        Self::combine(&mut blocks, x.len() / channels, channels)
    }

    /// See Chan, Golub and LeVeque: "Updating formulae and a pairwise algorithm for computing sample variances", 1979.
    fn combine(blocks: &mut [f32], positions: usize, channels: usize) -> Self {
        let (mut totals, mut spreads, mut count) = (vec![0.0; channels], vec![0.0; channels], 0.0);
        for (index, block) in blocks.chunks_mut(3 * channels).enumerate() {
            let [origin, sums, squares] = split(block, channels);
            let own = BLOCK.min(positions - index * BLOCK) as f64;
            let (share, earlier, weight) = (
                1.0 / own,
                1.0 / f64::max(count, 1.0),
                count * own / (count + own),
            );
            for channel in 0..channels {
                let sum = f64::from(sums[channel]);
                let (mean, spread) = (
                    f64::from(origin[channel]) + sum * share,
                    f64::from(squares[channel]) - sum * sum * share,
                );
                let distance = mean - totals[channel] * earlier;
                spreads[channel] +=
                    if spread < 0.0 { 0.0 } else { spread } + weight * distance * distance;
                totals[channel] += own * mean;
            }
            count += own;
        }
        Self {
            count,
            totals,
            spreads,
        }
    }
}

#[inline(always)]
fn split<const PARTS: usize>(values: &mut [f32], length: usize) -> [&mut [f32]; PARTS] {
    let mut parts = values.chunks_exact_mut(length);
    std::array::from_fn(|_| &mut parts.next().unwrap_or_default()[..length])
}

/// A normalization as `x * scale + shift`, with a value of each for every channel.
#[derive(Clone, Copy)]
pub(crate) struct Affine<'a> {
    pub(crate) mean: &'a [f32],
    pub(crate) scale: &'a [f32],
    pub(crate) shift: &'a [f32],
}

/// The gradient of the input as `scale * g + curve * (x - mean) + offset`, where `g` is that of the normalized values.
#[derive(Clone, Copy)]
pub(crate) struct InputGradient<'a> {
    pub(crate) affine: Affine<'a>,
    pub(crate) curve: &'a [f32],
    pub(crate) offset: &'a [f32],
}

impl Affine<'_> {
    /// Returns the same slices with a length that the compiler knows to be equal, so that they share a bounds check.
    #[inline(always)]
    pub(super) fn cut(self, channels: usize) -> Self {
        Self {
            mean: &self.mean[..channels],
            scale: &self.scale[..channels],
            shift: &self.shift[..channels],
        }
    }

    #[inline(always)]
    fn apply<S: Isa>(self, isa: S, x: Floats<S>, at: usize) -> Floats<S> {
        x.mul_add(isa.load(self.scale, at), isa.load(self.shift, at))
    }

    /// Writes `activation(normalized + residual)`. The residual may be empty.
    pub(crate) fn forward<S: Isa, E: Element>(
        self,
        isa: S,
        x: &[E],
        residual: &[E],
        activation: Activation,
        y: &mut [E],
    ) {
        let channels = self.mean.len();
        tasks::each_item(y.chunks_mut(BLOCK * channels), |block, y| {
            specialized!(isa, activation, [Identity, Relu, Silu, Hardswish], {
                let affine = self.cut(channels);
                for (row, y) in y.chunks_exact_mut(channels).enumerate() {
                    let start = (block * BLOCK + row) * channels;
                    let (x, y) = (&x[start..][..channels], &mut y[..channels]);
                    let residual = (activation.takes_residual() && !residual.is_empty())
                        .then(|| &residual[start..][..channels]);
                    each_vector!(isa, channels, |at| {
                        stream(x, at);
                        stream(y, at);
                        let mut sum = affine.apply(isa, isa.load(x, at), at);
                        if let Some(residual) = residual {
                            stream(residual, at);
                            sum = sum + isa.load(residual, at);
                        }
                        isa.store(y, at, activation.apply(sum));
                    });
                }
            });
        });
    }

    /// Returns the sums of `g` over all positions, followed by those of `g * (x - mean)`. Unless it is empty, `passed`
    /// receives `g`, the gradient before the activation.
    ///
    /// The input of the activation is computed again, which is faster than storing it. After a residual that is impossible,
    /// so `y` then has the output of ReLU. Otherwise it is empty.
    pub(crate) fn gradient_sums<S: Isa, E: Element>(
        self,
        isa: S,
        [x, y, grad]: [&[E]; 3],
        activation: Activation,
        passed: &mut [E],
    ) -> Vec<f64> {
        let channels = self.mean.len();
        let mut blocks = vec![0.0; x.len().div_ceil(BLOCK * channels) * 2 * channels];
        let passed = passed
            .chunks_mut(BLOCK * channels)
            .chain(std::iter::repeat_with(Default::default));
        tasks::each_item(
            blocks.chunks_mut(2 * channels).zip(passed),
            |block, (sums, passed)| {
                specialized!(isa, activation, [Identity, Relu, Silu, Hardswish], {
                    let (affine, [sums, products]) = (self.cut(channels), split(sums, channels));
                    for row in 0..BLOCK.min(x.len() / channels - block * BLOCK) {
                        let start = (block * BLOCK + row) * channels;
                        let (x, grad) = (&x[start..][..channels], &grad[start..][..channels]);
                        let y = (activation == Activation::Relu && !y.is_empty())
                            .then(|| &y[start..][..channels]);
                        let mut passed =
                            (!passed.is_empty()).then(|| &mut passed[row * channels..][..channels]);
                        each_vector!(isa, channels, |at| {
                            stream(x, at);
                            stream(grad, at);
                            let value = isa.load(x, at);
                            let input = match y {
                                Some(y) => isa.load(y, at),
                                None => affine.apply(isa, value, at),
                            };
                            let grad = activation.backward(input, isa.load(grad, at));
                            if let Some(passed) = &mut passed {
                                stream(passed, at);
                                isa.store(passed, at, grad);
                            }
                            isa.add_to(sums, at, grad);
                            isa.store(
                                products,
                                at,
                                grad.mul_add(
                                    value - isa.load(affine.mean, at),
                                    isa.load(products, at),
                                ),
                            );
                        });
                    }
                });
            },
        );
        add_blocks(&blocks, 2 * channels)
    }
}

fn add_blocks(blocks: &[f32], length: usize) -> Vec<f64> {
    let mut sums = vec![0.0; length];
    for block in blocks.chunks(length) {
        sums.iter_mut()
            .zip(block)
            .for_each(|(sum, term)| *sum += f64::from(*term));
    }
    sums
}

impl InputGradient<'_> {
    /// See [`Affine::cut`].
    #[inline(always)]
    pub(super) fn cut(self, channels: usize) -> Self {
        Self {
            affine: self.affine.cut(channels),
            curve: &self.curve[..channels],
            offset: &self.offset[..channels],
        }
    }

    #[inline(always)]
    pub(super) fn apply<S: Isa>(
        self,
        isa: S,
        x: Floats<S>,
        grad: Floats<S>,
        at: usize,
    ) -> Floats<S> {
        let rest = (x - isa.load(self.affine.mean, at))
            .mul_add(isa.load(self.curve, at), isa.load(self.offset, at));
        grad.mul_add(isa.load(self.affine.scale, at), rest)
    }

    /// Writes the gradient of `x`, given that after ReLU or no activation. If `grad` is empty, `x_grad` has it so far.
    pub(crate) fn write<S: Isa, E: Element>(
        self,
        isa: S,
        [x, grad]: [&[E]; 2],
        activation: Activation,
        x_grad: &mut [E],
    ) {
        let channels = self.curve.len();
        tasks::each_item(x_grad.chunks_mut(BLOCK * channels), |block, x_grad| {
            specialized!(isa, activation, [Identity, Relu], {
                let gradient = self.cut(channels);
                for (row, x_grad) in x_grad.chunks_exact_mut(channels).enumerate() {
                    let start = (block * BLOCK + row) * channels;
                    let (x, x_grad) = (&x[start..][..channels], &mut x_grad[..channels]);
                    let grad = (!grad.is_empty()).then(|| &grad[start..][..channels]);
                    each_vector!(isa, channels, |at| {
                        let (value, grad) = (isa.load(x, at), &grad.unwrap_or(x_grad)[..channels]);
                        stream(x, at);
                        stream(grad, at);
                        stream(x_grad, at);
                        let grad = activation
                            .backward(gradient.affine.apply(isa, value, at), isa.load(grad, at));
                        isa.store(x_grad, at, gradient.apply(isa, value, grad, at));
                    });
                }
            });
        });
    }
}
