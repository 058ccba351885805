//! Fills the cache of decoded images before training.

use std::os::fd::AsRawFd;
use std::path::PathBuf;

use protocol::{Activity, Prepared};
use worker_control::{Prepare, TrainError};
use worker_data::{Cache, available_memory, bytes_needed, fits_in_memory};

use super::Worker;
use super::failure::{collective, data_failure, environment};
use super::feature_cache::FeatureCache;
use super::link::Outgoing;
use super::resident::ImageLocation;

/// The number of decoded images between two progress reports.
const PROGRESS_EVERY: usize = 32;

impl Worker<'_> {
    /// Decodes the assigned images and warms up the model. Returns the undecodable files and the checksums of
    /// all files.
    pub(super) fn prepare(&mut self, order: &Prepare) -> Result<Prepared, TrainError> {
        self.activity.enter(Activity::Preparing);
        self.compute.use_threads(order.threads);
        let images = self.manifest.files.len();
        let transform = self.settings.transform;
        let needed = bytes_needed(images, transform.sides());
        // If the images do not fit in memory, back them by a temporary file, which the kernel can page out.
        let too_large = order.cache_file.is_none()
            && available_memory().is_some_and(|available| !fits_in_memory(needed, available));
        if too_large {
            tracing::warn!(
                "the decoded images take {} MiB, more than half of the free memory: they \
                 are kept in a file in {}, which is slower if it does not fit into memory either",
                needed >> 20,
                std::env::temp_dir().display()
            );
        }
        let own = too_large
            .then(tempfile::tempfile)
            .transpose()
            .map_err(environment)?;
        let own_path = own
            .as_ref()
            .map(|file| PathBuf::from(format!("/proc/self/fd/{}", file.as_raw_fd())));
        let file = order.cache_file.as_deref().or(own_path.as_deref());
        let cache =
            Cache::open(file, images, transform).map_err(|error| match &order.cache_file {
                // The shared cache file disappears with its coordinator, and the next coordinator creates a
                // new one.
                Some(shared) if !shared.exists() => {
                    collective("the coordinator that shares its image cache has exited")
                }
                _ => data_failure(error),
            })?;
        let total = order.samples.len();
        let progress = |done: usize| {
            self.activity.renew();
            if done.is_multiple_of(PROGRESS_EVERY) || done == total {
                self.link.send(Outgoing::Preparing(done as u32));
            }
        };
        let filled = self.decode(&cache, &order.samples, progress)?;
        self.cache = Some(cache);
        self.image_location = ImageLocation::Undecided;
        // If the images spilled to the temporary directory, it may have no room for a feature cache.
        if self.settings.training.frozen_stages(1) > 0
            && (!too_large || self.compute.gpu().is_some())
        {
            let shared = order.cache_file.as_deref().map(|path| (path, needed));
            self.feature_cache = FeatureCache::open(self.compute.gpu(), shared);
        }
        self.activity.renew();
        self.warm_up(order.has_peers);
        let bad = filled.bad.into_iter().map(|bad| (bad.index, bad.reason));
        Ok(Prepared {
            bad: bad.collect(),
            checksums: filled.checksums,
            step: self.warm_up.step(),
        })
    }
}
