//! Gathers one epoch's batches from the image cache, augmenting each image as it is copied.

use rayon::prelude::*;
use settings::augment::Augment;
use tch::Tensor;

use super::affine::Affine;
use super::operations::Operation;
use super::part::Region;
use super::{Augmentation, crop, flip, flip_vertically};
use crate::{Batch, Cache, DataError, Transform};

/// The number of RandAugment operations per image, torchvision's `num_ops`.
const OPERATIONS: usize = 2;

/// A source of augmented batches from the image cache, for one epoch.
#[derive(Debug)]
pub struct Augmented {
    cache: Cache,
    augmentation: Augmentation,
    /// The pixel buffer of the last batch, reused to avoid mapping new memory.
    pixels: Vec<u8>,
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
            pixels: Vec::new(),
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

    /// Like [`Cache::batch`], but returns augmented images.
    pub fn batch(&mut self, indices: &[u32]) -> Result<Tensor, DataError> {
        let images = self.cache.load(indices)?;
        let size = self.size();
        let length = 3 * (size * size) as usize;
        self.pixels.resize(length * indices.len(), 0);
        let places = self.pixels.par_chunks_exact_mut(length).zip(indices);
        let augmenter = Augmenter {
            transform: self.cache.transform(),
            augmentation: self.augmentation,
            scratch: Vec::new(),
        };
        self.cache.pool().install(|| {
            let work = places.zip(&images);
            work.for_each_with(augmenter, |augmenter, ((place, &sample), image)| {
                augmenter.draw(sample, image, place);
            });
        });
        let pixels = Tensor::f_from_slice(&self.pixels)?;
        Ok(pixels.f_view([indices.len() as i64, size, size, 3])?)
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
            Some(mix) => Batch {
                images: mix.images(&batch.images)?,
                labels: mix.labels(&batch.labels, self.classes.into(), side)?,
                keys: None,
            },
        })
    }
}

/// The per-thread state for augmenting single images.
#[derive(Clone)]
struct Augmenter {
    transform: Transform,
    augmentation: Augmentation,
    /// A scratch buffer for the input image of an operation.
    scratch: Vec<u8>,
}

impl Augmenter {
    /// Writes the augmented image into `place`. `copies` are the image and its larger copy, if there is one.
    fn draw(&mut self, sample: u32, copies: &[u8], place: &mut [u8]) {
        let (kind, whole) = (self.augmentation.kind, self.transform.size);
        let size = self.augmentation.smaller.unwrap_or(whole);
        let random = |transform| self.augmentation.random(sample, transform);
        let (image, larger) = copies.split_at(3 * (whole * whole) as usize);
        if kind >= Augment::Standard {
            let larger = self.transform.larger.map(|side| (larger, side));
            let (image, side) = larger.unwrap_or((image, whole));
            let part = crop::draw(&mut random("crop"), side, self.augmentation.crop_scale);
            crop::resized((image, side), part, (place, size));
        } else if size < whole {
            crop::resized((image, whole), Region::whole(whole), (place, size));
        } else {
            place.copy_from_slice(image);
        }
        if kind >= Augment::Flip && random("flip").chance(self.augmentation.hflip) {
            flip(place, size as usize);
        }
        if kind >= Augment::Flip && random("vflip").chance(self.augmentation.vflip) {
            flip_vertically(place, size as usize);
        }
        let degrees = self.augmentation.affine_degrees;
        if kind >= Augment::Standard && degrees > 0.0 {
            let affine = Affine::draw(&mut random("affine"), degrees, size);
            affine.apply(place, size as usize, &mut self.scratch);
        }
        if kind == Augment::Randaugment {
            let mut random = random("randaugment");
            for _ in 0..OPERATIONS {
                let operation = Operation::ALL[random.below(Operation::ALL.len() as u32) as usize];
                let reversed = random.chance(0.5);
                operation.apply(reversed, place, size as usize, &mut self.scratch);
            }
        }
    }
}
