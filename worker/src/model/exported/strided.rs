//! Avoids a buffer overflow in oneDNN (<https://github.com/uxlfoundation/oneDNN/issues/6035>). It occurs in the
//! backward pass of a strided 1 × 1 convolution of few channels in channels_last format, as in RepVGG's stem.

use kernels::operators::Value;
use tch::{Device, TchError, Tensor};

/// The widest block of channels in oneDNN. Only narrower inputs are affected.
const CHANNEL_BLOCK: i64 = 16;

/// Computes an affected convolution by subsampling its input first. Returns `None` for any other node.
pub(super) fn pointwise(op: &str, args: &[Value<'_>]) -> Option<Result<Tensor, TchError>> {
    let ("conv2d.default", [x, weight, bias, stride, padding, _, Value::Int(groups)]) = (op, args)
    else {
        return None;
    };
    let (x, weight, stride) = (x.tensor()?, weight.tensor()?, stride.integers()?);
    let (rows, columns) = (*stride.first()?, *stride.last()?);
    let is_affected = x.device() == Device::Cpu
        && matches!(weight.size()[..], [_, ..CHANNEL_BLOCK, 1, 1])
        && rows.max(columns) > 1
        && padding.integers()?.iter().all(|side| *side == 0);
    is_affected.then(|| {
        x.f_slice(-2, None, None, rows)?
            .f_slice(-1, None, None, columns)?
            .f_conv2d(weight, bias.tensor(), [1, 1], [0, 0], [1, 1], *groups)
    })
}
