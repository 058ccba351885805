//! Gathers one epoch's batches from the image cache, augmenting each image as it is copied.

use settings::augment::Augment;
use tch::{Device, Tensor};

use super::affine::Affine;
use super::operations::Operation;
use super::part::Region;
use super::{Augmentation, crop, flip, flip_vertically};
use crate::cache::stack;
use crate::{Batch, Cache, DataError};

/// The number of RandAugment operations per image, torchvision's `num_ops`.
const OPERATIONS: usize = 2;

/// A source of augmented batches from the image cache, for one epoch.
#[derive(Debug, Clone)]
pub struct Augmented {
    cache: Cache,
    augmentation: Augmentation,
    /// The index of the next batch's step within the epoch.
    step: u32,
    classes: u32,
}

impl Augmented {
    /// Creates a source for an epoch that continues after `completed` steps. It works with the threads of
    /// `cache`. `classes` is the number of classes.
    pub fn new(cache: Cache, augmentation: Augmentation, completed: u32, classes: u32) -> Self {
        Self {
            cache,
            augmentation,
            step: completed,
            classes,
        }
    }

    pub(crate) fn cache(&self) -> &Cache {
        &self.cache
    }

    /// Returns the side length of the augmented images in pixels.
    pub(crate) fn size(&self) -> i64 {
        self.augmentation
            .smaller
            .map_or(self.cache.size(), i64::from)
    }

    /// Passes each batch's samples and augmented images to `consume`, for as long as it returns true. The images
    /// are uint8 `[B, S, S, 3]` in host memory, ready to be copied to `device`.
    pub(crate) fn load(
        &self,
        batches: &[Vec<u32>],
        device: Device,
        mut consume: impl FnMut(&[u32], Tensor) -> Result<bool, DataError>,
    ) -> Result<(), DataError> {
        let larger = self.augmentation.kind >= Augment::Standard;
        let draw = |sample, image| self.draw(sample, image);
        self.cache.load(batches, larger, draw, |samples, images| {
            consume(samples, stack(&images, self.size(), device)?)
        })
    }

    /// Applies the augmentations that follow normalisation: random erasing, then mixup or CutMix. A mixed
    /// batch has soft labels.
    pub(crate) fn finish(&mut self, samples: &[u32], batch: Batch) -> Result<Batch, DataError> {
        let side = self.size();
        for (at, &sample) in (0..).zip(samples) {
            if let Some(part) = self.augmentation.erased(sample, side as u32) {
                let _ = part.of(&batch.images.f_narrow(0, at, 1)?)?.f_zero_()?;
            }
        }
        let mix = self.augmentation.mix(self.step, side as u32);
        self.step += 1;
        Ok(match mix {
            None => batch,
            Some(mix) => Batch::new(
                mix.images(&batch.images)?,
                mix.labels(&batch.labels, self.classes.into(), side)?,
            ),
        })
    }

    /// Augments an image, which is the larger copy if it is to be cropped.
    fn draw(&self, sample: u32, mut image: Vec<u8>) -> Vec<u8> {
        let (kind, transform) = (self.augmentation.kind, self.cache.transform());
        let (whole, size) = (transform.size, self.size() as u32);
        let random = |transform| self.augmentation.random(sample, transform);
        let resized = |side, part| {
            let mut resized = vec![0; 3 * (size * size) as usize];
            crop::resized((&image, side), part, (&mut resized, size));
            resized
        };
        if kind >= Augment::Standard {
            let side = transform.larger.unwrap_or(whole);
            let part = crop::draw(&mut random("crop"), side, self.augmentation.crop_scale);
            image = resized(side, part);
        } else if size < whole {
            image = resized(whole, Region::whole(whole));
        }
        let (place, mut scratch) = (&mut image[..], Vec::new());
        if kind >= Augment::Flip && random("flip").chance(self.augmentation.hflip) {
            flip(place, size as usize);
        }
        if kind >= Augment::Flip && random("vflip").chance(self.augmentation.vflip) {
            flip_vertically(place, size as usize);
        }
        let degrees = self.augmentation.affine_degrees;
        if kind >= Augment::Standard && degrees > 0.0 {
            let affine = Affine::draw(&mut random("affine"), degrees, size);
            affine.apply(place, size as usize, &mut scratch);
        }
        if kind == Augment::Randaugment {
            let mut random = random("randaugment");
            for _ in 0..OPERATIONS {
                let operation = Operation::ALL[random.below(Operation::ALL.len() as u32) as usize];
                let reversed = random.chance(0.5);
                operation.apply(reversed, place, size as usize, &mut scratch);
            }
        }
        image
    }
}
