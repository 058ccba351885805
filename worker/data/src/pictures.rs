//! Pictures of decoded images for people. They show the first layer, which has the first three bands.

use jpeg_encoder::{ColorType, Encoder};
use kernels::resize::{AxisFilter, resize};
use models::ImageSize;
use models::preprocessing::{Preprocessing, Resize};

use crate::decode::{DecodeError, Unresized, padded};
use crate::{Augmentation, Transform};

/// The number of images that [`inputs`] should show.
pub const SHOWN_INPUTS: usize = 4;

const WHITE: [u8; 3] = [255; 3];
/// A picture in [`inputs`] fits into this frame, and a gap of this many pixels surrounds it.
const CELL: ImageSize = ImageSize::new(200, 400);
const GAP: u32 = 12;
const QUALITY: u8 = 88;

/// Scales an RGB image of `size` to fit into `frame`, and centres it there on white.
pub fn framed(image: &[u8], size: ImageSize, frame: ImageSize) -> Vec<u8> {
    let fitted = size.within(frame);
    if fitted == size {
        return padded(image, size, frame, WHITE);
    }
    let (mut scaled, axis) = (vec![0; 3 * fitted.area()], |from, to| {
        AxisFilter::new(from, to, 0..to)
    });
    resize(
        image,
        size.width as usize,
        &axis(size.width, fitted.width),
        &axis(size.height, fitted.height),
        &mut scaled,
    );
    padded(&scaled, fitted, frame, WHITE)
}

/// Returns a JPEG of `file` with the bands and the range of the model's input, but whole, in its own proportions, and as
/// sharp as `frame` and the file allow.
///
/// It shrinks until it has at most `max_bytes`. Only pixels are encoded, and none of the file's metadata.
pub fn whole(
    file: &[u8],
    preprocessing: Preprocessing,
    frame: ImageSize,
    max_bytes: usize,
) -> Option<Vec<u8>> {
    let image = Unresized::decode(file, preprocessing).ok()?;
    let original = image.size();
    let longer_side = original.height.max(original.width);
    let mut size = original.within(frame.map(|side| side.min(longer_side)));
    let preprocessing = Preprocessing {
        resize: Resize::Squash,
        ..preprocessing
    };
    loop {
        let pixels = image.resized(Transform::plain(preprocessing.at(size)));
        let mut jpeg = Vec::new();
        let encoder = Encoder::new(&mut jpeg, QUALITY);
        encoder
            .encode(
                &pixels[..3 * size.area()],
                size.width as u16,
                size.height as u16,
                ColorType::Rgb,
            )
            .ok()?;
        if jpeg.len() <= max_bytes || size.area() == 1 {
            return Some(jpeg);
        }
        let scale = 0.95 * (max_bytes as f64 / jpeg.len() as f64).sqrt();
        size = size.map(|side| ((f64::from(side) * scale) as u32).max(1));
    }
}

/// Returns a JPEG with a row for each of `files` that can be decoded, or no bytes if none can. The four columns show the
/// file in its own proportions, the model's input, and two augmented inputs.
pub fn inputs(files: &[Vec<u8>], transform: Transform, augmentation: Augmentation) -> Vec<u8> {
    let cell = transform
        .size()
        .within(CELL)
        .map(|side| side.max(CELL.height / 4));
    let rows = files
        .iter()
        .zip(0..)
        .filter_map(|(file, sample)| row(file, sample, transform, augmentation, cell).ok());
    let (spaced, mut sheet) = (cell.map(|side| side + GAP), Vec::new());
    for pictures in rows {
        let (pictures, line) = (
            pictures.map(|picture| padded(&picture, cell, spaced, WHITE)),
            3 * spaced.width as usize,
        );
        for y in 0..spaced.height as usize {
            sheet.extend(
                pictures
                    .iter()
                    .flat_map(|picture| &picture[y * line..][..line]),
            );
        }
    }
    let (width, mut jpeg) = (4 * spaced.width as usize, Vec::new());
    let encoded = Encoder::new(&mut jpeg, QUALITY).encode(
        &sheet,
        width as u16,
        (sheet.len() / (3 * width)) as u16,
        ColorType::Rgb,
    );
    encoded.map(|()| jpeg).unwrap_or_default()
}

