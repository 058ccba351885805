//! Batches of images, loaded from host memory or gathered on the device.

use std::ops::Range;

use tch::Tensor;

use super::{DataError, Loader, ResidentBatches};

/// A batch of images and labels on the requested device.
#[derive(Debug)]
pub struct Batch {
    /// The normalised images, `[B, channels, H, W]` in channels-last format. B may be 0.
    pub images: Tensor,
    /// A batch of [`Labels`](crate::Labels). Mixup and CutMix turn class indices into float32 `[B, classes]`.
    pub labels: Tensor,
    /// The seed of each sample's dropout masks, int64 `[B]`. The trainer adds them for an exported model.
    pub keys: Option<Tensor>,
}

impl Batch {
    pub(crate) fn new(images: Tensor, labels: Tensor) -> Self {
        Self {
            images,
            labels,
            keys: None,
        }
    }

    /// Returns a view of a range of the batch's samples, such as a micro-batch.
    pub fn part(&self, images: &Range<i64>) -> Self {
        let part = |tensor: &Tensor| tensor.narrow(0, images.start, images.end - images.start);
        Self {
            images: part(&self.images),
            labels: part(&self.labels),
            keys: self.keys.as_ref().map(part),
        }
    }

    /// Returns a shallow clone that shares the tensors' memory.
    pub fn share(&self) -> Self {
        Self {
            images: self.images.shallow_clone(),
            labels: self.labels.shallow_clone(),
            keys: self.keys.as_ref().map(Tensor::shallow_clone),
        }
    }
}

/// An iterator over the batches of an epoch.
#[derive(Debug)]
pub enum Batches {
    /// Batches prefetched from host memory by a background thread.
    Loaded(Loader),
    /// Batches gathered on demand from images in device memory.
    Resident(Box<ResidentBatches>),
}

impl Iterator for Batches {
    type Item = Result<Batch, DataError>;

    fn next(&mut self) -> Option<Self::Item> {
        match self {
            Self::Loaded(loader) => loader.next(),
            Self::Resident(gather) => gather.next(),
        }
    }
}
