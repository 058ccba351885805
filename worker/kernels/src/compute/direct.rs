//! A convolution of any geometry, and the gradient of its input, as one matrix product for each tap of the window. A
//! product has a row for each position at which its tap lies inside the image, and reads that row in place. So nothing is
//! multiplied with padding, which on a map of 2×2 saves 5 of 9 multiplications. A linear layer has one tap.

use std::ops::Range;

use pulp::bytemuck::cast_slice;

use super::map::{Map, Shape, Window};
use super::output::{Output, Sums};
use super::product::{Area, Product, ROWS, Row};
use super::taps::{self, Taps, UNFOLD_SLACK};
use super::tasks::{self, Side};
use super::weights::{COLUMNS, DEPTH, Weights};
use crate::simd::{Element, Isa, Word};
use crate::tensors::Scratch;

/// The most positions that pass a block of packed weights.
const POSITIONS: usize = 192;
/// Up to this many positions are one task, which packs each block when it needs it. That saves a pass over memory.
const FEW_POSITIONS: usize = 384;
/// The least number of words by which inputs are prefetched ahead.
const LEAD: usize = 512;

/// Convolves `x` into `y`, which has the shape `target`. With [transposed](Weights::transposed) weights, `x` is the
/// gradient of the output, and `y` that of the input. Unless windows are [unfolded](taps::unfolds), the channels of `x` must
/// be padded to whole words.
pub(crate) fn convolve<S: Isa, E: Element>(
    isa: S,
    x: Map<'_, E>,
    window: Window,
    weights: Weights<'_>,
    target: Shape,
    y: &Output<'_, E>,
) {
    let (positions, transposed) = (target.positions(), weights.is_transposed());
    let packed =
        (!weights.is_packed() && positions > FEW_POSITIONS).then(|| weights.pack::<S, E>(isa));
    let weights = packed
        .as_ref()
        .map_or(weights, |packed| weights.packed(packed));
    let columns = Side::new(weights.columns, S::PANEL, COLUMNS);
    let most = if weights.is_packed() {
        POSITIONS
    } else {
        FEW_POSITIONS
    };
    let [rows, columns] = Side::balance([Side::new(positions, ROWS, most), columns], 1);
    let unfolds = weights.unfolds(window);
    let width = if unfolds {
        taps::unfolded_width(window, x.shape.channels)
    } else {
        x.shape.channels
    };
    let job = Job {
        x,
        window,
        taps: (!unfolds).then(|| Taps::new(x.shape, target, window, transposed)),
        weights,
        words: width / E::PER_WORD,
        stride: columns.most(),
    };
    let memory = || Memory {
        rows: Vec::new(),
        sums: Scratch::new(rows.most() * job.stride),
        block: Scratch::new(if weights.is_packed() {
            0
        } else {
            DEPTH * job.stride
        }),
        unfolded: Scratch::new(if unfolds {
            rows.most() * width + UNFOLD_SLACK
        } else {
            0
        }),
    };
    tasks::each(rows.blocks * columns.blocks, memory, |memory, task| {
        let (rows, columns) = (
            rows.block(task / columns.blocks),
            columns.block(task % columns.blocks),
        );
        job.sum(isa, &rows, &columns, y, memory);
        let sums = Sums {
            values: &memory.sums,
            stride: job.stride,
            rows,
            columns,
        };
        // SAFETY: each task has its own block.
        unsafe { y.write(isa, &sums) };
    });
}

struct Job<'a, E> {
    x: Map<'a, E>,
    window: Window,
    /// `None` if the windows are unfolded.
    taps: Option<Taps>,
    weights: Weights<'a>,
    /// The words in a row of `x`, or in an unfolded one.
    words: usize,
    /// The floats in a row of the sums.
    stride: usize,
}

struct Memory<E> {
    rows: Vec<Row>,
    sums: Scratch<f32>,
    block: Scratch<Word>,
    unfolded: Scratch<E>,
}

impl<E: Element> Job<'_, E> {
    /// Computes the sums for one block of `y`.
    fn sum<S: Isa>(
        &self,
        isa: S,
        positions: &Range<usize>,
        columns: &Range<usize>,
        y: &Output<'_, E>,
        memory: &mut Memory<E>,
    ) {
        let Memory {
            rows,
            sums,
            block: room,
            unfolded,
        } = memory;
        let (a, lead) = if self.taps.is_some() {
            let words = LEAD.max(ROWS * self.window.stride * self.words);
            (self.x.values, words.next_multiple_of(self.words))
        } else {
            taps::unfold(isa, self.x, self.window, positions.clone(), unfolded);
            (&unfolded[..], 0)
        };
        let mut blocks = self.weights.blocks::<E>(columns.clone()).peekable();
        let mut accumulates = false;
        while let Some(block) = blocks.next() {
            if block.depth.start == 0 {
                self.find_rows(block.tap, positions, rows);
            }
            if !accumulates && rows.len() < positions.len() {
                sums.fill(0.0);
                accumulates = true;
            }
            if rows.is_empty() {
                continue;
            }
            let [output, beside] = y.areas(positions.clone(), columns.clone());
            let ahead = match blocks.peek() {
                Some(next) => [self.weights.area::<S, E>(next), Area::NONE],
                None => [output, beside],
            };
            let (a, b) = (
                cast_slice(&a[block.depth.start..]),
                self.weights.panels::<S, E>(isa, &block, room),
            );
            Product {
                accumulates,
                lead,
                ahead,
                ..Product::new(a, rows, b)
            }
            .compute::<S, E>(isa, sums);
            accumulates = true;
        }
    }

    fn find_rows(&self, tap: usize, positions: &Range<usize>, rows: &mut Vec<Row>) {
        let (words, stride) = (self.words, self.stride);
        rows.clear();
        let Some(taps) = self
            .taps
            .as_ref()
            .filter(|_| self.window != Window::POINTWISE)
        else {
            let first = if self.taps.is_some() {
                positions.start
            } else {
                0
            };
            return rows.extend((0..positions.len()).map(|row| Row {
                a: (first + row) * words,
                c: row * stride,
            }));
        };
        taps.each(tap, positions.clone(), |source, target| {
            rows.push(Row {
                a: source * words,
                c: (target - positions.start) * stride,
            });
        });
    }
}
