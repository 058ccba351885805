//! Data augmentation, applied to training images as batches are gathered. It depends only on the seed, the
//! epoch and the sample, so it is the same for any number of ranks and threads, and after a resume.
//! Validation images are not augmented.

mod affine;
mod bilinear;
mod crop;
mod gather;
mod geometry;
mod mix;
mod operations;
mod part;
mod random;
mod warp;

use affine::Affine;
pub use gather::Augmented;
use geometry::Geometry;
use mix::Mix;
use models::ImageSize;
use operations::Operation;
use part::{Region, RegionRanges};
use random::Random;
use settings::augment::Augment;
use settings::training::Training;
pub(crate) use warp::Resampler;
use warp::Warp;

use crate::Transform;

/// The number of RandAugment operations per image, torchvision's `num_ops`.
const OPERATIONS: usize = 2;

/// The augmentation settings of one epoch.
#[derive(Debug, Clone, Copy)]
pub struct Augmentation {
    /// The transforms applied to each image.
    pub kind: Augment,
    /// The smallest area of a random crop, as a fraction of the image's area.
    pub crop_scale: f64,
    /// The largest rotation of a random affine transform in degrees; 0 disables the transform.
    pub affine_degrees: f64,
    /// The probability of a horizontal flip.
    pub hflip: f64,
    /// The probability of a vertical flip.
    pub vflip: f64,
    /// A reduced size to which images are resized, if any.
    pub smaller: Option<ImageSize>,
    /// The probability of random erasing.
    pub erasing: f64,
    /// The alpha of mixup's beta distribution; 0 disables mixup.
    pub mixup: f64,
    /// The alpha of CutMix's beta distribution; 0 disables CutMix.
    pub cutmix: f64,
    /// The run's random seed.
    pub seed: u64,
    /// The epoch, counted from 1.
    pub epoch: u32,
}

/// The default ranges of torchvision's `RandomErasing`. The ratios are inverted, because torchvision uses
/// height / width.
const ERASED: RegionRanges = RegionRanges {
    area: (0.02, 0.33),
    ratio: (1.0 / 3.3, 1.0 / 0.3),
};

impl Augmentation {
    /// The settings that leave images as they are.
    pub const NONE: Self = Self {
        kind: Augment::None,
        crop_scale: 1.0,
        affine_degrees: 0.0,
        hflip: 0.0,
        vflip: 0.0,
        smaller: None,
        erasing: 0.0,
        mixup: 0.0,
        cutmix: 0.0,
        seed: 0,
        epoch: 1,
    };

    /// Returns the augmentation that `settings` specify for an epoch.
    pub fn new(settings: &Training, seed: u64, epoch: u32) -> Self {
        Self {
            kind: settings.augment,
            crop_scale: settings.crop_scale,
            affine_degrees: settings.affine_degrees,
            hflip: settings.hflip.value(),
            vflip: settings.vflip.value(),
            smaller: settings
                .image_size_schedule
                .smaller(epoch)
                .map(ImageSize::square),
            erasing: settings.random_erasing,
            mixup: settings.mixup,
            cutmix: settings.cutmix,
            seed,
            epoch,
        }
    }

    /// Turns off the horizontal and the vertical flip, where `omitted` says so.
    #[must_use]
    pub fn without_flips(self, omitted: [bool; 2]) -> Self {
        Self {
            hflip: if omitted[0] { 0.0 } else { self.hflip },
            vflip: if omitted[1] { 0.0 } else { self.vflip },
            ..self
        }
    }

    /// Returns whether any augmentation is enabled.
    pub fn is_some(&self) -> bool {
        self.warps() || self.erasing > 0.0 || self.mixes()
    }

    /// Returns whether pixels may move, as in a crop, a flip or a change of size.
    fn warps(&self) -> bool {
        self.kind != Augment::None || self.smaller.is_some()
    }

    /// Returns whether mixup or CutMix is enabled. The first image of a batch then serves only as the mixing
    /// partner of the second.
    pub fn mixes(&self) -> bool {
        self.mixup > 0.0 || self.cutmix > 0.0
    }

    /// Returns the size of the cached copy from which augmented images are made: the larger one if they are cropped.
    fn source(self, transform: Transform) -> ImageSize {
        let larger = transform.larger.filter(|_| self.kind >= Augment::Standard);
        larger.unwrap_or(transform.size())
    }

    /// Draws the transforms that turn a sample's image of the size `from` into one of the size `to`.
    fn geometry(self, sample: u32, from: ImageSize, to: ImageSize) -> Geometry {
        let random = |transform| self.random(sample, transform);
        let (flips, crops) = (self.kind >= Augment::Flip, self.kind >= Augment::Standard);
        Geometry {
            crop: match crops {
                true => crop::draw(&mut random("crop"), from, self.crop_scale),
                false => Region::whole(from),
            },
            flips: [("flip", self.hflip), ("vflip", self.vflip)]
                .map(|(name, probability)| flips && random(name).chance(probability)),
            affine: (crops && self.affine_degrees > 0.0)
                .then(|| Affine::draw(&mut random("affine"), self.affine_degrees, to)),
        }
    }

    /// Augments the [`source`](Self::source) copy of an image on the host. All its layers get the same draws, so their
    /// bands stay aligned.
    pub(crate) fn apply(self, transform: Transform, sample: u32, image: Vec<u8>) -> Vec<u8> {
        let (from, size) = (
            self.source(transform),
            self.smaller.unwrap_or(transform.size()),
        );
        let geometry = self.geometry(sample, from, size);
        let warped = |image, crop, from| {
            let warp = Warp::new(&Geometry { crop, ..geometry }, from, size);
            bilinear::warped(image, &warp, from, size)
        };
        let mut image = match (geometry.affine, self.smaller) {
            (None, _) => geometry.crop_and_flip(image, from, size),
            (Some(_), None) => warped(image, geometry.crop, from),
            // A warp has no antialiasing.
            (Some(_), Some(_)) => {
                let resized = crop::resized(&image, from, geometry.crop, size);
                warped(resized, Region::whole(size), size)
            }
        };
        if self.kind == Augment::Randaugment {
            let mut scratch = Vec::new();
            for layer in image.chunks_exact_mut(3 * size.area()) {
                let mut random = self.random(sample, "randaugment");
                for _ in 0..OPERATIONS {
                    let operation =
                        Operation::ALL[random.below(Operation::ALL.len() as u32) as usize];
                    operation.apply(random.chance(0.5), layer, size, &mut scratch);
                }
            }
        }
        image
    }

    /// Returns the region that random erasing removes from a sample, if any.
    fn erased(self, sample: u32, size: ImageSize) -> Option<Region> {
        let mut random = self.random(sample, "erasing");
        let erases = random.chance(self.erasing);
        erases.then(|| ERASED.draw(&mut random, size)).flatten()
    }

    /// Returns the mixup or CutMix parameters of a step, if either is enabled.
    fn mix(self, step: u32, size: ImageSize) -> Option<Mix> {
        let mut random = self.random(step, "mix");
        Mix::draw(&mut random, self.mixup, self.cutmix, size)
    }

    fn random(self, at: u32, transform: &str) -> Random {
        Random::of(self.seed, self.epoch, at, transform)
    }
}

#[cfg(test)]
mod tests;
