//! The gradients of the weight and the bias of a [direct](super::direct) convolution. For each tap, the weight's is the
//! product of the transposed output gradients and the inputs that the tap reads, summed over the positions.

use std::ops::Range;

use super::channelwise::add_rows;
use super::map::{Map, Window};
use super::output::{Output, Shared, Sums};
use super::pack;
use super::product::{Area, Product, Row};
use super::taps::{self, Taps, UNFOLD_SLACK};
use super::tasks::{self, Side, pieces};
use crate::simd::{Element, Isa, Word};
use crate::tensors::Scratch;

/// The most outputs and inputs in the block of a task.
const SIDE: usize = 192;
/// The words of positions that are packed at a time.
const DEPTH: usize = 128;

/// Writes the gradient `[outputs, taps, inputs]` of the weight, and that of the bias unless its slice is empty.
pub(crate) fn compute<S: Isa, E: Element>(
    isa: S,
    x: Map<'_, E>,
    grad: Map<'_, E>,
    window: Window,
    weight: &mut [f32],
    bias: &mut [f32],
) {
    // A small weight has too few blocks for the threads, so its sum over the positions is divided into parts as well.
    let parts = (grad.shape.positions() / 1024)
        .min((1 << 20) / weight.len())
        .clamp(1, 32);
    if parts == 1 {
        return compute_parts(isa, x, grad, window, 1, weight, bias);
    }
    let (mut weights, mut biases) = (
        Scratch::new(parts * weight.len()),
        Scratch::new(parts * bias.len()),
    );
    compute_parts(isa, x, grad, window, parts, &mut weights, &mut biases);
    tasks::add_parts(&weights, weight.len(), weight);
    tasks::add_parts(&biases, bias.len(), bias);
}

fn compute_parts<S: Isa, E: Element>(
    isa: S,
    x: Map<'_, E>,
    grad: Map<'_, E>,
    window: Window,
    parts: usize,
    weights: &mut [f32],
    biases: &mut [f32],
) {
    let (channels, unfolds) = (x.shape.channels, taps::unfolds(window, x.shape.channels));
    let (count, depth) = if unfolds {
        (1, window.taps() * channels)
    } else {
        (window.taps(), channels)
    };
    let sides = [grad.shape.channels, depth].map(|length| Side::new(length, S::PANEL, SIDE));
    let [outputs, inputs] = Side::balance(sides, parts * count);
    let job = Job {
        x,
        grad,
        window,
        taps: (!unfolds).then(|| Taps::new(x.shape, grad.shape, window, false)),
        width: if unfolds {
            taps::unfolded_width(window, channels)
        } else {
            channels
        },
        stride: inputs.most(),
    };
    let memory = || Memory {
        sums: Scratch::new(outputs.most() * job.stride),
        packed: [outputs, inputs].map(|side| Scratch::new(DEPTH * side.most())),
        unfolded: Scratch::new(if unfolds {
            DEPTH * E::PER_WORD * job.width + UNFOLD_SLACK
        } else {
            0
        }),
    };
    let has_bias = !biases.is_empty();
    let (weights, biases) = (Output::plain(weights, count * depth), Shared::new(biases));
    let blocks = outputs.blocks * inputs.blocks;
    tasks::each(parts * count * blocks, memory, |memory, index| {
        let (part, tap) = (index / (count * blocks), index / blocks % count);
        let task = Task {
            positions: tasks::share(grad.shape.positions(), parts, part),
            tap,
            outputs: outputs.block(index % blocks / inputs.blocks),
            inputs: inputs.block(index % inputs.blocks),
        };
        let shift = |range: &Range<usize>, by: usize| range.start + by..range.end + by;
        let rows = shift(&task.outputs, part * grad.shape.channels);
        let bias = match has_bias && tap == 0 && task.inputs.start == 0 {
            // SAFETY: only this task of the part sums these outputs.
            true => unsafe { biases.part(rows.start, rows.len()) },
            false => &mut [],
        };
        job.sum(isa, &task, memory, bias);
        let sums = Sums {
            values: &memory.sums,
            stride: job.stride,
            rows,
            columns: shift(&task.inputs, tap * depth),
        };
        // SAFETY: each task has its own block.
        unsafe { weights.write(isa, &sums) };
    });
}

