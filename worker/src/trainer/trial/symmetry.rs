//! The trial that finds out whether a flip or a rotation turns any class into another, or changes any target.
//!
//! A pretrained backbone hardly tells left from right, so an ordinary probe confuses mirrored classes with or without
//! a flip. This trial therefore splits the features into the part that a flip keeps and the part that it negates, and
//! gives both the same weight. It fits a ridge regression, whose leave-one-out outputs have a closed form.

use duplicates::Outputs;
use protocol::{Reversals, TrialScore};
use tch::{Device, Kind, TchError, Tensor};
use worker_control::TrainError;
use worker_data::Augmentation;

use super::{Trial, rounded};
use crate::trainer::all_reduce::group::RankHandle;
use crate::trainer::failure::internal;

/// The side length of the thumbnail whose gradients join the features. They show small marks in a fixed place, which
/// pooled features miss.
const SIDE: i64 = 24;
/// The number of gradients of a thumbnail that has lost its border to a blur.
const GRADIENTS: i64 = 2 * (SIDE - 2) * (SIDE - 3);
/// The variance of the gradients in total, relative to that of the backbone's features.
const GRADIENT_WEIGHT: f64 = 0.25;
/// The L2 penalty, relative to the mean squared norm of an image's features.
const PENALTY: f64 = 1.0;

/// A transform of a batch of images.
#[derive(Clone, Copy)]
enum View {
    /// Reverses these dimensions.
    Flipped(&'static [i64]),
    /// Rotates by so many degrees, and repeats the border.
    Rotated(f64),
}

impl View {
    fn of(self, images: &Tensor) -> Tensor {
        let degrees = match self {
            Self::Flipped(dimensions) => return images.flip(dimensions),
            Self::Rotated(degrees) => degrees,
        };
        let size = images.size();
        let ratio = size[2] as f64 / size[3] as f64;
        let (sin, cos) = degrees.to_radians().sin_cos();
        let matrix = Tensor::from_slice(&[cos, -sin * ratio, 0.0, sin / ratio, cos, 0.0]);
        let matrices = matrix.view([1, 2, 3]).repeat([size[0], 1, 1]);
        let grid = Tensor::affine_grid_generator(&matrices.to_kind(Kind::Float), &size[..], false);
        // The copy keeps the device, the type and the memory format. The modes are `bilinear` and `border`.
        let mut rotated = images.empty_like();
        rotated.copy_(&on_host(images).grid_sampler(&grid, 0, 1, false));
        rotated
    }
}

impl Trial<'_> {
    pub(super) fn test_symmetries(
        &self,
        rank: &RankHandle,
    ) -> Result<Option<TrialScore>, TrainError> {
        let degrees = self.settings.training.affine_degrees;
        let flips = [&[][..], &[3], &[2], &[2, 3]].map(View::Flipped);
        let mut views = Vec::new();
        let mut images_per_second = 0.0;
        for view in flips
            .into_iter()
            .chain([degrees, -degrees].map(View::Rotated))
        {
            let extract = &mut |_: &[u32], images: &Tensor| {
                let images = view.of(images);
                let features = self.replica.stage_features(&images)?;
                let gradients = gradients(&on_host(&images)).to_device(features.device());
                Ok(Tensor::cat(&[features, gradients], 1))
            };
            let gathered = self.gather(rank, &self.setup.train, Augmentation::NONE, extract)?;
            images_per_second = gathered.images_per_second;
            views.extend((rank.rank == 0).then(|| on_host(&gathered.features)));
        }
        let Some(plain) = views.first() else {
            return Ok(None);
        };
        let (_, samples) = self.labelled(&self.setup.train, plain.shallow_clone())?;
        let data = &self.context.data;
        let sound = |view| data.without_skipped(&self.setup.train, view).1;
        let views = Vec::from_iter(views.into_iter().map(sound));
        let has_classes = samples.elementwise.is_none();
        let targets = match has_classes {
            true => samples.labels.one_hot(self.replica.classes()),
            false => samples.labels,
        };
        let regression = Regression {
            plain: &views[0],
            targets: on_host(&targets),
            has_classes,
        };
        let measured = |reversal: Result<f64, TchError>| {
            self.context.proceed()?;
            reversal.map(rounded).map_err(internal)
        };
        Ok(Some(TrialScore {
            loss: f64::NAN,
            metric: f64::NAN,
            reversals: Some(Reversals {
                hflip: measured(regression.flip(&views[1]))?,
                vflip: measured(regression.flip(&views[2]))?,
                both_flips: measured(regression.flip(&views[3]))?,
                rotation: measured(regression.rotation([&views[4], &views[5]]))?,
            }),
            images_per_second,
            ..TrialScore::default()
        }))
    }
}

fn on_host(tensor: &Tensor) -> Tensor {
    tensor.to_device(Device::Cpu).to_kind(Kind::Float)
}

