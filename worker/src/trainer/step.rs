//! One training step: forward and backward pass, all-reduce, and optimizer update.

use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use protocol::{Activity, EpochPlan, Phases};
use tch::{Device, Tensor};
use worker_control::{Done, State as _, Stepped, TrainError};
use worker_data::Batch;

use super::epoch::{EpochRun, PendingStep};
use super::failure::{device, internal, loading, panicked};
use super::micro_batch::MicroBatches;
use super::reduction::Reduction;
use super::replica::Replica;
use super::step_graph::{StepGraph, StepKind};
use super::{Worker, frozen};
use crate::model::Statistics;
use crate::objective::Loss;

impl Worker<'_> {
    pub(super) fn step(
        &mut self,
        plan: &Arc<EpochPlan>,
        index: usize,
    ) -> Result<Done<Replica>, TrainError> {
        self.begin_epoch(plan)?;
        self.fit_head(plan, index)?;
        set_class_weights(&mut self.loss, plan, index, self.compute.device)?;
        let results = match self.is_probe_epoch(plan) {
            true => vec![self.probe_step(plan, index)?],
            false => self.train(plan, index)?,
        };
        if index + 1 == plan.local_counts.len() {
            // A rank enters the validation phase even if it has no validation chunk.
            self.activity.enter(Activity::Validation);
        }
        Ok(Done::Stepped(results))
    }

    /// Trains on the next batch. Returns the results of the steps that have finished, which on a GPU may
    /// exclude this one.
    fn train(&mut self, plan: &EpochPlan, index: usize) -> Result<Vec<Stepped>, TrainError> {
        let started = Instant::now();
        self.activity.enter(Activity::DataWait);
        let (Some(epoch), Some(rank), Some(replica)) =
            (&mut self.epoch, &mut self.rank, self.control.state_mut())
        else {
            return Err(internal("a step without a group or a state"));
        };
        self.activity.at(plan.generation, replica.position());
        let mut batch = epoch.next_batch()?;
        batch.keys = epoch.keys.get(index).map(Tensor::shallow_clone);
        let data_wait = started.elapsed().as_secs_f64();
        let (local, global) = (plan.local_counts[index], plan.global_counts[index]);
        let (size, gpu) = (batch.images.size()[3], self.compute.gpu());
        let batch_norm = self.settings.training.batch_norm;
        let unchanged = (epoch.unchanged.as_ref().map(|steps| &steps[index]))
            .filter(|_| !frozen::computes_whole_batches(&self.feature_cache, replica));
        let kind = StepKind {
            is_cached: unchanged.is_some(),
            ..StepKind::new(local, global, size, replica.frozen_stages(), batch_norm)
        };
        let usual = (local, global) == (plan.local_counts[0], plan.global_counts[0]);
        self.compute.set_cudnn_benchmark(usual);
        let lrs = Vec::from_iter(plan.lrs.values());
        if rank.set_rates(&mut replica.optimizer, &lrs, plan.lr_factors[index])? {
            self.graph.forget();
        }
        let computing = Instant::now();
        replica.begin_step(kind.saves_statistics(rank.is_alone()));
        let (ranks, group) = (rank.ranks(local > 0), rank.group().cloned());
        let reduction = rank.reduction(replica, global)?;
        let repeats = gpu.filter(|_| usual && reduction.is_repeatable());
        self.activity.enter(Activity::Forward);
        if let Some(samples) = unchanged {
            batch.images =
                frozen::outputs(&mut self.feature_cache, replica, samples, &batch.images)?;
        }
        let batch = self.graph.begin(kind, repeats, batch)?;
        let (activity, criterion) = (self.activity, &self.loss);
        let compute = |replica: &Replica, range: &Range<i64>| {
            activity.enter(Activity::Forward);
            let statistics = kind.statistics(range.start, ranks.as_ref());
            let loss = loss(criterion, replica, batch.part(range), kind, statistics)?;
            activity.enter(Activity::Backward);
            Ok(loss)
        };
        let (graph, micro_batches) = (&mut self.graph, &mut self.micro_batches);
        let part = gradients(graph, micro_batches, reduction, replica, kind, compute)?;
        self.activity.enter(Activity::Backward);
        let mean_loss = reduction.reduce(&part)?;
        if kind.is_ghost {
            replica.update_ghost_statistics(group.as_ref(), kind.share_of_groups())?;
        }
        let backward_done = computing.elapsed().as_secs_f64();
        // On a GPU the wait may be that of an earlier and longer step.
        let waited = (reduction.waited()? + rank.waited_for_statistics()).min(backward_done);
        let optimizing = Instant::now();
        rank.broadcast_grad_norm(&mut replica.optimizer)?;
        self.activity.enter(Activity::Optimizer);
        self.graph.update(|| update(replica, rank.is_alone()))?;
        update_ema(replica, plan)?;
        replica.end_step(kind.updates_statistics);
        self.activity.at(plan.generation, replica.position());
        let begun = PendingStep {
            mean_loss,
            kind,
            micro_batch: self.micro_batches.largest(local),
            seconds: started.elapsed().as_secs_f64(),
            phases: Phases {
                data_wait,
                forward_backward: backward_done - waited,
                allreduce_wait: waited,
                optimizer: optimizing.elapsed().as_secs_f64(),
                validation: 0.0,
            },
        };
        // With other ranks, the next step can fail, so this step's result must not be left pending.
        epoch.push(begun, replica, gpu.is_none() || !rank.is_alone())
    }

    /// Waits for the results of the pending training steps, or else of the pending validation chunks.
    pub(super) fn settle(&mut self) -> Result<Done<Replica>, TrainError> {
        let started = Instant::now();
        let (Some(epoch), Some(replica)) = (&mut self.epoch, self.control.state_mut()) else {
            return Err(internal("results without an epoch or a state"));
        };
        let results = epoch.results(replica)?;
        if !results.is_empty() {
            return Ok(Done::Stepped(results));
        }
        let sums = epoch.sums(&self.data.supervision)?;
        let seconds = started.elapsed().as_secs_f64();
        Ok(Done::Validated { sums, seconds })
    }
}

