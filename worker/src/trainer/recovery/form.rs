//! Enters a generation: joins its process group and receives the initial training state.

use protocol::{Activity, Assignment, Origin};
use tch::{Kind, Tensor};
use worker_control::TrainError;

use crate::trainer::all_reduce::group::RankHandle;
use crate::trainer::context::Context;
use crate::trainer::failure::internal;
use crate::trainer::replica::Replica;
use crate::trainer::step::micro_batch::MicroBatches;

/// Adopts the generation, position, thread count, duplicates and fine-tuned samples of `assignment`.
pub(crate) fn enter(context: &mut Context<'_>, assignment: &Assignment) {
    context.activity.enter(Activity::Forming);
    context
        .activity
        .at(assignment.generation, assignment.position);
    context.compute.use_threads(assignment.threads);
    context.data.duplicates.clone_from(&assignment.duplicates);
    context.data.fine_tuned.clone_from(&assignment.fine_tuned);
}

/// Returns a replica into which weights are to be loaded.
pub(crate) fn empty(context: &Context<'_>) -> Replica {
    let classes = context.data.manifest.classes.len();
    Replica::with_seed(context.settings, classes, context.compute.device, None)
}

/// Returns a newly initialized replica, reusing the one from the warm-up if there is one.
pub(crate) fn create(
    context: &Context<'_>,
    warmed_up: Option<Replica>,
    pretrained: bool,
) -> Result<Replica, TrainError> {
    let Context { settings, data, .. } = context;
    let (classes, supervision) = (&data.manifest.classes, &data.supervision);
    let new = || Replica::new(settings, classes.len(), context.compute.device);
    let mut replica = warmed_up.unwrap_or_else(new);
    replica.out_of_fold = crate::trainer::head::out_of_fold::empty_table(context);
    supervision.initialize_head(replica.model.head(), &settings.training);
    let pretrained = pretrained && !settings.selects_model;
    if let (true, Some(path)) = (pretrained, &settings.pretrained) {
        let weights = context.pretrained(path)?;
        // The rows that a file has are in the user's units, and replace only some of the head's.
        supervision.unstandardize_head(replica.model.head());
        replica.load_pretrained(weights, settings, classes)?;
        supervision.standardize_head(replica.model.head());
    }
    replica.restart_ema()?;
    Ok(replica)
}

/// Gives all ranks of `group` the same state, and limits the micro-batches to the memory that is then free. `retains`
/// says whether `replica` is from an earlier generation.
pub(crate) fn broadcast(
    context: &Context<'_>,
    assignment: &Assignment,
    group: Option<c10d::ProcessGroup>,
    replica: &mut Replica,
    retains: bool,
    micro_batches: &mut MicroBatches,
) -> Result<RankHandle, TrainError> {
    let settings = context.settings;
    replica.compute_in(assignment.precision);
    match &group {
        Some(group) => replica.broadcast_state(group, assignment, retains)?,
        None if assignment.world_size == 1 => {}
        None => return Err(internal("there is no process group")),
    }
    // Ranks that have already trained still hold their memory, so a newcomer has the free memory to
    // itself.
    let is_newcomer = assignment.origin == Origin::Retained && !retains;
    let sharing = if is_newcomer { 1 } else { settings.neighbours };
    if !context.policy.has_own_memory {
        // The last epoch trains the most stages.
        let frozen = settings.training.stages_without_gradients(u32::MAX);
        // No rank computes now, or the first would leave less memory for the others.
        micro_batches.limit_to_free_memory(settings, frozen, assignment.precision, sharing);
    }
    let mut rank = RankHandle::new(context, assignment, group);
    if context.policy.is_asynchronous {
        rank.begin_first_step(settings.collective_timeout)?;
    }
    if context.policy.kernels.fuse_on_gpu() {
        replica.optimizer.fuses = all_have_kernels(context, &rank)?;
    }
    Ok(rank)
}

/// Returns whether the fused GPU kernels for float32 have passed their check on every rank.
fn all_have_kernels(context: &Context<'_>, rank: &RankHandle) -> Result<bool, TrainError> {
    let lacks = context.policy.kernels.of_gpu(Kind::Float).is_none();
    let mut lacking = Tensor::from_slice(&[f32::from(lacks)]).to_device(context.compute.device);
    rank.all_reduce()(&mut lacking)?;
    Ok(lacking.double_value(&[0]) == 0.0)
}
