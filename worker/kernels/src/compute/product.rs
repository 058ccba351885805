//! The matrix product: a few rows of A times one panel of B, summed in registers.
//!
//! libtorch's product is not used, because it repacks both operands in each call, and its result for a row depends on the
//! number of rows.

use std::ops::Range;

use crate::simd::{Element, Isa, LINE, Word, prefetch, vectorized};

/// The rows that are summed in registers. They take 12 of the 16 registers of AVX2, and 24 of the 32 of AVX-512.
pub(super) const ROWS: usize = 6;

/// Where a row begins in A and in C.
#[derive(Clone, Copy)]
pub(super) struct Row {
    pub(super) a: usize,
    pub(super) c: usize,
}

impl Row {
    /// Returns the rows of two matrices with these strides.
    pub(super) fn strided(count: usize, a: usize, c: usize) -> Vec<Self> {
        Vec::from_iter((0..count).map(|row| Self {
            a: row * a,
            c: row * c,
        }))
    }

    /// Returns the rows of an A that is the transpose of a packed matrix, whose panels are `a` words apart.
    pub(super) fn transposed<S: Isa>(count: usize, a: usize, c: usize) -> Vec<Self> {
        Vec::from_iter((0..count).map(|row| Self {
            a: row / S::PANEL * a + row % S::PANEL,
            c: row * c,
        }))
    }
}

/// A packed matrix. Each panel is `[depth, PANEL]`, and the last one is filled to a whole vector.
#[derive(Clone, Copy)]
pub(super) struct Panels<'a> {
    pub(super) words: &'a [Word],
    /// The words from one panel to the next.
    pub(super) stride: usize,
    /// The words in a column.
    pub(super) depth: usize,
    pub(super) columns: usize,
}

/// C = A B, or C += A B. Whole vectors of C are written, so its rows must be padded.
pub(super) struct Product<'a> {
    pub(super) a: &'a [Word],
    pub(super) rows: &'a [Row],
    /// The distance between the words in a row of A.
    pub(super) step: usize,
    pub(super) b: Panels<'a>,
    pub(super) accumulates: bool,
    /// Unless it is 0, A is prefetched this many words ahead.
    pub(super) lead: usize,
    /// Memory that is needed after this product. A burst of prefetches would stall the processor, so they are spread
    /// over the multiplications.
    pub(super) ahead: [Area; 2],
}

impl<'a> Product<'a> {
    pub(super) fn new(a: &'a [Word], rows: &'a [Row], b: Panels<'a>) -> Self {
        Self {
            a,
            rows,
            step: 1,
            b,
            accumulates: false,
            lead: 0,
            ahead: [Area::NONE; 2],
        }
    }

    #[inline(never)]
    pub(super) fn compute<S: Isa, E: Element>(&self, isa: S, c: &mut [f32]) {
        let Panels {
            words,
            stride,
            depth,
            columns,
        } = self.b;
        let (vectors, panels) = (columns.div_ceil(S::LANES), columns.div_ceil(S::PANEL));
        if self.rows.is_empty() || columns == 0 {
            return;
        }
        let last = (self.rows.iter()).fold(self.rows[0], |last, row| Row {
            a: last.a.max(row.a),
            c: last.c.max(row.c),
        });
        assert!(depth == 0 || last.a + (depth - 1) * self.step < self.a.len());
        assert!(last.c + vectors * S::LANES <= c.len());
        assert!((panels - 1) * stride + depth * S::PANEL <= words.len());
        let calls = self.rows.len().div_ceil(ROWS) * panels;
        let mut ahead = self.ahead.map(|area| Prefetcher::new(area, calls));
        let lines = if self.lead > 0 {
            (depth * size_of::<Word>()).div_ceil(LINE)
        } else {
            0
        };
        let lines_per_panel = lines.div_ceil(panels);
        let (a, c) = (self.a.as_ptr(), c.as_mut_ptr());
        let mut rest = self.rows;
        while !rest.is_empty() {
            // A last group of one or two rows would wait for its few sums.
            let count = if (ROWS + 1..=ROWS + 2).contains(&rest.len()) {
                4
            } else {
                rest.len().min(ROWS)
            };
            let rows = &rest[..count];
            let mut tile = Tile {
                a,
                c,
                rows,
                step: self.step,
                depth,
                accumulates: self.accumulates,
                b: words.as_ptr(),
            };
            for panel in 0..panels {
                ahead.iter_mut().for_each(Prefetcher::advance);
                for line in panel * lines_per_panel..lines.min((panel + 1) * lines_per_panel) {
                    for row in rows {
                        prefetch(
                            a.wrapping_add(row.a + self.lead)
                                .wrapping_byte_add(line * LINE),
                        );
                    }
                }
                (tile.b, tile.c) = (
                    words.as_ptr().wrapping_add(panel * stride),
                    c.wrapping_add(panel * S::PANEL),
                );
                // SAFETY: the assertions above cover all rows and panels.
                unsafe { tile.compute::<S, E>(isa, vectors - panel * S::VECTORS) };
            }
            rest = &rest[count..];
        }
    }
}

/// The part of a product that fits in the registers.
struct Tile<'a> {
    a: *const Word,
    b: *const Word,
    c: *mut f32,
    rows: &'a [Row],
    step: usize,
    depth: usize,
    accumulates: bool,
}

