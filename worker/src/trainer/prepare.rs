//! Opens the caches, and decodes the images that the coordinator wants checked before training.

use std::sync::Arc;

use protocol::{Activity, Prepared};
use worker_control::{Prepare, TrainError};
use worker_data::{Cache, Manifest, Records, bytes_needed};

use super::Worker;
use super::failure::{environment, loading};
use super::feature_cache::FeatureCache;
use super::images::ImageLink;
use super::link::Outgoing;
use super::resident::ImageLocation;
use super::setup::Setup;

/// The number of decoded images between two progress reports.
const PROGRESS_EVERY: usize = 32;

pub(super) fn open_cache(
    setup: &Setup,
    manifest: &Arc<Manifest>,
    link: &ImageLink,
) -> Result<Cache, TrainError> {
    let file = setup.cache.images.try_clone().map_err(environment)?;
    let (manifest, link) = (Arc::clone(manifest), Box::new(link.clone()));
    let transform = setup.settings.transform;
    Cache::open(file, &setup.run_id, manifest, transform, link).map_err(environment)
}

impl Worker<'_> {
    /// Decodes the assigned images and warms up the model. Returns the undecodable files and the checksums of
    /// all files.
    pub(super) fn prepare(&mut self, order: &Prepare) -> Result<Prepared, TrainError> {
        self.activity.enter(Activity::Preparing);
        self.compute.use_threads(order.threads);
        let (activity, link, total) = (self.activity, self.link, order.samples.len());
        let progress = |done: usize| {
            activity.renew();
            if done.is_multiple_of(PROGRESS_EVERY) || done == total {
                link.send(Outgoing::Preparing(done as u32));
            }
        };
        let cache = self.cache.share(self.compute.threads).map_err(loading)?;
        let filled = self.image_link.fill(&cache, &order.samples, progress);
        let filled = filled.map_err(loading)?;
        // Copying the images to a GPU must not start with decoding them.
        self.image_location = match order.streams || cache.capacity() < cache.images() {
            true => ImageLocation::Cpu,
            false => ImageLocation::Undecided,
        };
        if self.settings.training.frozen_stages(1) > 0 {
            let file = self.setup.cache.features.try_clone().map_err(environment)?;
            let owner = format!("{} {:?}", self.setup.run_id, self.settings.transform);
            self.feature_cache = FeatureCache::open(self.compute.gpu(), Records::new(file, &owner));
        }
        self.activity.renew();
        self.warm_up(order.has_peers);
        Ok(Prepared {
            bad: filled.bad,
            checksums: filled.checksums,
            step: self.warm_up.step(),
        })
    }

    /// Returns a warning if the image cache has no room for all images.
    pub(super) fn cache_warning(&self) -> Option<String> {
        let (fit, images) = (self.cache.capacity(), self.cache.images());
        let mebibytes = bytes_needed(images, self.settings.transform.sides()).div_ceil(1 << 20);
        (fit < images).then(|| {
            format!(
                "the image cache holds {fit} of {images} images, and the others are decoded in each \
                 epoch; all would take {mebibytes} MiB (--cache-size)"
            )
        })
    }
}
