//! Measures how much two thumbnails differ, as they are or after aligning them.
//!
//! The distance is one minus the correlation of their gradients. It ignores brightness and contrast, and unlike
//! the correlation of grey levels it is not dominated by a common background.

use std::array::from_fn;

use protocol::signature::{PIXELS, SIDE, Signature};

/// The number of Gauss-Newton steps of an alignment.
const STEPS: usize = 6;
/// The farthest that an alignment may move an edge of the image, in pixels of the thumbnail.
const MAX_SHIFT: f32 = 0.16 * SIDE as f32;
const CENTRE: f32 = (SIDE - 1) as f32 / 2.0;

/// One of the eight symmetries of a square. Bit 0 mirrors horizontally and bit 1 vertically, after bit 2 has
/// transposed.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Orientation(pub(crate) u8);

/// A slightly blurred thumbnail, which can be interpolated without much aliasing.
pub(crate) struct Plane([f32; PIXELS]);

type Rows = [[f32; SIDE]; SIDE];

/// The shift and the stretch along the horizontal axis, then along the vertical one. A stretch of 1 moves
/// both edges outwards by one pixel.
type Warp = [f32; 4];

/// The columns and the rows of a plane that are compared.
type Window = [std::ops::Range<usize>; 2];

impl Plane {
    pub(crate) fn new(image: &Signature, Orientation(bits): Orientation) -> Self {
        let thumbnail = image.thumbnail();
        let mut rows: Rows = match bits & 4 {
            0 => from_fn(|y| from_fn(|x| thumbnail[y * SIDE + x].into())),
            _ => from_fn(|y| from_fn(|x| thumbnail[x * SIDE + y].into())),
        };
        if bits & 1 != 0 {
            rows.iter_mut().for_each(|row| row.reverse());
        }
        if bits & 2 != 0 {
            rows.reverse();
        }
        Self(blurred(&rows))
    }

    /// Returns the horizontal and the vertical gradient of blocks of 2 by 2 pixels, which are `step` pixels apart.
    pub(crate) fn gradients(&self, step: usize) -> impl Iterator<Item = [f32; 2]> {
        let starts = move || (0..SIDE - 1).step_by(step);
        let blocks = starts().flat_map(move |y| starts().map(move |x| y * SIDE + x));
        blocks.map(|at| {
            let falling = self.0[at + SIDE + 1] - self.0[at];
            let rising = self.0[at + 1] - self.0[at + SIDE];
            [falling + rising, falling - rising]
        })
    }

    pub(crate) fn distance(&self, other: &Self) -> f32 {
        self.fit(other, &[0..SIDE, 0..SIDE]).0
    }

    /// Returns the distance after shifting and stretching `other` onto this plane, which undoes a slight crop
    /// (Lucas and Kanade, 1981).
    pub(crate) fn aligned_distance(&self, other: &Self) -> f32 {
        let (mut warp, mut least) = (Warp::default(), f32::MAX);
        for _ in 0..STEPS {
            let (warped, window) = other.warped(warp);
            let (distance, gain) = self.fit(&warped, &window);
            least = least.min(distance);
            let step = self.step(&warped, &window, gain);
            warp = from_fn(|at| warp[at] + step[at]);
            let is_near = |axis: &[f32]| axis[0].abs() + axis[1].abs() <= MAX_SHIFT;
            if !warp.chunks(2).all(is_near) || step.iter().all(|moved| moved.abs() < 0.02) {
                break;
            }
        }
        least
    }

    /// Returns the distance within `window`, and the factor that gives `other` the contrast of this plane.
    fn fit(&self, other: &Self, [columns, rows]: &Window) -> (f32, f32) {
        let (mut product, mut own, mut others) = (0.0, 1e-3_f32, 1e-3_f32);
        for y in rows.start + 1..rows.end {
            for at in y * SIDE + columns.start + 1..y * SIDE + columns.end {
                let gradient = |plane: &Self| {
                    (
                        plane.0[at] - plane.0[at - 1],
                        plane.0[at] - plane.0[at - SIDE],
                    )
                };
                let ((ax, ay), (bx, by)) = (gradient(self), gradient(other));
                product += ax * bx + ay * by;
                own += ax * ax + ay * ay;
                others += bx * bx + by * by;
            }
        }
        (1.0 - product / (own * others).sqrt(), (own / others).sqrt())
    }

