//! Keeps the decoded images in GPU memory if they fit.

use worker_control::TrainError;
use worker_data::{Resident, bytes_needed, fits_in_memory};

use super::Worker;
use super::failure::{device, loading};

/// The memory from which batches of decoded images are read.
#[derive(Debug, Default)]
pub(super) enum ImageLocation {
    /// Not yet decided. The choice is made before the first epoch on these images.
    #[default]
    Undecided,
    /// The cache of decoded images in host memory.
    Cpu,
    Gpu(Resident),
}

impl Worker<'_> {
    /// Copies the decoded images to the GPU if they fit. It runs before the first epoch, when all workers
    /// that share the cache have decoded their parts.
    pub(super) fn choose_image_location(&mut self) -> Result<(), TrainError> {
        let ImageLocation::Undecided = self.image_location else {
            return Ok(());
        };
        self.image_location = ImageLocation::Cpu;
        let Some(gpu) = self.compute.gpu() else {
            return Ok(());
        };
        let needed = bytes_needed(self.cache.images(), [self.settings.transform.size])
            + self.supervision.labels.bytes();
        let free = c10d::cuda::free_memory(gpu).map_err(device)?;
        let (needed_mib, free_mib) = (needed >> 20, free >> 20);
        if !fits_in_memory(needed, free) {
            tracing::info!(
                needed_mib,
                free_mib,
                "the decoded images stay in host memory: they need more than half of the free \
                 GPU memory"
            );
            return Ok(());
        }
        let cache = self.cache.share(self.compute.threads);
        let resident = Resident::new(&cache, &self.supervision.labels, self.compute.device)
            .map_err(loading)?;
        tracing::info!(
            needed_mib,
            free_mib,
            "the decoded images are cached in GPU memory"
        );
        self.image_location = ImageLocation::Gpu(resident);
        Ok(())
    }
}