impl Tile<'_> {
    /// # Safety
    /// The pointers must be valid for `depth` words of A and rows of B, and for `vectors` of C, or for a panel if that
    /// has fewer.
    #[inline(always)]
    unsafe fn compute<S: Isa, E: Element>(&self, isa: S, vectors: usize) {
        // SAFETY: the caller guarantees it.
        unsafe {
            match vectors {
                1 => self.compute_vectors::<S, E, 1>(isa),
                3 if const { S::VECTORS == 4 } => self.compute_vectors::<S, E, 3>(isa),
                4.. if const { S::VECTORS == 4 } => self.compute_vectors::<S, E, 4>(isa),
                _ => self.compute_vectors::<S, E, 2>(isa),
            }
        }
    }

    #[inline(always)]
    unsafe fn compute_vectors<S: Isa, E: Element, const VECTORS: usize>(&self, isa: S) {
        // SAFETY: as for `compute`.
        unsafe {
            match self.rows.len() {
                ..=2 => vectorized!(isa, self.multiply::<S, E, 2, VECTORS>(isa)),
                3..=4 => vectorized!(isa, self.multiply::<S, E, 4, VECTORS>(isa)),
                _ => vectorized!(isa, self.multiply::<S, E, ROWS, VECTORS>(isa)),
            }
        }
    }

    #[inline(always)]
    #[allow(
        clippy::needless_range_loop,
        reason = "the indices are those of registers"
    )]
    unsafe fn multiply<S: Isa, E: Element, const HEIGHT: usize, const VECTORS: usize>(
        &self,
        isa: S,
    ) {
        let Self {
            c,
            rows,
            accumulates,
            ..
        } = *self;
        // An odd number of rows repeats the last one.
        let (rows, last) = (
            &rows[..rows.len().clamp(HEIGHT - 1, HEIGHT)],
            rows[rows.len() - 1],
        );
        let mut a = [self.a.wrapping_add(last.a); HEIGHT];
        for row in 0..HEIGHT - 1 {
            a[row] = self.a.wrapping_add(rows[row].a);
        }
        let mut sums = [[isa.splat(0.0); VECTORS]; HEIGHT];
        let (mut at, mut b) = (0, self.b);
        for _ in 0..self.depth {
            // SAFETY: as for `compute`.
            let words = unsafe { std::slice::from_raw_parts(b, VECTORS * S::LANES) };
            let mut terms = [isa.splat(0.0); VECTORS];
            for vector in 0..VECTORS {
                terms[vector] = isa.load_whole(words, vector * S::LANES);
            }
            for row in 0..HEIGHT {
                // SAFETY: as for `compute`.
                let factor = isa.splat(unsafe { *a[row].add(at) });
                for vector in 0..VECTORS {
                    sums[row][vector] = E::dot(isa, sums[row][vector], factor, terms[vector]);
                }
            }
            (at, b) = (at + self.step, b.wrapping_add(S::PANEL));
        }
        for row in 0..HEIGHT {
            if row < rows.len() {
                // SAFETY: as for `compute`.
                let c = unsafe {
                    std::slice::from_raw_parts_mut(c.add(rows[row].c), VECTORS * S::LANES)
                };
                for vector in 0..VECTORS {
                    let (at, sum) = (vector * S::LANES, sums[row][vector]);
                    isa.store_whole(
                        c,
                        at,
                        if accumulates {
                            isa.load_whole(c, at) + sum
                        } else {
                            sum
                        },
                    );
                }
            }
        }
    }
}

/// A rectangle of memory to prefetch. It need not be valid.
#[derive(Clone, Copy)]
pub(super) struct Area {
    corner: *const u8,
    stride: usize,
    rows: usize,
    lines: usize,
}

impl Area {
    pub(super) const NONE: Self = Self {
        corner: std::ptr::null(),
        stride: 0,
        rows: 0,
        lines: 0,
    };

    /// Returns a part of a matrix whose rows are `stride` elements apart.
    pub(super) fn of<T>(
        matrix: *const T,
        stride: usize,
        rows: Range<usize>,
        columns: Range<usize>,
    ) -> Self {
        let (count, length) = match columns.len() == stride {
            true => (1, rows.len() * stride),
            false => (rows.len(), columns.len()),
        };
        Self {
            corner: matrix
                .wrapping_add(rows.start * stride + columns.start)
                .cast(),
            stride: stride * size_of::<T>(),
            rows: count,
            lines: (length * size_of::<T>()).div_ceil(LINE),
        }
    }

    pub(super) fn of_slice<T>(values: &[T]) -> Self {
        Self::of(values.as_ptr(), 0, 0..1, 0..values.len())
    }

    /// Prefetches all of a small area at once.
    #[inline(always)]
    pub(super) fn prefetch(self) {
        for row in 0..self.rows {
            for line in 0..self.lines {
                prefetch(self.corner.wrapping_add(row * self.stride + line * LINE));
            }
        }
    }
}

/// Prefetches an area in equal shares.
struct Prefetcher {
    rest: Area,
    line: usize,
    share: usize,
}

impl Prefetcher {
    fn new(area: Area, shares: usize) -> Self {
        Self {
            rest: area,
            line: 0,
            share: (area.rows * area.lines).div_ceil(shares),
        }
    }

    #[inline(always)]
    fn advance(&mut self) {
        let mut left = self.share;
        while left > 0 && self.rest.rows > 0 {
            let end = self.rest.lines.min(self.line + left);
            for line in self.line..end {
                prefetch(self.rest.corner.wrapping_add(line * LINE));
            }
            left -= end - self.line;
            self.line = end;
            if end == self.rest.lines {
                self.rest.corner = self.rest.corner.wrapping_add(self.rest.stride);
                (self.rest.rows, self.line) = (self.rest.rows - 1, 0);
            }
        }
    }
}
