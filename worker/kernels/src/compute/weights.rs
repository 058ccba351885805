//! The weights of a convolution as the right-hand side of its products: one matrix `[depth, columns]` for each tap.

use std::ops::Range;

use super::map::Window;
use super::product::{Area, Panels};
use super::tasks::{self, pieces};
use super::{pack, taps};
use crate::simd::{Element, Isa, Word};
use crate::tensors::Scratch;

/// The most words of a sum in one block of weights.
pub(super) const DEPTH: usize = 256;
/// The most columns in a block. It then stays in the L2 cache while the rows of a task pass it.
pub(super) const COLUMNS: usize = 192;

/// The words between the packed matrices of two taps. Winograd's algorithm reads all taps together, and would otherwise find
/// them in the same sets of the caches.
const TAP_GAP: usize = 2160;

#[derive(Clone, Copy, PartialEq)]
enum Layout {
    /// `[columns, taps, depth]`, which is channels_last.
    Forward,
    /// `[depth, taps, columns]`, which is the same memory for the gradient of the input.
    Transposed,
    /// One packed matrix for each tap and each piece of [`DEPTH`] words.
    Packed,
}

#[derive(Clone, Copy)]
pub(crate) struct Weights<'a> {
    values: &'a [f32],
    layout: Layout,
    pub(super) taps: usize,
    pub(super) depth: usize,
    pub(super) columns: usize,
}

/// A part of one tap's matrix. Its rows are one of [`Weights::pieces`], and its columns begin with a panel.
#[derive(Clone)]
pub(super) struct Block {
    pub(super) tap: usize,
    pub(super) depth: Range<usize>,
    pub(super) columns: Range<usize>,
}

/// A matrix of float32, whose columns are contiguous within each panel.
#[derive(Clone, Copy)]
pub(super) struct View<'a> {
    pub(super) values: &'a [f32],
    pub(super) row_stride: usize,
    pub(super) panel_stride: usize,
}

impl<'a> Weights<'a> {
    /// Views `values` as `[outputs, taps, inputs]`.
    pub(crate) fn new(values: &'a [f32], outputs: usize, taps: usize, inputs: usize) -> Self {
        Self {
            values,
            layout: Layout::Forward,
            taps,
            depth: inputs,
            columns: outputs,
        }
    }

    /// Returns the weights of a [direct](super::direct) convolution. Those of unfolded windows count as one tap.
    pub(crate) fn for_window(self, window: Window) -> Self {
        match taps::unfolds(window, self.depth) {
            true => Self {
                taps: 1,
                depth: self.taps * self.depth,
                ..self
            },
            false => self,
        }
    }

    /// Returns whether these weights are for unfolded windows.
    pub(crate) fn unfolds(self, window: Window) -> bool {
        self.taps < window.taps()
    }

    /// Returns the weights that map the gradient of the output to that of the input.
    pub(crate) fn transposed(self) -> Self {
        Self {
            layout: Layout::Transposed,
            depth: self.columns,
            columns: self.depth,
            ..self
        }
    }

