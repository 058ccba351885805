//! Copies the decoded images to a GPU, as far as they fit.

use models::ImageSize;
use tch::Device;
use worker_control::TrainError;
use worker_data::{Cache, Resident, fits_in_memory};

use crate::trainer::failure::{device, loading};

/// The job of copying all images, which must have been decoded. It may run on any thread.
pub(crate) struct Upload {
    pub(crate) gpu: u32,
    pub(crate) device: Device,
    pub(crate) cache: Cache,
    /// The size of the cached copy from which the GPU can make training batches, unless they need the host.
    pub(crate) training_size: Option<ImageSize>,
    /// The memory that the labels of an epoch will take.
    pub(crate) label_bytes: u64,
}

impl Upload {
    /// Returns the size and the bytes of each copy. Training reads more images than validation, so its copy comes first.
    fn copies(&self) -> impl Iterator<Item = (ImageSize, u64)> {
        let (cache, preprocessing) = (&self.cache, self.cache.transform().preprocessing);
        let for_crops = self.training_size.filter(|size| *size != cache.size());
        let bytes = move |size| (size, (cache.images() * preprocessing.bytes_at(size)) as u64);
        for_crops.into_iter().chain([cache.size()]).map(bytes)
    }

    /// Uploads only if the images would fit four times, so that they take no memory that a concurrent warm-up needs.
    pub(crate) fn run_if_small(&self) -> Option<Vec<Resident>> {
        let needed = self.label_bytes + self.copies().map(|(_, bytes)| bytes).sum::<u64>();
        let is_small = fits_in_memory(4 * needed, cuda::free_memory(self.gpu).ok()?);
        is_small.then(|| self.run().ok()).flatten()
    }

    pub(crate) fn run(&self) -> Result<Vec<Resident>, TrainError> {
        let (cache, mut taken) = (&self.cache, self.label_bytes);
        let free = cuda::free_memory(self.gpu).map_err(device)?;
        let mut copies = Vec::new();
        for (size, needed) in self.copies() {
            let (needed_mib, free_mib) = (needed >> 20, free >> 20);
            if fits_in_memory(taken + needed, free) {
                copies.push(Resident::new(cache, size, self.device).map_err(loading)?);
                taken += needed;
                tracing::info!(%size, needed_mib, free_mib, "the decoded images are cached in GPU memory");
            } else {
                tracing::info!(
                    %size,
                    needed_mib,
                    free_mib,
                    "the decoded images stay in host memory: they need more than half of the free \
                     GPU memory"
                );
            }
        }
        Ok(copies)
    }
}
