//! Multi-head self-attention. The input has the queries, keys and values of each token, `[tokens, 3, heads, size]`.
//!
//! A task computes one head of one image, for a block of queries at a time, so that their scores stay in the cache. The
//! backward pass computes the scores again.

use std::f32::consts::LOG2_E;
use std::ops::Range;

use pulp::bytemuck::cast_slice;

use super::activation::exp2;
use super::map::Map;
use super::output::{Output, Sums};
use super::pack;
use super::product::{Panels, Product, Row};
use super::tasks::{self, Side};
use crate::simd::{Element, Isa, MOST_LANES, Word, vectorized};
use crate::tensors::Scratch;

/// The most queries in a block.
const QUERIES: usize = 48;

/// Writes the concatenated outputs of the heads, whose size must fill whole words.
pub(crate) fn forward<S: Isa, E: Element>(isa: S, qkv: Map<'_, E>, heads: usize, y: &mut [E]) {
    let job = Job::new(isa, qkv, heads);
    let y = Output::plain(y, job.width());
    let memory = || {
        (
            [(); 2].map(|()| job.room()),
            [job.stride, job.padded].map(|row| Scratch::new(QUERIES * row)),
            job.scores(),
        )
    };
    tasks::each(
        qkv.shape.batch * heads,
        memory,
        |([keys, values], [scores, sums], weights), task| {
            let head = job.head(task);
            let (keys, values) = (
                job.transposed(head.part(1), keys),
                job.packed(head.part(2), job.tokens, values),
            );
            for block in job.blocks() {
                job.multiply(
                    head.part(0).skip(block.start),
                    block.len(),
                    keys,
                    job.stride,
                    scores,
                );
                job.softmax(block.len(), scores, weights);
                job.multiply(
                    Matrix {
                        values: weights,
                        stride: job.stride,
                    },
                    block.len(),
                    values,
                    job.padded,
                    sums,
                );
                // SAFETY: each task has its own head.
                unsafe { job.write(&y, sums, head.first + block.start, block.len(), head.left) };
            }
        },
    );
}

/// Writes the gradient of the queries, keys and values.
pub(crate) fn backward<S: Isa, E: Element>(
    isa: S,
    qkv: Map<'_, E>,
    heads: usize,
    grad: &[E],
    qkv_grad: &mut [E],
) {
    let job = Job::new(isa, qkv, heads);
    let (width, stride) = (job.width(), job.stride);
    let y = Output::plain(qkv_grad, 3 * width);
    let memory = || Memory {
        rooms: [(); 5].map(|()| job.room()),
        scores: [(); 2].map(|()| Scratch::new(QUERIES * stride)),
        operands: [(); 2].map(|()| job.scores()),
        sums: [QUERIES, job.tokens, job.tokens].map(|rows| Scratch::new(rows * job.padded)),
    };
    tasks::each(qkv.shape.batch * heads, memory, |memory, task| {
        let [first, second, third, a, b] = &mut memory.rooms;
        let ([scores, slopes], [weights, score_grads]) = (&mut memory.scores, &mut memory.operands);
        let ([query_sums, key_sums, value_sums], head) = (&mut memory.sums, job.head(task));
        let (keys, values) = (
            job.transposed(head.part(1), first),
            job.transposed(head.part(2), second),
        );
        let key_rows = job.packed(head.part(1), job.tokens, third);
        let grads = Matrix {
            values: &grad[head.left..],
            stride: width,
        }
        .skip(head.first);
        for block in job.blocks() {
            let (queries, grads, count) = (
                head.part(0).skip(block.start),
                grads.skip(block.start),
                block.len(),
            );
            job.multiply(queries, count, keys, stride, scores);
            job.multiply(grads, count, values, stride, slopes);
            job.softmax(count, scores, weights);
            job.softmax_backward(count, weights, slopes, score_grads);
            job.multiply(
                Matrix {
                    values: score_grads,
                    stride,
                },
                count,
                key_rows,
                job.padded,
                query_sums,
            );
            // SAFETY: each task has its own head.
            unsafe { job.write(&y, query_sums, head.first + block.start, count, head.left) };
            job.add_transposed(
                score_grads,
                job.packed(queries, count, b),
                &block,
                a,
                key_sums,
            );
            job.add_transposed(weights, job.packed(grads, count, b), &block, a, value_sums);
        }
        for (part, sums) in [(1, key_sums), (2, value_sums)] {
            // SAFETY: each task has its own head.
            unsafe { job.write(&y, sums, head.first, job.tokens, part * width + head.left) };
        }
    });
}

