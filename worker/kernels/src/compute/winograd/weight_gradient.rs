//! The gradient of the filters. For each point, it is the product of the transposed output gradients and the inputs, both
//! transformed, summed over the tiles.

use std::ops::Range;

use super::GAP;
use super::tiles::{self, Block, SQUARE};
use super::transforms::{CHUNK, Halfway, POINTS, Transform, transform};
use crate::compute::map::Map;
use crate::compute::output::Shared;
use crate::compute::product::{Area, Panels, Product, Row};
use crate::compute::tasks::{self, Side, pieces};
use crate::simd::{Element, Isa, Word, vectorized};
use crate::tensors::Scratch;

/// The most tiles in a block.
const TILES: usize = 192;
/// The floats from one point's sums to the next.
const SUMS: usize = CHUNK * CHUNK + GAP;

/// Writes the gradient `[outputs, 3, 3, inputs]`.
pub(crate) fn compute<S: Isa, E: Element>(
    isa: S,
    x: Map<'_, E>,
    grad: Map<'_, E>,
    weight: &mut [f32],
) {
    let tiles = Side::new(tiles::count(x.shape), 2, TILES);
    // Each part sums its blocks into its own copy of the gradient.
    let parts = tiles.blocks.min((1 << 21) / weight.len()).clamp(1, 32);
    if tiles.blocks == 0 {
        weight.fill(0.0);
    } else if parts == 1 {
        compute_parts(isa, x, grad, tiles, 1, weight);
    } else {
        let mut copies = Scratch::new(parts * weight.len());
        compute_parts(isa, x, grad, tiles, parts, &mut copies);
        tasks::add_parts(&copies, weight.len(), weight);
    }
}

fn compute_parts<S: Isa, E: Element>(
    isa: S,
    x: Map<'_, E>,
    grad: Map<'_, E>,
    tiles: Side,
    parts: usize,
    copies: &mut [f32],
) {
    let sides = [grad, x].map(|map| Side::new(map.shape.channels, CHUNK, map.shape.channels));
    let [outputs, inputs] = Side::balance(sides, parts);
    let words = tiles.most() / E::PER_WORD;
    let job = Job {
        copies: Shared::new(copies),
        inputs: x.shape.channels,
        rows: Row::transposed::<S>(CHUNK, words * S::PANEL, CHUNK),
        words,
        stride: words * CHUNK + GAP,
    };
    let (size, blocks) = (SQUARE * job.stride, outputs.blocks * inputs.blocks);
    let memory = || {
        let sizes = [outputs.most() / CHUNK * size, size, SQUARE * SUMS];
        (sizes.map(Scratch::new), Halfway::new())
    };
    tasks::each(
        parts * blocks,
        memory,
        |([grads, values, sums], halfway), task| {
            let (part, own) = (
                task / blocks,
                tasks::share(tiles.blocks, parts, task / blocks),
            );
            let outputs = pieces(outputs.block(task % blocks / inputs.blocks), CHUNK);
            for index in own.clone() {
                let block = Block::new(x.shape, tiles.block(index));
                for (chunk, to) in outputs.clone().zip(grads.chunks_mut(size)) {
                    job.pack::<S, E, false>(isa, grad, &block, chunk, halfway, to);
                }
                for columns in pieces(inputs.block(task % inputs.blocks), CHUNK) {
                    job.pack::<S, E, true>(isa, x, &block, columns.clone(), halfway, values);
                    for (chunk, grads) in outputs.clone().zip(grads.chunks(size)) {
                        job.multiply::<S, E>(
                            isa,
                            &block,
                            [grads, values],
                            [chunk.len(), columns.len()],
                            sums,
                        );
                        let first = part * grad.shape.channels + chunk.start;
                        let filters = first..first + chunk.len();
                        // SAFETY: within its part, each task has its own outputs or its own inputs.
                        unsafe {
                            job.add(
                                isa,
                                sums,
                                [filters, columns.clone()],
                                index > own.start,
                                halfway,
                            )
                        };
                    }
                }
            }
        },
    );
}