    /// Resamples the plane bilinearly. Returns the result, and the part of it that lies inside the original.
    fn warped(&self, warp: Warp) -> (Self, Window) {
        let axis = |shift: f32, stretch: f32| {
            let from: [f32; SIDE] = from_fn(|at| at as f32 + shift + stretch * centred(at));
            let inside = from.partition_point(|at| *at < -0.25)
                ..from.partition_point(|at| *at <= 2.0 * CENTRE + 0.25);
            let taps = from.map(|at| {
                let first = (at as usize).min(SIDE - 2);
                (first, at - first as f32)
            });
            (taps, inside)
        };
        let ((xs, columns), (ys, rows)) = (axis(warp[0], warp[1]), axis(warp[2], warp[3]));
        let mix = |one: f32, other: f32, share: f32| one + (other - one) * share;
        let mut plane = [0.0; PIXELS];
        for (out, (y, share)) in plane.as_chunks_mut::<SIDE>().0.iter_mut().zip(ys) {
            let two = &self.0[y * SIDE..(y + 2) * SIDE];
            let row: [f32; SIDE] = from_fn(|x| mix(two[x], two[x + SIDE], share));
            for (out, (x, share)) in out.iter_mut().zip(xs) {
                *out = mix(row[x], row[x + 1], share);
            }
        }
        (Self(plane), [columns, rows])
    }

    /// Returns the change of the warp that minimises the squared difference, with a free offset of brightness.
    fn step(&self, other: &Self, [columns, rows]: &Window, gain: f32) -> Warp {
        // The normal equations of the four parameters and the offset, with the right-hand side last.
        let mut system = [[0.0_f32; 6]; 5];
        for y in rows.start + 1..rows.end - 1 {
            // Every other pixel is enough, as the planes are blurred.
            for x in (columns.start + 1 + y % 2..columns.end - 1).step_by(2) {
                let at = y * SIDE + x;
                let slope = |by: usize| {
                    let difference = |plane: &Self| plane.0[at + by] - plane.0[at - by];
                    (difference(self) + gain * difference(other)) / 4.0
                };
                let (dx, dy, error) = (slope(1), slope(SIDE), self.0[at] - gain * other.0[at]);
                let terms = [dx, dx * centred(x), dy, dy * centred(y), 1.0, error];
                for (row, factor) in system.iter_mut().zip(terms) {
                    *row = from_fn(|at| row[at] + factor * terms[at]);
                }
            }
        }
        for pivot in 0..system.len() {
            // The damping keeps the system regular for an image without structure along one axis.
            system[pivot][pivot] += 1.0;
            let unit = system[pivot].map(|value| value / system[pivot][pivot]);
            system = system.map(|row| from_fn(|at| row[at] - row[pivot] * unit[at]));
            system[pivot] = unit;
        }
        from_fn(|at| system[at][5])
    }
}

/// Maps a coordinate to the range from -1 to 1.
fn centred(at: usize) -> f32 {
    at as f32 * CENTRE.recip() - 1.0
}

/// Blurs both axes with the kernel [1, 2, 1], and repeats the pixels at the edges.
fn blurred(rows: &Rows) -> [f32; PIXELS] {
    let blur = |before: f32, at: f32, after: f32| (before + 2.0 * at + after) / 4.0;
    let mut plane = [0.0; PIXELS];
    for (y, out) in plane.as_chunks_mut::<SIDE>().0.iter_mut().enumerate() {
        let (above, below) = (&rows[y.saturating_sub(1)], &rows[(y + 1).min(SIDE - 1)]);
        let mut row = [0.0; SIDE + 2];
        for x in 0..SIDE {
            row[x + 1] = blur(above[x], rows[y][x], below[x]);
        }
        (row[0], row[SIDE + 1]) = (row[1], row[SIDE]);
        for x in 0..SIDE {
            out[x] = blur(row[x], row[x + 1], row[x + 2]);
        }
    }
    plane
}
