//! The image cache in device memory. Batches are gathered, normalised and augmented on the device, so each image is
//! transferred only once.

use models::ImageSize;
use tch::{Device, Kind, Tensor};

use super::cache::{batch_shape, in_range};
use super::finisher::{Finisher, RawBatch};
use super::{Augmented, Batch, Cache, DataError, Labels};

/// The number of images that are copied to the device at once.
const IMAGES_PER_COPY: usize = 128;

/// One of a [`Cache`]'s copies of all images, as bytes in device memory.
#[derive(Debug)]
pub struct Resident {
    /// The images, as [`Cache::batch`] returns them.
    pixels: Tensor,
    size: ImageSize,
}

impl Resident {
    /// Copies all cached images to `device`. `size` selects the copy: the model's input size, or the larger one for crops.
    pub fn new(cache: &Cache, size: ImageSize, device: Device) -> Result<Self, DataError> {
        let shape = batch_shape(cache.images(), &cache.transform().preprocessing, size);
        let pixels = Tensor::f_empty(shape, (Kind::Uint8, device))?;
        let all = Vec::from_iter(0..cache.images() as u32);
        let chunks = Vec::from_iter(all.chunks(IMAGES_PER_COPY).map(Vec::from));
        let copy = |samples: &[u32], images: Vec<Vec<u8>>| {
            let mut rows = pixels.f_narrow(0, samples[0].into(), samples.len() as i64)?;
            rows.f_copy_(&cache.stack(&images, size, device)?)?;
            Ok(true)
        };
        cache.load(&chunks, size != cache.size(), |_, image| image, copy)?;
        Ok(Self { pixels, size })
    }

    /// Returns whether the batches of `images` can be made from this copy, without the host.
    pub fn serves(&self, images: &Augmented) -> bool {
        images.source_on_device() == Some(self.size)
    }

    /// Returns the batches that a [`Loader`](super::Loader) would, of `images` that this copy [serves](Self::serves).
    /// All that the host contributes to them is copied to the device now.
    pub fn batches(
        &self,
        images: Augmented,
        labels: &Labels,
        batches: Vec<Vec<u32>>,
        kind: Kind,
    ) -> Result<ResidentBatches, DataError> {
        let (device, samples) = (self.pixels.device(), batches.concat());
        in_range(&samples, images.cache().images())?;
        let order = Vec::from_iter(samples.iter().copied().map(i64::from));
        let upload = |tensor: Tensor| tensor.f_to_device(device);
        Ok(ResidentBatches {
            pixels: self.pixels.shallow_clone(),
            order: upload(Tensor::f_from_slice(&order)?)?,
            labels: upload(labels.batch(&samples, |_| false)?)?,
            warps: images.warps(&samples)?.map(upload).transpose()?,
            finisher: Finisher::new(images, device, kind)?,
            batches: batches.into_iter(),
            next: 0,
        })
    }
}

/// An iterator over batches that are gathered on the device.
#[derive(Debug)]
pub struct ResidentBatches {
    pixels: Tensor,
    /// The concatenated image indices of all batches, as int64 on the device. `labels` and `warps` have the same rows.
    order: Tensor,
    labels: Tensor,
    warps: Option<Tensor>,
    finisher: Finisher,
    batches: std::vec::IntoIter<Vec<u32>>,
    /// The first row of the next batch.
    next: i64,
}

impl ResidentBatches {
    fn gather(&mut self, samples: Vec<u32>) -> Result<Batch, DataError> {
        let (first, count) = (self.next, samples.len() as i64);
        self.next += count;
        let rows = |all: &Tensor| all.f_narrow(0, first, count);
        self.finisher.apply(RawBatch {
            samples,
            pixels: self.pixels.shallow_clone(),
            rows: Some(rows(&self.order)?),
            labels: rows(&self.labels)?,
            warps: self.warps.as_ref().map(rows).transpose()?,
        })
    }
}

impl Iterator for ResidentBatches {
    type Item = Result<Batch, DataError>;

    fn next(&mut self) -> Option<Self::Item> {
        let samples = self.batches.next()?;
        Some(self.gather(samples))
    }
}

#[cfg(test)]
mod tests {
    use settings::augment::Augment;

    use super::*;
    use crate::cache::tests::noise;
    use crate::{Augmentation, Loader, Transform};

    const CROPS: Augmentation = Augmentation {
        kind: Augment::Standard,
        crop_scale: 0.5,
        affine_degrees: 15.0,
        hflip: 0.5,
        erasing: 0.5,
        ..Augmentation::NONE
    };

    fn cache() -> Cache {
        let larger = Some(9.into());
        noise(
            5,
            0,
            Transform {
                larger,
                ..Transform::squash(8)
            },
        )
    }

    #[test]
    fn gives_the_batches_of_the_loader() {
        let (cache, labels) = (cache(), Labels::Classes([3, 1, 4, 1, 5].into()));
        let batches = vec![vec![4, 0], vec![], vec![1, 1, 2], vec![3]];
        for (augmentation, side, kind) in [
            (Augmentation::NONE, 8, Kind::Float),
            (Augmentation::NONE, 8, Kind::BFloat16),
            (CROPS, 9, Kind::Float),
            (CROPS, 9, Kind::BFloat16),
        ] {
            let images = Augmented::new(cache.share(1), augmentation, 0, 6).on_device();
            let resident = Resident::new(&cache, side.into(), Device::Cpu).unwrap();
            assert!(resident.serves(&images));
            let gathered = resident.batches(images.clone(), &labels, batches.clone(), kind);
            let loader = Loader::new(images, labels.clone(), batches.clone(), Device::Cpu, kind);
            let loaded: Vec<_> = loader.unwrap().map(|batch| batch.unwrap()).collect();
            let gathered: Vec<_> = gathered.unwrap().map(|batch| batch.unwrap()).collect();
            assert_eq!(gathered.len(), loaded.len());
            for (gathered, loaded) in gathered.iter().zip(&loaded) {
                assert_eq!(gathered.images, loaded.images);
                assert_eq!(
                    (gathered.images.kind(), gathered.images.stride()),
                    (kind, vec![192, 1, 24, 3])
                );
                assert_eq!(gathered.labels, loaded.labels);
            }
        }
    }

    #[test]
    fn a_copy_serves_neither_another_size_nor_augmentation_on_the_host() {
        let cache = cache();
        let larger = Resident::new(&cache, 9.into(), Device::Cpu).unwrap();
        let images = |kind| Augmented::new(cache.share(1), Augmentation { kind, ..CROPS }, 0, 6);
        assert!(larger.serves(&images(Augment::Standard).on_device()));
        assert!(!larger.serves(&images(Augment::Standard)));
        assert!(!larger.serves(&images(Augment::Flip).on_device()));
        assert!(!larger.serves(&images(Augment::Randaugment).on_device()));
        let smaller = Augmentation {
            smaller: Some(4.into()),
            ..CROPS
        };
        assert!(!larger.serves(&Augmented::new(cache, smaller, 0, 6).on_device()));
    }

    #[test]
    fn an_index_without_image_is_refused_before_the_first_batch() {
        let cache = noise(2, 0, Transform::squash(4));
        let resident = Resident::new(&cache, 4.into(), Device::Cpu).unwrap();
        let (images, labels) = (Augmented::plain(cache), Labels::Classes([0, 1].into()));
        let refused = resident.batches(images, &labels, vec![vec![0], vec![2]], Kind::Float);
        let error = refused.unwrap_err().to_string();
        assert_eq!(error, "image index 2 is out of range: there are 2 images");
    }
}
