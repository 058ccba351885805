//! The transforms of Winograd's minimal filtering algorithm F(M, 3), which computes M outputs of a filter with three taps
//! in M + 2 multiplications (Lavin and Gray: "Fast algorithms for convolutional neural networks", 2016):
//!
//! ```text
//! y = Aᵀ [(G g) ⊙ (Bᵀ d)]
//! ```
//!
//! G and A evaluate a polynomial at M + 2 points, and the rows of Bᵀ are the Lagrange polynomials of these points. For
//! M = 4, they are 0, ±2/3, ±3/2 and infinity, which have half the rounding error of the usual 0, ±1, ±2. M = 3 leaves out
//! -3/2, and M = 2 also 3/2. Since G has no scale factors, tiles of all three sizes share one transformed filter, and can
//! be mixed to cover a map of 7 or 14 pixels without waste.
//!
//! Arrays are indexed by point, in the order above.

use crate::simd::{Element, Floats, Isa, unrolled};

pub(super) const POINTS: usize = 6;
const INFINITY: usize = 5;
/// The most channels that are transformed at a time.
pub(super) const CHUNK: usize = 64;

const A: f32 = 2.0 / 3.0;
const B: f32 = 1.5;
const A2: f32 = 4.0 / 9.0;
const B2: f32 = 2.25;

/// The rows of G.
pub(super) const POWERS: [[f32; 3]; POINTS] = [
    [1.0, 0.0, 0.0],
    [1.0, A, A2],
    [1.0, -A, A2],
    [1.0, B, B2],
    [1.0, -B, B2],
    [0.0, 0.0, 1.0],
];

type Line<S> = [Floats<S>; POINTS];

#[inline(always)]
pub(super) fn has_point(size: usize, point: usize) -> bool {
    point <= size || point == INFINITY
}

/// A transform along one side of a tile of the given size M.
#[derive(Clone, Copy)]
pub(super) enum Transform {
    /// Bᵀ, for M + 2 inputs.
    Input(usize),
    /// A, for the gradients of M outputs.
    OutputGradient(usize),
    /// Aᵀ, to M outputs.
    Output(usize),
    /// Gᵀ, to the gradients of three taps.
    FilterGradient,
}

impl Transform {
    #[inline(always)]
    fn reads(self, index: usize) -> bool {
        match self {
            Self::Input(size) => index < size + 2,
            Self::OutputGradient(size) => index < size,
            Self::Output(size) => has_point(size, index),
            Self::FilterGradient => true,
        }
    }

    #[inline(always)]
    fn writes(self, index: usize) -> bool {
        match self {
            Self::Input(size) | Self::OutputGradient(size) => has_point(size, index),
            Self::Output(size) => index < size.min(4),
            Self::FilterGradient => index < 3,
        }
    }

    /// The entries that the transform does not read may have any value.
    #[inline(always)]
    fn apply<S: Isa>(self, line: Line<S>) -> Line<S> {
        match self {
            Self::Input(size) => interpolate(size, line),
            Self::OutputGradient(size) => evaluate(size, line),
            Self::Output(size) => combine(size, size, line),
            Self::FilterGradient => combine(3, 4, line),
        }
    }
}

/// Bᵀ d.
#[inline(always)]
fn interpolate<S: Isa>(size: usize, d: Line<S>) -> Line<S> {
    let (zero, odd_b) = (d[0].splat(0.0), d[1].mul_add(-A2, d[3]));
    match size {
        4 => {
            const AT_A: f32 = 0.5 / (A2 * (A2 - B2));
            const AT_B: f32 = 0.5 / (B2 * (B2 - A2));
            let (even_a, odd_a) = (d[2].mul_add(-B2, d[4]) * AT_A, d[1].mul_add(-B2, d[3]));
            let even_b = d[2].mul_add(-A2, d[4]) * AT_B;
            [
                d[2].mul_add(-A2 - B2, d[0] + d[4]),
                odd_a.mul_add(A * AT_A, even_a),
                odd_a.mul_add(-A * AT_A, even_a),
                odd_b.mul_add(B * AT_B, even_b),
                odd_b.mul_add(-B * AT_B, even_b),
                d[3].mul_add(-A2 - B2, d[1] + d[5]),
            ]
        }
        3 => [
            odd_b.mul_add(1.0 / (A2 * B), d[2].mul_add(-1.0 / A2, d[0])),
            d[2].mul_add(A - B, d[3] - d[1]) * (0.5 / (A2 * (A - B))),
            d[2].mul_add(-A - B, d[3] + d[1]) * (-0.5 / (A2 * (A + B))),
            odd_b * (1.0 / (B * (B2 - A2))),
            zero,
            odd_b.mul_add(-B, d[2].mul_add(-A2, d[4])),
        ],
        _ => [
            d[2].mul_add(-1.0 / A2, d[0]),
            d[1].mul_add(A, d[2]) * (0.5 / A2),
            d[1].mul_add(-A, d[2]) * (0.5 / A2),
            zero,
            zero,
            odd_b,
        ],
    }
}

