//! Data augmentation, applied to training images as batches are gathered. It depends only on the seed, the
//! epoch and the sample, so it is the same for any number of ranks and threads, and after a resume.
//! Validation images are not augmented.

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

/// The augmentation settings of one epoch.
#[derive(Debug, Clone, Copy)]
pub struct Augmentation {
    /// The transforms applied to each image.
    pub kind: Augment,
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

#[cfg(test)]
mod tests;
