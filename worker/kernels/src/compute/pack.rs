//! Packs a matrix of `T` into the [`Panels`] of a product in `E`.

use super::product::Panels;
use crate::simd::{Element, Floats, Isa, MOST_LANES, Word, unrolled, vectorized};

/// Returns the words of a packed matrix with `depth` rows.
pub(super) fn size<S: Isa, E: Element>(depth: usize, columns: usize) -> usize {
    depth.div_ceil(E::PER_WORD) * columns.next_multiple_of(S::PANEL)
}

/// Views a packed matrix with `depth` rows.
pub(super) fn panels<S: Isa, E: Element>(
    words: &[Word],
    depth: usize,
    columns: usize,
) -> Panels<'_> {
    let depth = depth.div_ceil(E::PER_WORD);
    Panels {
        words,
        stride: depth * S::PANEL,
        depth,
        columns,
    }
}

/// Packs the rows that begin at `starts`.
#[inline(never)]
pub(super) fn rows<'a, S: Isa, E: Element, T: Element>(
    isa: S,
    values: &[T],
    starts: &[usize],
    columns: usize,
    room: &'a mut [Word],
) -> Panels<'a> {
    let (depth, to) = (starts.len().div_ceil(E::PER_WORD), &mut *room);
    vectorized!(isa, {
        for (word, starts) in starts.chunks(E::PER_WORD).enumerate() {
            let row = |term: usize| {
                starts
                    .get(term)
                    .map_or(&[][..], |start| &values[*start..][..columns])
            };
            let (first, second) = (row(0), if E::PER_WORD == 2 { row(1) } else { &[] });
            for panel in 0..columns.div_ceil(S::PANEL) {
                let to = &mut to[(panel * depth + word) * S::PANEL..][..S::PANEL];
                for lane in isa.vectors(S::PANEL) {
                    let at = panel * S::PANEL + lane;
                    isa.store_whole(
                        to,
                        lane,
                        E::words(isa.load(first, at), isa.load(second, at)),
                    );
                }
            }
        }
    });
    panels::<S, E>(room, starts.len(), columns)
}

/// Packs the transpose of a matrix `[columns, depth]`, whose rows are `stride` apart.
#[inline(never)]
pub(super) fn columns<'a, S: Isa, E: Element, T: Element>(
    isa: S,
    values: &[T],
    stride: usize,
    [columns, depth]: [usize; 2],
    room: &'a mut [Word],
) -> Panels<'a> {
    let (words, to) = (depth.div_ceil(E::PER_WORD), &mut *room);
    vectorized!(isa, {
        for left in isa.vectors(columns) {
            let sources: [&[T]; MOST_LANES] = std::array::from_fn(|lane| match left + lane {
                column if lane < S::LANES && column < columns => {
                    &values[column * stride..][..depth]
                }
                _ => &[],
            });
            let panel = &mut to[left / S::PANEL * words * S::PANEL..][..words * S::PANEL];
            for top in isa.vectors(depth) {
                let mut square = [isa.splat(0.0); MOST_LANES];
                unrolled!(lane, S::LANES, {
                    square[lane] = isa.load(sources[lane], top);
                });
                let square = transpose(isa, square);
                unrolled!(word, S::LANES / E::PER_WORD, {
                    let terms = &square[word * E::PER_WORD..][..E::PER_WORD];
                    let row = top / E::PER_WORD + word;
                    if row < words {
                        let value = E::words(terms[0], terms[E::PER_WORD - 1]);
                        isa.store_whole(panel, row * S::PANEL + left % S::PANEL, value);
                    }
                });
            }
        }
    });
    panels::<S, E>(room, depth, columns)
}

/// Transposes a square of vectors. Each round interleaves the first half of the rows with the second.
#[inline(always)]
fn transpose<S: Isa>(isa: S, mut rows: [Floats<S>; MOST_LANES]) -> [Floats<S>; MOST_LANES] {
    for _ in 0..S::LANES.ilog2() {
        let before = rows;
        for row in 0..S::LANES / 2 {
            [rows[2 * row], rows[2 * row + 1]] =
                isa.interleave(before[row], before[row + S::LANES / 2]);
        }
    }
    rows
}