struct Memory<E> {
    rooms: [Scratch<Word>; 5],
    /// The scores of a block, and the gradients of their softmax.
    scores: [Scratch<f32>; 2],
    /// That softmax, and the gradients of the scores.
    operands: [Scratch<E>; 2],
    /// The gradients of a block of queries, of the keys, and of the values.
    sums: [Scratch<f32>; 3],
}

/// A matrix with a row for each token.
#[derive(Clone, Copy)]
struct Matrix<'a, E> {
    values: &'a [E],
    stride: usize,
}

impl<E> Matrix<'_, E> {
    fn skip(self, row: usize) -> Self {
        Self {
            values: &self.values[row * self.stride..],
            ..self
        }
    }
}

struct Head<'a, E> {
    /// The position of the image's first token, and the head's first channel.
    first: usize,
    left: usize,
    qkv: Map<'a, E>,
}

impl<'a, E> Head<'a, E> {
    /// Returns the queries, the keys or the values.
    fn part(&self, index: usize) -> Matrix<'a, E> {
        let stride = self.qkv.shape.channels;
        Matrix {
            values: &self.qkv.values[index * stride / 3 + self.left..],
            stride,
        }
        .skip(self.first)
    }
}

#[derive(Clone, Copy)]
struct Job<'a, S, E> {
    isa: S,
    qkv: Map<'a, E>,
    heads: usize,
    tokens: usize,
    /// The channels of a head.
    size: usize,
    /// The length of a row of scores, and of a head's sums, in whole vectors.
    stride: usize,
    padded: usize,
}

impl<'a, S: Isa, E: Element> Job<'a, S, E> {
    fn new(isa: S, qkv: Map<'a, E>, heads: usize) -> Self {
        let (tokens, size) = (qkv.shape.area(), qkv.shape.channels / (3 * heads));
        let [stride, padded] = [tokens, size].map(|length| length.next_multiple_of(MOST_LANES));
        Self {
            isa,
            qkv,
            heads,
            tokens,
            size,
            stride,
            padded,
        }
    }

    fn width(self) -> usize {
        self.heads * self.size
    }

