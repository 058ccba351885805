//! The signature of a decoded image, by which its copies are recognised without a model.

use std::array::from_fn;

use serde::{Deserialize, Serialize};

use crate::ImageSize;

/// The side length of a signature's thumbnail in pixels.
pub const SIDE: usize = 24;
pub const PIXELS: usize = SIDE * SIDE;
/// The most signatures in one report of a worker, so that they fit into a message.
pub const MAX_PER_REPORT: usize = 50_000;

/// A pixel of a thumbnail counts as missing data if one in this many parts of it is black.
const MISSING_PARTS: u64 = 4;
/// The fewest pixels of a thumbnail that can tell images apart.
const MIN_MEASURED: usize = 16;

/// The number of weighted rows whose sum fits 16 bits, of which a vector holds twice as many as of 32.
const ROWS_IN_16_BITS: usize = u16::MAX as usize / (SIDE * 255);

/// The colour of a thumbnail's pixel, times the area of the image.
type Cell = [u64; 3];

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Flip {
    Horizontal,
    Vertical,
}

/// Two classes whose signatures a flip turns into each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct FlippedClasses {
    pub flip: Flip,
    pub classes: [u32; 2],
}

/// A greyscale thumbnail, stretched to the full range of a byte, followed by the mean colours of the image's
/// light parts and of its dark parts.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Signature(Box<[u8; Self::BYTES]>);

impl Signature {
    pub const BYTES: usize = PIXELS + 6;

    /// Computes the signature of an image of `size`, from interleaved RGB bytes. The
    /// arithmetic is exact, so every machine gets the same bytes.
    pub fn of(rgb: &[u8], size: ImageSize) -> Self {
        Self::of_cells(&cells(rgb, size), size)
    }

    /// Like [`Self::of`], for measurements, whose missing data is black. Different images often share a margin of it,
    /// so its edge is faded until it weighs no more than the content. It is not removed, because what is left of two
    /// images is sooner alike. An image that has no other content than that edge keeps it.
    pub fn of_measurements(rgb: &[u8], size: ImageSize) -> Self {
        let all = cells(rgb, size);
        let is_black = |pixel: &[u8]| [u8::from(pixel == [0; 3]); 3];
        let black = cells(&Vec::from_iter(rgb.chunks(3).flat_map(is_black)), size);
        let is_missing = |cell: usize| MISSING_PARTS * black[cell][0] >= size.area() as u64;
        // Resizing has darkened the pixels next to missing data.
        let measured = from_fn(|cell| (!around(cell).any(is_missing)).then_some(all[cell]));
        let count = measured.iter().flatten().count();
        let cells = (count >= MIN_MEASURED).then(|| faded(&all, &filled(measured), size));
        let signature = cells.map(|cells| Self::of_cells(&cells, size));
        let signature = signature.filter(|signature| !signature.is_blank());
        signature.unwrap_or_else(|| Self::of_cells(&all, size))
    }

    fn of_cells(cells: &[Cell; PIXELS], size: ImageSize) -> Self {
        let lumas = cells.map(luma);
        let least = lumas.into_iter().min().unwrap_or(0);
        let range = (lumas.into_iter().max().unwrap_or(0) - least).max(1);
        let grey = lumas.map(|cell| (cell - least) * 255 / range);
        let mean = |weights: [u64; PIXELS]| {
            let total = weights.iter().sum::<u64>().max(1) * size.area().max(1) as u64;
            let cells = || cells.iter().zip(weights);
            [0, 1, 2]
                .map(|channel| cells().map(|(cell, by)| cell[channel] * by).sum::<u64>() / total)
        };
        let [light, dark] =
            [0, 255].map(|from| mean(grey.map(|level| level.abs_diff(from).pow(2))));
        let values = [&grey[..], &light, &dark].concat();
        Self(Box::new(from_fn(|at| values[at] as u8)))
    }

    /// Returns `None` unless there are exactly [`Self::BYTES`] bytes.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        Some(Self(Box::new(bytes.try_into().ok()?)))
    }

    pub fn bytes(&self) -> &[u8] {
        &self.0[..]
    }

    pub fn thumbnail(&self) -> &[u8] {
        &self.0[..PIXELS]
    }

    /// Returns how much the light or the dark parts of two images differ in chromaticity, from 0 to 2.
    pub fn colour_distance(&self, other: &Self) -> f32 {
        // The offset keeps the noise in nearly black parts from counting as a colour.
        let chromaticity = |rgb: &[u8]| {
            let rgb = [0, 1, 2].map(|channel| f32::from(rgb[channel]) + 24.0);
            rgb.map(|value| value / rgb.iter().sum::<f32>())
        };
        let distance = |at: usize| {
            let [one, other] = [self, other].map(|signature| chromaticity(&signature.0[at..]));
            (0..3)
                .map(|channel| (one[channel] - other[channel]).abs())
                .sum::<f32>()
        };
        distance(PIXELS).max(distance(PIXELS + 3))
    }

    pub fn is_blank(&self) -> bool {
        self.thumbnail().iter().all(|value| *value == 0)
    }
}

