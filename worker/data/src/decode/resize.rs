//! Resizes an image, matching Pillow's `Image.resize(…, BILINEAR)`, which torchvision's `Resize`
//! calls.

use kernels::resize::AxisFilter;
use models::ImageSize;
use models::preprocessing::FILL;

use super::{Image, Original, Resize, Stored, orientation};

pub(super) fn resize(image: &Original, size: ImageSize, how: Resize) -> Vec<u8> {
    let original = image.size();
    // This scales the image to `scaled`, and keeps the `kept` pixels in the middle.
    let middle = |scaled: ImageSize, kept: ImageSize| {
        let axis = |length, scaled, kept| {
            AxisFilter::new(
                length,
                scaled,
                margin(scaled, kept)..margin(scaled, kept) + kept,
            )
        };
        scale(
            image,
            axis(original.width, scaled.width, kept.width),
            axis(original.height, scaled.height, kept.height),
        )
    };
    match how {
        Resize::Squash => middle(size, size),
        Resize::Crop => middle(original.covering(size), size),
        Resize::Letterbox => {
            let inner = original.within(size);
            padded(&middle(inner, inner), inner, size, FILL)
        }
    }
}

/// Applies the filters of the upright image to its stored pixels, and turns the result.
fn scale(image: &Original, across: AxisFilter, down: AxisFilter) -> Vec<u8> {
    let axes = orientation::axes(image.orientation);
    let mut filters = match axes.are_swapped {
        true => [down.transposed(), across],
        false => [across, down],
    };
    for (filter, is_mirrored) in filters.iter_mut().zip(axes.are_mirrored) {
        if is_mirrored {
            *filter = filter.mirrored();
        }
    }
    let [across, down] = &filters;
    let mut rgb = vec![0; 3 * across.kept() * down.kept()];
    match &image.stored {
        Stored::Rgb(image) => {
            kernels::resize::resize(&image.rgb, image.width as usize, across, down, &mut rgb)
        }
        Stored::Planes(planes, ..) => {
            kernels::resize::resize_rows(planes.rows(), across, down, &mut rgb)
        }
    }
    let (width, height) = (across.kept() as u32, down.kept() as u32);
    orientation::turn(Image { rgb, width, height }, image.orientation).rgb
}

/// Returns the offset that centres `inner` in `outer`. torchvision and Pillow round it half to even.
fn margin(outer: u32, inner: u32) -> u32 {
    (f64::from(outer - inner) / 2.0).round_ties_even() as u32
}

/// Centres an RGB image of `size` in a `frame` of the colour `fill`, like Pillow's `ImageOps.pad`.
pub(crate) fn padded(image: &[u8], size: ImageSize, frame: ImageSize, fill: [u8; 3]) -> Vec<u8> {
    let (left, top) = (
        margin(frame.width, size.width) as usize,
        margin(frame.height, size.height) as usize,
    );
    let (mut framed, row) = (fill.repeat(frame.area()), 3 * size.width as usize);
    let lines = framed.chunks_exact_mut(3 * frame.width as usize).skip(top);
    for (line, inner) in lines.zip(image.chunks_exact(row)) {
        line[3 * left..][..row].copy_from_slice(inner);
    }
    framed
}

#[cfg(test)]
mod tests {
    use settings::augment::Augment;

    use super::super::{MAX_SIDE, Orientation};
    use super::*;

    #[test]
    fn the_longest_side_is_scaled_to_a_length_of_32_bits() {
        let largest = Augment::Standard.larger(4096.into()).unwrap().width;
        assert!(u32::try_from(MAX_SIDE as u64 * u64::from(largest)).is_ok());
    }

    #[test]
    fn turning_after_resizing_gives_the_pixels_of_turning_first() {
        for (width, height) in [(97, 61), (40, 301), (301, 40), (9, 14)] {
            let stored = || Image {
                rgb: Vec::from_iter((0..3 * width * height).map(|at| ((at * at) >> 5) as u8)),
                width,
                height,
            };
            for orientation in (1..=8).filter_map(Orientation::from_exif) {
                let late = Original {
                    stored: Stored::Rgb(stored()),
                    orientation,
                };
                let early = Original::from(orientation::turn(stored(), orientation));
                for how in [Resize::Squash, Resize::Crop, Resize::Letterbox] {
                    for size in [ImageSize::square(32), ImageSize::new(21, 50)] {
                        let same = resize(&late, size, how) == resize(&early, size, how);
                        assert!(same, "{width}x{height}, {orientation:?}, {how:?}, {size}");
                    }
                }
            }
        }
    }

    #[test]
    fn a_panorama_of_one_row_fits_into_the_square() {
        for (width, height) in [(65_535, 1), (1, 65_535), (65_535, 2), (3, 7), (1, 1)] {
            let rgb = vec![9; 3 * width as usize * height as usize];
            let image = Original::from(Image { rgb, width, height });
            for size in [32, 224, 4096] {
                let [fitted_height, fitted_width] = image.size().within(size.into()).sides();
                assert_eq!(fitted_width.max(fitted_height), size);
                assert!(fitted_width.min(fitted_height) >= 1);
            }
            for how in [Resize::Squash, Resize::Crop] {
                assert_eq!(resize(&image, 32.into(), how), [9; 3 * 32 * 32], "{how:?}");
            }
        }
    }
}
