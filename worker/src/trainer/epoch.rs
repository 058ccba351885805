//! One epoch on this rank: its data loaders, its pending results and its trace span.

use std::sync::Arc;
use std::time::SystemTime;

use c10d::HostCopy;
use common::trace::Span;
use protocol::{EpochPlan, EpochReport, Phases};
use tch::{Kind, Tensor};
use worker_control::TrainError;
use worker_data::{Augmentation, Augmented, Batches, Images};

use super::Worker;
use super::calibration::OutputLayout;
use super::failure::internal;
use super::replica::Replica;
use super::step_graph::StepKind;

/// A training step that was launched and may still be running on the device.
pub(super) struct PendingStep {
    pub(super) mean_loss: HostCopy,
    pub(super) kind: StepKind,
    pub(super) micro_batch: u32,
    pub(super) seconds: f64,
    pub(super) phases: Phases,
}

/// The index of a chunk in the validation set, and its number of samples.
pub(super) type ChunkHeader = (u32, u32);

/// Validation chunks that were launched and may still be running on the device.
pub(super) struct PendingChunks {
    pub(super) outputs: HostCopy,
    /// The classes or strata of the chunks' images, in host memory.
    pub(super) labels: Tensor,
    pub(super) chunks: Vec<ChunkHeader>,
    pub(super) layout: OutputLayout,
}

/// The state of the epoch that is being trained and validated.
pub(super) struct EpochRun {
    plan: Arc<EpochPlan>,
    pub(super) training: Batches,
    /// The samples of each step, for looking up the feature cache. `None` if the images are augmented.
    pub(super) unchanged: Option<Vec<Vec<u32>>>,
    /// For an exported model, the sample keys of each step.
    pub(super) keys: Vec<Tensor>,
    /// In a linear probe's epoch, the features that the probe was fitted to, by step.
    pub(super) features: Vec<Tensor>,
    pub(super) validation: Option<Batches>,
    pub(super) begun: Vec<PendingStep>,
    pub(super) chunks: Vec<PendingChunks>,
    started: SystemTime,
}

impl Worker<'_> {
    /// Starts the epoch of `plan`, unless an earlier task has already started it.
    pub(super) fn begin_epoch(&mut self, plan: &Arc<EpochPlan>) -> Result<(), TrainError> {
        let runs = |run: &EpochRun| Arc::ptr_eq(&run.plan, plan);
        if !self.epoch.as_ref().is_some_and(runs) {
            self.data.choose_location(&self.compute)?;
            self.select_feature_cache()?;
            let is_changed = self.augmentation(plan).is_some() && !self.is_probe_epoch(plan);
            let run = EpochRun {
                training: match is_changed {
                    true => self.augmented(plan)?,
                    false => self.batches(batches(plan, false))?,
                },
                unchanged: (!is_changed).then(|| batches(plan, false)),
                keys: self.keys_of_steps(plan),
                features: Vec::new(),
                validation: None,
                begun: Vec::new(),
                chunks: Vec::new(),
                started: SystemTime::now(),
                plan: Arc::clone(plan),
            };
            self.epoch = Some(run);
        }
        Ok(())
    }

    /// Selects the cached features of the frozen stages, or closes the cache if it would save no work. That
    /// is so on several GPUs: each has its own cache and gets other images in every epoch, so nearly every
    /// step would miss.
    fn select_feature_cache(&mut self) -> Result<(), TrainError> {
        let has_peers = self.rank.as_ref().is_some_and(|rank| !rank.is_alone());
        let saves_work = !has_peers || self.compute.gpu().is_none();
        match self.control.state() {
            Some(replica) if saves_work && replica.frozen_stages() > 0 => {
                self.feature_cache.select(replica.cache_key()?);
            }
            _ => self.feature_cache.close(),
        }
        Ok(())
    }

    /// Copies the sample keys of all steps to the device at once, because each copy waits for a GPU.
    fn keys_of_steps(&self, plan: &EpochPlan) -> Vec<Tensor> {
        let steps = batches(plan, false);
        let sizes = Vec::from_iter(steps.iter().map(|samples| samples.len() as i64));
        let keys = self
            .settings
            .sample_keys(plan.epoch, &steps.concat(), self.compute.device);
        keys.map_or_else(Vec::new, |keys| keys.split_with_sizes(sizes, 0))
    }

    fn augmentation(&self, plan: &EpochPlan) -> Augmentation {
        Augmentation::new(&self.settings.training, self.settings.seed, plan.epoch)
    }

    /// Returns a loader of augmented training batches. Augmentation runs on the CPU, even if the validation
    /// images are on the GPU.
    fn augmented(&self, plan: &EpochPlan) -> Result<Batches, TrainError> {
        let augmentation = self.augmentation(plan);
        let batches = batches(plan, augmentation.mixes());
        let classes = self.data.manifest.classes.len() as u32;
        let cache = self.data.cache.share(self.compute.threads);
        let augmented =
            Images::Augmented(Augmented::new(cache, augmentation, plan.completed, classes));
        self.data
            .load(augmented, batches, self.compute.device, self.image_kind()?)
    }

    /// Returns a loader that yields the images and labels of each list of samples, in order and without
    /// augmentation.
    pub(super) fn batches(&self, batches: Vec<Vec<u32>>) -> Result<Batches, TrainError> {
        self.data
            .batches(batches, &self.compute, self.image_kind()?)
    }

    /// Returns the dtype of the network's input.
    fn image_kind(&self) -> Result<Kind, TrainError> {
        let replica = self.best.as_ref().or(self.control.state());
        replica
            .map(Replica::image_kind)
            .ok_or_else(|| internal("an epoch without a state"))
    }

    /// Ends the current epoch, if any, and sends its trace span as a child of the coordinator's span.
    pub(super) fn end_epoch(&mut self, result: Result<&EpochReport, &str>) {
        let (Some(run), Some(spans)) = (self.epoch.take(), self.spans) else {
            return;
        };
        let rank = self.rank.as_ref().map_or(0, |rank| rank.rank);
        let (epoch, generation) = (run.plan.epoch, run.plan.generation);
        let trace = spans.trace();
        let parent = trace.epoch(epoch, generation);
        let id = trace.rank(epoch, generation, rank);
        let span = Span::new("rank", id, Some(parent), run.started)
            .count("rank", rank)
            .count("epoch", epoch)
            .count("generation", generation);
        spans.send(match result {
            Ok(report) => span
                .count("samples", report.samples)
                .with("data_wait_seconds", report.phases.data_wait)
                .with("forward_backward_seconds", report.phases.forward_backward)
                .with("allreduce_wait_seconds", report.phases.allreduce_wait)
                .with("optimizer_seconds", report.phases.optimizer)
                .with("validation_seconds", report.phases.validation),
            Err(reason) => span.failed(reason),
        });
    }
}

/// Returns this rank's samples for each step. A step without samples gets image 0 as a placeholder. With
/// `mixes` (Mixup or CutMix), each list starts with the mixing partner of its first sample.
pub(super) fn batches(plan: &EpochPlan, mixes: bool) -> Vec<Vec<u32>> {
    let mut samples = plan.samples.as_slice();
    let batch = |(&count, &neighbour): (&u32, &u32)| {
        let (batch, rest) = samples.split_at((count as usize).min(samples.len()));
        samples = rest;
        let batch: &[u32] = if batch.is_empty() { &[0] } else { batch };
        let neighbour = mixes.then_some(neighbour).into_iter();
        neighbour.chain(batch.iter().copied()).collect()
    };
    let counts = plan.local_counts.iter();
    counts.zip(&plan.neighbours).map(batch).collect()
}
