//! Computes the nodes of an exported model that the project's CPU kernels support.

use kernels::operators::Value;
use kernels::{Error, training, winograd};
use models::graph::{LINEAR, MAX_ELEMENTS};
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
        // No result depends on strides, and a copy would lose the channels_last format. See `strided::attention`.
        ("contiguous.default", [Value::Tensor(x)]) => Ok(Some(x.shallow_clone())),
        ("conv2d.default", [Value::Tensor(x), Value::Tensor(weight), bias, options @ ..]) => {
            let Some(conv) = geometry(x, weight, options).filter(|_| are_plain(weight, bias))
            else {
                return Ok(None);
            };
            let bias = bias.tensor().map(Tensor::contiguous);
            if !pass.uses_winograd(&conv, x) {
                return pass.fused_conv(&conv, weight, bias.as_ref(), x);
            }
            let output = winograd::convolve(x, weight)?;
            Ok(Some(match bias {
                Some(bias) => &output + bias.view([-1, 1, 1]).to_kind(output.kind()),
                None => output,
            }))
        }
        (LINEAR, [Value::Tensor(x), Value::Tensor(weight), bias])
            if weight.dim() == 2 && are_plain(weight, bias) =>
        {
            per_token(pass, x, |map| {
                training::linear(map, weight, bias.tensor().map(Tensor::contiguous).as_ref())
            })
        }
        _ => Ok(None),
    }
}

/// Applies two linear layers with GELU between them, in one kernel where it supports them.
pub(super) fn mlp(
    pass: Forward<'_>,
    batch: i64,
    args: &[Value<'_>],
) -> Result<Tensor, Box<dyn std::error::Error>> {
    let [
        Value::Tensor(x),
        Value::Tensor(first),
        first_bias,
        Value::Tensor(second),
        second_bias,
    ] = args
    else {
        return Err("it needs an input, a weight and a bias".into());
    };
    let ((hidden, inputs), _) = (first.size2()?, second.size2()?);
    if x.numel() / inputs.max(1) as usize * hidden as usize > MAX_ELEMENTS * batch as usize {
        return Err(format!("its result exceeds {MAX_ELEMENTS} elements per image").into());
    }
    let biases = [first_bias, second_bias].map(|bias| bias.tensor().map(Tensor::contiguous));
    if let [Some(one), Some(other)] = &biases
        && are_plain(first, first_bias)
        && are_plain(second, second_bias)
        && let Some(output) = per_token(pass, x, |map| {
            training::mlp(map, [first, one], [second, other])
        })?
    {
        return Ok(output);
    }
    Ok(x.f_linear(first, biases[0].as_ref())?
        .f_gelu("none")?
        .f_linear(second, biases[1].as_ref())?)
}

/// Applies a `kernel` for channels_last maps to the last dimension of `x`, if the training kernels support that.
fn per_token(
    pass: Forward<'_>,
    x: &Tensor,
    kernel: impl FnOnce(&Tensor) -> Result<Tensor, Error>,
) -> Result<Option<Tensor>, Error> {
    let mut shape = x.size();
    let ([batch, _, .., channels], 1..) = (&mut shape[..], x.numel()) else {
        return Ok(None);
    };
    let map = x.reshape([*batch, 1, -1, *channels]).permute([0, 3, 1, 2]);
    *channels = -1;
    pass.kernels
        .train_on_cpu(&map)
        .then(|| Ok(kernel(&map)?.permute([0, 2, 3, 1]).reshape(shape)))
        .transpose()
}

/// Returns whether a weight and its bias are as in `torch.nn`. A computed one may be bfloat16, or be broadcast.
fn are_plain(weight: &Tensor, bias: &Value<'_>) -> bool {
    let fits = |bias: &Tensor| bias.kind() == Kind::Float && bias.size() == weight.size()[..1];
    weight.kind() == Kind::Float && weight.numel() > 0 && bias.tensor().is_none_or(fits)
}

/// Describes a square convolution without dilation, whose windows all touch the input and whose result is not too large.
/// Returns `None` for any other.
fn geometry(x: &Tensor, weight: &Tensor, options: &[Value<'_>]) -> Option<Conv> {
    let [stride, padding, dilation, Value::Int(groups)] = options else {
        return None;
    };
    let square = |sides: &[i64]| match *sides {
        [height, width] if height == width => usize::try_from(height).ok(),
        _ => None,
    };
    let ((_, input, rows, columns), (output, each, height, width)) =
        (x.size4().ok()?, weight.size4().ok()?);
    let (kernel, stride, padding) = (
        square(&[height, width])?,
        square(&stride.integers()?)?,
        square(&padding.integers()?)?,
    );
    let is_regular = each.checked_mul(*groups) == Some(input)
        && dilation.integers()? == [1, 1]
        && padding < kernel;
    let is_small = || {
        let side =
            |side: i64| (side as usize + 2 * padding).saturating_sub(kernel) / stride.max(1) + 1;
        (side(rows) * side(columns)).saturating_mul(output as usize) <= MAX_ELEMENTS
    };
    (is_regular && is_small()).then_some(Conv {
        name: String::new(),
        input: input as usize,
        output: output as usize,
        kernel,
        stride,
        padding,
        groups: *groups as usize,
    })
}
