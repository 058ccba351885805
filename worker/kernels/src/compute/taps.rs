//! Finds the pixels that each tap of a window connects. A tap is one of the window's positions.

use std::ops::Range;

use super::map::{Map, Shape, Window};
use crate::simd::{Element, Isa, MOST_LANES, vectorized};

/// For each tap along one side of the window, the source of each target, or `None` if that is padding.
type Axis = Vec<Vec<Option<usize>>>;

/// Connects the positions of a target map with those of the source map from which it is computed.
pub(super) struct Taps {
    source: Shape,
    target: Shape,
    axes: [Axis; 2],
}

impl Taps {
    /// If `transposed`, the source is the output of the convolution and the target its input, as for the gradient.
    pub(super) fn new(source: Shape, target: Shape, window: Window, transposed: bool) -> Self {
        let Window {
            kernel,
            stride,
            padding,
        } = window;
        let find = |at: usize, tap: usize| match transposed {
            false => (at * stride + tap).checked_sub(padding),
            true => (at + padding)
                .checked_sub(tap)
                .filter(|at| at % stride == 0)
                .map(|at| at / stride),
        };
        let axis = |sources: usize, targets: usize| {
            let of_tap = |tap| {
                (0..targets)
                    .map(|at| find(at, tap).filter(|at| *at < sources))
                    .collect()
            };
            (0..kernel).map(of_tap).collect()
        };
        Self {
            source,
            target,
            axes: [
                axis(source.height, target.height),
                axis(source.width, target.width),
            ],
        }
    }

    /// Calls `body(source, target)` for those `targets` at which the tap does not read padding.
    #[inline(always)]
    pub(super) fn each(
        &self,
        tap: usize,
        targets: Range<usize>,
        mut body: impl FnMut(usize, usize),
    ) {
        let kernel = self.axes[0].len();
        let (down, across) = (&self.axes[0][tap / kernel], &self.axes[1][tap % kernel]);
        let Shape { height, width, .. } = self.target;
        for line in targets.start / width..targets.end.div_ceil(width) {
            let Some(row) = down[line % height] else {
                continue;
            };
            let (source, first) = (
                (line / height * self.source.height + row) * self.source.width,
                line * width,
            );
            let columns = targets.start.saturating_sub(first)..width.min(targets.end - first);
            for (column, found) in columns.clone().zip(&across[columns]) {
                if let Some(found) = found {
                    body(source + found, first + column);
                }
            }
        }
    }
}

/// The elements that [`unfold`] may write beyond its last row.
pub(super) const UNFOLD_SLACK: usize = MOST_LANES;

/// Returns whether a convolution first copies each window into one row. With so few channels, as in an image, a product
/// for each tap would be too short.
pub(super) fn unfolds(window: Window, channels: usize) -> bool {
    window.kernel > 1 && channels < 16
}

/// Returns the elements in a row of [`unfold`]. They fill whole words.
pub(super) fn unfolded_width(window: Window, channels: usize) -> usize {
    (window.taps() * channels).next_multiple_of(2)
}

/// Copies the windows of these output `positions` into the rows of `to`.
#[inline(never)]
pub(super) fn unfold<S: Isa, E: Element>(
    isa: S,
    x: Map<'_, E>,
    window: Window,
    positions: Range<usize>,
    to: &mut [E],
) {
    let Window {
        kernel,
        stride,
        padding,
    } = window;
    let (channels, output) = (x.shape.channels, window.output(x.shape, 0));
    let (run, width) = (kernel * channels, unfolded_width(window, channels));
    vectorized!(isa, {
        let mut lines = vec![&[][..]; kernel];
        for line in positions.start / output.width..positions.end.div_ceil(output.width) {
            for (tap, to) in lines.iter_mut().enumerate() {
                let row = (line % output.height * stride + tap).wrapping_sub(padding);
                *to = if row < x.shape.height {
                    x.line(line / output.height, row)
                } else {
                    &[]
                };
            }
            let first = line * output.width;
            for position in first.max(positions.start)..positions.end.min(first + output.width) {
                let (to, column) = (
                    &mut to[(position - positions.start) * width..],
                    (position - first) * stride,
                );
                let (left, skipped) = (
                    column.saturating_sub(padding) * channels,
                    padding.saturating_sub(column).min(kernel) * channels,
                );
                for (tap, line) in lines.iter().enumerate() {
                    for at in isa.vectors(skipped) {
                        isa.store_whole(to, tap * run + at, isa.splat(0.0));
                    }
                    for at in isa.vectors(run - skipped) {
                        isa.store_whole(to, tap * run + skipped + at, isa.load(line, left + at));
                    }
                }
                if kernel * run < width {
                    to[width - 1] = E::zeroed();
                }
            }
        }
    });
}
