//! Computes the BatchNorm nodes of an exported model in the mode that `--batch-norm` selects.

use std::error::Error;

use kernels::operators::Value;
use models::graph::Fusion;
use tch::{TchError, Tensor};

use crate::model::norm::{Statistics, Then, batch_norm};
use crate::model::pass::Forward;

/// Returns the result of `batch_norm` and of the operators that are fused with it, for `batch` samples.
pub(super) fn apply(
    pass: Forward<'_>,
    fusion: Fusion,
    batch: i64,
    args: &[Value<'_>],
) -> Result<Tensor, Box<dyn Error>> {
    let [
        Value::Tensor(x),
        weight,
        bias,
        Value::Tensor(running_mean),
        Value::Tensor(running_var),
        Value::Bool(trains),
        momentum,
        epsilon,
        _,
        added @ ..,
    ] = args
    else {
        return Err("it needs running statistics".into());
    };
    let [weight, bias] = [weight, bias].map(|part| part.tensor().map(Tensor::contiguous));
    let norm = kernels::BatchNorm {
        weight: &weight.unwrap_or_else(|| running_mean.ones_like()),
        bias: &bias.unwrap_or_else(|| running_mean.zeros_like()),
        running_mean,
        running_var,
        momentum: momentum.number().ok_or("it needs a momentum")?,
        epsilon: epsilon.number().ok_or("it needs an epsilon")?,
    };
    let shape = x.size();
    let [rows, channels, ..] = shape[..] else {
        return Err("its input has no channels".into());
    };
    // CUDA's kernels for SyncBatchNorm do not check this.
    let tensors = [norm.weight, norm.bias, norm.running_mean, norm.running_var];
    if tensors.iter().any(|tensor| tensor.size() != [channels]) {
        return Err(format!("its tensors must have {channels} channels").into());
    }
    // One value per channel has no variance, as in a last batch of one image after pooling. PyTorch fails there.
    let has_variance =
        x.numel() as i64 > channels || matches!(pass.statistics, Statistics::AllRanks(_));
    let mode = if *trains && has_variance {
        pass.statistics
    } else {
        Statistics::Running
    };
    let then = match (fusion, added) {
        (Fusion::Relu, _) => Then::Relu,
        (Fusion::AddRelu, [Value::Tensor(shortcut)]) => Then::AddRelu(shortcut),
        (Fusion::ReluMaxPool, _) => Then::ReluMaxPool,
        (Fusion::Silu, _) => Then::Silu,
        _ => Then::Nothing,
    };
    let is_fusable = match then {
        Then::AddRelu(shortcut) => shortcut.size() == shape && shortcut.kind() == x.kind(),
        _ => true,
    };
    let y = match (shape.len(), rows == batch) {
        (4, true) if is_fusable => return Ok(batch_norm(pass.kernels, norm, x, then, mode)?),
        (4, true) => batch_norm(pass.kernels, norm, x, Then::Nothing, mode)?,
        // Ghost groups consist of samples, each of which may have several rows, such as one for each token.
        _ => {
            let map = x.f_reshape([batch, rows / batch, channels, -1])?;
            let y = batch_norm(
                pass.kernels,
                norm,
                &map.transpose(1, 2),
                Then::Nothing,
                mode,
            )?;
            y.transpose(1, 2).reshape(shape)
        }
    };
    Ok(unfused(y, then)?)
}

/// Applies `then` with broadcasting and type promotion, which the fused kernels lack.
fn unfused(y: Tensor, then: Then<'_>) -> Result<Tensor, TchError> {
    Ok(match then {
        Then::Nothing => y,
        Then::Relu => y.relu(),
        Then::AddRelu(shortcut) => y.f_add(shortcut)?.relu(),
        Then::ReluMaxPool => y.relu().f_max_pool2d(3, 2, 1, 1, false)?,
        Then::Silu => y.silu(),
        Then::Hardswish => y.hardswish(),
    })
}
