//! Resizes an image to a square, matching Pillow's `Image.resize(…, BILINEAR)`, which torchvision's `Resize`
//! calls.

use kernels::resize::AxisFilter;
use models::preprocessing::FILL;

use super::{Image, Original, Resize};

pub(super) fn resize(image: &Original, size: u32, how: Resize) -> Vec<u8> {
    let (Original::Rgb(Image { width, height, .. }) | Original::Planes(_, width, height)) = *image;
    let whole = |length, scaled| AxisFilter::new(length, scaled, 0..scaled);
    let cropped = |length| middle(length, width.min(height), size);
    match how {
        Resize::Squash => scale(image, &whole(width, size), &whole(height, size)),
        Resize::Crop => scale(image, &cropped(width), &cropped(height)),
        Resize::Letterbox => {
            let (columns, rows) = fitted(width, height, size);
            let inner = scale(image, &whole(width, columns), &whole(height, rows));
            padded(&inner, columns, rows, size)
        }
    }
}

fn scale(image: &Original, across: &AxisFilter, down: &AxisFilter) -> Vec<u8> {
    let mut scaled = vec![0; 3 * across.kept() * down.kept()];
    match image {
        Original::Rgb(image) => {
            kernels::resize::resize(&image.rgb, image.width as usize, across, down, &mut scaled)
        }
        Original::Planes(planes, ..) => {
            kernels::resize::resize_rows(planes.rows(), across, down, &mut scaled)
        }
    }
    scaled
}

/// Returns the resampling of one axis for torchvision's `Resize(size)` followed by `CenterCrop(size)`.
fn middle(length: u32, shorter: u32, size: u32) -> AxisFilter {
    // torchvision truncates the scaled length, and rounds the offset half to even.
    let scaled = (u64::from(size) * u64::from(length) / u64::from(shorter)) as u32;
    let offset = (f64::from(scaled - size) / 2.0).round_ties_even() as u32;
    AxisFilter::new(length, scaled, offset..offset + size)
}

/// Returns the scaled size that Pillow's `ImageOps.contain` computes, but at least one pixel per side.
fn fitted(width: u32, height: u32, size: u32) -> (u32, u32) {
    let shorter = |shorter: u32, longer: u32| {
        let exact = f64::from(shorter) / f64::from(longer) * f64::from(size);
        (exact.round_ties_even() as u32).max(1)
    };
    if width > height {
        (size, shorter(height, width))
    } else {
        (shorter(width, height), size)
    }
}

/// Centres an image on a square of the colour [`FILL`], like Pillow's `ImageOps.pad`.
fn padded(inner: &[u8], width: u32, height: u32, size: u32) -> Vec<u8> {
    let offset = |length: u32| (f64::from(size - length) * 0.5).round_ties_even() as usize;
    let (left, top, row) = (offset(width), offset(height), 3 * width as usize);
    let mut square = FILL.repeat(size as usize * size as usize);
    let lines = square.chunks_exact_mut(3 * size as usize).skip(top);
    for (line, inner) in lines.zip(inner.chunks_exact(row)) {
        line[3 * left..][..row].copy_from_slice(inner);
    }
    square
}

#[cfg(test)]
mod tests {
    use settings::augment::Augment;

    use super::super::MAX_SIDE;
    use super::*;

    #[test]
    fn the_longest_side_is_scaled_to_a_length_of_32_bits() {
        let largest = Augment::Standard.larger(4096).unwrap();
        assert!(u32::try_from(MAX_SIDE as u64 * u64::from(largest)).is_ok());
    }

    #[test]
    fn a_panorama_of_one_row_fits_into_the_square() {
        for (width, height) in [(65_535, 1), (1, 65_535), (65_535, 2), (3, 7), (1, 1)] {
            let rgb = vec![9; 3 * width as usize * height as usize];
            let image = Original::Rgb(Image { rgb, width, height });
            for size in [32, 224, 4096] {
                let (fitted_width, fitted_height) = fitted(width, height, size);
                assert_eq!(fitted_width.max(fitted_height), size);
                assert!(fitted_width.min(fitted_height) >= 1);
            }
            for how in [Resize::Squash, Resize::Crop] {
                assert_eq!(resize(&image, 32, how), [9; 3 * 32 * 32], "{how:?}");
            }
        }
    }
}
