//! The part of loading that runs on the device: normalisation, and the augmentations that follow it.

use tch::{Device, Kind, Tensor};

use super::augment::Resampler;
use super::{Augmented, Batch, DataError, Normaliser};

/// A batch as the cache or the host's augmentation leaves it.
#[derive(Debug)]
pub(crate) struct RawBatch<T = Tensor> {
    pub(crate) samples: Vec<u32>,
    /// The images, as uint8 `[B, layers * H, W, 3]`.
    pub(crate) pixels: T,
    pub(crate) labels: T,
    /// The input of the [`Resampler`], if there is one.
    pub(crate) warps: Option<T>,
}

impl<T> RawBatch<T> {
    /// Applies `change` to each of the tensors.
    pub(crate) fn try_map<U, E>(
        self,
        change: impl Fn(T) -> Result<U, E>,
    ) -> Result<RawBatch<U>, E> {
        Ok(RawBatch {
            samples: self.samples,
            pixels: change(self.pixels)?,
            labels: change(self.labels)?,
            warps: self.warps.map(change).transpose()?,
        })
    }
}

/// Turns the raw batches of an epoch into the model's input, in order.
#[derive(Debug)]
pub(crate) struct Finisher {
    normaliser: Normaliser,
    resampler: Option<Resampler>,
    images: Augmented,
}

impl Finisher {
    pub(crate) fn new(images: Augmented, device: Device, kind: Kind) -> Result<Self, DataError> {
        let resampler = images.resampler(device, kind)?;
        // In 16 bits, `grid_sample`'s positions would be off by up to half a pixel.
        let normalised = if resampler.is_some() {
            Kind::Float
        } else {
            kind
        };
        let preprocessing = images.cache().transform().preprocessing;
        Ok(Self {
            normaliser: Normaliser::new(preprocessing, images.loaded_size(), device, normalised)?,
            resampler,
            images,
        })
    }

    pub(crate) fn apply(&mut self, raw: RawBatch) -> Result<Batch, DataError> {
        let mut images = self.normaliser.apply(&raw.pixels)?;
        if let (Some(resampler), Some(warps)) = (&self.resampler, &raw.warps) {
            images = resampler.apply(&images, warps)?;
        }
        self.images
            .finish(&raw.samples, Batch::new(images, raw.labels))
    }
}
