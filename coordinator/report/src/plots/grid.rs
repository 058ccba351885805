//! Draws a grid of images with their predicted classes and, if known, their true classes. It is used for
//! `predictions.png` and `coordinator predict --grid`. A wrong prediction gets a cross and a frame as well as
//! a colour, so that it is recognisable without colour vision.

use anyhow::{anyhow, ensure};
use plotters::element::{BitMapElement, Circle, PathElement, Rectangle};
use plotters::style::{Color, RGBColor};
use scoring::Objective;

use super::sheet::{
    self, Area, FAINT, GREEN, GREY, INK, PAPER, Point, SCALE, VERMILION, fit, font, px, square,
    text, width,
};
use crate::wording::Wording;

pub const MAX_TILES: usize = 25;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Detail {
    /// The name of the image's true class, by which the prediction is marked as right or wrong.
    Truth(String),
    /// The image's file name, which is shown when the true class is unknown.
    File(String),
    /// The true state of a label and whether it was predicted, or a true number, which has no such verdict.
    Target(String, Option<bool>),
}

#[derive(Debug, Clone, PartialEq)]
pub struct Tile {
    /// The image as 3 × `size`² RGB bytes in row-major order.
    pub pixels: Vec<u8>,
    /// The side length of the square image, in pixels.
    pub size: u32,
    pub predicted: String,
    pub detail: Detail,
    /// The probability of the predicted class or label, from 0 to 1. A predicted number is not shown here.
    pub probability: f32,
}

impl Tile {
    fn is_right(&self) -> Option<bool> {
        match &self.detail {
            Detail::Truth(truth) => Some(self.predicted == *truth),
            Detail::File(_) => None,
            Detail::Target(_, is_right) => *is_right,
        }
    }

    fn probability(&self) -> String {
        if self.probability.is_finite() {
            format!("{:.0} %", 100.0 * self.probability.clamp(0.0, 1.0))
        } else {
            "?".to_owned()
        }
    }
}

const IMAGE: u32 = 196;
/// The side length, in pixels, at which an image is drawn without resampling.
pub const BEST_SIZE: u32 = IMAGE * SCALE;
/// The height of the two-line caption above each image, in pixels.
const CAPTION: u32 = 46;
const GAP: u32 = 26;
const MARGIN: u32 = 30;
const HEADER: u32 = 62;
/// The legend of the class activation maps, which the workers draw into the images.
/// The legend's lines after the first, which depends on the task.
const LEGEND: [&str; 2] = [
    "An unshaded image has no activation map:",
    "it is too small, or the head is multilayer.",
];
const LEGEND_LINE: u32 = 18;
const LEGEND_HEIGHT: u32 = (1 + LEGEND.len() as u32) * LEGEND_LINE;
/// The height of the legend below the images, in pixels.
const FOOTER: u32 = 16 + LEGEND_HEIGHT;
/// The width of the legend's scale from dark to bright, in pixels.
const RAMP: u32 = 36;
/// The minimum width of the grid, so that the title fits above a single column.
const MIN_WIDTH: u32 = 380;
/// The indentation of text that follows a check mark or a cross.
const INDENT: u32 = 22;

/// The text colour of wrong predictions: a vermilion that is dark enough for small text on white.
const WRONG: RGBColor = RGBColor(0xb3, 0x47, 0x00);

/// Returns the number of columns and rows for `count` tiles: one row for up to three, and otherwise roughly a
/// square.
fn shape(count: usize) -> (u32, u32) {
    let columns = if count <= 3 {
        count
    } else {
        (count as f64).sqrt().ceil() as usize
    };
    (columns as u32, count.div_ceil(columns) as u32)
}

