//! Covers feature maps with tiles. In the transformed domain, a block of tiles is one matrix for each of the 36 points. A
//! tile smaller than 4×4 has no row in the matrices of the points that it leaves out.

use std::ops::Range;

use super::transforms::{POINTS, has_point};
use crate::compute::map::{Map, Shape};
use crate::compute::product::Area;

pub(super) const SQUARE: usize = POINTS * POINTS;
/// The side of a whole tile.
pub(super) const SIDE: usize = 4;

#[derive(Clone, Copy)]
pub(super) struct Tile {
    pub(super) image: usize,
    pub(super) top: usize,
    pub(super) left: usize,
    /// The height and the width: 4, except at the bottom and the right edge. A single row or column takes a tile of 2.
    pub(super) size: [usize; 2],
    /// Its row in each point's matrix.
    pub(super) rows: [u16; SQUARE],
}

impl Tile {
    /// Returns some channels of one of the tile's pixels, counted from a `border` around it. Padding has none.
    #[inline(always)]
    pub(super) fn pixel<'a, E>(
        &self,
        map: Map<'a, E>,
        border: usize,
        [i, j]: [usize; 2],
        channels: &Range<usize>,
    ) -> &'a [E] {
        let (row, column) = (
            (self.top + i).wrapping_sub(border),
            (self.left + j).wrapping_sub(border),
        );
        let Shape {
            height,
            width,
            channels: stride,
            ..
        } = map.shape;
        if row >= height || column >= width {
            return &[];
        }
        let position = (self.image * height + row) * width + column;
        let pixel = &map.values[position * stride + channels.start..][..channels.len()];
        if j >= 2 * border {
            // The next tile is usually the one to the right.
            Area::of(
                pixel.as_ptr().wrapping_add(SIDE * stride),
                0,
                0..1,
                0..pixel.len(),
            )
            .prefetch();
        }
        pixel
    }
}

pub(super) fn count(shape: Shape) -> usize {
    shape.batch * shape.height.div_ceil(SIDE) * shape.width.div_ceil(SIDE)
}

pub(super) struct Block {
    pub(super) tiles: Vec<Tile>,
    /// The rows of each point's matrix.
    pub(super) rows: [usize; SQUARE],
}

impl Block {
    pub(super) fn new(shape: Shape, tiles: Range<usize>) -> Self {
        let (down, across) = (shape.height.div_ceil(SIDE), shape.width.div_ceil(SIDE));
        let mut rows = [0; SQUARE];
        let tile = |index: usize| {
            let (top, left) = (index / across % down * SIDE, index % across * SIDE);
            let size = [shape.height - top, shape.width - left].map(|rest| rest.clamp(2, SIDE));
            let own = rows.map(|row| row as u16);
            for (point, rows) in rows.iter_mut().enumerate() {
                *rows += usize::from(
                    has_point(size[0], point / POINTS) && has_point(size[1], point % POINTS),
                );
            }
            Tile {
                image: index / (down * across),
                top,
                left,
                size,
                rows: own,
            }
        };
        let tiles = tiles.map(tile).collect();
        Self { tiles, rows }
    }
}
