//! Temperature scaling, fitted to the statistics that the ranks accumulate over the validation set.

use protocol::ValidationSum;
use protocol::calibration::{BINS, OF_TEMPERATURE, SUMS, TEMPERATURE_PENALTY, TEMPERATURES};

/// The minimum number of validation images for fitting a temperature.
const MIN_IMAGES: f64 = 20.0;

/// The result of temperature scaling: the fitted temperature, and the calibration error before and after.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Calibration {
    /// The divisor of the logits that minimizes the penalized validation loss.
    pub temperature: f64,
    /// The expected calibration error (ECE) without scaling: the mean gap between confidence and accuracy.
    pub error_before: f64,
    /// The expected calibration error (ECE) after scaling by `temperature`.
    pub error: f64,
    /// The mean loss at the temperature that makes it lowest. `None` in records of older versions.
    pub lowest_loss: Option<f64>,
    /// Whether epochs are compared by `lowest_loss`, and not by the plain validation loss.
    pub chooses_epoch: bool,
}

impl Calibration {
    /// Fits the temperature to the validation chunks that carry calibration sums, which in a large set only
    /// some do. Chunks are added in order, so the result is independent of the world size. Returns `None` if
    /// there are too few images or a sum is not finite.
    pub fn of<'a>(chunks: impl Iterator<Item = &'a ValidationSum>) -> Option<Self> {
        let mut sums = [0.0; SUMS];
        for chunk in chunks.filter(|chunk| chunk.calibration.len() == SUMS) {
            let parts = sums.iter_mut().zip(&chunk.calibration);
            parts.for_each(|(sum, part)| *sum += part);
        }
        let (images, sums) = (sums[0], &sums[1..]);
        if images < MIN_IMAGES || sums.iter().any(|sum| !sum.is_finite()) {
            return None;
        }
        let of_temperature = || TEMPERATURES.iter().zip(sums.as_chunks().0);
        let error = |sums: &[f64; OF_TEMPERATURE]| {
            sums[1..=BINS].iter().map(|gap| gap.abs()).sum::<f64>() / images
        };
        let (_, unchanged) = of_temperature().find(|(temperature, _)| **temperature == 1.0)?;
        let cost = |(temperature, sums): &(&f64, &[f64; OF_TEMPERATURE])| {
            sums[0] + TEMPERATURE_PENALTY * temperature.ln().powi(2)
        };
        let (temperature, best) =
            of_temperature().min_by(|one, other| cost(one).total_cmp(&cost(other)))?;
        Some(Self {
            temperature: *temperature,
            error_before: error(unchanged),
            error: error(best),
            lowest_loss: of_temperature()
                .map(|(_, sums)| sums[0] / images)
                .reduce(f64::min),
            chooses_epoch: false,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a chunk with 50 % accuracy, whose confidence is 0.55 at temperature 2 and 0.9 otherwise.
    fn chunk() -> ValidationSum {
        let mut calibration = vec![20.0];
        for temperature in TEMPERATURES {
            let (loss, probability) = match temperature {
                2.0 => (0.7, 0.55),
                _ => (1.0, 0.9),
            };
            let mut sums = [0.0; OF_TEMPERATURE];
            sums[0] = 20.0 * loss;
            sums[1 + (probability * BINS as f64) as usize] = 20.0 * (probability - 0.5);
            calibration.extend(sums);
        }
        ValidationSum {
            calibration,
            ..ValidationSum::default()
        }
    }

    #[test]
    fn the_temperature_has_the_least_loss() {
        let chunks = [chunk(), chunk()];
        let found = Calibration::of(chunks.iter()).unwrap();
        assert_eq!((found.temperature, found.lowest_loss), (2.0, Some(0.7)));
        assert!((found.error_before - 0.4).abs() < 1e-9, "{found:?}");
        assert!((found.error - 0.05).abs() < 1e-9, "{found:?}");
    }

    #[test]
    fn a_few_images_that_are_all_right_change_nothing() {
        let mut right = chunk();
        for (at, temperature) in TEMPERATURES.iter().enumerate() {
            right.calibration[1 + at * OF_TEMPERATURE] = 0.5 * temperature;
        }
        assert_eq!(Calibration::of([right].iter()).unwrap().temperature, 1.0);
    }

    #[test]
    fn too_little_tells_nothing() {
        let mut few = chunk();
        few.calibration[0] = 19.0;
        let mut diverged = chunk();
        diverged.calibration[1] = f64::NAN;
        assert_eq!(Calibration::of([].iter()), None);
        for chunk in [ValidationSum::default(), few, diverged] {
            assert_eq!(Calibration::of([chunk].iter()), None);
        }
    }
}