/// Evaluates the polynomial with the first `terms` coefficients at all points: G g for 3, and A y for M.
#[inline(always)]
pub(super) fn evaluate<S: Isa>(terms: usize, c: Line<S>) -> Line<S> {
    let (even_a, even_b) = match terms {
        2 => (c[0], c[0]),
        _ => (c[2].mul_add(A2, c[0]), c[2].mul_add(B2, c[0])),
    };
    let (odd_a, odd_b, last) = match terms {
        2 => (c[1], c[1], c[1]),
        3 => (c[1], c[1], c[2]),
        _ => (c[3].mul_add(A2, c[1]), c[3].mul_add(B2, c[1]), c[3]),
    };
    [
        c[0],
        odd_a.mul_add(A, even_a),
        odd_a.mul_add(-A, even_a),
        odd_b.mul_add(B, even_b),
        odd_b.mul_add(-B, even_b),
        last,
    ]
}

/// The transpose of [`evaluate`], over the points of a tile of this size.
#[inline(always)]
fn combine<S: Isa>(terms: usize, size: usize, v: Line<S>) -> Line<S> {
    let (zero, even_a, odd_a) = (v[0].splat(0.0), v[1] + v[2], v[1] - v[2]);
    let (even_b, odd_b) = match size {
        2 => (zero, zero),
        3 => (v[3], v[3]),
        _ => (v[3] + v[4], v[3] - v[4]),
    };
    let last = |term: usize| if term + 1 == terms { v[INFINITY] } else { zero };
    [
        v[0] + even_a + even_b,
        odd_a.mul_add(A, odd_b.mul_add(B, last(1))),
        even_a.mul_add(A2, even_b.mul_add(B2, last(2))),
        odd_a.mul_add(A * A2, odd_b.mul_add(B * B2, last(3))),
        zero,
        zero,
    ]
}

/// The values between the two passes of [`transform`].
#[repr(align(64))]
pub(super) struct Halfway([[[f32; CHUNK]; POINTS]; POINTS]);

impl Halfway {
    pub(super) fn new() -> Box<Self> {
        Box::new(Self([[[0.0; CHUNK]; POINTS]; POINTS]))
    }
}

/// Applies `down` to the columns of a tile, and `across` to the rows, for up to [`CHUNK`] channels. `read(row, column)`
/// returns these channels of an entry, or nothing for zeros. `write(row, column, channel, vector)` receives the results.
#[inline(always)]
#[allow(
    clippy::needless_range_loop,
    reason = "the indices are those of registers"
)]
pub(super) fn transform<'a, S: Isa, T: Element>(
    isa: S,
    [down, across]: [Transform; 2],
    channels: usize,
    Halfway(halfway): &mut Halfway,
    read: impl Fn(usize, usize) -> &'a [T],
    mut write: impl FnMut(usize, usize, usize, Floats<S>),
) {
    let (vectors, mut line) = (
        channels.min(CHUNK).div_ceil(S::LANES),
        [isa.splat(0.0); POINTS],
    );
    for j in (0..POINTS).filter(|j| across.reads(*j)) {
        let mut from: [&[T]; POINTS] = [&[]; POINTS];
        for i in 0..POINTS {
            if down.reads(i) {
                from[i] = read(i, j);
            }
        }
        for at in (0..vectors).map(|vector| vector * S::LANES) {
            unrolled!(i, POINTS, {
                line[i] = isa.load(from[i], at);
            });
            let result = down.apply(line);
            for i in 0..POINTS {
                isa.store_whole(&mut halfway[i][j], at, result[i]);
            }
        }
    }
    for i in (0..POINTS).filter(|i| down.writes(*i)) {
        for at in (0..vectors).map(|vector| vector * S::LANES) {
            for j in 0..POINTS {
                line[j] = isa.load_whole(&halfway[i][j], at);
            }
            let result = across.apply(line);
            unrolled!(j, POINTS, {
                if across.writes(j) {
                    write(i, j, at, result[j]);
                }
            });
        }
    }
}
