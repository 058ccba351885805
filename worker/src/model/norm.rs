//! BatchNorm, together with the activation, residual addition and max pooling that follow it. On a CPU they run as one
//! fused operation of the `kernels` crate. Otherwise they are separate libtorch operations.

use kernels::fused::Activation::{self, Identity};
use kernels::{BatchNorm, Error, Ranks};
use protocol::Grouping;
use tch::{Kind, Tensor};

use crate::policy::Kernels;

/// BatchNorm's momentum for the running statistics, which is PyTorch's default.
pub const MOMENTUM: f64 = 0.1;

/// The mean and variance that BatchNorm normalizes with.
#[derive(Clone, Copy, Debug)]
pub enum Statistics<'a> {
    /// The batch's statistics, as in training mode. The running statistics are updated.
    Batch,
    /// The statistics of each [ghost group](Grouping::GHOST). The running statistics are overwritten with the mean over
    /// these groups and the `before` earlier ones of this step. The caller combines that mean with other ranks'.
    Ghost { before: usize },
    /// Like `Ghost`, for precise BN. Not even the last bit of the mean depends on the running statistics that it replaces.
    Precise { before: usize },
    /// The statistics of all ranks' batches, as in `SyncBatchNorm`. The running statistics are updated.
    AllRanks(&'a Ranks),
    /// The running statistics, as in evaluation mode. They are not updated.
    Running,
}

/// The operations after BatchNorm that are fused with it.
#[derive(Clone, Copy, Debug)]
pub(super) enum Then<'a> {
    Nothing,
    Relu,
    /// Adds this shortcut, and applies ReLU.
    AddRelu(&'a Tensor),
    /// Applies ReLU and a 3×3 max pooling with stride 2.
    ReluMaxPool,
    Silu,
    Hardswish,
}

/// Returns `then(norm(x))`.
pub(super) fn batch_norm(
    selected: Kernels,
    norm: BatchNorm,
    x: &Tensor,
    then: Then,
    mode: Statistics,
) -> Result<Tensor, Error> {
    let mode = match mode {
        Statistics::Ghost { before } => return each_group(selected, norm, x, then, before),
        Statistics::Precise { before } => {
            if before == 0 {
                // A momentum of 1 computes `old + (new - old)`, which is exact only if `old` is 0.
                let _ = norm.running_mean.shallow_clone().zero_();
                let _ = norm.running_var.shallow_clone().zero_();
            }
            return each_group(selected, norm, x, then, before);
        }
        Statistics::Batch => kernels::Statistics::Batch,
        Statistics::AllRanks(ranks) => kernels::Statistics::AllRanks(ranks),
        Statistics::Running => kernels::Statistics::Running,
    };
    if selected.normalise_on_cpu(x) {
        return fused(norm, x, then, mode);
    }
    let mut y = normalise(selected, norm, x, mode)?;
    Ok(match then {
        Then::Nothing => y,
        Then::Relu => y.relu_(),
        Then::AddRelu(shortcut) => y.g_add_(shortcut).relu_(),
        Then::ReluMaxPool => y.relu_().max_pool2d([3, 3], [2, 2], [1, 1], [1, 1], false),
        Then::Silu => y.silu(),
        Then::Hardswish => y.hardswish(),
    })
}

fn fused(
    norm: BatchNorm,
    x: &Tensor,
    then: Then,
    mode: kernels::Statistics,
) -> Result<Tensor, Error> {
    match then {
        Then::Nothing => norm.forward(x, None, mode, Identity),
        Then::Relu => norm.forward(x, None, mode, Activation::Relu),
        Then::AddRelu(shortcut) => norm.forward(x, Some(shortcut), mode, Activation::Relu),
        Then::ReluMaxPool => norm.forward_relu_max_pool(x, mode),
        Then::Silu => norm.forward(x, None, mode, Activation::Silu),
        Then::Hardswish => norm.forward(x, None, mode, Activation::Hardswish),
    }
}

/// Normalizes each ghost group as a batch. A momentum of 1 / n for the n-th group makes the running statistics
/// their mean.
fn each_group(
    selected: Kernels,
    norm: BatchNorm,
    x: &Tensor,
    then: Then,
    before: usize,
) -> Result<Tensor, Error> {
    let nth = |group: usize| BatchNorm {
        momentum: 1.0 / (before + group + 1) as f64,
        ..norm
    };
    let length = x.size()[0] as usize;
    let size = |group| Grouping::GHOST.samples(length, group..group + 1).len();
    let sizes = &Vec::from_iter((0..Grouping::GHOST.count(length)).map(size));
    if sizes.len() <= 1 {
        return batch_norm(selected, nth(0), x, then, Statistics::Batch);
    }
    if selected.normalise_on_cpu(x) {
        return fused(norm, x, then, kernels::Statistics::Ghost { sizes, before });
    }
    let sizes = Vec::from_iter(sizes.iter().map(|size| *size as i64));
    let shortcuts = match then {
        Then::AddRelu(shortcut) => shortcut.split_with_sizes(&sizes, 0),
        _ => Vec::new(),
    };
    let groups = x.split_with_sizes(&sizes, 0);
    let outputs = groups.iter().enumerate().map(|(group, x)| {
        let then = shortcuts.get(group).map_or(then, Then::AddRelu);
        batch_norm(selected, nth(group), x, then, Statistics::Batch)
    });
    Ok(Tensor::cat(&outputs.collect::<Result<Vec<_>, _>>()?, 0))
}

/// Applies BatchNorm without fusing. The result may be changed in place, because autograd saves only the
/// input.
fn normalise(
    selected: Kernels,
    norm: BatchNorm,
    x: &Tensor,
    mode: kernels::Statistics,
) -> Result<Tensor, Error> {
    let batch = match mode {
        // The CPU's fused BatchNorm has no float16.
        kernels::Statistics::AllRanks(_) if selected.synchronise_in_fused_batch_norm() => {
            return Ok(norm
                .forward(&x.to_kind(Kind::Float), None, mode, Identity)?
                .to_kind(x.kind()));
        }
        kernels::Statistics::AllRanks(ranks) => return norm.forward_sync(x, ranks),
        other => !matches!(other, kernels::Statistics::Running),
    };
    Ok(x.batch_norm(
        Some(norm.weight),
        Some(norm.bias),
        Some(norm.running_mean),
        Some(norm.running_var),
        batch,
        norm.momentum,
        norm.epsilon,
        true,
    ))
}