/// Draws 1 to [`MAX_TILES`] tiles in reading order below `title`, and returns an RGB PNG.
pub fn render(objective: Objective, title: &str, tiles: &[Tile]) -> anyhow::Result<Vec<u8>> {
    check(tiles)?;
    let (columns, rows) = shape(tiles.len());
    let content = columns * (IMAGE + GAP) - GAP;
    let width = (content + 2 * MARGIN).max(MIN_WIDTH);
    let height = MARGIN + HEADER + rows * (CAPTION + IMAGE + GAP) - GAP + FOOTER + MARGIN;
    sheet::png((width, height), |area| {
        header(area, title, tiles)?;
        for (tile, i) in tiles.iter().zip(0..) {
            let (column, row) = (i % columns, i / columns);
            let left = px(MARGIN + column * (IMAGE + GAP));
            let top = px(MARGIN + HEADER + row * (CAPTION + IMAGE + GAP));
            draw(area, objective, tile, (left, top))?;
        }
        let top = px(height - MARGIN - LEGEND_HEIGHT);
        legend(area, objective, top)
    })
}

fn check(tiles: &[Tile]) -> anyhow::Result<()> {
    let count = tiles.len();
    ensure!(count > 0, "there is no image to draw");
    ensure!(
        count <= MAX_TILES,
        "{count} predictions do not fit into one image: at most {MAX_TILES} do"
    );
    for (index, tile) in tiles.iter().enumerate() {
        let (size, actual) = (tile.size, tile.pixels.len());
        let expected = u64::from(size).pow(2).saturating_mul(3);
        ensure!(
            size > 0 && actual as u64 == expected,
            "prediction {index} has {actual} bytes of pixels, {size}x{size} RGB needs {expected}"
        );
    }
    Ok(())
}

fn header(area: &Area, title: &str, tiles: &[Tile]) -> anyhow::Result<()> {
    let (mut x, y) = (px(MARGIN), px(MARGIN));
    let room = area.dim_in_pixel().0 as i32 - px(2 * MARGIN);
    let style = font(25, INK)?;
    text(area, &fit(title, &style, room)?, &style, (x, y + px(4)))?;
    let verdicts = Vec::from_iter(tiles.iter().filter_map(Tile::is_right));
    if verdicts.is_empty() {
        return Ok(());
    }
    for (is_right, word) in [(true, "right"), (false, "wrong")] {
        let those = verdicts.iter().filter(|verdict| **verdict == is_right);
        let label = format!("{} {word}", those.count());
        let style = font(15, GREY)?;
        symbol(area, is_right, (x + px(8), y + px(34)))?;
        text(area, &label, &style, (x + px(INDENT), y + px(34)))?;
        x += px(INDENT + 20) + width(&label, &style)?;
    }
    Ok(())
}

fn legend(area: &Area, objective: Objective, top: i32) -> anyhow::Result<()> {
    for step in 0..px(RAMP) {
        let (x, level) = (px(MARGIN) + step, (80 + 160 * step / px(RAMP)) as u8);
        let corners = [(x, top + px(3)), (x + 1, top + px(LEGEND_LINE - 3))];
        let grey = RGBColor(level, level, level);
        area.draw(&Rectangle::new(corners, grey.filled()))?;
    }
    let style = font(14, GREY)?;
    let lines = [Wording::of(objective).heat_map, LEGEND[0], LEGEND[1]];
    for (line, number) in lines.into_iter().zip(0..) {
        let y = top + px(number * LEGEND_LINE + LEGEND_LINE / 2);
        text(area, line, &style, (px(MARGIN + RAMP + 8), y))?;
    }
    Ok(())
}