    fn head(self, task: usize) -> Head<'a, E> {
        Head {
            first: task / self.heads * self.tokens,
            left: task % self.heads * self.size,
            qkv: self.qkv,
        }
    }

    fn blocks(self) -> impl Iterator<Item = Range<usize>> {
        let queries = Side::new(self.tokens, super::product::ROWS, QUERIES);
        (0..queries.blocks).map(move |index| queries.block(index))
    }

    /// Returns room for any packed matrix of a head.
    fn room(self) -> Scratch<Word> {
        Scratch::new(
            self.tokens.next_multiple_of(S::PANEL)
                * self.size.max(QUERIES).next_multiple_of(S::PANEL),
        )
    }

    fn scores(self) -> Scratch<E> {
        Scratch::new(QUERIES * self.stride)
    }

    fn packed<'r>(self, matrix: Matrix<'_, E>, rows: usize, room: &'r mut [Word]) -> Panels<'r> {
        let starts = Vec::from_iter((0..rows).map(|row| row * matrix.stride));
        pack::rows::<S, E, E>(self.isa, matrix.values, &starts, self.size, room)
    }

    fn transposed<'r>(self, matrix: Matrix<'_, E>, room: &'r mut [Word]) -> Panels<'r> {
        pack::columns::<S, E, E>(
            self.isa,
            matrix.values,
            matrix.stride,
            [self.tokens, self.size],
            room,
        )
    }

    /// Writes the product of `count` rows of `a` and `b` to rows that are `stride` apart.
    fn multiply(self, a: Matrix<'_, E>, count: usize, b: Panels<'_>, stride: usize, c: &mut [f32]) {
        let rows = Row::strided(count, a.stride / E::PER_WORD, stride);
        Product::new(cast_slice(a.values), &rows, b).compute::<S, E>(self.isa, c);
    }

    /// Adds the product of the transposed `scores` of a block and `b` to the sums of the earlier blocks.
    fn add_transposed(
        self,
        scores: &[E],
        b: Panels<'_>,
        block: &Range<usize>,
        room: &mut [Word],
        sums: &mut [f32],
    ) {
        let starts = Vec::from_iter((0..block.len()).map(|row| row * self.stride));
        let a = pack::rows::<S, E, E>(self.isa, scores, &starts, self.tokens, room);
        let rows = Row::transposed::<S>(self.tokens, a.stride, self.padded);
        let product = Product {
            step: S::PANEL,
            accumulates: block.start > 0,
            ..Product::new(a.words, &rows, b)
        };
        product.compute::<S, E>(self.isa, sums);
    }

    /// # Safety
    /// As for [`Output::write`].
    unsafe fn write(
        self,
        y: &Output<'_, E>,
        values: &[f32],
        top: usize,
        count: usize,
        left: usize,
    ) {
        let sums = Sums {
            values,
            stride: self.padded,
            rows: top..top + count,
            columns: left..left + self.size,
        };
        // SAFETY: the caller guarantees it.
        unsafe { y.write(self.isa, &sums) };
    }

    /// Writes the softmax of `count` rows of scaled scores, which it overwrites.
    #[inline(never)]
    fn softmax(self, count: usize, scores: &mut [f32], weights: &mut [E]) {
        // Smaller weights become zero. They change no sum, and their gradients could be subnormal, which is slow.
        const LOWEST: f32 = -60.0;
        let (isa, factor) = (self.isa, LOG2_E / (self.size as f32).sqrt());
        vectorized!(isa, {
            let rows = scores
                .chunks_exact_mut(self.stride)
                .zip(weights.chunks_exact_mut(self.stride));
            for (scores, weights) in rows.take(count) {
                scores[self.tokens..].fill(f32::NEG_INFINITY);
                let (mut largest, mut sum) = (isa.splat(f32::NEG_INFINITY), isa.splat(0.0));
                for at in isa.vectors(self.tokens) {
                    largest = largest.at_least(isa.load_whole(scores, at));
                }
                let largest = largest.largest();
                for at in isa.vectors(self.tokens) {
                    let exponent = (isa.load_whole(scores, at) - largest) * factor;
                    let weight = exponent.if_less(LOWEST, 0.0, exp2(exponent.at_least(LOWEST)));
                    isa.store_whole(scores, at, weight);
                    sum = sum + weight;
                }
                let share = 1.0 / sum.sum();
                for at in isa.vectors(self.tokens) {
                    isa.store_whole(weights, at, isa.load_whole(scores, at) * share);
                }
            }
        });
    }

    /// Writes the gradients of the unscaled scores, given those of their softmax `weights` as `slopes`.
    #[inline(never)]
    fn softmax_backward(self, count: usize, weights: &[E], slopes: &[f32], grads: &mut [E]) {
        let (isa, factor) = (self.isa, 1.0 / (self.size as f32).sqrt());
        vectorized!(isa, {
            for (row, grads) in grads.chunks_exact_mut(self.stride).take(count).enumerate() {
                let (weights, slopes) =
                    (&weights[row * self.stride..], &slopes[row * self.stride..]);
                let mut mean = isa.splat(0.0);
                for at in isa.vectors(self.tokens) {
                    mean = isa
                        .load_whole(weights, at)
                        .mul_add(isa.load_whole(slopes, at), mean);
                }
                let mean = mean.sum();
                for at in isa.vectors(self.tokens) {
                    let centered = (isa.load_whole(slopes, at) - mean) * factor;
                    isa.store_whole(grads, at, isa.load_whole(weights, at) * centered);
                }
            }
        });
    }
}
