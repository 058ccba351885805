//! BatchNorm, ReLU and max pooling in one pass, for a ResNet's stem. That avoids writing and reading the normalized form
//! of the network's largest activation.

use super::batch_norm::{Affine, InputGradient};
use super::channelwise::stream;
use super::map::{Map, Window};
use super::tasks;
use crate::simd::{Element, Isa, vectorized};

pub(crate) const WINDOW: Window = Window::centered(3, 2);
/// A place is `3 * row + column` in the window. This one marks a value that ReLU zeroed, so that no gradient flows.
const NOWHERE: f32 = -1.0;

/// Writes the maximum of `relu(normalized)` in each window. Unless they are empty, `places` receives where the first
/// maximum is, and `chosen` the input there.
pub(crate) fn forward<S: Isa, E: Element>(
    isa: S,
    x: Map<'_, E>,
    affine: Affine<'_>,
    [y, places, chosen]: [&mut [E]; 3],
) {
    let (channels, pooled) = (x.shape.channels, WINDOW.output(x.shape, 0));
    let length = pooled.width * channels;
    let [places, chosen] = [places, chosen].map(|all| {
        all.chunks_mut(length)
            .chain(std::iter::repeat_with(Default::default))
    });
    tasks::each_item(
        y.chunks_mut(length).zip(places.zip(chosen)),
        |line, (y, (places, chosen))| {
            vectorized!(isa, {
                let (image, row, affine) = (
                    line / pooled.height,
                    line % pooled.height,
                    affine.cut(channels),
                );
                let mut window = [(&[][..], 0.0); 9];
                for column in 0..pooled.width {
                    let mut count = 0;
                    for i in (2 * row).saturating_sub(1)..x.shape.height.min(2 * row + 2) {
                        for j in (2 * column).saturating_sub(1)..x.shape.width.min(2 * column + 2) {
                            window[count] = (
                                &x.line(image, i)[j * channels..][..channels],
                                place([i, j], [row, column]),
                            );
                            count += 1;
                        }
                    }
                    let own = column * channels..(column + 1) * channels;
                    let [y, places, chosen] = [&mut *y, places, chosen]
                        .map(|line| line.get_mut(own.clone()).unwrap_or_default());
                    for at in isa.vectors(channels) {
                        let (scale, shift) =
                            (isa.load(affine.scale, at), isa.load(affine.shift, at));
                        let (mut input, mut place) =
                            (isa.load(window[0].0, at), isa.splat(window[0].1));
                        let mut best = input.mul_add(scale, shift);
                        for &(pixel, here) in &window[1..count] {
                            stream(pixel, at);
                            let candidate = isa.load(pixel, at);
                            let value = candidate.mul_add(scale, shift);
                            (input, place) = (
                                value.if_at_most(best, input, candidate),
                                value.if_at_most(best, place, here),
                            );
                            // NaN replaces any number, and is never replaced.
                            best = value.if_equal(value, best.at_least(value), value);
                        }
                        isa.store(y, at, best.at_least(0.0));
                        isa.store(places, at, best.if_at_most(0.0, NOWHERE, place));
                        isa.store(chosen, at, input);
                    }
                }
            });
        },
    );
}

/// Returns the place of a pixel in the window of a pooled position.
#[inline(always)]
fn place([i, j]: [usize; 2], [row, column]: [usize; 2]) -> f32 {
    (3 * (i + 1 - 2 * row) + (j + 1 - 2 * column)) as f32
}

/// Writes the gradient of `x`, given that of the pooled values and their `places`.
pub(crate) fn backward<S: Isa, E: Element>(
    isa: S,
    x: Map<'_, E>,
    gradient: InputGradient<'_>,
    [grad, places]: [&[E]; 2],
    x_grad: &mut [E],
) {
    let (channels, pooled) = (x.shape.channels, WINDOW.output(x.shape, 0));
    tasks::each_item(
        x_grad.chunks_mut(x.shape.width * channels),
        |line, x_grad| {
            vectorized!(isa, {
                let (image, i, gradient) = (
                    line / x.shape.height,
                    line % x.shape.height,
                    gradient.cut(channels),
                );
                let pixels = x
                    .line(image, i)
                    .chunks_exact(channels)
                    .zip(x_grad.chunks_exact_mut(channels));
                let mut windows = [(0, 0.0); 4];
                for (j, (x, x_grad)) in pixels.enumerate() {
                    // A pixel lies in one or two windows along each side.
                    let mut count = 0;
                    for row in i / 2..pooled.height.min(i.div_ceil(2) + 1) {
                        for column in j / 2..pooled.width.min(j.div_ceil(2) + 1) {
                            let position = (image * pooled.height + row) * pooled.width + column;
                            windows[count] = (position * channels, place([i, j], [row, column]));
                            count += 1;
                        }
                    }
                    for at in isa.vectors(channels) {
                        stream(x, at);
                        stream(x_grad, at);
                        let mut sum = isa.splat(0.0);
                        for &(start, here) in &windows[..count] {
                            sum = sum
                                + isa.load(places, start + at).if_equal(
                                    here,
                                    isa.load(grad, start + at),
                                    0.0,
                                );
                        }
                        isa.store(x_grad, at, gradient.apply(isa, isa.load(x, at), sum, at));
                    }
                }
            });
        },
    );
}
