//! This worker's copy of the data set: its files, their targets, and the decoded images in host or GPU memory. The
//! [`feature_cache`] keeps what the [`frozen`] stages compute from them.

pub(super) mod feature_cache;
pub(super) mod frozen;
pub(super) mod images;
mod listing;
pub(super) mod prepare;
mod probe_inputs;
mod reading;
pub(super) mod upload;

use std::sync::Arc;

use protocol::groups::Pair;
use tch::Tensor;
use worker_control::TrainError;
use worker_data::{
    Augmented, Batch, Batches, Cache, Labels, Loader, Manifest, Resident, Transform,
};

use self::images::ImageLink;
pub(super) use self::probe_inputs::multilayer_targets;
use super::failure::{data_failure, environment, internal, loading};
use super::link::Link;
use super::replica::Replica;
use super::setup::{Images, Setup};
use crate::objective::Supervision;

pub(super) struct Data {
    pub(super) manifest: Arc<Manifest>,
    pub(super) supervision: Supervision,
    pub(super) cache: Cache,
    /// The pairs of duplicates that the coordinator has found.
    pub(super) duplicates: Vec<Pair>,
    /// The samples on which an earlier run fine-tuned the initial backbone, in ascending order.
    pub(super) fine_tuned: Vec<u32>,
    /// The copies of the decoded images in GPU memory. `None` until it is decided which there are.
    pub(super) copies: Option<Vec<Resident>>,
}

impl Data {
    /// Lists the files, and opens the image cache.
    pub(super) fn open(setup: &Setup, link: &Link) -> Result<Self, TrainError> {
        let manifest = Arc::new(listing::scan(setup)?);
        if let Some(flags) = reading::needed_flags(setup, &manifest) {
            return Err(data_failure(format!(
                "these files are not photographs, and the coordinator has not read them; start it with {flags}"
            )));
        }
        let link = image_link(setup, link, &manifest);
        let file = setup.cache.images.try_clone().map_err(environment)?;
        let (transform, region) = (setup.settings.transform, &setup.cache_region);
        Ok(Self {
            supervision: Supervision::new(
                setup.settings.objective,
                &manifest,
                setup.distillation.as_ref(),
                setup.settings.training.class_weights,
            ),
            cache: Cache::open(
                file,
                &region.owner,
                &region.earlier_copies,
                Arc::clone(&manifest),
                transform,
                link,
            ),
            duplicates: Vec::new(),
            fine_tuned: Vec::new(),
            copies: None,
            manifest,
        })
    }

    /// Returns the images as another `transform` decodes them. None is stored, so the run's cache stays as it is.
    pub(super) fn uncached(
        &self,
        setup: &Setup,
        link: &Link,
        transform: Transform,
    ) -> Result<Cache, TrainError> {
        // The length of a cache's file is its size limit.
        let empty = std::fs::File::open("/dev/null").map_err(environment)?;
        let (link, manifest) = (
            image_link(setup, link, &self.manifest),
            Arc::clone(&self.manifest),
        );
        Ok(Cache::open(empty, "", &[], manifest, transform, link))
    }

    /// Returns a warning if the image cache has no room for all images.
    pub(super) fn cache_warning(&self, transform: Transform) -> Option<String> {
        let (fit, images) = (self.cache.capacity(), self.cache.images());
        let mebibytes = (images * transform.bytes()).div_ceil(1 << 20);
        (fit < images).then(|| {
            format!(
                "the image cache holds {fit} of {images} images, and the others are decoded in each \
                 epoch; all would take {mebibytes} MiB (--cache-size)"
            )
        })
    }

    /// Frees the copies in GPU memory. There will be none unless all images are decoded in advance, because the upload must
    /// not start with decoding them.
    pub(super) fn reset_copies(&mut self, streams: bool) {
        let stay_on_host = streams || self.cache.capacity() < self.cache.images();
        self.copies = stay_on_host.then(Vec::new);
    }

    /// Returns a loader of `batches` of these `images` and `labels`, from GPU memory if a copy there serves them.
    pub(super) fn batches(
        &self,
        images: Augmented,
        labels: &Labels,
        batches: Vec<Vec<u32>>,
        replica: &Replica,
    ) -> Result<Batches, TrainError> {
        let kind = replica.image_kind();
        let images = images.with_kernels(replica.policy.kernels.of_gpu(kind));
        if let Some(copy) = self
            .copies
            .iter()
            .flatten()
            .find(|copy| copy.serves(&images))
        {
            let gathered = copy
                .batches(images, labels, batches, kind)
                .map_err(loading)?;
            return Ok(Batches::Resident(Box::new(gathered)));
        }
        let loader = Loader::new(images, labels.clone(), batches, replica.device(), kind);
        loader.map(Batches::Loaded).map_err(internal)
    }

    /// Returns those of `samples` that could be decoded, and their rows of `features`.
    pub(super) fn without_skipped(&self, samples: &[u32], features: Tensor) -> (Vec<u32>, Tensor) {
        let sound = (0..)
            .zip(samples)
            .filter(|(_, sample)| !self.cache.is_bad(**sample));
        let (rows, sound): (Vec<i64>, Vec<u32>) = sound.unzip();
        if sound.len() == samples.len() {
            return (sound, features);
        }
        let rows = Tensor::from_slice(&rows).to_device(features.device());
        (sound, features.index_select(0, &rows))
    }
}

/// Returns the next batch, which must exist.
pub(super) fn next_batch(batches: &mut Batches) -> Result<Batch, TrainError> {
    let ended = || internal("the batch loader ended early");
    batches.next().ok_or_else(ended)?.map_err(loading)
}

fn image_link(setup: &Setup, link: &Link, manifest: &Arc<Manifest>) -> Box<ImageLink> {
    Box::new(ImageLink {
        link: link.clone(),
        downloaded: matches!(setup.images, Images::Coordinator(_)).then(|| Arc::clone(manifest)),
    })
}