fn draw(area: &Area, objective: Objective, tile: &Tile, (left, top): Point) -> anyhow::Result<()> {
    let (right, image_top) = (left + px(IMAGE), top + px(CAPTION));
    let bottom = image_top + px(IMAGE);
    let is_wrong = tile.is_right() == Some(false);
    let indent = match tile.is_right() {
        Some(is_right) => {
            symbol(area, is_right, (left + px(8), top + px(9)))?;
            INDENT
        }
        None => 0,
    };
    let (indented, room) = (left + px(indent), px(IMAGE - indent));
    let name = font(17, if is_wrong { WRONG } else { INK })?;
    let predicted = fit(&tile.predicted, &name, room)?;
    text(area, &predicted, &name, (indented, top + px(9)))?;
    let style = font(15, GREY)?;
    let detail = match &tile.detail {
        Detail::Truth(truth) | Detail::Target(truth, _) => {
            fit(&format!("true: {truth}"), &style, room)?
        }
        Detail::File(name) => fit(name, &style, room)?,
    };
    text(area, &detail, &style, (indented, top + px(30)))?;

    // A thin border outlines images that have a white background.
    let frames: &[_] = if is_wrong {
        &[(6, VERMILION), (2, PAPER)]
    } else {
        &[(1, FAINT)]
    };
    for &(outset, colour) in frames {
        let corner = (left - px(outset), image_top - px(outset));
        square(area, corner, px(IMAGE + 2 * outset), colour)?;
    }
    let edge = IMAGE * SCALE;
    let pixels = resized(&tile.pixels, tile.size as usize, edge as usize);
    let image = BitMapElement::with_owned_buffer((left, image_top), (edge, edge), pixels);
    area.draw(&image.ok_or_else(|| anyhow!("an image does not fit"))?)?;

    if !Wording::of(objective).has_probabilities {
        return Ok(());
    }
    let chip = font(15, INK)?;
    let probability = tile.probability();
    let start = right - width(&probability, &chip)? - px(12);
    let corners = [(start, bottom - px(22)), (right - 1, bottom - 1)];
    area.draw(&Rectangle::new(corners, PAPER.filled()))?;
    text(area, &probability, &chip, (start + px(6), bottom - px(12)))
}

fn symbol(area: &Area, is_right: bool, (x, y): Point) -> anyhow::Result<()> {
    let disc = if is_right { GREEN } else { VERMILION };
    area.draw(&Circle::new((x, y), px(8), disc.filled()))?;
    let strokes: &[&[Point]] = if is_right {
        &[&[(-7, 0), (-2, 6), (7, -5)]]
    } else {
        &[&[(-5, -5), (6, 6)], &[(-5, 6), (6, -5)]]
    };
    for stroke in strokes {
        let points: Vec<Point> = stroke.iter().map(|(dx, dy)| (x + dx, y + dy)).collect();
        area.draw(&PathElement::new(points, PAPER.stroke_width(2 * SCALE)))?;
    }
    Ok(())
}

/// Resizes a square RGB image from `size` to `edge` pixels per side with bilinear interpolation.
fn resized(pixels: &[u8], size: usize, edge: usize) -> Vec<u8> {
    // Maps a target coordinate to its two source coordinates and the weight of the second, in 256ths.
    let tap = |at: usize| {
        let middle = (2 * at + 1) * size * 128 / edge;
        let from = middle.saturating_sub(128).min(256 * (size - 1));
        (
            from / 256,
            (from / 256 + 1).min(size - 1),
            from as u32 % 256,
        )
    };
    let blend = |first: u32, second: u32, weight: u32| first * (256 - weight) + second * weight;
    let taps: Vec<_> = (0..edge).map(tap).collect();
    let mut widened = Vec::with_capacity(3 * edge * size);
    for row in pixels.as_chunks::<3>().0.chunks_exact(size) {
        for &(left, right, weight) in &taps {
            let channels = row[left].iter().zip(row[right]);
            widened.extend(channels.map(|(&left, right)| blend(left.into(), right.into(), weight)));
        }
    }
    let rows = Vec::from_iter(widened.chunks_exact(3 * edge));
    let mut resized = Vec::with_capacity(3 * edge * edge);
    for &(top, bottom, weight) in &taps {
        let values = rows[top].iter().zip(rows[bottom]);
        let values = values.map(|(&top, &bottom)| blend(top, bottom, weight));
        resized.extend(values.map(|value| ((value + (1 << 15)) >> 16) as u8));
    }
    resized
}

#[cfg(test)]
mod tests {
    use super::sheet::tests::{count, decode};
    use super::*;

    fn tile(predicted: &str, truth: &str) -> Tile {
        Tile {
            pixels: [9, 99, 199].repeat(16),
            size: 4,
            predicted: predicted.into(),
            detail: Detail::Truth(truth.into()),
            probability: 0.75,
        }
    }