struct Job<'a, E> {
    x: Map<'a, E>,
    grad: Map<'a, E>,
    window: Window,
    /// `None` if the windows are unfolded.
    taps: Option<Taps>,
    /// The elements in a row of `x`, or in an unfolded one.
    width: usize,
    /// The floats in a row of the sums.
    stride: usize,
}

struct Task {
    positions: Range<usize>,
    tap: usize,
    outputs: Range<usize>,
    inputs: Range<usize>,
}

struct Memory<E> {
    sums: Scratch<f32>,
    /// The gradients and the inputs.
    packed: [Scratch<Word>; 2],
    unfolded: Scratch<E>,
}

impl<E: Element> Job<'_, E> {
    fn sum<S: Isa>(&self, isa: S, task: &Task, memory: &mut Memory<E>, bias: &mut [f32]) {
        let Memory {
            sums,
            packed: [packed_grads, packed_inputs],
            unfolded,
        } = memory;
        let (channels, length) = (self.grad.shape.channels, DEPTH * E::PER_WORD);
        let (grads, [sources, targets]) =
            (&self.grad.values[task.outputs.start..], self.starts(task));
        let mut rows = Vec::new();
        // The bias is summed along with each chunk, up to this offset of the gradients.
        let mut summed = task.positions.start * channels;
        let mut sum_bias = |bias: &mut [f32], end: usize| {
            if !bias.is_empty() {
                add_rows(isa, &grads[summed..end.min(grads.len())], channels, bias);
                summed = end.min(grads.len());
            }
        };
        bias.fill(0.0);
        if targets.is_empty() {
            sums.fill(0.0);
        }
        for chunk in pieces(0..targets.len(), length) {
            let (x, starts) = if self.taps.is_some() {
                (self.x.values, &sources[chunk.clone()])
            } else {
                let first = task.positions.start;
                taps::unfold(
                    isa,
                    self.x,
                    self.window,
                    first + chunk.start..first + chunk.end,
                    unfolded,
                );
                (&unfolded[..], &sources[..chunk.len()])
            };
            let a = pack::rows::<S, E, E>(
                isa,
                grads,
                &targets[chunk.clone()],
                task.outputs.len(),
                packed_grads,
            );
            let b = pack::rows::<S, E, E>(
                isa,
                &x[task.inputs.start..],
                starts,
                task.inputs.len(),
                packed_inputs,
            );
            sum_bias(bias, targets[chunk.end - 1] + channels);
            if chunk.start == 0 || chunk.len() < length {
                rows = Row::transposed::<S>(task.outputs.len(), a.stride, self.stride);
            }
            let next = chunk.end..targets.len().min(chunk.end + length);
            let ahead = [
                area(self.grad, &targets[next.clone()], &task.outputs),
                if self.taps.is_some() {
                    area(self.x, &sources[next], &task.inputs)
                } else {
                    Area::NONE
                },
            ];
            let product = Product::new(a.words, &rows, b);
            Product {
                step: S::PANEL,
                accumulates: chunk.start > 0,
                ahead,
                ..product
            }
            .compute::<S, E>(isa, sums);
        }
        sum_bias(bias, task.positions.end * channels);
    }

    /// Returns where the rows of the inputs and of the gradients begin. Those of unfolded inputs are for one chunk.
    fn starts(&self, task: &Task) -> [Vec<usize>; 2] {
        let channels = self.grad.shape.channels;
        let [mut sources, mut targets] = [(); 2].map(|()| Vec::with_capacity(task.positions.len()));
        match &self.taps {
            Some(taps) => taps.each(task.tap, task.positions.clone(), |source, target| {
                sources.push(source * self.width);
                targets.push(target * channels);
            }),
            None => {
                sources.extend((0..DEPTH * E::PER_WORD).map(|row| row * self.width));
                targets.extend(task.positions.clone().map(|target| target * channels));
            }
        }
        [sources, targets]
    }
}

/// Returns these columns of the rows from the first of `starts` to the last. With a stride, only the beginning is worth it.
fn area<E>(map: Map<'_, E>, starts: &[usize], columns: &Range<usize>) -> Area {
    let (Some(first), Some(last), stride) = (starts.first(), starts.last(), map.shape.channels)
    else {
        return Area::NONE;
    };
    let rows = first / stride..(last / stride + 1).min(first / stride + 2 * starts.len());
    Area::of(map.values.as_ptr(), stride, rows, columns.clone())
}
