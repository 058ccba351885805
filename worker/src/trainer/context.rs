//! What all jobs of the training thread read: the settings, the device, the data set and the channels to the agent.

use std::cell::RefCell;
use std::collections::HashMap;
use std::sync::Arc;

use protocol::{Activity, Precision, RetainedState};
use worker_control::TrainError;
use worker_data::{Augmentation, Augmented, Batches};

use super::activity::ActivityTracker;
use super::best::profile::InputProfile;
use super::data::Data;
use super::data::upload::Upload;
use super::failure::{collective, weights_failure};
use super::link::{Download, Link, Outgoing, Scanned, SharedInbox};
use super::machine::device::{self, Compute};
use super::machine::threads::side_by_side;
use super::machine::{locality, processors};
use super::replica::Replica;
use super::setup::{Settings, Setup};
use crate::features::{Access, StoredFeatures};
use crate::model::weights::Pretrained;
use crate::policy::Policy;

pub(super) struct Context<'a> {
    pub(super) setup: &'a Setup,
    pub(super) settings: &'a Settings,
    pub(super) inbox: &'a SharedInbox,
    pub(super) link: &'a Link,
    pub(super) activity: &'a ActivityTracker,
    pub(super) compute: Compute,
    pub(super) policy: Policy,
    pub(super) data: Data,
    /// The flips that the last plan left out, which the picture of the inputs leaves out too.
    pub(super) omitted_flips: [bool; 2],
    pub(super) profile: InputProfile,
    /// The files of pretrained weights that were downloaded for the trials of a search, by path.
    downloads: RefCell<HashMap<String, Vec<u8>>>,
}

impl<'a> Context<'a> {
    /// Selects the device, which loads the libraries of a GPU, and meanwhile opens the data set.
    pub(super) fn open(
        setup: &'a Setup,
        inbox: &'a SharedInbox,
        link: &'a Link,
        activity: &'a ActivityTracker,
    ) -> Result<Self, TrainError> {
        let (data, compute) = side_by_side(
            "scan",
            || Data::open(setup, link),
            || device::choose(setup.settings.device),
        )?;
        let mut compute = compute?;
        let cpuinfo = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
        compute.prefer_fused_kernels(&setup.settings, &cpuinfo);
        let policy = setup.settings.policy(compute.device);
        tracing::debug!(?policy);
        cuda::allow_tf32(setup.settings.precision != Some(Precision::Fp32));
        compute.compile_kernels(&setup.settings, policy);
        // An earlier training thread of this process may have left its memory reserved.
        compute.empty_cache()?;
        Ok(Self {
            setup,
            settings: &setup.settings,
            inbox,
            link,
            activity,
            compute,
            policy,
            data: data?,
            omitted_flips: [false; 2],
            profile: InputProfile::default(),
            downloads: RefCell::default(),
        })
    }

    /// Records progress in a long computation. Fails like an aborted collective if the coordinator has ended the
    /// generation.
    pub(super) fn proceed(&self) -> Result<(), TrainError> {
        self.activity.enter(Activity::Forward);
        match self.inbox.is_cancelled() {
            true => Err(collective("the computation was cancelled")),
            false => Ok(()),
        }
    }

    pub(super) fn report_scan(&self, retained: RetainedState) {
        self.data.cache.report_again();
        self.activity.enter(Activity::Idle);
        self.link.send(Outgoing::Scanned(Scanned {
            fingerprint: self.data.manifest.fingerprint(),
            manifest: Arc::clone(&self.data.manifest),
            device: self.compute.name(),
            native_bf16: self.compute.native_bf16,
            unreliable_fp16: self.compute.unreliable_fp16,
            gpu_uuid: self.compute.gpu_uuid.clone(),
            processors: processors::of_this_process(),
            locality: locality::of_this_process(&self.setup.address),
            cache: self.setup.cache.id,
            warnings: Vec::from_iter(self.data.cache_warning(self.settings.transform)),
            retained,
        }));
    }

    /// Returns a loader that yields the images and labels of each list of samples for `replica`, in order and without
    /// augmentation.
    pub(super) fn batches(
        &self,
        replica: &Replica,
        lists: Vec<Vec<u32>>,
    ) -> Result<Batches, TrainError> {
        let images = Augmented::plain(self.data.cache.share(self.compute.threads));
        (self.data).batches(images, &self.data.supervision.labels, lists, replica)
    }

    /// Returns the training images of an epoch that continues after `completed` steps. They are augmented where the
    /// policy says.
    pub(super) fn augmented(&self, augmentation: Augmentation, completed: u32) -> Augmented {
        let cache = self.data.cache.share(self.compute.threads);
        let classes = self.data.manifest.classes.len() as u32;
        let images = Augmented::new(cache, augmentation, completed, classes);
        match self.policy.augments_on_device {
            true => images.on_device(),
            false => images,
        }
    }

    /// Returns the job of copying the decoded images to the GPU, if it has memory of its own.
    pub(super) fn upload(&self) -> Option<Upload> {
        let gpu = self.compute.gpu().filter(|_| self.policy.has_own_memory)?;
        // The copies must suit the last epochs of progressive resizing too.
        let augmentation = Augmentation {
            smaller: None,
            ..Augmentation::new(&self.settings.training, self.settings.seed, 1)
        };
        let all = &self.data.supervision;
        Some(Upload {
            gpu,
            device: self.compute.device,
            cache: self.data.cache.share(self.compute.threads),
            training_size: self.augmented(augmentation, 0).source_on_device(),
            label_bytes: all.soft_targets.as_ref().unwrap_or(&all.labels).bytes(),
        })
    }

    /// Opens the feature cache on disk, if `replica` is a linear probe whose features other commands would compute alike.
    pub(super) fn stored_features(&self, replica: &Replica) -> Option<StoredFeatures> {
        let is_usable = replica.frozen_stages() == replica.model.stage_count()
            && replica.precision() == Precision::Fp32;
        is_usable.then_some(())?;
        StoredFeatures::open(&self.setup.feature_folder, &replica.model, Access::Fill)
    }

    /// Downloads the pretrained weights at `path` if the coordinator offers them, because a local file of that name may
    /// have other contents. A worker that the coordinator has started gets no offer, and reads them.
    pub(super) fn pretrained(&self, path: &String) -> Result<Pretrained, TrainError> {
        if !self.settings.offered_weights.contains(path) {
            return Pretrained::read(path).map_err(weights_failure);
        }
        self.download(path)?;
        let mut downloads = self.downloads.borrow_mut();
        let parsed = Pretrained::parse(path, &downloads[path]);
        if !self.settings.selects_model {
            downloads.clear();
        }
        parsed.map_err(weights_failure)
    }

    /// Downloads the weights of all backbones of a search. In a trial, the other ranks would wait for the download in a
    /// collective, and time out. After an error, that trial tries again.
    pub(super) fn download_backbones(&self) {
        for path in &self.settings.offered_weights {
            if let Err(error) = self.download(path) {
                return tracing::warn!(%error, "cannot download {path}");
            }
        }
    }

    fn download(&self, path: &String) -> Result<(), TrainError> {
        if !self.downloads.borrow().contains_key(path) {
            tracing::info!("downloading {path} from the coordinator");
            let bytes = self.link.fetch(Download::Pretrained(path.clone()))?;
            self.downloads.borrow_mut().insert(path.clone(), bytes);
        }
        Ok(())
    }
}
