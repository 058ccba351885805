//! The canvas, font, palette and PNG encoding that all plots share.
//!
//! plotters does not antialias thick lines and circles, so the canvas is supersampled by [`SCALE`] along each
//! axis. All drawing coordinates are in canvas pixels.

use std::sync::OnceLock;

use ab_glyph::{Font, FontRef, ScaleFont, point};
use anyhow::{anyhow, ensure};
use epaint_default_fonts::UBUNTU_LIGHT;
use plotters::coord::Shift;
use plotters::prelude::{BitMapBackend, DrawingArea, IntoDrawingArea, Rectangle};
use plotters::style::text_anchor::{HPos, Pos, VPos};
use plotters::style::{
    Color, FontDesc, FontFamily, FontStyle, FontTransform, RGBColor, TextStyle, register_font,
};

/// The supersampling factor: the number of canvas pixels per PNG pixel along each axis.
pub(super) const SCALE: u32 = 2;

/// The colour of text and symbols.
pub(super) const INK: RGBColor = RGBColor(0x1b, 0x24, 0x30);
/// The colour of secondary text and axes.
pub(super) const GREY: RGBColor = RGBColor(0x55, 0x60, 0x6e);
/// The colour of grid lines.
pub(super) const FAINT: RGBColor = RGBColor(0xe4, 0xe8, 0xed);
pub(super) const PAPER: RGBColor = RGBColor(WHITE, WHITE, WHITE);
const WHITE: u8 = 0xff;
// The following colours are colour-blind safe. They are from Okabe and Ito, "Color Universal Design" (2008).
/// The colour of validation curves, as on the live page.
pub(super) const BLUE: RGBColor = RGBColor(0x00, 0x72, 0xb2);
/// The colour of training curves and wrong predictions.
pub(super) const VERMILION: RGBColor = RGBColor(0xd5, 0x5e, 0x00);
/// The colour of correct predictions.
pub(super) const GREEN: RGBColor = RGBColor(0x00, 0x9e, 0x73);

/// The name under which the embedded font is registered. Embedding it makes plots independent of installed
/// fonts.
const FONT: &str = "report";

pub(super) type Area<'a> = DrawingArea<BitMapBackend<'a>, Shift>;
pub(super) type Point = (i32, i32);

/// Converts a length from PNG pixels to canvas pixels.
pub(super) const fn px(pixels: u32) -> i32 {
    (pixels * SCALE) as i32
}

pub(super) fn font(size: u32, colour: RGBColor) -> anyhow::Result<TextStyle<'static>> {
    static REGISTERED: OnceLock<bool> = OnceLock::new();
    let register = || register_font(FONT, FontStyle::Normal, UBUNTU_LIGHT).is_ok();
    ensure!(
        *REGISTERED.get_or_init(register),
        "the built-in font is unreadable"
    );
    let family = FontFamily::Name(FONT);
    let font = FontDesc::new(family, f64::from(size * SCALE), FontStyle::Normal);
    let mut style = TextStyle::from(font);
    style.color = colour.to_backend_color();
    Ok(style.pos(Pos::new(HPos::Left, VPos::Center)))
}

/// Returns the `name` of the output with this `index`, or else its number if the font lacks one of its letters.
pub fn legible(name: &str, index: usize) -> String {
    let has_letters =
        |typeface: FontRef<'_>| name.chars().all(|letter| typeface.glyph_id(letter).0 != 0);
    match FontRef::try_from_slice(UBUNTU_LIGHT).is_ok_and(has_letters) {
        true => name.to_owned(),
        false => format!("no. {} of labels.txt", index + 1),
    }
}

/// Draws one line of text, vertically centred at `y` and aligned to `x` according to `style`. With a rotated
/// font, the text runs upwards.
///
/// This replaces plotters' text rendering, which ignores each glyph's left side bearing, so that a `j`
/// overlaps the next letter.
pub(super) fn text(
    area: &Area,
    text: &str,
    style: &TextStyle,
    (x, y): Point,
) -> anyhow::Result<()> {
    let (r, g, b) = style.color.rgb;
    let size = style.font.get_size() as f32;
    let typeface = FontRef::try_from_slice(UBUNTU_LIGHT)?;
    let letters = typeface.as_scaled(size);
    let before = match style.pos.h_pos {
        HPos::Left => 0,
        HPos::Center => width(text, style)? / 2,
        HPos::Right => width(text, style)?,
    };
    let upwards = matches!(style.font.get_transform(), FontTransform::Rotate270);
    // The baseline puts letters without ascenders slightly below the centre.
    let (mut left, base) = (-before as f32, 0.35 * size);
    let mut last = None;
    for letter in text.chars().map(|letter| letters.glyph_id(letter)) {
        left += last.map_or(0.0, |last| letters.kern(last, letter));
        let placed = letter.with_scale_and_position(size, point(left, base));
        left += letters.h_advance(letter);
        last = Some(letter);
        let Some(outline) = letters.outline_glyph(placed) else {
            continue;
        };
        let corner = outline.px_bounds().min;
        let mut ink = Vec::new();
        outline.draw(|along, across, covered| ink.push((along as i32, across as i32, covered)));
        for (along, across, covered) in ink {
            let (along, across) = (corner.x as i32 + along, corner.y as i32 + across);
            let at = if upwards {
                (x + across, y - along)
            } else {
                (x + along, y + across)
            };
            area.draw_pixel(at, &RGBColor(r, g, b).mix(covered.min(1.0).into()))?;
        }
    }
    Ok(())
}

