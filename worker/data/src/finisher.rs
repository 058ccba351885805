//! The part of loading that runs on the device: normalisation, and the augmentations that follow it.

use cuda_kernels::Images;
use tch::{Device, Kind, Tensor};

use super::augment::Resampler;
use super::{Augmented, Batch, DataError, Normaliser};

/// A batch as the cache or the host's augmentation leaves it.
#[derive(Debug)]
pub(crate) struct RawBatch<T = Tensor> {
    pub(crate) samples: Vec<u32>,
    /// The images, as uint8 `[B, layers * H, W, 3]`.
    pub(crate) pixels: T,
    /// The rows of `pixels` that belong to the batch, int64 `[B]`, unless all do.
    pub(crate) rows: Option<T>,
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
            rows: self.rows.map(&change).transpose()?,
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
        let [scale, shift] = &self.normaliser.per_channel();
        let size = self.images.size().sides().map(i64::from);
        let images = match self.images.kernels {
            Some(kernels) => kernels.gather(Images {
                pixels: &raw.pixels,
                indices: raw.rows.as_ref(),
                warps: raw.warps.as_ref().map(|warps| (warps, size)),
                scale,
                shift,
            })?,
            None => self.with_libtorch(&raw)?,
        };
        self.images
            .finish(&raw.samples, Batch::new(images, raw.labels))
    }

    fn with_libtorch(&self, raw: &RawBatch) -> Result<Tensor, DataError> {
        let images = match &raw.rows {
            Some(rows) => self
                .normaliser
                .apply(&raw.pixels.f_index_select(0, rows)?)?,
            None => self.normaliser.apply(&raw.pixels)?,
        };
        Ok(match (&self.resampler, &raw.warps) {
            (Some(resampler), Some(warps)) => resampler.apply(&images, warps)?,
            _ => images,
        })
    }
}