/// Returns the gradients of each image's blurred grey thumbnail, `[B, GRADIENTS]`, with unit length.
fn gradients(images: &Tensor) -> Tensor {
    let blur = |planes: Tensor| planes.avg_pool2d([2, 2], [1, 1], [0, 0], false, true, None);
    let grey = images.mean_dim(1, true, Kind::Float);
    let thumbnails = blur(blur(grey.adaptive_avg_pool2d([SIDE, SIDE])));
    let along = |dimension| {
        let differences = thumbnails.narrow(dimension, 1, SIDE - 3);
        (differences - thumbnails.narrow(dimension, 0, SIDE - 3)).flatten(1, -1)
    };
    let gradients = Tensor::cat(&[along(2), along(3)], 1);
    let lengths = gradients.square().sum_dim_intlist(1, true, Kind::Float);
    gradients / (lengths + 1e-8).sqrt()
}

/// The images of the trial, on the host.
struct Regression<'a> {
    /// The backbone's features and then the gradients, `[n, features]`.
    plain: &'a Tensor,
    /// One-hot classes, labels or numbers, `[n, outputs]`. NaN stands for an unknown target.
    targets: Tensor,
    has_classes: bool,
}

impl Regression<'_> {
    /// Returns the worst reversal by the flip that gives the images the features `flipped`. The gradients of objects
    /// that move about are only noise, so it is measured without them too.
    fn flip(&self, flipped: &Tensor) -> Result<f64, TchError> {
        let kept = (self.plain + flipped) / 2.0;
        let kept = &kept - kept.mean_dim(0, true, Kind::Float);
        let [kept, negated] = [kept, (self.plain - flipped) / 2.0].map(|part| {
            let [features, gradients] = blocks(&(&part * scales(&part)));
            let kernel = features.matmul(&features.tr());
            [&kernel + gradients.matmul(&gradients.tr()), kernel]
        });
        let mut worst = 0.0_f64;
        for (kept, negated) in kept.iter().zip(&negated) {
            let flipped = kept - negated;
            worst = worst.max(self.worst(&(kept + negated), [&flipped; 2])?);
        }
        Ok(worst)
    }

    /// Returns the worst reversal by a rotation, given the features after it and after its inverse.
    fn rotation(&self, rotated: [&Tensor; 2]) -> Result<f64, TchError> {
        let mean = self.plain.mean_dim(0, true, Kind::Float);
        let scales = scales(&(self.plain - &mean));
        let scaled = |features: &Tensor| (features - &mean) * &scales;
        let plain = scaled(self.plain);
        let [forward, backward] = rotated.map(|features| scaled(features).matmul(&plain.tr()));
        self.worst(&plain.matmul(&plain.tr()), [&forward, &backward])
    }

    /// Fits the `kernel` of the plain images, and returns the worst reversal of the leave-one-out outputs. Each of
    /// `transformed` has the products of the transformed images, in its rows, with the plain ones.
    fn worst(&self, kernel: &Tensor, transformed: [&Tensor; 2]) -> Result<f64, TchError> {
        let penalty = kernel.diag(0).mean(Kind::Float) * PENALTY + 1e-8;
        let identity = Tensor::eye(kernel.size()[0], (Kind::Float, Device::Cpu));
        let inverse = (kernel + identity * penalty).f_inverse()?;
        let centred = &self.targets - self.targets.nanmean(0, true, Kind::Float);
        let weights = inverse.matmul(&centred.nan_to_num(0.0, None, None));
        let residuals = &weights / inverse.diag(0).unsqueeze(1);
        let values = |tensor: &Tensor| Vec::<f32>::try_from(tensor.contiguous().view([-1]));
        let held_out = |products: &Tensor| {
            let own = (products * &inverse).sum_dim_intlist(1, true, Kind::Float);
            values(&(products.matmul(&weights) - own * &residuals))
        };
        let forward = held_out(transformed[0])?;
        let backward = held_out(transformed[1])?;
        let outputs = Outputs {
            width: self.targets.size()[1] as usize,
            targets: &values(&self.targets)?,
            plain: &held_out(kernel)?,
            transformed: [&forward, &backward],
        };
        Ok(match self.has_classes {
            true => outputs.worst_pair(),
            false => outputs.worst_pair().max(outputs.worst_output()),
        })
    }
}

/// Splits `features` into those of the backbone, and the gradients.
fn blocks(features: &Tensor) -> [Tensor; 2] {
    let count = features.size()[1] - GRADIENTS;
    [(0, count), (count, GRADIENTS)].map(|(first, count)| features.narrow(1, first, count))
}

/// Returns the factor of each column, `[1, features]`. It standardizes each of the backbone's features, whereas the
/// gradients keep their proportions.
fn scales(features: &Tensor) -> Tensor {
    let [of_features, of_gradients] =
        blocks(&(features.square().mean_dim(0, true, Kind::Float) + 1e-10));
    let total = GRADIENT_WEIGHT * of_features.size()[1] as f64;
    let shared = (of_gradients.sum(Kind::Float) / total).rsqrt();
    Tensor::cat(&[of_features.rsqrt(), shared.expand_as(&of_gradients)], 1)
}

#[cfg(test)]
mod tests {
    use protocol::SplitMix64;

    use super::*;

