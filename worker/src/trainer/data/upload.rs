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
    pub(crate) fn run(&self) -> Result<Vec<Resident>, TrainError> {
        let (cache, mut taken) = (&self.cache, self.label_bytes);
        let free = cuda::free_memory(self.gpu).map_err(device)?;
        // Training reads more images than validation, so its copy comes first.
        let for_crops = self.training_size.filter(|size| *size != cache.size());
        let mut copies = Vec::new();
        for size in for_crops.into_iter().chain([cache.size()]) {
            let needed = (cache.images() * cache.transform().preprocessing.bytes_at(size)) as u64;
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
