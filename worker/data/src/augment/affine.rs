//! Small random affine transforms, like torchvision's `RandomAffine` with bilinear interpolation. Border pixels are
//! repeated, because a fill colour would show the model corners that no validation image has.

use models::ImageSize;

use super::random::Random;

/// The largest shear, relative to the largest rotation.
const SHEAR: f64 = 0.7;
/// The largest translation, as a fraction of the image's side.
const TRANSLATION: f64 = 0.05;

/// A map from an output pixel's offset from the centre, `(x, y, 1)`, to that of its input, one row per axis.
#[derive(Debug, Clone, Copy)]
pub(super) struct Affine(pub(super) [[f32; 3]; 2]);

impl Affine {
    pub(super) const IDENTITY: Self = Self([[1.0, 0.0, 0.0], [0.0, 1.0, 0.0]]);

    /// Samples a rotation by at most `degrees`, a horizontal shear and a translation. A rectangle is transformed as
    /// if it were squashed to a square, or a small rotation would move the ends of a long image out of it.
    pub(super) fn draw(random: &mut Random, degrees: f64, size: ImageSize) -> Self {
        let mut within = |limit: f64| random.between(-limit, limit);
        let angle = within(degrees.to_radians());
        let shear = within(SHEAR * degrees.to_radians());
        let [right, down] =
            [size.width, size.height].map(|side| within(TRANSLATION * f64::from(side)));
        let ratio = f64::from(size.width) / f64::from(size.height);
        // Use the `libm` crate: the system's C library differs between machines in the last bit.
        let (sin, cos) = libm::sincos(angle);
        let rows = [
            [cos, (cos * shear - sin) * ratio, right],
            [sin / ratio, sin * shear + cos, down],
        ];
        Self(rows.map(|row| row.map(|value| value as f32)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rotations_fill_their_range() {
        let angle = |sample| {
            let Affine([[cos, ..], [sin, ..]]) =
                Affine::draw(&mut Random::of(1, 1, sample, "affine"), 15.0, 64.into());
            sin.atan2(cos).to_degrees().round() as i32
        };
        let angles = std::collections::BTreeSet::from_iter((0..1000).map(angle));
        assert!(angles.into_iter().eq(-15..=15));
    }
}
