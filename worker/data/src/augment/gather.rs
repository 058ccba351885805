//! Gathers one epoch's batches from the image cache. They are augmented on the host as they are copied, or later on
//! the device.

use cuda_kernels::Kernels;
use models::ImageSize;
use settings::augment::Augment;
use tch::{Device, Kind, Tensor};

use super::Augmentation;
use super::warp::{Resampler, Warp};
use crate::{Batch, Cache, DataError};

/// A source of augmented batches from the image cache, for one epoch.
#[derive(Debug, Clone)]
pub struct Augmented {
    cache: Cache,
    augmentation: Augmentation,
    /// Whether the device crops, flips and rotates, instead of the host.
    warps_on_device: bool,
    /// The index of the next batch's step within the epoch.
    step: u32,
    classes: u32,
    pub(crate) kernels: Option<Kernels>,
}

impl Augmented {
    /// Creates a source for an epoch that continues after `completed` steps. It works with the threads of
    /// `cache`. `classes` is the number of classes.
    pub fn new(cache: Cache, augmentation: Augmentation, completed: u32, classes: u32) -> Self {
        Self {
            cache,
            augmentation,
            warps_on_device: false,
            step: completed,
            classes,
            kernels: None,
        }
    }

    /// Creates a source of the images as they are.
    pub fn plain(cache: Cache) -> Self {
        Self::new(cache, Augmentation::NONE, 0, 0)
    }

    /// Leaves the crops, the flips and the affine transforms to the device. They stay on the host with RandAugment, whose
    /// operations follow them and work on bytes, and at a smaller size, for which `grid_sample` lacks antialiasing.
    #[must_use]
    pub fn on_device(self) -> Self {
        let Augmentation { kind, smaller, .. } = self.augmentation;
        Self {
            warps_on_device: matches!(kind, Augment::Flip | Augment::Standard) && smaller.is_none(),
            ..self
        }
    }

    /// Lets these fused GPU kernels gather, warp and normalise the batches. They must be for the batches' device and dtype.
    #[must_use]
    pub fn with_kernels(self, kernels: Option<Kernels>) -> Self {
        Self { kernels, ..self }
    }

    pub(crate) fn cache(&self) -> &Cache {
        &self.cache
    }

    /// Returns the size of the cached copy that the device can turn into batches alone, or `None` if they need the host.
    pub fn source_on_device(&self) -> Option<ImageSize> {
        (self.warps_on_device || !self.augmentation.warps()).then(|| self.source())
    }

    /// Returns the size of the images that [`load`](Self::load) returns.
    pub(crate) fn loaded_size(&self) -> ImageSize {
        self.source_on_device().unwrap_or(self.size())
    }

    fn source(&self) -> ImageSize {
        self.augmentation.source(self.cache.transform())
    }

    /// Returns the size of the augmented images.
    pub(crate) fn size(&self) -> ImageSize {
        self.augmentation.smaller.unwrap_or(self.cache.size())
    }

    /// Passes each batch's samples and images to `consume`, for as long as it returns true. The images have the host's
    /// augmentations, and are uint8 in host memory, ready to be copied to `device`.
    pub(crate) fn load(
        &self,
        batches: &[Vec<u32>],
        device: Device,
        mut consume: impl FnMut(&[u32], Tensor) -> Result<bool, DataError>,
    ) -> Result<(), DataError> {
        let larger = self.augmentation.kind >= Augment::Standard;
        let draw = |sample, image| match self.warps_on_device {
            true => image,
            false => (self.augmentation).apply(self.cache.transform(), sample, image),
        };
        self.cache.load(batches, larger, draw, |samples, images| {
            consume(
                samples,
                self.cache.stack(&images, self.loaded_size(), device)?,
            )
        })
    }

    /// Returns the [`resampler`](Self::resampler)'s input for `samples` in host memory, if there is a resampler.
    pub(crate) fn warps(&self, samples: &[u32]) -> Result<Option<Tensor>, DataError> {
        let (from, to) = (self.source(), self.size());
        let warp = |&sample| Warp::new(&self.augmentation.geometry(sample, from, to), from, to);
        let stacked = self
            .warps_on_device
            .then(|| Warp::stack(samples.iter().map(warp)));
        Ok(stacked.transpose()?)
    }

    /// Returns what crops, flips and rotates on `device`, unless the host does that.
    pub(crate) fn resampler(
        &self,
        device: Device,
        kind: Kind,
    ) -> Result<Option<Resampler>, DataError> {
        let resampler = self
            .warps_on_device
            .then(|| Resampler::new(self.size(), device, kind));
        Ok(resampler.transpose()?)
    }

    /// Applies the augmentations that follow normalisation: random erasing, then mixup or CutMix. A mixed
    /// batch has soft labels.
    pub(crate) fn finish(&mut self, samples: &[u32], batch: Batch) -> Result<Batch, DataError> {
        let size = self.size();
        for (at, &sample) in (0..).zip(samples) {
            if let Some(part) = self.augmentation.erased(sample, size) {
                let _ = part.of(&batch.images.f_narrow(0, at, 1)?)?.f_zero_()?;
            }
        }
        let mix = self.augmentation.mix(self.step, size);
        self.step += 1;
        Ok(match mix {
            None => batch,
            Some(mix) => Batch::new(
                mix.images(&batch.images)?,
                mix.labels(&batch.labels, self.classes.into(), size)?,
            ),
        })
    }
}
