//! Finds the images that are out of the distribution of a run's labelled ones.

use tch::Tensor;

use crate::inference::model::l2_normalize;
use crate::inference::{rows_of, values};

/// The share of the validation images that count as unknown, as for the class centroids of `predict`.
const FALSE_ALARMS: f64 = 0.05;
/// The most validation images from which the threshold is estimated.
const SAMPLE: usize = 256;

/// Detects unknown images without class centroids, by their cosine similarity to the nearest training image.
pub(super) struct Neighbours {
    train: Tensor,
    threshold: f32,
}

impl Neighbours {
    /// `train` and `validation` are rows of `features`. Without either, nothing can be detected.
    pub(super) fn new(features: &Tensor, train: &[usize], validation: &[usize]) -> Option<Self> {
        if train.is_empty() || validation.is_empty() {
            return None;
        }
        let train = l2_normalize(&rows_of(features, train));
        let step = validation.len().div_ceil(SAMPLE);
        let sample: Vec<usize> = validation.iter().copied().step_by(step).collect();
        let mut usual = similarities(&train, &rows_of(features, &sample));
        usual.sort_by(f32::total_cmp);
        let threshold = usual[(FALSE_ALARMS * usual.len() as f64) as usize];
        Some(Self { train, threshold })
    }

    /// `features` has the one row of an image.
    pub(super) fn is_unknown(&self, features: &Tensor) -> bool {
        similarities(&self.train, features)[0] < self.threshold
    }
}

fn similarities(train: &Tensor, features: &Tensor) -> Vec<f32> {
    values(&l2_normalize(features).matmul(&train.tr()).amax(1, false))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_image_is_unknown_if_it_is_further_from_the_training_images_than_validation_images_are() {
        let angles = [0.0_f32, 1.0, 0.1, 0.8, 1.05, 0.5, 3.0];
        let features = Tensor::from_slice2(&angles.map(|angle| [angle.cos(), angle.sin()]));
        let neighbours = Neighbours::new(&features, &[0, 1], &[2, 3]).unwrap();
        let unknown = [4, 5, 6].map(|row| neighbours.is_unknown(&rows_of(&features, &[row])));
        assert_eq!(unknown, [false, true, true]);
    }
}
