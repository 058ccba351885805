//! One training step: forward and backward pass, all-reduce, and optimizer update. It draws its batch from the
//! [`epoch`], splits it into [micro-batches](micro_batch), and on a GPU replays a CUDA [`graph`].

pub(super) mod epoch;
pub(super) mod graph;
pub(super) mod micro_batch;

use std::ops::Range;
use std::rc::Rc;
use std::time::Instant;

use cuda::HostCopy;
use protocol::{Activity, EpochPlan, Phases};
use settings::training::Head;
use tch::{Device, Tensor};
use worker_control::{State as _, Stepped, TrainError};
use worker_data::Batch;

use self::epoch::{EpochRun, PendingStep};
use self::graph::{StepGraph, StepKind};
use self::micro_batch::MicroBatches;
use super::all_reduce::group::RankHandle;
use super::all_reduce::reduction::Reduction;
use super::context::Context;
use super::data::feature_cache::FeatureCache;
use super::data::frozen;
use super::data::next_batch;
use super::failure::{catching, internal};
use super::head::HeadFit;
use super::replica::Replica;
use super::setup::Settings;
use crate::model::{Statistics, no_grad};
use crate::objective::Loss;

/// What carries over from one training step to the next, apart from the replica.
pub(super) struct Stepper {
    pub(super) graph: StepGraph,
    pub(super) micro_batches: MicroBatches,
    pub(super) loss: Loss,
}

/// Step `index` of `plan` on this rank.
pub(super) struct Step<'a> {
    pub(super) context: &'a Context<'a>,
    pub(super) plan: &'a EpochPlan,
    pub(super) index: usize,
    pub(super) epoch: &'a mut EpochRun,
    pub(super) rank: &'a mut RankHandle,
    pub(super) replica: &'a mut Replica,
    pub(super) cache: &'a mut FeatureCache,
}

