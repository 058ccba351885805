//! Data augmentation, applied to training images as batches are gathered. It depends only on the seed, the
//! epoch and the sample, so it is the same for any number of ranks and threads, and after a resume.
//! Validation images are not augmented.

mod affine;
mod crop;
mod gather;
mod mix;
mod operations;
mod part;
mod random;

pub use gather::Augmented;
use mix::Mix;
use part::{Region, RegionRanges};
use random::Random;
use settings::augment::Augment;
use settings::training::Training;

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
    /// A reduced side length in pixels to which images are resized, if any.
    pub smaller: Option<u32>,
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
            hflip: settings.hflip,
            vflip: settings.vflip,
            smaller: settings.image_size_schedule.smaller(epoch),
            erasing: settings.random_erasing,
            mixup: settings.mixup,
            cutmix: settings.cutmix,
            seed,
            epoch,
        }
    }

    /// Returns whether any augmentation is enabled.
    pub fn is_some(&self) -> bool {
        self.kind != Augment::None || self.smaller.is_some() || self.erasing > 0.0 || self.mixes()
    }

    /// Returns whether mixup or CutMix is enabled. The first image of a batch then serves only as the mixing
    /// partner of the second.
    pub fn mixes(&self) -> bool {
        self.mixup > 0.0 || self.cutmix > 0.0
    }

    /// Returns the region that random erasing removes from a sample, if any.
    fn erased(self, sample: u32, side: u32) -> Option<Region> {
        let mut random = self.random(sample, "erasing");
        let erases = random.chance(self.erasing);
        erases.then(|| ERASED.draw(&mut random, side)).flatten()
    }

    /// Returns the mixup or CutMix parameters of a step, if either is enabled.
    fn mix(self, step: u32, side: u32) -> Option<Mix> {
        let mut random = self.random(step, "mix");
        Mix::draw(&mut random, self.mixup, self.cutmix, side)
    }

    fn random(self, at: u32, transform: &str) -> Random {
        Random::of(self.seed, self.epoch, at, transform)
    }
}

/// Flips an image horizontally, like torchvision's `hflip`.
fn flip(image: &mut [u8], size: usize) {
    for row in image.chunks_exact_mut(3 * size) {
        let (pixels, _) = row.as_chunks_mut::<3>();
        pixels.reverse();
    }
}

/// Flips an image vertically, like torchvision's `vflip`.
fn flip_vertically(image: &mut [u8], size: usize) {
    let mut rows = image.chunks_exact_mut(3 * size);
    while let (Some(upper), Some(lower)) = (rows.next(), rows.next_back()) {
        upper.swap_with_slice(lower);
    }
}

#[cfg(test)]
mod tests;