    const CLASSES: i64 = 30;
    const IMAGES: i64 = 12 * CLASSES;

    fn noise(key: u64, size: [i64; 2]) -> Tensor {
        let mut random = SplitMix64::keyed(&[key]);
        let values = (0..size[0] * size[1]).map(|_| random.below(2001) as f32 / 1e3 - 1.0);
        Tensor::from_slice(&Vec::from_iter(values)).view(size)
    }

    fn classes() -> Tensor {
        let classes = Tensor::arange(IMAGES, (Kind::Int64, Device::Cpu)).remainder(CLASSES);
        classes.one_hot(CLASSES).to_kind(Kind::Float)
    }

    /// Returns the reversal by a flip that keeps the features `kept` and negates `negated`, of which each gets
    /// noise. The backbone is nearly invariant: the negated part is a hundred times weaker.
    fn reversal(kept: &Tensor, negated: &Tensor, targets: Tensor, has_classes: bool) -> f64 {
        let part = |key, signal: &Tensor| {
            let features = signal + noise(key, [IMAGES, 100]);
            Tensor::cat(&[features, noise(key + 2, [IMAGES, GRADIENTS])], 1)
        };
        let kept = part(1, kept);
        let negated = part(2, negated) / 100.0;
        let regression = Regression {
            plain: &(&kept + &negated),
            targets,
            has_classes,
        };
        regression.flip(&(kept - negated)).unwrap()
    }

    /// Returns the two parts of the features of classes that all face one way. The first two may mirror each other.
    fn oriented(has_flipped_pair: bool) -> [Tensor; 2] {
        [(5, 1.0), (6, -1.0)].map(|(key, sign)| {
            let centres = noise(key, [CLASSES, 100]);
            if has_flipped_pair {
                centres.get(1).copy_(&(centres.get(0) * sign));
            }
            classes().matmul(&centres) * if sign > 0.0 { 1.0 } else { 0.6 }
        })
    }

    #[test]
    fn one_flipped_pair_of_classes_shows_in_nearly_invariant_features() {
        let [without, with] = [false, true].map(|has_flipped_pair| {
            let [kept, negated] = oriented(has_flipped_pair);
            reversal(&kept, &negated, classes(), true)
        });
        assert!(without < 0.5 && with > 0.9, "{without} {with}");
    }

    #[test]
    fn classes_that_nothing_tells_apart_are_not_reversed() {
        let nothing = Tensor::zeros([IMAGES, 100], (Kind::Float, Device::Cpu));
        assert_eq!(reversal(&nothing, &nothing, classes(), true), 0.0);
    }

    #[test]
    fn a_label_is_reversed_although_its_flipped_image_is_no_label() {
        let [without, with] = [false, true].map(|has_flipped_pair| {
            let [kept, negated] = oriented(has_flipped_pair);
            reversal(&kept, &negated, classes().narrow(1, 1, CLASSES - 1), false)
        });
        assert!(without < 0.5 && with > 0.7, "{without} {with}");
    }

    #[test]
    fn one_of_many_targets_is_reversed_if_only_the_negated_features_predict_it() {
        let targets = noise(7, [IMAGES, 10]);
        let features = |first, count| {
            (targets.narrow(1, first, count)).matmul(&noise(8, [10, 100]).narrow(0, first, count))
        };
        let nothing = features(0, 1).zeros_like();
        let without = reversal(&features(0, 10), &nothing, targets.copy(), false);
        let with = reversal(&features(1, 9), &features(0, 1), targets.copy(), false);
        assert!(without < 0.5 && with > 0.7, "{without} {with}");
    }

    #[test]
    fn a_rotation_is_found_if_it_moves_one_class_onto_another() {
        let centres = noise(5, [CLASSES, 100]);
        let features = |key, order: &[i64]| {
            let order = Vec::from_iter(order.iter().copied().chain(order.len() as i64..CLASSES));
            let centres = centres.index_select(0, &Tensor::from_slice(&order));
            let features = classes().matmul(&centres) + noise(key, [IMAGES, 100]);
            Tensor::cat(&[features, noise(key + 3, [IMAGES, GRADIENTS])], 1)
        };
        let regression = Regression {
            plain: &features(1, &[]),
            targets: classes(),
            has_classes: true,
        };
        let reversal = |forward, backward| {
            let rotated = [&features(2, forward), &features(3, backward)];
            regression.rotation(rotated).unwrap()
        };
        assert!(reversal(&[], &[]) < 0.2);
        assert!(reversal(&[1, 1], &[0, 0]) > 0.8);
    }

    #[test]
    fn a_rotation_keeps_the_angles_of_a_rectangle() {
        let images = noise(1, [1, 32]).view([1, 1, 4, 8]);
        let turned = View::Rotated(90.0).of(&images).narrow(3, 2, 4);
        let expected = images.narrow(3, 2, 4).rot90(1, [2, 3]);
        assert!(turned.allclose(&expected, 1e-4, 1e-4, false), "{turned}");
        assert_eq!(gradients(&images).size(), [1, GRADIENTS]);
    }
}
