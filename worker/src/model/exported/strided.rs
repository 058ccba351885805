//! Computes the nodes whose kernels in libtorch cannot take every stride.

use kernels::operators::{self, Value};
use models::graph::ATTENTION;
use tch::{TchError, Tensor};

use super::Failed;

/// The widest block of channels in oneDNN. Only narrower inputs are affected.
const CHANNEL_BLOCK: i64 = 16;

/// Avoids a buffer overflow in oneDNN (<https://github.com/uxlfoundation/oneDNN/issues/6035>). It occurs in the
/// backward pass of a strided 1 × 1 convolution of few channels in channels_last format, as in RepVGG's stem.
///
/// Computes an affected convolution by subsampling its input first. Returns `None` for any other node.
pub(super) fn pointwise(op: &str, args: &[Value<'_>]) -> Option<Result<Tensor, TchError>> {
    let ("conv2d.default", [x, weight, bias, stride, padding, _, Value::Int(groups)]) = (op, args)
    else {
        return None;
    };
    let (x, weight, stride) = (x.tensor()?, weight.tensor()?, stride.integers()?);
    let (rows, columns) = (*stride.first()?, *stride.last()?);
    let is_affected = matches!(weight.size()[..], [_, ..CHANNEL_BLOCK, 1, 1])
        && rows.max(columns) > 1
        && padding.integers()?.iter().all(|side| *side == 0);
    is_affected.then(|| {
        x.f_slice(-2, None, None, rows)?
            .f_slice(-1, None, None, columns)?
            .f_conv2d(weight, bias.tensor(), [1, 1], [0, 0], [1, 1], *groups)
    })
}

/// Computes attention on a GPU, whose fused kernels need operands with a last stride of 1. With any other, libtorch
/// falls back to a slower kernel that keeps the whole attention matrix.
pub(super) fn attention(args: &[Value<'_>]) -> Result<Tensor, Failed> {
    let copies = args.iter().map(|value| dense_copy(value.tensor()?));
    let copies = Vec::from_iter(copies);
    let operands = args.iter().zip(&copies);
    let operands = operands.map(|(value, copy)| copy.as_ref().map_or(value.clone(), Value::Tensor));
    let mut results = operators::call(ATTENTION, &Vec::from_iter(operands))?;
    Ok(results.pop().ok_or("it has no result")?)
}

/// Returns a contiguous copy of a tensor whose last stride is not 1.
fn dense_copy(tensor: &Tensor) -> Option<Tensor> {
    (*tensor.stride().last()? != 1).then(|| tensor.contiguous())
}

#[cfg(test)]
mod tests {
    use tch::{Device, Kind};

    use super::*;

    #[test]
    fn only_the_operands_of_attention_with_another_last_stride_are_copied() {
        let random = |shape: &[i64]| Tensor::randn(shape, (Kind::Float, Device::Cpu));
        // These are the layouts of BEiT's queries and of its relative position bias.
        let query = random(&[2, 5, 3, 4]).transpose(1, 2);
        let mask = random(&[5, 5, 3]).permute([2, 0, 1]);
        assert!(dense_copy(&query).is_none());
        assert_eq!(dense_copy(&mask).unwrap().stride(), [25, 5, 1]);
        let args = [&query, &query, &query, &mask].map(Value::Tensor);
        let expected = &operators::call(ATTENTION, &args).unwrap()[0];
        assert!(
            attention(&args)
                .unwrap()
                .allclose(expected, 1e-5, 1e-6, false)
        );
    }
}