/// Returns the pixels of the thumbnail of an image of `size`.
fn cells(rgb: &[u8], size: ImageSize) -> [Cell; PIXELS] {
    let [height, width] = size.sides().map(|side| side.max(1) as usize);
    let mut cells = [[0_u64; 3]; PIXELS];
    let [down, across] =
        [height, width].map(|side| Vec::from_iter((0..SIDE).map(|cell| span(cell, side))));
    let (mut columns, mut partial) = (vec![0_u32; 3 * width], vec![0_u16; 3 * width]);
    for (cells, rows) in cells.as_chunks_mut::<SIDE>().0.iter_mut().zip(&down) {
        columns.fill(0);
        for rows in rows.chunks(ROWS_IN_16_BITS) {
            for (row, weight) in rows {
                let row = rgb.get(3 * width * row..).unwrap_or_default();
                for (sum, value) in partial.iter_mut().zip(row) {
                    *sum += u16::from(*weight) * u16::from(*value);
                }
            }
            for (sum, partial) in columns.iter_mut().zip(&mut partial) {
                *sum += u32::from(std::mem::take(partial));
            }
        }
        let pixels = columns.as_chunks::<3>().0;
        for (cell, span) in cells.iter_mut().zip(&across) {
            for (column, weight) in span {
                let pixel = pixels[*column];
                *cell = from_fn(|at| cell[at] + u64::from(u32::from(*weight) * pixel[at]));
            }
        }
    }
    cells
}

fn luma([red, green, blue]: Cell) -> u64 {
    77 * red + 150 * green + 29 * blue
}

/// Blends a thumbnail with its `content`, so that the gradients of their difference are at most those of the content.
fn faded(all: &[Cell; PIXELS], content: &[Cell; PIXELS], size: ImageSize) -> [Cell; PIXELS] {
    const WHOLE: u64 = 256;
    let grey = |cell: Cell| (luma(cell) / size.area().max(1) as u64) as i64;
    let of_content = gradient_energy(&content.map(grey));
    let of_edge = gradient_energy(&from_fn(|at| grey(all[at]) - grey(content[at])));
    let square = (WHOLE * WHOLE * of_content).checked_div(of_edge);
    let kept = square.map_or(WHOLE, |square| square.isqrt().min(WHOLE));
    let blend = |all: u64, content: u64| (kept * all + (WHOLE - kept) * content) / WHOLE;
    from_fn(|at| from_fn(|channel| blend(all[at][channel], content[at][channel])))
}

/// Returns the sum of the squared gradients of a plane. It is blurred first, as it is for a comparison.
fn gradient_energy(plane: &[i64; PIXELS]) -> u64 {
    let blurred: [i64; PIXELS] = from_fn(|cell| {
        around(cell).map(|other| plane[other]).sum::<i64>() / around(cell).count() as i64
    });
    let square = |at: usize, step: usize| blurred[at].abs_diff(blurred[at - step]).pow(2);
    let across = (0..PIXELS)
        .filter(|at| at % SIDE > 0)
        .map(|at| square(at, 1));
    across
        .chain((SIDE..PIXELS).map(|at| square(at, SIDE)))
        .sum()
}

/// Returns a pixel of a thumbnail and its neighbours.
fn around(cell: usize) -> impl Iterator<Item = usize> {
    let near = |at: usize| at.saturating_sub(1)..(at + 2).min(SIDE);
    near(cell / SIDE).flat_map(move |row| near(cell % SIDE).map(move |column| row * SIDE + column))
}

/// Gives each unknown pixel the mean of its known neighbours, from the known ones outwards.
fn filled(mut known: [Option<Cell>; PIXELS]) -> [Cell; PIXELS] {
    for _ in 1..SIDE {
        if !known.contains(&None) {
            break;
        }
        let mean = |cell: usize| {
            let neighbours = || around(cell).filter_map(|other| known[other]);
            let count = neighbours().count() as u64;
            let sum = |channel: usize| neighbours().map(|other| other[channel]).sum::<u64>();
            (count > 0).then(|| from_fn(|channel| sum(channel) / count))
        };
        known = from_fn(|cell| known[cell].or_else(|| mean(cell)));
    }
    known.map(Option::unwrap_or_default)
}

/// Returns the pixels that `cell` covers along one axis, each with its overlap in units of 1/[`SIDE`] pixel.
fn span(cell: usize, size: usize) -> Vec<(usize, u8)> {
    let (start, end) = (cell * size, (cell + 1) * size);
    let overlap = |pixel: usize| end.min((pixel + 1) * SIDE) - start.max(pixel * SIDE);
    let pixels = start / SIDE..end.div_ceil(SIDE);
    pixels.map(|pixel| (pixel, overlap(pixel) as u8)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cell_is_the_sum_of_its_part_of_the_image_enlarged_by_the_side() {
        for (height, width) in [(1, 1), (5, 7), (24, 48), (61, 37), (600, 2)] {
            let rgb = Vec::from_iter((0..3 * height * width).map(|at| ((at * at) >> 3) as u8));
            let mut expected = [[0; 3]; PIXELS];
            for y in 0..SIDE * height {
                for x in 0..SIDE * width {
                    let cell = &mut expected[y / height * SIDE + x / width];
                    let pixel = &rgb[3 * (y / SIDE * width + x / SIDE)..];
                    *cell = from_fn(|channel| cell[channel] + u64::from(pixel[channel]));
                }
            }
            let size = ImageSize::new(height as u32, width as u32);
            assert!(cells(&rgb, size) == expected, "{height}x{width}");
        }
    }
}