fn row(
    file: &[u8],
    sample: u32,
    transform: Transform,
    augmentation: Augmentation,
    cell: ImageSize,
) -> Result<[Vec<u8>; 4], DecodeError> {
    let (preprocessing, size) = (transform.preprocessing, transform.size());
    let image = Unresized::decode(file, preprocessing)?;
    let fitted = image.size().within(cell);
    let whole = Preprocessing {
        resize: Resize::Squash,
        ..preprocessing.at(fitted)
    };
    let original = image.resized(Transform::plain(whole));
    let copies = image.resized(transform);
    let (plain, larger) = copies.split_at(preprocessing.bytes_at(size));
    let augmented = |epoch| {
        let source = if larger.is_empty() { plain } else { larger };
        Augmentation {
            epoch,
            smaller: None,
            ..augmentation
        }
        .apply(transform, sample, source.to_vec())
    };
    Ok([
        framed(&original, fitted, cell),
        framed(plain, size, cell),
        framed(&augmented(1), size, cell),
        framed(&augmented(2), size, cell),
    ])
}

#[cfg(test)]
mod tests {
    use settings::augment::Augment;

    use super::*;
    use crate::decode::{self, decode_bytes};

    #[test]
    fn a_picture_is_as_sharp_as_its_file_unless_that_takes_too_many_bytes() {
        let noise =
            (0..90_000_u32).map(|at| (at.wrapping_mul(at).wrapping_mul(2_654_435_761) >> 24) as u8);
        let file = Vec::from_iter(b"P5 300 300 255\n".iter().copied().chain(noise));
        let preprocessing = Transform::squash(32).preprocessing;
        let picture = |max_bytes| whole(&file, preprocessing, 400.into(), max_bytes).unwrap();
        assert_eq!(
            decode::size(&picture(usize::MAX), preprocessing).unwrap(),
            300.into()
        );
        assert!((2_000..=8_000).contains(&picture(8_000).len()));
    }

    #[test]
    fn a_picture_has_the_proportions_of_its_file_whatever_the_model_gets() {
        let file = [&b"P5 200 50 255\n"[..], &[0; 200 * 50]].concat();
        for resize in [Resize::Squash, Resize::Crop, Resize::Letterbox] {
            let preprocessing = Preprocessing {
                resize,
                ..Transform::squash(32).preprocessing
            };
            let picture = whole(&file, preprocessing, 100.into(), usize::MAX).unwrap();
            assert_eq!(
                decode::size(&picture, preprocessing).unwrap(),
                ImageSize::new(25, 100)
            );
        }
    }

    #[test]
    fn a_row_shows_the_file_its_input_and_its_augmented_inputs() {
        let black_then_grey = [&b"P5 200 1 255\n"[..], &[0; 100], &[128; 100]].concat();
        let flip = Augmentation {
            kind: Augment::Flip,
            hflip: 1.0,
            ..Augmentation::NONE
        };
        let jpeg = inputs(&[Vec::new(), black_then_grey], Transform::squash(32), flip);
        let size = decode::size(&jpeg, Preprocessing::TORCHVISION).unwrap();
        assert_eq!(size, ImageSize::new(212, 4 * 212));
        let sheet =
            decode_bytes(&jpeg, Transform::plain(Preprocessing::TORCHVISION.at(size))).unwrap();
        let upper_left = [0, 1, 2, 3]
            .map(|column| (u32::from(sheet[3 * (50 * 4 * 212 + column * 212 + 50)]) + 32) / 64);
        assert_eq!(upper_left, [4, 0, 2, 2]);
    }
}