/// Fills the square of `side` canvas pixels whose upper left corner is at `(x, y)`.
pub(super) fn square(area: &Area, (x, y): Point, side: i32, fill: RGBColor) -> anyhow::Result<()> {
    // A rectangle's corners are inclusive.
    let corners = [(x, y), (x + side - 1, y + side - 1)];
    Ok(area.draw(&Rectangle::new(corners, fill.filled()))?)
}

pub(super) fn width(text: &str, style: &TextStyle) -> anyhow::Result<i32> {
    let size = style.font.box_size(text);
    let (width, _) = size.map_err(|error| anyhow!("cannot measure `{text}`: {error}"))?;
    Ok(width as i32)
}

/// Returns `text`, truncated with an ellipsis if it is wider than `room` canvas pixels.
pub(super) fn fit(text: &str, style: &TextStyle, room: i32) -> anyhow::Result<String> {
    let mut shown = text.to_owned();
    let mut short: Vec<char> = text.chars().collect();
    while width(&shown, style)? > room && !short.is_empty() {
        short.pop();
        shown = short.iter().collect::<String>().trim_end().to_owned() + "…";
    }
    Ok(shown)
}

/// Calls `draw` on a blank canvas, and returns the result as a PNG of `width` × `height` pixels.
pub(super) fn png(
    (width, height): (u32, u32),
    draw: impl FnOnce(&Area) -> anyhow::Result<()>,
) -> anyhow::Result<Vec<u8>> {
    let size = (width * SCALE, height * SCALE);
    let mut pixels = vec![WHITE; 3 * size.0 as usize * size.1 as usize];
    let area = BitMapBackend::with_buffer(&mut pixels, size).into_drawing_area();
    draw(&area)?;
    area.present()?;
    drop(area);

    let mut bytes = Vec::new();
    let mut encoder = png::Encoder::new(&mut bytes, width, height);
    encoder.set_color(png::ColorType::Rgb);
    encoder.set_depth(png::BitDepth::Eight);
    encoder.set_compression(png::Compression::Fast);
    // The default tries every filter on every row, which is most of the time of encoding.
    encoder.set_filter(png::Filter::Up);
    let mut writer = encoder.write_header()?;
    writer.write_image_data(&downsampled(&pixels, width as usize))?;
    writer.finish()?;
    Ok(bytes)
}

/// Downsamples the canvas to `width` by averaging blocks of [`SCALE`]² pixels.
fn downsampled(pixels: &[u8], width: usize) -> Vec<u8> {
    let row_bytes = 3 * SCALE as usize * width;
    let mut means = vec![0; pixels.len() / (SCALE * SCALE) as usize];
    // Averaging a block at every offset vectorizes, and so is faster than averaging only those that are needed.
    let mut blocks = vec![0; row_bytes];
    let row_pairs = pixels.chunks_exact(SCALE as usize * row_bytes);
    for (rows, means) in row_pairs.zip(means.chunks_exact_mut(3 * width)) {
        let (upper, lower) = rows.split_at(row_bytes);
        let columns = |from: usize| {
            let values = upper[from..].iter().zip(&lower[from..]);
            values.map(|(&upper, &lower)| u16::from(upper) + u16::from(lower))
        };
        for (block, (left, right)) in blocks.iter_mut().zip(columns(0).zip(columns(3))) {
            *block = ((left + right) / (SCALE * SCALE) as u16) as u8;
        }
        let (blocks, _) = blocks.as_chunks::<{ 3 * SCALE as usize }>();
        for (mean, block) in means.as_chunks_mut::<3>().0.iter_mut().zip(blocks) {
            mean.copy_from_slice(&block[..3]);
        }
    }
    means
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Decodes a PNG into its width, height and pixels.
    pub(in crate::plots) fn decode(png: &[u8]) -> (u32, u32, Vec<RGBColor>) {
        let mut reader = png::Decoder::new(std::io::Cursor::new(png))
            .read_info()
            .unwrap();
        let mut pixels = vec![0; reader.output_buffer_size().unwrap()];
        let info = reader.next_frame(&mut pixels).unwrap();
        let colour = |rgb: &[u8]| RGBColor(rgb[0], rgb[1], rgb[2]);
        let pixels = pixels.chunks(3).map(colour).collect();
        (info.width, info.height, pixels)
    }

    /// Counts the pixels of a PNG that have exactly the given colour.
    pub(in crate::plots) fn count(png: &[u8], colour: RGBColor) -> usize {
        let (_, _, pixels) = decode(png);
        pixels.iter().filter(|pixel| **pixel == colour).count()
    }

    #[test]
    fn a_pixel_is_the_mean_of_its_block() {
        let canvas = Vec::from_iter(200..248);
        let means = [207, 208, 209, 213, 214, 215, 231, 232, 233, 237, 238, 239];
        assert_eq!(downsampled(&canvas, 2), means);
    }

    #[test]
    fn a_long_name_is_shortened_to_the_room_it_has() {
        let style = font(16, INK).unwrap();
        assert_eq!(fit("crab", &style, px(100)).unwrap(), "crab");
        let name = "a_class_with_an_uncommonly_long_name";
        let short = fit(name, &style, px(100)).unwrap();
        assert!(short.ends_with('…') && name.starts_with(short.trim_end_matches('…')));
        let used = width(&short, &style).unwrap();
        assert!((px(75)..=px(100)).contains(&used), "{short} takes {used}");
    }
}