/// Accumulates gradients over micro-batches. If memory runs out, it permanently halves their size and
/// retries.
pub(super) fn gradients(
    graph: &mut StepGraph,
    micro_batches: &mut MicroBatches,
    reduction: &mut Reduction,
    replica: &mut Replica,
    kind: StepKind,
    mut loss: impl FnMut(&Replica, &Range<i64>) -> Result<Tensor, TrainError>,
) -> Result<Rc<Tensor>, TrainError> {
    // The memory estimate is for the epochs after unfreezing. Earlier steps take less.
    if !replica.unfreezes_later() && micro_batches.fit(kind.local) {
        let samples = micro_batches.largest(kind.local);
        tracing::warn!(
            samples,
            "little free memory: from now on, micro-batches are smaller"
        );
    }
    loop {
        let parts = micro_batches.of(kind.local);
        // tch raises out-of-memory errors as panics.
        let attempt = catch_unwind(AssertUnwindSafe(|| {
            graph.gradients(|| reduction.gradients(replica, &parts, |range| loss(replica, range)))
        }));
        let error = match attempt.unwrap_or_else(|panic| Err(panicked(panic.as_ref()))) {
            Err(TrainError::OutOfMemory(error)) if micro_batches.halve(kind.local) => error,
            done => return done,
        };
        let samples = micro_batches.largest(kind.local);
        tracing::warn!(samples, %error, "out of memory: from now on, micro-batches are smaller");
        if reduction.has_begun() {
            let message = format!("out of memory, continuing with micro-batches of {samples}");
            return Err(TrainError::Collective(message));
        }
        replica.undo_step();
        replica.begin_step(kind.saves_statistics(reduction.is_alone()));
    }
}

/// Updates the parameters. A single rank computes the gradient norm here, inside the CUDA graph, because after an
/// eager step its `.grad` is no longer the tensor that a replay writes.
fn update(replica: &mut Replica, is_alone: bool) -> Result<(), TrainError> {
    if is_alone {
        replica.optimizer.compute_grad_norm().map_err(internal)?;
    }
    replica.optimizer.update().map_err(internal)
}

/// Updates the EMA after an optimizer step. This stays outside the CUDA graph, because the decay changes
/// between steps.
fn update_ema(replica: &Replica, plan: &EpochPlan) -> Result<(), TrainError> {
    let steps = plan.completed + plan.local_counts.len() as u32;
    let before = (plan.epoch - 1) * steps + replica.position().completed;
    let ema = replica.ema.as_ref();
    let updated = ema.map_or(Ok(()), |ema| ema.update(before));
    updated.map_err(internal)
}

/// Sets the loss's class weights for step `index`, if the plan has any.
fn set_class_weights(
    loss: &mut Loss,
    plan: &EpochPlan,
    index: usize,
    device: Device,
) -> Result<(), TrainError> {
    let Some(sum) = plan.batch_weights.get(index) else {
        return Ok(());
    };
    let samples = plan.global_counts[index];
    let weighed = loss.set_class_weights(&plan.class_weights, samples, *sum, device);
    weighed.map_err(internal)
}

/// Returns a micro-batch's part of the global batch's mean loss, float32 `[]`.
pub(super) fn loss(
    criterion: &Loss,
    replica: &Replica,
    mut batch: Batch,
    kind: StepKind,
    statistics: Statistics<'_>,
) -> Result<Tensor, TrainError> {
    if !kind.is_cached {
        batch.images = replica.forward_frozen(&batch.images)?;
    }
    let logits = replica.logits(&batch.images, statistics, batch.keys.as_ref())?;
    let loss = criterion.part(&logits, &batch.labels, kind.share());
    Ok(replica.optimizer.scaler.scale(loss))
}

impl EpochRun {
    /// Queues `step` as pending and returns the results of the earlier steps, while a GPU computes this one.
    /// With `waits`, it also waits for this step's result.
    fn push(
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

    pub(super) fn next_batch(&mut self) -> Result<Batch, TrainError> {
        let ended = || internal("the batch loader ended before the epoch");
        self.training.next().ok_or_else(ended)?.map_err(loading)
    }

    /// Waits for the pending steps and returns their results.
    fn results(&mut self, replica: &mut Replica) -> Result<Vec<Stepped>, TrainError> {
        let result = |step: PendingStep| {
            let waiting = Instant::now();
            let mean_loss = step.mean_loss.wait().map_err(device)?.double_value(&[0]);
            let waited = waiting.elapsed().as_secs_f64();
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
}
