//! The settings and inputs with which the training thread starts.

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use dataset::machine_cache::MachineCache;
use dataset::manifest::annotations::Distillation;
use dataset::manifest::{Manifest, Source};
use protocol::{Objective, Precision};
pub use settings::training::{BatchNorm, Training};
use tch::{Device, Tensor};
use tokio::sync::watch;
pub use worker_data::Transform;

use crate::policy::Policy;

/// The settings that all workers of a run share.
#[derive(Debug, Clone)]
pub struct Settings {
    pub objective: Objective,
    /// The preprocessing that turns an image file into a network input.
    pub transform: Transform,
    pub pretrained: Option<String>,
    /// The paths of the pretrained weights that the coordinator can send.
    pub offered_weights: Vec<String>,
    pub device: DeviceChoice,
    /// The seed for weight initialization and augmentation.
    pub seed: u64,
    pub training: Training,
    pub micro_batch: MicroBatch,
    /// The number of steps between checks that all ranks have identical state. With 0, only an epoch's last
    /// step is checked.
    pub verify_every: u32,
    /// The time after which a collective fails.
    pub collective_timeout: Duration,
    /// The local batch size when all workers are training.
    pub slice: u32,
    /// The number of workers that share this machine's memory, including this one.
    pub neighbours: u32,
    /// The precision of the run; `None` if it depends on the hardware.
    pub precision: Option<Precision>,
    /// For a resumed run, the fingerprint of the data set that it started with; otherwise empty.
    pub known_files: String,
    /// Whether the run has yet to choose its model, so that the one in `training` is only a placeholder.
    pub selects_model: bool,
}

impl Settings {
    pub(super) fn policy(&self, device: Device) -> Policy {
        Policy::of(device, &self.training, self.transform.size())
    }

    /// Returns the keys of the random draws for `samples` in `epoch`, or `None` for a built-in model without
    /// stochastic depth, which draws nothing.
    pub(super) fn sample_keys(
        &self,
        epoch: u32,
        samples: &[u32],
        device: Device,
    ) -> Option<Tensor> {
        let draws = self.training.model.graph().is_some() || self.training.drop_path > 0.0;
        draws.then(|| crate::model::sample_keys(self.seed, epoch, samples, device))
    }
}

/// The micro-batch size: how many samples a rank processes in one forward and backward pass.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MicroBatch {
    /// The whole local batch, or as many samples as fit in memory.
    Auto,
    /// At most this many samples.
    Samples(u32),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum DeviceChoice {
    /// The first visible GPU, or the CPU if there is none
    Auto,
    /// The CPU
    Cpu,
    /// The first visible GPU
    Cuda,
}

#[derive(Debug)]
pub enum Images {
    /// The demo data set, which is generated in `folder` if it is missing.
    Demo {
        folder: PathBuf,
        /// The maximum number of images per class; `None` for all.
        limit_per_class: Option<usize>,
    },
    /// A data directory or an image list that this worker reads itself, on this machine or in a bucket.
    Own {
        source: Source,
        /// The limit of the cache for data in a bucket, in MiB.
        download_limit: Option<u64>,
    },
    /// The coordinator's manifest, whose files are downloaded to this machine.
    Coordinator(Manifest),
}

/// The address at which peers reach this worker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AdvertisedAddress {
    pub ip: IpAddr,
    /// The host that peers connect to; `None` for the address from which this worker connected to the
    /// coordinator.
    pub host: Option<String>,
    /// Whether the worker runs on the coordinator's machine.
    pub is_beside_coordinator: bool,
}

/// The part of the machine's caches that a run uses. The candidates of a study use the caches at the same time.
#[derive(Debug)]
pub struct CacheRegion {
    /// The id of the run or of its study, which tells its records from those of earlier runs.
    pub owner: String,
    /// The sizes in bytes of the copies of each image that precede this run's in the image cache.
    pub earlier_copies: Vec<u64>,
    /// The index of the run's region of the feature cache.
    pub features: u32,
}

/// The settings, image source and address with which the training thread starts.
#[derive(Debug)]
pub struct Setup {
    pub settings: Settings,
    pub images: Images,
    pub cache: Arc<MachineCache>,
    pub cache_region: CacheRegion,
    /// The folder of the feature cache on disk.
    pub feature_folder: PathBuf,
    /// The soft targets, if the run is a student.
    pub distillation: Option<Distillation>,
    pub address: AdvertisedAddress,
    /// The pre-shared key of the rendezvous stores. A resumed coordinator has a new one.
    pub store_key: watch::Receiver<String>,
}
