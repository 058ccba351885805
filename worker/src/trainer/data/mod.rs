//! This worker's copy of the data set: its files, their targets, and the decoded images in host or GPU memory. The
//! [`feature_cache`] keeps what the [`frozen`] stages compute from them.

pub(super) mod feature_cache;
pub(super) mod frozen;
pub(super) mod images;
pub(super) mod prepare;
mod reading;
pub(super) mod upload;

use std::sync::Arc;
use std::time::{Duration, Instant};

use dataset::manifest::Source;
use protocol::EpochPlan;
use protocol::groups::{Blocks, Pair};
use tch::{Kind, Tensor};
use worker_control::TrainError;
use worker_data::{
    Augmented, Batch, Batches, Cache, Labels, Loader, Manifest, Resident, Transform, demo,
};

use self::images::ImageLink;
use super::failure::{data_failure, environment, internal, loading};
use super::link::Link;
use super::replica::Replica;
use super::setup::{Images, Setup};
use crate::objective::{Subset, Supervision};
use crate::probe::folds::{
    in_whole_groups, leave_one_group_out, scored_in_trial, stratified_folds, trial_folds,
};
use crate::probe::logistic::Samples;
use crate::probe::multilayer::HeldOut;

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
        let manifest = Arc::new(scan(setup)?);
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

    /// Returns for each sample the group that a fold must take as a whole.
    fn groups(&self) -> Vec<u32> {
        Blocks::of(&self.manifest.files, &self.duplicates).numbers
    }

    /// Returns for each of `samples` whether it is new to the backbone.
    pub(super) fn unseen(&self, samples: &[u32]) -> Vec<bool> {
        let is_unseen = |sample| self.fine_tuned.binary_search(sample).is_err();
        samples.iter().map(is_unseen).collect()
    }

    /// Returns those of the linear probe's `samples` that are new to the backbone, and whose group lies in one fold.
    pub(super) fn held_out_with_their_groups(&self, mut samples: Vec<u32>) -> Vec<u32> {
        samples.retain(|sample| self.fine_tuned.binary_search(sample).is_err());
        let (all, groups) = (&self.supervision, self.groups());
        let folds = stratified_folds(all.objective, &all.strata, &groups);
        in_whole_groups(samples, &groups, &folds)
    }

    /// Returns how a multilayer head cross-validates `samples`: it holds out one group at a time. A group that the linear
    /// probe's folds divide is divided in the same way.
    pub(super) fn multilayer_folds(&self, samples: &[u32]) -> Vec<HeldOut> {
        let (all, groups) = (&self.supervision, self.groups());
        let folds = stratified_folds(all.objective, &all.strata, &groups);
        let folds = select(&leave_one_group_out(&groups, &folds), samples);
        let held_out = |(fold, is_scored)| HeldOut { fold, is_scored };
        folds
            .into_iter()
            .zip(self.unseen(samples))
            .map(held_out)
            .collect()
    }

    /// Returns the linear probe's inputs for those of this rank's `samples` that could be decoded.
    pub(super) fn probe_samples(
        &self,
        plan: &EpochPlan,
        samples: &[u32],
        features: Tensor,
    ) -> Result<Samples, TrainError> {
        let (all, weights) = (&self.supervision, &plan.class_weights);
        let objective = all.objective;
        let (samples, features) = self.without_skipped(samples, features);
        let folds = stratified_folds(objective, &all.strata, &self.groups());
        let folds = select(&folds, &samples);
        let labels = all.labels.batch(&samples, |_| false).map_err(internal)?;
        let mut inputs = Samples::new(objective, features, &labels, &folds, weights);
        if let Some(soft_targets) = &all.soft_targets {
            let targets = soft_targets.batch(&samples, |_| false).map_err(internal)?;
            inputs = inputs
                .with_soft_targets(&targets)
                .with_weighted_probabilities(weights);
        }
        Ok(inputs.with_unseen(&self.unseen(&samples)))
    }

    /// Returns the linear probe's inputs for the `samples` of a trial. Their folds are drawn among them alone, because
    /// those of the whole data set would be unbalanced in a small sample.
    pub(super) fn subset_samples(
        &self,
        subset: &Subset,
        samples: &[u32],
        features: Tensor,
    ) -> Result<Samples, TrainError> {
        let (objective, weights) = (self.supervision.objective, &subset.weights);
        let strata = select(&subset.strata, samples);
        let groups = select(&self.groups(), samples);
        let folds = trial_folds(objective, &strata, &groups);
        let scored = scored_in_trial(self.unseen(samples), &groups, &folds);
        let labels = subset.labels.batch(samples, |_| false).map_err(internal)?;
        let inputs = Samples::new(objective, features, &labels, &folds, weights);
        Ok(inputs.with_unseen(&scored))
    }
}

/// Returns the `labels` of `samples` as float32 `[n, outputs]`, with a class as a one-hot row.
pub(super) fn multilayer_targets(
    labels: &Labels,
    samples: &[u32],
    outputs: i64,
) -> Result<Tensor, TrainError> {
    let targets = labels.batch(samples, |_| false).map_err(internal)?;
    Ok(match labels {
        Labels::Classes(_) => targets.one_hot(outputs).to_kind(Kind::Float),
        Labels::Targets(..) | Labels::Soft(..) => targets,
    })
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

fn select<T: Copy>(all: &[T], samples: &[u32]) -> Vec<T> {
    samples.iter().map(|sample| all[*sample as usize]).collect()
}

/// Lists the data if it is in a bucket. The coordinator has reached the store, so an outage is worth waiting for.
fn mount(source: &Source, download_limit: Option<u64>) -> Result<(), TrainError> {
    let paths = Vec::from_iter(source.paths().chain(source.collections()));
    let give_up = Instant::now() + bucket::data::PATIENCE;
    loop {
        let Err(error) = bucket::data::mount(&paths, &source.cache_dir, download_limit) else {
            return Ok(());
        };
        if error.kind != bucket::Kind::Unavailable || Instant::now() >= give_up {
            let advice = "a worker without access to the bucket needs --data coordinator";
            return Err(data_failure(format!("{error}; {advice}")));
        }
        tracing::warn!("{error}; the listing is retried");
        std::thread::sleep(Duration::from_secs(5));
    }
}

fn scan(setup: &Setup) -> Result<Manifest, TrainError> {
    let scanned = match &setup.images {
        Images::Coordinator(listed) => return Ok(listed.clone()),
        Images::Demo {
            folder,
            limit_per_class,
        } => {
            let folder = demo::ensure(folder).map_err(data_failure)?;
            Manifest::scan(&folder, *limit_per_class)
        }
        Images::Own {
            source,
            download_limit,
        } => {
            mount(source, *download_limit)?;
            source.read_known(&setup.settings.known_files)
        }
    };
    scanned.map_err(data_failure)
}