    /// Returns the same weights, to be read from the result of [`pack`](Self::pack).
    pub(crate) fn packed(self, values: &[Word]) -> Weights<'_> {
        Weights {
            values,
            layout: Layout::Packed,
            ..self
        }
    }

    pub(super) fn is_packed(self) -> bool {
        self.layout == Layout::Packed
    }

    pub(super) fn is_transposed(self) -> bool {
        self.layout == Layout::Transposed
    }

    /// Returns the blocks with these columns, in the order of their sum.
    pub(super) fn blocks<E: Element>(self, columns: Range<usize>) -> impl Iterator<Item = Block> {
        let of_tap = move |tap| {
            let columns = columns.clone();
            self.pieces::<E>().map(move |depth| Block {
                tap,
                depth,
                columns: columns.clone(),
            })
        };
        (0..self.taps).flat_map(of_tap)
    }

    fn pieces<E: Element>(self) -> impl Iterator<Item = Range<usize>> {
        pieces(0..self.depth, DEPTH * E::PER_WORD)
    }

    pub(crate) fn pack<S: Isa, E: Element>(self, isa: S) -> Scratch<Word> {
        let mut packed = Scratch::new(self.taps * self.tap_stride::<S, E>() - TAP_GAP);
        let (mut rest, mut blocks) = (&mut packed[..], Vec::new());
        for all in self.blocks::<E>(0..self.columns) {
            if all.tap > 0 && all.depth.start == 0 {
                rest = &mut rest[TAP_GAP..];
            }
            for columns in pieces(0..self.columns, COLUMNS) {
                let size = pack::size::<S, E>(all.depth.len(), columns.len());
                let room = rest.split_off_mut(..size).unwrap_or_default();
                blocks.push((
                    Block {
                        columns,
                        ..all.clone()
                    },
                    room,
                ));
            }
        }
        tasks::each_item(blocks.into_iter(), |_, (block, room)| {
            self.panels::<S, E>(isa, &block, room);
        });
        packed
    }

    /// Returns a block, which is packed into `room` unless all weights are packed.
    pub(super) fn panels<'r, S: Isa, E: Element>(
        self,
        isa: S,
        block: &Block,
        room: &'r mut [Word],
    ) -> Panels<'r>
    where
        'a: 'r,
    {
        let (values, depth, columns) = (
            &self.values[self.start::<S, E>(block)..],
            block.depth.len(),
            block.columns.len(),
        );
        match self.layout {
            Layout::Forward => pack::columns::<S, E, f32>(
                isa,
                values,
                self.taps * self.depth,
                [columns, depth],
                room,
            ),
            Layout::Transposed => {
                let starts = Vec::from_iter((0..depth).map(|row| row * self.taps * self.columns));
                pack::rows::<S, E, f32>(isa, values, &starts, columns, room)
            }
            Layout::Packed => pack::panels::<S, E>(values, depth, columns),
        }
    }

    /// Returns the memory that [`panels`](Self::panels) reads.
    pub(super) fn area<S: Isa, E: Element>(self, block: &Block) -> Area {
        let (values, depth, columns) = (
            &self.values[self.start::<S, E>(block)..],
            block.depth.len(),
            block.columns.len(),
        );
        match self.layout {
            Layout::Forward => Area::of(
                values.as_ptr(),
                self.taps * self.depth,
                0..columns,
                0..depth,
            ),
            Layout::Transposed => Area::of(
                values.as_ptr(),
                self.taps * self.columns,
                0..depth,
                0..columns,
            ),
            Layout::Packed => Area::of_slice(&values[..pack::size::<S, E>(depth, columns)]),
        }
    }

    /// Views one tap's matrix from this row and this column, which begins a panel, to the end of the row's piece. The
    /// weights must be transposed, or packed in float32.
    pub(super) fn view<S: Isa>(self, tap: usize, row: usize, column: usize) -> View<'a> {
        let top = row - row % DEPTH;
        let block = Block {
            tap,
            depth: top..self.depth.min(top + DEPTH),
            columns: column..self.columns,
        };
        let (row_stride, panel_stride) = match self.layout {
            Layout::Forward => unreachable!("the columns are not contiguous"),
            Layout::Transposed => (self.taps * self.columns, S::PANEL),
            Layout::Packed => (S::PANEL, block.depth.len() * S::PANEL),
        };
        let start = self.start::<S, f32>(&block) + (row - top) * row_stride;
        View {
            values: &self.values[start..],
            row_stride,
            panel_stride,
        }
    }

    fn tap_stride<S: Isa, E: Element>(self) -> usize {
        pack::size::<S, E>(self.depth, self.columns) + TAP_GAP
    }

    fn start<S: Isa, E: Element>(
        self,
        Block {
            tap,
            depth,
            columns,
        }: &Block,
    ) -> usize {
        match self.layout {
            Layout::Forward => (columns.start * self.taps + tap) * self.depth + depth.start,
            Layout::Transposed => (depth.start * self.taps + tap) * self.columns + columns.start,
            Layout::Packed => {
                let size = pack::size::<S, E>;
                tap * self.tap_stride::<S, E>()
                    + size(depth.start, self.columns)
                    + size(depth.len(), columns.start)
            }
        }
    }
}
