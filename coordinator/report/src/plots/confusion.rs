//! Plots the confusion matrix. The shading is normalised by row (the true class), so that small classes are
//! as visible as large ones. Class names and counts are drawn if the cells are large enough.

use anyhow::ensure;
use plotters::style::text_anchor::{HPos, Pos, VPos};
use plotters::style::{FontTransform, RGBColor};
use scoring::Confusion;

use super::sheet::{self, Area, BLUE, FAINT, GREY, INK, PAPER, Point, fit, font, px, square, text};

/// The maximum side length of the confusion matrix, in pixels.
const EDGE: u32 = 900;
/// The maximum side length of a cell, in pixels.
const CELL: u32 = 44;
/// The minimum side length of a cell, in pixels, at which counts and class names are drawn.
const MIN_LABELLED_CELL: u32 = 22;
const NAMES: u32 = 150;
const MARGIN: u32 = 24;
const HEADER: u32 = 60;

pub fn render(classes: &[String], confusion: &Confusion) -> anyhow::Result<Vec<u8>> {
    let count = classes.len() as u32;
    ensure!(
        (1..=EDGE).contains(&count) && confusion.classes() == count,
        "cannot draw a confusion matrix of {count} classes"
    );
    let cell = (EDGE / count).min(CELL);
    let names = if cell >= MIN_LABELLED_CELL { NAMES } else { 0 };
    let (left, top) = (MARGIN + names, MARGIN + HEADER + names);
    let edge = cell * count;
    let size = ((left + edge + MARGIN).max(460), top + edge + MARGIN);
    sheet::png(size, |area| {
        let title = "Validation confusion matrix";
        text(area, title, &font(25, INK)?, (px(MARGIN), px(MARGIN + 4)))?;
        let axes = "rows: true class; columns: predicted class";
        text(area, axes, &font(15, GREY)?, (px(MARGIN), px(MARGIN + 34)))?;
        let (left, top) = (px(left), px(top));
        square(area, (left - 2, top - 2), px(edge) + 4, FAINT)?;
        square(area, (left, top), px(edge), PAPER)?;
        cells(area, confusion, (left, top), cell)?;
        match names {
            0 => Ok(()),
            _ => labels(area, classes, (left, top), cell),
        }
    })
}

fn cells(area: &Area, confusion: &Confusion, (left, top): Point, cell: u32) -> anyhow::Result<()> {
    let mut images = vec![0; confusion.classes() as usize];
    for (truth, _, count) in confusion.counts() {
        images[truth as usize] += count;
    }
    for (truth, predicted, count) in confusion.counts() {
        let share = count as f64 / images[truth as usize] as f64;
        let (x, y) = (left + px(predicted * cell), top + px(truth * cell));
        square(area, (x, y), px(cell), shade(share))?;
        if cell >= MIN_LABELLED_CELL {
            let ink = if share > 0.5 { PAPER } else { INK };
            let style = font(12, ink)?.pos(Pos::new(HPos::Center, VPos::Center));
            let middle = (x + px(cell) / 2, y + px(cell) / 2);
            text(area, &count.to_string(), &style, middle)?;
        }
    }
    Ok(())
}

/// Maps a fraction to a colour between white and blue. The scale starts at a light blue, so that small counts
/// are visible.
fn shade(share: f64) -> RGBColor {
    let share = 0.1 + 0.9 * share;
    let mix = |white: u8, full: u8| {
        (f64::from(white) + (f64::from(full) - f64::from(white)) * share).round() as u8
    };
    RGBColor(
        mix(PAPER.0, BLUE.0),
        mix(PAPER.1, BLUE.1),
        mix(PAPER.2, BLUE.2),
    )
}

fn labels(area: &Area, classes: &[String], (left, top): Point, cell: u32) -> anyhow::Result<()> {
    let style = font(14, INK)?;
    let room = px(NAMES - 10);
    for (name, at) in classes.iter().zip(0..) {
        let middle = px(cell * at) + px(cell) / 2;
        let name = fit(name, &style, room)?;
        let row = style.clone().pos(Pos::new(HPos::Right, VPos::Center));
        text(area, &name, &row, (left - px(8), top + middle))?;
        let mut column = style.clone();
        column.font = column.font.transform(FontTransform::Rotate270);
        let column = column.pos(Pos::new(HPos::Left, VPos::Center));
        text(area, &name, &column, (left + middle, top - px(8)))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cell_is_shaded_by_its_share_of_the_true_class() {
        // With 100 classes, the cells are 9 pixels wide, which is too small for names.
        let classes: Vec<String> = (0..100).map(|at| format!("class {at}")).collect();
        let mut confusion = Confusion::new(100);
        for (truth, predicted, count) in [(0, 0, 3), (0, 99, 1), (99, 0, 2)] {
            (0..count).for_each(|_| confusion.add(truth, predicted));
        }
        let png = render(&classes, &confusion).unwrap();
        let (width, _, pixels) = sheet::tests::decode(&png);
        let at = |truth: u32, predicted: u32| {
            let (x, y) = (MARGIN + 9 * predicted + 4, MARGIN + HEADER + 9 * truth + 4);
            pixels[(y * width + x) as usize]
        };
        assert_eq!(at(0, 0), shade(0.75));
        assert_eq!(at(0, 99), shade(0.25));
        assert_eq!(at(99, 0), shade(1.0));
        assert_eq!(at(99, 99), PAPER);

        assert!(render(&[], &Confusion::new(0)).is_err());
        assert!(render(&classes[1..], &confusion).is_err());
        let few = ["crab".to_owned(), "lobster".to_owned()];
        assert!(render(&few, &Confusion::new(2)).is_ok());
    }
}
