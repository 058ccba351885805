//! Out-of-distribution detection by the cosine similarity between an image's features and the class
//! centroids.

/// The fraction of validation images that fall below the out-of-distribution threshold.
const OUTLIER_FRACTION: f64 = 0.05;
/// The maximum size of the centroids in bytes, since they are sent to every worker.
const MAX_BYTES: usize = 2 << 20;
/// The maximum number of multiplications spent on the threshold, since the run blocks on them.
const MAX_PRODUCTS: usize = 100_000_000;

#[derive(Debug, Clone, PartialEq)]
pub struct ClassCentroids {
    /// The feature centroid of each class, scaled to signed bytes and concatenated in label order. It is zero
    /// for a class without images.
    pub directions: Vec<u8>,
    /// The threshold: an image is out-of-distribution if its cosine similarity to every centroid is below it.
    pub threshold: f64,
}

/// The sum of one class's L2-normalized feature vectors, and the squared norm of that sum.
struct Class {
    images: usize,
    sum: Vec<f32>,
    square: f32,
}

fn dot(one: &[f32], other: &[f32]) -> f32 {
    one.iter().zip(other).map(|(one, other)| one * other).sum()
}

/// Converts a feature vector of signed bytes to a unit vector.
fn direction(bytes: &[u8]) -> Vec<f32> {
    let values: Vec<f32> = bytes.iter().map(|byte| f32::from(*byte as i8)).collect();
    let length = dot(&values, &values).sqrt().max(f32::MIN_POSITIVE);
    values.iter().map(|value| value / length).collect()
}

impl ClassCentroids {
    /// Computes the centroids and the threshold from (label, features) pairs. Returns `None` if the feature
    /// lengths differ, the centroids are too large for a message, or no class has two images.
    pub fn of(images: &[(u32, &[u8])], classes: usize) -> Option<Self> {
        let length = images.first()?.1.len();
        let fits = length > 0 && classes.saturating_mul(length) <= MAX_BYTES;
        if !fits || images.iter().any(|(_, features)| features.len() != length) {
            return None;
        }
        let class = |_| Class {
            images: 0,
            sum: vec![0.0; length],
            square: 0.0,
        };
        let mut all: Vec<Class> = (0..classes).map(class).collect();
        let mut images = Vec::from_iter(
            images
                .iter()
                .map(|(class, features)| (*class, direction(features))),
        );
        for (class, features) in &images {
            let class = all.get_mut(*class as usize)?;
            class.images += 1;
            for (sum, value) in class.sum.iter_mut().zip(features) {
                *sum += value;
            }
        }
        all.iter_mut()
            .for_each(|class| class.square = dot(&class.sum, &class.sum));
        // Leave-one-out: an image is compared with its own class's centroid computed without that image.
        let similarity = |(own, features): &(u32, Vec<f32>)| {
            let with = |(class, number): (&Class, u32)| {
                let product = dot(&class.sum, features);
                let square_without = (class.square - 2.0 * product + 1.0).max(f32::MIN_POSITIVE);
                match number == *own {
                    false => product / class.square.sqrt(),
                    true => (product - 1.0) / square_without.sqrt(),
                }
            };
            let present = all.iter().zip(0..).filter(|(class, _)| class.images > 0);
            present.map(with).fold(f32::MIN, f32::max)
        };
        // The only image of a class cannot be left out of it, so it has no part in the threshold.
        images.retain(|(class, _)| all[*class as usize].images > 1);
        let step = (images.len() * classes * length)
            .div_ceil(MAX_PRODUCTS)
            .max(1);
        let mut found: Vec<f32> = images.iter().step_by(step).map(similarity).collect();
        found.sort_by(f32::total_cmp);
        let threshold = *found.get((OUTLIER_FRACTION * found.len() as f64) as usize)?;
        let bytes = all.iter().flat_map(|Class { sum, .. }| {
            let most = sum
                .iter()
                .fold(f32::MIN_POSITIVE, |most, value| most.max(value.abs()));
            sum.iter()
                .map(move |value| (127.0 * value / most).round() as i8 as u8)
        });
        Some(Self {
            directions: bytes.collect(),
            threshold: threshold.into(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_image_is_known_that_points_where_others_of_its_class_do() {
        let images: [(u32, &[u8]); 5] = [
            (0, &[100, 0, 0]),
            (0, &[100, 10, 0]),
            (1, &[0, 0, 50]),
            (1, &[0, 0, 90]),
            (1, &[0, 50, 50]),
        ];
        let known = ClassCentroids::of(&images, 2).unwrap();
        assert_eq!(known.directions.len(), 6);
        assert_eq!((known.directions[0], known.directions[5]), (127, 127));
        // The last image is 45 degrees away from the other images of its class.
        assert!((known.threshold - 0.5_f64.sqrt()).abs() < 1e-6, "{known:?}");
    }

    #[test]
    fn classes_with_one_or_no_image_leave_the_threshold_to_the_others() {
        let images: [(u32, &[u8]); 3] = [(0, &[100, 0, 0]), (0, &[100, 100, 0]), (2, &[0, 0, 9])];
        let known = ClassCentroids::of(&images, 3).unwrap();
        assert_eq!(known.directions[3..], [0, 0, 0, 0, 0, 127]);
        assert!((known.threshold - 0.5_f64.sqrt()).abs() < 1e-6, "{known:?}");
    }

    #[test]
    fn too_little_or_too_much_is_not_known() {
        let image = |class| (class, &[1, 2][..]);
        for (images, classes) in [
            (vec![], 1),
            (vec![image(0), image(1)], 2),
            (vec![image(0), (0, &[1][..])], 1),
            (vec![(0, &[][..]); 2], 1),
            (vec![image(0), image(0), image(7)], 1),
            (vec![image(0), image(0)], MAX_BYTES),
        ] {
            assert_eq!(ClassCentroids::of(&images, classes), None, "{images:?}");
        }
    }
}