struct Job<'a> {
    copies: Shared<'a, f32>,
    inputs: usize,
    rows: Vec<Row>,
    /// The depth of each point's packed matrix, of which a block may fill less.
    words: usize,
    /// The words from one point's packed matrix to the next.
    stride: usize,
}

impl Job<'_> {
    /// Transforms a chunk of the channels of the input or of the output's gradient, into a packed matrix for each point.
    #[inline(never)]
    fn pack<S: Isa, E: Element, const INPUT: bool>(
        &self,
        isa: S,
        map: Map<'_, E>,
        block: &Block,
        chunk: Range<usize>,
        halfway: &mut Halfway,
        to: &mut [Word],
    ) {
        let (words, stride) = (self.words, self.stride);
        vectorized!(isa, {
            for &tile in &block.tiles {
                transform(
                    isa,
                    tile.size.map(if INPUT {
                        Transform::Input
                    } else {
                        Transform::OutputGradient
                    }),
                    chunk.len(),
                    halfway,
                    #[inline(always)]
                    |i, j| tile.pixel(map, usize::from(INPUT), [i, j], &chunk),
                    #[inline(always)]
                    |i, j, column, value| {
                        let (point, zero) = (i * POINTS + j, isa.splat(0.0));
                        let row = usize::from(tile.rows[point]);
                        let at = point * stride
                            + (column / S::PANEL * words + row / E::PER_WORD) * S::PANEL
                            + column % S::PANEL;
                        let word = match row % E::PER_WORD {
                            0 => E::words(value, zero),
                            _ => isa.load_whole(to, at).or(E::words(zero, value)),
                        };
                        isa.store_whole(to, at, word);
                    },
                );
            }
        });
    }

    fn multiply<S: Isa, E: Element>(
        &self,
        isa: S,
        block: &Block,
        packed: [&[Word]; 2],
        [outputs, inputs]: [usize; 2],
        sums: &mut [f32],
    ) {
        for point in 0..SQUARE {
            let [a, words] = packed.map(|all| &all[point * self.stride..]);
            let depth = block.rows[point].div_ceil(E::PER_WORD);
            let b = Panels {
                words,
                stride: self.words * S::PANEL,
                depth,
                columns: inputs,
            };
            let ahead =
                [a, words].map(|own| Area::of(own.as_ptr(), self.stride, 1..2, 0..self.stride));
            let product = Product {
                step: S::PANEL,
                ahead,
                ..Product::new(a, &self.rows[..outputs], b)
            };
            product.compute::<S, E>(isa, &mut sums[point * SUMS..]);
        }
    }

    /// Transforms the sums back, and writes them to some inputs of some filters, or adds them if it `accumulates`.
    ///
    /// # Safety
    /// No other thread may access that part of the gradient.
    #[inline(never)]
    unsafe fn add<S: Isa>(
        &self,
        isa: S,
        sums: &[f32],
        [filters, columns]: [Range<usize>; 2],
        accumulates: bool,
        halfway: &mut Halfway,
    ) {
        let inputs = self.inputs;
        vectorized!(isa, {
            for (row, filter) in filters.enumerate() {
                // SAFETY: the taps are disjoint, and the caller guarantees the rest.
                let tap = |tap| unsafe {
                    self.copies
                        .part((9 * filter + tap) * inputs + columns.start, columns.len())
                };
                let mut taps: [_; 9] = std::array::from_fn(tap);
                Area::of(taps[0].as_ptr(), inputs, 9..18, 0..columns.len()).prefetch();
                transform(
                    isa,
                    [Transform::FilterGradient; 2],
                    columns.len(),
                    halfway,
                    #[inline(always)]
                    |i, j| &sums[(i * POINTS + j) * SUMS + row * CHUNK..][..CHUNK],
                    #[inline(always)]
                    |i, j, at, value| match accumulates {
                        true => isa.add_to(taps[3 * i + j], at, value),
                        false => isa.store(taps[3 * i + j], at, value),
                    },
                );
            }
        });
    }
}
