//! Computes the nodes of an exported model that the project's CPU kernels support.

use kernels::operators::Value;
use kernels::{Error, training, winograd};
use models::layer::Conv;
use tch::{Kind, Tensor};

use crate::model::pass::Forward;

/// Returns the node's result, or `None` if libtorch has to compute it.
pub(super) fn apply(
    pass: Forward<'_>,
    op: &str,
    args: &[Value<'_>],
) -> Result<Option<Tensor>, Error> {
    match (op, args) {
        // No allowed operator depends on strides, and a copy would lose the channels_last format.
        ("contiguous.default", [Value::Tensor(x)]) => Ok(Some(x.shallow_clone())),
        ("conv2d.default", [Value::Tensor(x), Value::Tensor(weight), bias, options @ ..]) => {
            let Some(conv) = geometry(x, weight, options) else {
                return Ok(None);
            };
            let bias = bias.tensor().map(Tensor::contiguous);
            if !pass.uses_winograd(&conv, x) {
                return pass.fused_conv(&conv, weight, bias.as_ref(), x);
            }
            let output = winograd::convolve(x, weight)?;
            Ok(Some(match bias {
                Some(bias) => output + bias.view([-1, 1, 1]),
                None => output,
            }))
        }
        ("linear.default", [Value::Tensor(x), Value::Tensor(weight), bias])
            if x.dim() > 2 && x.numel() > 0 && weight.dim() == 2 =>
        {
            let mut shape = x.size();
            let last = shape.len() - 1;
            let map = x
                .reshape([shape[0], 1, -1, shape[last]])
                .permute([0, 3, 1, 2]);
            if !pass.fuses(&map) {
                return Ok(None);
            }
            let output =
                training::linear(&map, weight, bias.tensor().map(Tensor::contiguous).as_ref())?;
            shape[last] = -1;
            Ok(Some(output.permute([0, 2, 3, 1]).reshape(shape)))
        }
        _ => Ok(None),
    }
}

/// Describes a square convolution without dilation. Returns `None` for any other.
fn geometry(x: &Tensor, weight: &Tensor, options: &[Value<'_>]) -> Option<Conv> {
    let [stride, padding, dilation, Value::Int(groups)] = options else {
        return None;
    };
    let square = |sides: &[i64]| match *sides {
        [height, width] if height == width => usize::try_from(height).ok(),
        _ => None,
    };
    let ((_, input, _, _), (output, each, height, width)) = (x.size4().ok()?, weight.size4().ok()?);
    let is_regular = weight.kind() == Kind::Float
        && weight.numel() > 0
        && each.checked_mul(*groups) == Some(input);
    (is_regular && dilation.integers()? == [1, 1]).then_some(Conv {
        name: String::new(),
        input: input as usize,
        output: output as usize,
        kernel: square(&[height, width])?,
        stride: square(&stride.integers()?)?,
        padding: square(&padding.integers()?)?,
        groups: *groups as usize,
    })
}