    fn drawn(tiles: &[Tile]) -> anyhow::Result<Vec<u8>> {
        render(Objective::SingleLabel, "Predictions", tiles)
    }

    #[test]
    fn images_lie_in_their_places_and_the_wrong_one_is_framed() {
        let png = drawn(&[tile("crab", "crab"), tile("crab", "lobster")]).unwrap();
        let (width, height, pixels) = decode(&png);
        assert_eq!(width, 2 * MARGIN + 2 * IMAGE + GAP);
        assert_eq!(height, 2 * MARGIN + HEADER + CAPTION + IMAGE + FOOTER);
        let at = |x: u32, y: u32| pixels[(y * width + x) as usize];
        let top = MARGIN + HEADER + CAPTION;
        let middle = top + IMAGE / 2;
        for (column, frame) in [(0, PAPER), (1, VERMILION)] {
            let left = MARGIN + column * (IMAGE + GAP);
            assert_eq!(at(left, top), RGBColor(9, 99, 199));
            assert_eq!(at(left + IMAGE - 1, top), RGBColor(9, 99, 199));
            assert_eq!(at(left - 4, middle), frame);
            assert_eq!(at(left + IMAGE + 3, middle), frame);
        }
    }

    #[test]
    fn the_legend_runs_from_dark_to_bright_and_fits_below_one_column() {
        let (columns, rows, pixels) = decode(&drawn(&[tile("crab", "crab")]).unwrap());
        let y = rows - MARGIN - LEGEND_HEIGHT + LEGEND_LINE / 2;
        let level = |x: u32| pixels[(y * columns + x) as usize].0;
        assert!(level(MARGIN + 1) < 100 && (220..255).contains(&level(MARGIN + RAMP - 2)));
        let first_lines = Objective::ALL.map(|objective| Wording::of(objective).heat_map);
        for line in first_lines.into_iter().chain(LEGEND) {
            let used = width(line, &font(14, GREY).unwrap()).unwrap();
            assert!(used <= px(MIN_WIDTH - 2 * MARGIN - RAMP - 8), "{line}");
        }
    }

    #[test]
    fn every_count_up_to_the_limit_has_a_place_and_names_are_drawn() {
        for count in 1..=MAX_TILES {
            let (columns, rows) = shape(count);
            assert!(columns <= 5 && (columns * rows) as usize >= count);
            assert!((columns * (rows - 1)) < count as u32, "no row is empty");
        }
        let long = "a_class_with_an_uncommonly_long_name_that_cannot_fit";
        let first = drawn(&[tile("crab", "crab")]).unwrap();
        assert_ne!(first, drawn(&[tile("crayfish", "crayfish")]).unwrap());
        // Long names are truncated, so two names with the same prefix give the same image.
        let longer = format!("{long}_at_all");
        let [cut, same] = [long, &longer].map(|name| drawn(&[tile(name, "crab")]).unwrap());
        assert_eq!(cut, same);
    }

    #[test]
    fn an_unknown_class_is_neither_right_nor_wrong() {
        let named = |name: &str| Tile {
            detail: Detail::File(name.into()),
            ..tile("crab", "")
        };
        let [one, other] = ["a.jpg", "b.jpg"].map(|name| drawn(&[named(name)]).unwrap());
        assert_ne!(one, other, "the name of the file is drawn");
        assert_eq!([GREEN, VERMILION].map(|colour| count(&one, colour)), [0; 2]);
    }

    #[test]
    fn what_cannot_be_drawn_is_named() {
        let crab = || tile("crab", "crab");
        let sized = |size, pixels| Tile {
            pixels,
            size,
            ..crab()
        };
        for (tiles, message) in [
            (vec![], "no image to draw"),
            (vec![crab(); MAX_TILES + 1], "26 predictions do not fit"),
            (
                vec![crab(), sized(4, vec![0; 47])],
                "prediction 1 has 47 bytes of pixels, 4x4 RGB needs 48",
            ),
            (vec![sized(0, vec![])], "prediction 0 has 0 bytes"),
        ] {
            let error = drawn(&tiles).unwrap_err().to_string();
            assert!(error.contains(message), "{error}");
        }
    }
}
