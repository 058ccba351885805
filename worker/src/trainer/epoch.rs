//! An epoch of this rank: its batches, the results that are still to come, and its span in the
//! trace.

use std::sync::Arc;
use std::time::SystemTime;

use c10d::HostCopy;
use common::trace::Span;
use protocol::{EpochPlan, EpochReport, Phases};
use tch::{Kind, Tensor};
use worker_control::TrainError;

use super::Worker;
use super::calibration::Reading;
use super::failure::internal;
use super::replica::Replica;
use super::resident::Residence;
use super::step_graph::StepKind;
use worker_data::{Augmentation, Augmented, Batches, Cache, Images, Loader};

/// A step that the device may still work on.
pub(super) struct BegunStep {
    pub(super) mean_loss: HostCopy,
    pub(super) kind: StepKind,
    pub(super) micro_batch: u32,
    pub(super) seconds: f64,
    pub(super) phases: Phases,
}

/// A chunk's place in the validation set, and its samples.
pub(super) type Begun = (u32, u32);

/// Chunks that the device may still work on.
pub(super) struct BegunChunks {
    pub(super) outputs: HostCopy,
    /// Of the same images, in the memory of the host.
    pub(super) labels: Tensor,
    pub(super) chunks: Vec<Begun>,
    pub(super) reading: Reading,
}

/// An epoch that is trained and validated.
pub(super) struct EpochRun {
    plan: Arc<EpochPlan>,
    pub(super) training: Batches,
    /// The samples of each step; `None` where their images are changed.
    pub(super) unchanged: Option<Vec<Vec<u32>>>,
    /// In the epoch of a linear probe, the features that it was fitted to, by step.
    pub(super) features: Vec<Tensor>,
    pub(super) validation: Option<Batches>,
    pub(super) begun: Vec<BegunStep>,
    pub(super) chunks: Vec<BegunChunks>,
    started: SystemTime,
}

impl Worker<'_> {
    /// Begins the epoch with the first task that needs it.
    pub(super) fn begin_epoch(&mut self, plan: &Arc<EpochPlan>) -> Result<(), TrainError> {
        let runs = |run: &EpochRun| Arc::ptr_eq(&run.plan, plan);
        if !self.epoch.as_ref().is_some_and(runs) {
            self.choose_residence()?;
            match self
                .control
                .state()
                .filter(|replica| replica.frozen_stages() > 0)
            {
                Some(replica) => self.feature_cache.select(replica.cache_key()?),
                None => self.feature_cache.close(),
            }
            let is_changed = self.augmentation(plan).is_some() && !self.is_probe_epoch(plan);
            let run = EpochRun {
                training: match is_changed {
                    true => self.augmented(plan)?,
                    false => self.batches(batches(plan, false))?,
                },
                unchanged: (!is_changed).then(|| batches(plan, false)),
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

    fn augmentation(&self, plan: &EpochPlan) -> Augmentation {
        let settings = &self.settings.training;
        Augmentation {
            kind: settings.augment,
            smaller: settings.image_size_schedule.smaller(plan.epoch),
            erasing: settings.random_erasing,
            mixup: settings.mixup,
            cutmix: settings.cutmix,
            seed: self.settings.seed,
            epoch: plan.epoch,
        }
    }

    /// The images and labels that train, changed as the settings say: by the CPU, wherever the images
    /// of the validation are.
    fn augmented(&self, plan: &EpochPlan) -> Result<Batches, TrainError> {
        let augmentation = self.augmentation(plan);
        let batches = batches(plan, augmentation.mixes());
        let (cache, kind) = self.images()?;
        let classes = self.manifest.classes.len() as u32;
        let (completed, threads) = (plan.completed, self.compute.threads);
        let augmented = Augmented::new(cache.share(), augmentation, completed, classes, threads);
        self.load(
            Images::Augmented(augmented.map_err(internal)?),
            batches,
            kind,
        )
    }

    /// The images and labels of these lists of samples, in this order.
    pub(super) fn batches(&self, batches: Vec<Vec<u32>>) -> Result<Batches, TrainError> {
        let (cache, kind) = self.images()?;
        match &self.residence {
            Residence::Gpu(resident) => {
                let batches = resident.batches(batches, kind).map(Batches::Resident);
                batches.map_err(internal)
            }
            Residence::Undecided | Residence::Cpu => {
                self.load(Images::Cached(cache.share()), batches, kind)
            }
        }
    }

    /// The decoded images, and the numbers that the network takes.
    fn images(&self) -> Result<(&Cache, Kind), TrainError> {
        let replica = self.best.as_ref().or(self.control.state());
        let kind = replica.map(Replica::image_kind);
        let images = self.cache.as_ref().zip(kind);
        images.ok_or_else(|| internal("an epoch without images or without a state"))
    }

    fn load(
        &self,
        images: Images,
        batches: Vec<Vec<u32>>,
        kind: Kind,
    ) -> Result<Batches, TrainError> {
        let labels = Arc::clone(&self.labels);
        let loader = Loader::new(images, labels, batches, self.compute.device, kind);
        loader.map(Batches::Loaded).map_err(internal)
    }

    /// Ends the epoch that runs, if one does, and its span within the coordinator's span.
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

/// The samples of each step; where the rank has none, the first image of the set is borrowed. Those of
/// steps that mix images begin with the neighbour of the first.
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
