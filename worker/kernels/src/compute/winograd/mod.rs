//! 3×3 convolutions with stride 1 and padding 1, and their gradients, by Winograd's algorithm. It needs a quarter of the
//! multiplications. A task takes a block of tiles: it transforms them, computes one matrix product for each of the 36
//! points, and transforms the results back, all within the cache. Only the operands of the products have the element type.

mod tiles;
mod transforms;
pub(crate) mod weight_gradient;

use std::ops::Range;

use pulp::bytemuck::cast_slice;

use super::map::{Map, Shape};
use super::output::{Output, Sums};
use super::pack;
use super::product::{Area, Product, ROWS, Row};
use super::tasks::{self, Side, pieces};
use super::weights::{View, Weights};
use crate::simd::{Element, Isa, LINE, MOST_LANES, Word, prefetch, unrolled, vectorized};
use crate::tensors::Scratch;
use tiles::{Block, SIDE, SQUARE};
use transforms::{CHUNK, Halfway, POINTS, POWERS, Transform, evaluate, transform};

/// Transformed filters are four times as large as the weights. Up to this many pairs of channels, all tasks share one
/// transformed copy. Beyond it, reading that copy from memory would take longer than transforming a piece at a time,
/// again for each block, so blocks are larger then.
const SHARED_FILTERS: usize = 128 * 128;
const SHARED_TILES: usize = 24;
const OWN_TILES: usize = 132;
/// The input channels in one piece of the filters.
const PIECE: usize = 128;
/// An extra cache line after each point's matrix spreads the points over the cache's sets.
const GAP: usize = LINE / size_of::<Word>();

/// Convolves `x` into `y`. With [transposed](Weights::transposed) weights, `x` is the gradient of the output, and `y` that of
/// the input. Packed weights must be float32.
pub(crate) fn convolve<S: Isa, E: Element>(
    isa: S,
    x: Map<'_, E>,
    weights: Weights<'_>,
    y: &Output<'_, E>,
) {
    let packed =
        (!weights.is_packed() && !weights.is_transposed()).then(|| weights.pack::<S, f32>(isa));
    let weights = packed
        .as_ref()
        .map_or(weights, |packed| weights.packed(packed));
    let shares = weights.depth * weights.columns <= SHARED_FILTERS;
    let tiles = Side::new(
        tiles::count(x.shape),
        ROWS,
        if shares { SHARED_TILES } else { OWN_TILES },
    );
    let [tiles, columns] = Side::balance(
        [tiles, Side::new(weights.columns, CHUNK, weights.columns)],
        1,
    );
    let width = PIECE.min(weights.depth.next_multiple_of(MOST_LANES));
    let mut job = Job {
        x,
        weights,
        shared: None,
        rows: Row::strided(tiles.most(), width / E::PER_WORD, CHUNK),
        width,
        input_stride: tiles.most() * width + GAP * E::PER_WORD,
        filter_stride: pack::size::<S, E>(width, CHUNK) + GAP,
        product_stride: tiles.most() * CHUNK + GAP,
    };
    job.shared = shares.then(|| job.transform_all_filters(isa));
    let memory = || Memory {
        inputs: Scratch::new(weights.depth.div_ceil(PIECE) * SQUARE * job.input_stride),
        filters: Scratch::new(if shares {
            0
        } else {
            POINTS * job.filter_stride
        }),
        products: Scratch::new(SQUARE * job.product_stride),
        halfway: Halfway::new(),
    };
    tasks::each(tiles.blocks * columns.blocks, memory, |memory, task| {
        let block = Block::new(x.shape, tiles.block(task / columns.blocks));
        job.transform_inputs(isa, &block, memory);
        for chunk in pieces(columns.block(task % columns.blocks), CHUNK) {
            job.multiply(isa, &block, &chunk, memory);
            // SAFETY: each task has its own tiles or its own columns.
            unsafe { job.write(isa, &block, chunk, memory, y) };
        }
    });
}

struct Job<'a, E> {
    x: Map<'a, E>,
    weights: Weights<'a>,
    /// The transformed filters, `[chunks of outputs, pieces, points]` packed matrices.
    shared: Option<Scratch<Word>>,
    rows: Vec<Row>,
    /// The elements in a row of the transformed inputs.
    width: usize,
    /// The distances from one point's matrix to the next.
    input_stride: usize,
    filter_stride: usize,
    product_stride: usize,
}