impl Step<'_> {
    pub(super) fn run(mut self, stepper: &mut Stepper) -> Result<Vec<Stepped>, TrainError> {
        let (context, plan, index) = (self.context, self.plan, self.index);
        let head = context.settings.training.head;
        let is_first = (plan.epoch, plan.completed, index) == (1, 0, 0);
        if is_first && matches!(head, Head::Fitted | Head::Soft) {
            self.head_fit().fit_empty_rows(head)?;
        }
        set_class_weights(&mut stepper.loss, plan, index, context.compute.device)?;
        if is_first && head == Head::Multilayer {
            self.epoch.outputs = no_grad(|| self.head_fit().fit_multilayer())?;
        } else if is_first && self.epoch.is_probe {
            self.epoch.features = no_grad(|| self.head_fit().fit_probe())?;
        }
        let results = match self.epoch.is_probe {
            true => vec![self.score_probe(&stepper.loss)?],
            false => self.train(stepper)?,
        };
        if index + 1 == plan.local_counts.len() {
            // A rank enters the validation phase even if it has no validation chunk.
            context.activity.enter(Activity::Validation);
        }
        Ok(results)
    }

    fn head_fit(&mut self) -> HeadFit<'_> {
        HeadFit {
            context: self.context,
            plan: self.plan,
            rank: self.rank,
            replica: self.replica,
            cache: self.cache,
        }
    }

    /// Computes the training loss of the linear probe on the next batch, and changes no weight.
    fn score_probe(self, criterion: &Loss) -> Result<Stepped, TrainError> {
        let (context, plan, index, replica) = (self.context, self.plan, self.index, self.replica);
        let started = Instant::now();
        context.activity.enter(Activity::Forward);
        let batch = next_batch(&mut self.epoch.training)?;
        let classify = |features: &Tensor| no_grad(|| replica.model.classify(features));
        let known = (self.epoch.outputs.get(index).map(Tensor::shallow_clone))
            .or_else(|| self.epoch.features.get(index).map(classify));
        let logits = match (known, &self.epoch.unchanged) {
            (Some(logits), _) => logits,
            (None, Some(steps)) => classify(&frozen::features(
                self.cache,
                replica,
                &steps[index],
                &batch.images,
            )?),
            (None, None) => return Err(internal("a linear probe of augmented images")),
        };
        let (local, global) = (plan.local_counts[index], plan.global_counts[index]);
        // A rank without samples has a placeholder image, which must not count.
        let share = f64::from(local.min(1)) / f64::from(global);
        let mut loss = criterion.part(&logits, &batch.labels, share).view([1]);
        context.activity.enter(Activity::Backward);
        self.rank.all_reduce()(&mut loss)?;
        let mean_loss = loss.double_value(&[0]);
        replica.end_step(false);
        replica.add_loss(mean_loss, global);
        context.activity.at(plan.generation, replica.position());
        let seconds = started.elapsed().as_secs_f64();
        Ok(Stepped {
            loss_sum: mean_loss * f64::from(local),
            micro_batch: local.max(1),
            seconds,
            phases: Phases {
                forward_backward: seconds,
                ..Phases::default()
            },
        })
    }

    /// Trains on the next batch. Returns the results of the steps that have finished, which on a GPU may
    /// exclude this one.
    fn train(self, stepper: &mut Stepper) -> Result<Vec<Stepped>, TrainError> {
        let (context, plan, index) = (self.context, self.plan, self.index);
        let (epoch, rank, replica) = (self.epoch, self.rank, self.replica);
        let started = Instant::now();
        context.activity.enter(Activity::DataWait);
        context.activity.at(plan.generation, replica.position());
        let mut batch = next_batch(&mut epoch.training)?;
        batch.keys = epoch.keys.get(index).map(Tensor::shallow_clone);
        let data_wait = started.elapsed().as_secs_f64();
        let (local, global) = (plan.local_counts[index], plan.global_counts[index]);
        let (width, gpu) = (batch.images.size()[3], context.compute.gpu());
        let batch_norm = context.settings.training.batch_norm;
        let unchanged = (epoch.unchanged.as_ref().map(|steps| &steps[index]))
            .filter(|_| !frozen::computes_whole_batches(self.cache, replica));
        let kind = StepKind {
            is_cached: unchanged.is_some(),
            ..StepKind::new(local, global, width, replica.frozen_stages(), batch_norm)
        };
        let usual = (local, global) == (plan.local_counts[0], plan.global_counts[0]);
        replica.expect_shapes(usual);
        let lrs = Vec::from_iter(plan.lrs.values());
        if rank.set_rates(&mut replica.optimizer, &lrs, plan.lr_factors[index])? {
            stepper.graph.forget();
        }
        let computing = Instant::now();
        replica.begin_step(kind.saves_statistics(rank.is_alone()));
        let ranks = rank.ranks(local > 0);
        let reduction = rank.reduction(replica, global)?;
        let repeats = gpu.filter(|_| usual && reduction.is_repeatable());
        context.activity.enter(Activity::Forward);
        if let Some(samples) = unchanged {
            batch.images = frozen::outputs(self.cache, replica, samples, &batch.images)?;
        }
        let batch = stepper.graph.begin(kind, repeats, batch)?;
        let activity = context.activity;
        let compute = |criterion: &Loss, replica: &Replica, range: &Range<i64>| {
            activity.enter(Activity::Forward);
            let statistics = kind.statistics(range.start, ranks.as_ref());
            let loss = loss(criterion, replica, batch.part(range), kind, statistics)?;
            activity.enter(Activity::Backward);
            Ok(loss)
        };
        let part = stepper.gradients(reduction, replica, kind, compute)?;
        context.activity.enter(Activity::Backward);
        let commit = decide_commit(rank, replica, kind, &part)?;
        let backward_done = (commit.reduced_at - computing).as_secs_f64();
        // On a GPU the wait may be that of an earlier and longer step.
        let waited = commit.waited.min(backward_done);
        context.activity.enter(Activity::Optimizer);
        stepper.graph.update(|| update(replica, rank.is_alone()))?;
        update_ema(replica, plan)?;
        replica.end_step(kind.updates_statistics);
        context.activity.at(plan.generation, replica.position());
        let begun = PendingStep {
            mean_loss: commit.mean_loss,
            kind,
            micro_batch: stepper.micro_batches.largest(local),
            seconds: started.elapsed().as_secs_f64(),
            phases: Phases {
                data_wait,
                forward_backward: backward_done - waited,
                allreduce_wait: waited,
                optimizer: commit.reduced_at.elapsed().as_secs_f64(),
                validation: 0.0,
            },
        };
        // With other ranks, the next step can fail, so this step's result must not be left pending.
        epoch.push(
            begun,
            replica,
            !replica.policy.is_asynchronous || !rank.is_alone(),
        )
    }
}

