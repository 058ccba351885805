//! One epoch on this rank: its data loaders, its pending results and its trace span.

use std::sync::Arc;
use std::time::{Instant, SystemTime};

use common::trace::{Span, Spans};
use cuda::HostCopy;
use protocol::{EpochPlan, EpochReport, Phases};
use tch::Tensor;
use worker_control::{Done, Stepped, TrainError};
use worker_data::{Augmentation, Batches};

use super::graph::StepKind;
use crate::trainer::all_reduce::group::RankHandle;
use crate::trainer::context::Context;
use crate::trainer::data::feature_cache::FeatureCache;
use crate::trainer::failure::device;
use crate::trainer::replica::Replica;
use crate::trainer::validation::evaluate::Validation;
use crate::trainer::validation::precise_batch_norm::PreciseBatchNorm;

/// A training step that was launched and may still be running on the device.
pub(crate) struct PendingStep {
    pub(crate) mean_loss: HostCopy,
    pub(crate) kind: StepKind,
    pub(crate) micro_batch: u32,
    pub(crate) seconds: f64,
    pub(crate) phases: Phases,
}

/// The state of the epoch that is being trained and validated.
pub(crate) struct EpochRun {
    plan: Arc<EpochPlan>,
    /// Whether this is the epoch of a linear probe.
    pub(crate) is_probe: bool,
    pub(crate) training: Batches,
    /// The samples of each step, for looking up the feature cache. `None` if the images are augmented.
    pub(crate) unchanged: Option<Vec<Vec<u32>>>,
    /// For an exported model, the sample keys of each step.
    pub(crate) keys: Vec<Tensor>,
    /// In a linear probe's epoch, the features that the probe was fitted to, by step.
    pub(crate) features: Vec<Tensor>,
    /// In a multilayer head's epoch, its outputs by step. Its features would take too much memory.
    pub(crate) outputs: Vec<Tensor>,
    pub(crate) precise_batch_norm: Option<PreciseBatchNorm>,
    pub(crate) validation: Validation,
    begun: Vec<PendingStep>,
    started: SystemTime,
}

impl EpochRun {
    /// Starts the loader of the epoch, and selects the cached features of its frozen stages.
    pub(crate) fn begin(
        context: &mut Context<'_>,
        plan: &Arc<EpochPlan>,
        rank: &RankHandle,
        replica: &Replica,
        cache: &mut FeatureCache,
    ) -> Result<Self, TrainError> {
        let augmentation = Augmentation::new(
            &context.settings.training,
            context.settings.seed,
            plan.epoch,
        )
        .without_flips(plan.omitted_flips);
        context.omitted_flips = plan.omitted_flips;
        if context.data.copies.is_none() {
            // By now, all workers that share the cache have decoded their parts. After an error, the images stay on the host.
            context.data.copies = Some(Vec::new());
            if let Some(upload) = context.upload() {
                context.data.copies = Some(upload.run()?);
            }
        }
        let (settings, data, compute) = (context.settings, &context.data, &context.compute);
        // Each of several GPUs has its own cache and gets other images in every epoch, so nearly every step would miss.
        let would_hit = rank.is_alone() || !context.policy.has_own_memory;
        if would_hit && replica.frozen_stages() > 0 {
            cache.select(replica.cache_key()?);
        } else {
            cache.close();
        }
        cache.stored = context.stored_features(replica);
        let is_probe = plan.epoch == 1 && settings.training.head.is_probe();
        let is_changed = augmentation.is_some() && !is_probe;
        let steps = batches(plan, false);
        // A probe has been fitted before its steps, which only report its loss, and must get unchanged images.
        let training = if is_probe {
            context.batches(replica, steps.clone())?
        } else {
            let all = &data.supervision;
            let labels = all.soft_targets.as_ref().unwrap_or(&all.labels);
            let lists = batches(plan, augmentation.mixes());
            data.batches(
                context.augmented(augmentation, plan.completed),
                labels,
                lists,
                replica,
            )?
        };
        // The keys of all steps are copied to the device at once, because each copy waits for a GPU.
        let keys = settings.sample_keys(plan.epoch, &steps.concat(), compute.device);
        let sizes = Vec::from_iter(steps.iter().map(|samples| samples.len() as i64));
        Ok(Self {
            plan: Arc::clone(plan),
            is_probe,
            training,
            unchanged: (!is_changed).then_some(steps),
            keys: keys.map_or_else(Vec::new, |keys| keys.split_with_sizes(sizes, 0)),
            features: Vec::new(),
            outputs: Vec::new(),
            precise_batch_norm: None,
            validation: Validation::default(),
            begun: Vec::new(),
            started: SystemTime::now(),
        })
    }

    pub(crate) fn runs(&self, plan: &Arc<EpochPlan>) -> bool {
        Arc::ptr_eq(&self.plan, plan)
    }

    /// Queues `step` as pending and returns the results of the earlier steps, while a GPU computes this one.
    /// With `waits`, it also waits for this step's result.
    pub(crate) fn push(
        &mut self,
        step: PendingStep,
        replica: &mut Replica,
        waits: bool,
    ) -> Result<Vec<Stepped>, TrainError> {
        let mut results = self.results(replica)?;
        self.begun.push(step);
        if waits {
            results.extend(self.results(replica)?);
        }
        Ok(results)
    }

    /// Waits for the pending steps and returns their results.
    fn results(&mut self, replica: &mut Replica) -> Result<Vec<Stepped>, TrainError> {
        let result = |step: PendingStep| {
            let waiting = Instant::now();
            let mean_loss = step.mean_loss.wait().map_err(device)?.double_value(&[0]);
            let waited = waiting.elapsed().as_secs_f64();
            let mean_loss = replica.tolerate_overflow(mean_loss);
            replica.add_loss(mean_loss, step.kind.global);
            Ok(Stepped {
                loss_sum: mean_loss * f64::from(step.kind.local),
                micro_batch: step.micro_batch,
                seconds: step.seconds + waited,
                phases: Phases {
                    forward_backward: step.phases.forward_backward + waited,
                    ..step.phases
                },
            })
        };
        self.begun.drain(..).map(result).collect()
    }

    /// Waits for the results of the pending training steps, or else of the pending validation chunks.
    pub(crate) fn settle(
        &mut self,
        context: &Context<'_>,
        replica: &mut Replica,
    ) -> Result<Done<Replica>, TrainError> {
        let started = Instant::now();
        let results = self.results(replica)?;
        if !results.is_empty() {
            return Ok(Done::Stepped(results));
        }
        let sums = self.validation.sums(&context.data.supervision)?;
        let seconds = started.elapsed().as_secs_f64();
        Ok(Done::Validated { sums, seconds })
    }

    /// Sends the epoch's trace span as a child of the coordinator's span.
    pub(crate) fn send_span(&self, spans: &Spans, rank: u32, result: Result<&EpochReport, &str>) {
        let (epoch, generation) = (self.plan.epoch, self.plan.generation);
        let trace = spans.trace();
        let parent = trace.epoch(epoch, generation);
        let id = trace.rank(epoch, generation, rank);
        let span = Span::new("rank", id, Some(parent), self.started)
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
pub(crate) fn batches(plan: &EpochPlan, mixes: bool) -> Vec<Vec<u32>> {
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