struct Memory<E> {
    /// `[pieces, points, tiles, width]`.
    inputs: Scratch<E>,
    /// The packed matrices of one row of points.
    filters: Scratch<Word>,
    /// `[points, tiles, CHUNK]`.
    products: Scratch<f32>,
    halfway: Box<Halfway>,
}

impl<E: Element> Job<'_, E> {
    fn transform_all_filters<S: Isa>(&self, isa: S) -> Scratch<Word> {
        let Weights { depth, columns, .. } = self.weights;
        let (count, size) = (depth.div_ceil(PIECE), POINTS * self.filter_stride);
        let mut all = Scratch::new(columns.div_ceil(CHUNK) * count * POINTS * size);
        tasks::each_item(all.chunks_mut(size), |index, to| {
            let (left, top) = (
                index / POINTS / count * CHUNK,
                index / POINTS % count * PIECE,
            );
            let (piece, chunk) = (top..depth.min(top + PIECE), left..columns.min(left + CHUNK));
            self.transform_filters(isa, index % POINTS, &piece, &chunk, to);
        });
        all
    }

    /// Transforms a piece of the filters for one row of the points, into six packed matrices.
    #[inline(never)]
    fn transform_filters<S: Isa>(
        &self,
        isa: S,
        row: usize,
        piece: &Range<usize>,
        chunk: &Range<usize>,
        to: &mut [Word],
    ) {
        // The gradient of the input is the convolution with the filters rotated by 180 degrees.
        let tap = |tap: usize| {
            if self.weights.is_transposed() {
                8 - tap
            } else {
                tap
            }
        };
        let views: [_; 9] = std::array::from_fn(|index| {
            self.weights.view::<S>(tap(index), piece.start, chunk.start)
        });
        let View {
            row_stride,
            panel_stride,
            ..
        } = views[0];
        // Equal lengths let the loads share their bounds check.
        let length = views
            .iter()
            .map(|view| view.values.len())
            .fold(usize::MAX, usize::min);
        let taps = views.map(|view| &view.values[..length]);
        let (depth, columns, stride, powers) =
            (piece.len(), chunk.len(), self.filter_stride, POWERS[row]);
        let words = depth.div_ceil(E::PER_WORD);
        // The loops follow the order of memory.
        let width = if self.weights.is_packed() {
            S::PANEL
        } else {
            CHUNK
        };
        vectorized!(isa, {
            let taps = taps.map(|tap| &tap[..length]);
            for (contiguous, word) in pieces(0..columns, width)
                .flat_map(|run| (0..words).map(move |word| (run.clone(), word)))
            {
                for column in contiguous.step_by(S::LANES) {
                    let (panel, lane) = (column / S::PANEL, column % S::PANEL);
                    let mut terms = [[isa.splat(0.0); POINTS]; 2];
                    unrolled!(term, E::PER_WORD, {
                        let input = word * E::PER_WORD + term;
                        if input < depth {
                            let at = input * row_stride + panel * panel_stride + lane;
                            unrolled!(j, 3, {
                                if row == 0 {
                                    for i in 0..3 {
                                        prefetch(
                                            taps[3 * i + j]
                                                .as_ptr()
                                                .wrapping_add(at + 8 * row_stride),
                                        );
                                    }
                                }
                                let upper = isa
                                    .load(taps[3 + j], at)
                                    .mul_add(powers[1], isa.load(taps[j], at) * powers[0]);
                                terms[term][j] =
                                    isa.load(taps[6 + j], at).mul_add(powers[2], upper);
                            });
                            terms[term] = evaluate(3, terms[term]);
                        }
                    });
                    let at = (panel * words + word) * S::PANEL + lane;
                    unrolled!(j, POINTS, {
                        isa.store_whole(to, j * stride + at, E::words(terms[0][j], terms[1][j]));
                    });
                }
            }
        });
    }

    #[inline(never)]
    fn transform_inputs<S: Isa>(&self, isa: S, block: &Block, memory: &mut Memory<E>) {
        let (x, width, stride) = (self.x, self.width, self.input_stride);
        let (inputs, halfway) = (&mut memory.inputs[..], &mut *memory.halfway);
        vectorized!(isa, {
            for &tile in &block.tiles {
                for chunk in pieces(0..x.shape.channels, CHUNK) {
                    let to =
                        &mut inputs[chunk.start / PIECE * SQUARE * stride + chunk.start % PIECE..];
                    transform(
                        isa,
                        tile.size.map(Transform::Input),
                        chunk.len(),
                        halfway,
                        #[inline(always)]
                        |i, j| tile.pixel(x, 1, [i, j], &chunk),
                        #[inline(always)]
                        |i, j, at, value| {
                            let point = i * POINTS + j;
                            isa.store_whole(
                                to,
                                point * stride + usize::from(tile.rows[point]) * width + at,
                                value,
                            );
                        },
                    );
                }
            }
        });
    }

    /// Multiplies the transformed inputs by the filters of one chunk of outputs.
    fn multiply<S: Isa>(
        &self,
        isa: S,
        block: &Block,
        chunk: &Range<usize>,
        memory: &mut Memory<E>,
    ) {
        let count = self.weights.depth.div_ceil(PIECE);
        for (index, piece) in pieces(0..self.weights.depth, PIECE).enumerate() {
            for point in 0..SQUARE {
                let a = &memory.inputs[(index * SQUARE + point) * self.input_stride..];
                let (filters, next) = match &self.shared {
                    Some(all) => {
                        let own = &all[((chunk.start / CHUNK * count + index) * SQUARE + point)
                            * self.filter_stride..];
                        (
                            own,
                            Area::of(
                                own.as_ptr(),
                                self.filter_stride,
                                1..2,
                                0..self.filter_stride,
                            ),
                        )
                    }
                    None => {
                        if point % POINTS == 0 {
                            self.transform_filters(
                                isa,
                                point / POINTS,
                                &piece,
                                chunk,
                                &mut memory.filters,
                            );
                        }
                        let next =
                            Area::of(a.as_ptr(), self.input_stride, 1..2, 0..self.input_stride);
                        (&memory.filters[point % POINTS * self.filter_stride..], next)
                    }
                };
                let b = pack::panels::<S, E>(filters, piece.len(), chunk.len());
                let product = Product::new(cast_slice(a), &self.rows[..block.rows[point]], b);
                let product = Product {
                    accumulates: index > 0,
                    ahead: [next, Area::NONE],
                    ..product
                };
                product.compute::<S, E>(isa, &mut memory.products[point * self.product_stride..]);
            }
        }
    }

    /// Transforms the products back.
    ///
    /// # Safety
    /// No other thread may write these channels of these tiles.
    #[inline(never)]
    unsafe fn write<S: Isa>(
        &self,
        isa: S,
        block: &Block,
        chunk: Range<usize>,
        memory: &mut Memory<E>,
        y: &Output<'_, E>,
    ) {
        let (Shape { height, width, .. }, stride) = (self.x.shape, self.product_stride);
        let (products, halfway) = (&memory.products[..], &mut *memory.halfway);
        vectorized!(isa, {
            let mut pixels = [[0.0; SIDE * CHUNK]; SIDE];
            for &tile in &block.tiles {
                transform(
                    isa,
                    tile.size.map(Transform::Output),
                    chunk.len(),
                    halfway,
                    #[inline(always)]
                    |i, j| {
                        &products[(i * POINTS + j) * stride
                            + usize::from(tile.rows[i * POINTS + j]) * CHUNK..][..CHUNK]
                    },
                    #[inline(always)]
                    |i, j, at, value| isa.store_whole(&mut pixels[i], j * CHUNK + at, value),
                );
                for (row, values) in (tile.top..height).zip(&pixels) {
                    let first = (tile.image * height + row) * width + tile.left;
                    let rows = first..first + SIDE.min(width - tile.left);
                    y.areas(rows.end..rows.end + SIDE, chunk.clone())
                        .into_iter()
                        .for_each(Area::prefetch);
                    // SAFETY: the caller guarantees it.
                    unsafe {
                        y.write(
                            isa,
                            &Sums {
                                values,
                                stride: CHUNK,
                                rows,
                                columns: chunk.clone(),
                            },
                        )
                    };
                }
            }
        });
    }
}