impl Stepper {
    pub(super) fn new(settings: &Settings) -> Self {
        Self {
            graph: StepGraph::default(),
            micro_batches: MicroBatches::new(settings.micro_batch, settings.training.batch_norm),
            loss: Loss::new(settings.objective, &settings.training),
        }
    }

    /// Accumulates gradients over micro-batches. If memory runs out, it permanently halves their size and
    /// retries.
    pub(super) fn gradients(
        &mut self,
        reduction: &mut Reduction,
        replica: &mut Replica,
        kind: StepKind,
        mut loss: impl FnMut(&Loss, &Replica, &Range<i64>) -> Result<Tensor, TrainError>,
    ) -> Result<Rc<Tensor>, TrainError> {
        let (graph, micro_batches) = (&mut self.graph, &mut self.micro_batches);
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
            let mut loss = |range: &Range<i64>| loss(&self.loss, replica, range);
            let attempt = || graph.gradients(|| reduction.gradients(replica, &parts, &mut loss));
            let error = match catching(attempt) {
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
}

/// A step whose collectives have all succeeded, and which may therefore update the parameters.
struct Commit {
    /// The mean loss of the global batch.
    mean_loss: HostCopy,
    /// The time at which the last collective had ended.
    reduced_at: Instant,
    /// The seconds that this rank has waited for the others.
    waited: f64,
}

/// Decides whether a step commits, as `should_commit` does in torchft. It is called once between the backward pass and
/// the update, with this rank's part of the loss.
///
/// It issues every collective that the step still needs: those of the gradients and the loss, of BatchNorm's running
/// statistics, and of the gradient norm. The ranks then [confirm](c10d::ProcessGroup::confirm) all of them at once. If
/// that succeeds, every rank has received the data of all others, and the caller must update the parameters. If it
/// fails, only BatchNorm's running statistics have changed, and [`undo_step`](worker_control::State::undo_step) restores
/// them.
///
/// A failure may let some ranks commit and others not. They then differ by one step, to which every rank has
/// contributed, and the next generation continues from a rank that has committed.
fn decide_commit(
    rank: &mut RankHandle,
    replica: &mut Replica,
    kind: StepKind,
    own_loss: &Tensor,
) -> Result<Commit, TrainError> {
    let mean_loss = rank.reduction(replica, kind.global)?.reduce(own_loss)?;
    if kind.is_ghost {
        replica.update_ghost_statistics(rank.group(), kind.share_of_groups())?;
    } else if kind.is_per_rank {
        replica.average_statistics(rank.group(), kind.share() * f64::from(kind.local))?;
    }
    rank.broadcast_grad_norm(&mut replica.optimizer)?;
    rank.confirm()?;
    let reduced_at = Instant::now();
    let waited = rank.reduction(replica, kind.global)?.waited()? + rank.waited_for_statistics();
    Ok(Commit {
        mean_loss,
        reduced_at,
        waited,
    })
}

/// Updates the parameters. A single rank computes the gradient norm here, inside the CUDA graph, because after an
/// eager step its `.grad` is no longer the tensor that a replay writes.
pub(super) fn update(replica: &mut Replica, is_alone: bool) -> Result<(), TrainError> {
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
    batch: Batch,
    kind: StepKind,
    statistics: Statistics<'_>,
) -> Result<Tensor, TrainError> {
    let logits = logits(replica, batch.share(), kind, statistics)?;
    let loss = criterion.part(&logits, &batch.labels, kind.share());
    Ok(replica.optimizer.scaler.scale(loss))
}

/// Runs the forward pass of a micro-batch.
pub(super) fn logits(
    replica: &Replica,
    mut batch: Batch,
    kind: StepKind,
    statistics: Statistics<'_>,
) -> Result<Tensor, TrainError> {
    if !kind.is_cached {
        batch.images = replica.forward_frozen(&batch.images)?;
    }
    replica.logits(&batch.images, statistics, batch.keys.as_ref())
}
