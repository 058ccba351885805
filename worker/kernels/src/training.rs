//! Layers for training on the CPU, each of which is one autograd node.
//!
//! Inputs are non-empty `[N, C, H, W]` in float32 or bfloat16, and parameters are float32. Under autocast, the layers with
//! a weight for each tap or each pair of channels convert their input to bfloat16, as libtorch's do. All sums are float32.
//!
//! Results are channels_last and differentiable once. An image has bitwise the same result in any batch, and no result or
//! gradient depends on the number of threads. Each function returns [`Error::Refused`] if a tensor has another shape, dtype
//! or device, or the processor lacks AVX2.

use tch::{Device, Kind, Tensor};

use crate::autocast::autocast_kind;
use crate::compute::channelwise::{self, LayerNorm};
use crate::compute::map::{Shape, Window};
use crate::compute::{attention, depthwise};
use crate::convolution::{Algorithm, Finish, Layer, output};
use crate::error::{Error, require};
use crate::node::attach;
use crate::simd::{self, dispatch};
use crate::tensors::{self, Dense, Fresh, floats, values_or_empty};

const LINEAR: Algorithm = Algorithm::Direct(Window::POINTWISE);

/// Returns whether these layers support `input` and would compute in float32.
pub fn suits(input: &Tensor) -> bool {
    supports(input) && input.kind() == Kind::Float && autocast_kind(Device::Cpu).is_none()
}

/// Returns whether these layers support `input` and would compute in bfloat16. A processor with AMX is left to libtorch,
/// because they do not use it.
pub fn suits_bf16(input: &Tensor) -> bool {
    supports(input) && autocast_kind(Device::Cpu) == Some(Kind::BFloat16) && !simd::has_amx()
}

fn supports(input: &Tensor) -> bool {
    tensors::has_kernels() && tensors::is_map(input) && input.numel() > 0
}

/// Takes an input, whose batch may be empty.
fn any_input(input: &Tensor) -> Result<Dense, Error> {
    require!(tensors::has_kernels(), "it needs a processor with AVX2");
    Dense::of(input)
}

fn input_of(input: &Tensor) -> Result<Dense, Error> {
    require!(input.numel() > 0, "it needs at least one image");
    any_input(input)
}

/// Converts an input as autocast would.
fn autocast(input: &Tensor) -> Tensor {
    match autocast_kind(Device::Cpu) {
        Some(Kind::BFloat16) if tensors::is_map(input) => input.to_kind(Kind::BFloat16),
        _ => input.shallow_clone(),
    }
}

/// Applies a linear layer with `weight` `[K, C]` or `[K, C, 1, 1]` to the channels of each position.
pub fn linear(input: &Tensor, weight: &Tensor, bias: Option<&Tensor>) -> Result<Tensor, Error> {
    require!(input.numel() > 0, "it needs at least one image");
    convolve_with(LINEAR, input, weight, bias)
}

/// Applies a convolution with `weight` `[K, C, S, S]`.
pub fn convolve(
    input: &Tensor,
    weight: &Tensor,
    bias: Option<&Tensor>,
    stride: usize,
    padding: usize,
) -> Result<Tensor, Error> {
    require!(input.numel() > 0, "it needs at least one image");
    let kernel = weight.size().get(2).map_or(0, |side| *side as usize);
    convolve_with(
        Algorithm::Direct(Window {
            kernel,
            stride,
            padding,
        }),
        input,
        weight,
        bias,
    )
}

pub(crate) fn convolve_with(
    algorithm: Algorithm,
    input: &Tensor,
    weight: &Tensor,
    bias: Option<&Tensor>,
) -> Result<Tensor, Error> {
    let input = &autocast(input);
    let x = any_input(input)?;
    let layer = Layer::new(weight, algorithm, x.shape)?;
    let y = layer.forward(&x, bias, Finish::NOTHING)?;
    let saved = [x.tensor(), layer.weight.tensor()];
    attach(
        y.tensor(),
        &[input, weight],
        bias,
        &saved,
        Box::new(move |pass| {
            let (x, grad) = (Dense::of(&pass.saved[0])?, Dense::of(pass.grad)?);
            let layer = Layer::new(&pass.saved[1], algorithm, x.shape)?;
            let mut gradients = vec![None];
            if pass.needs(1) || pass.needs(2) {
                gradients.extend(layer.parameter_gradients(&x, &grad, pass.needs(2))?);
            }
            if pass.needs(0) {
                gradients[0] = Some(layer.input_gradient(&grad, Finish::NOTHING)?.into_tensor());
            }
            Ok(gradients)
        }),
    )
}

/// Applies two [`linear`] layers with GELU between them. Each is given as its weight and its bias.
pub fn mlp(input: &Tensor, first: [&Tensor; 2], second: [&Tensor; 2]) -> Result<Tensor, Error> {
    let layers = |x: &Dense, weights: [&Tensor; 2]| {
        let first = Layer::new(weights[0], LINEAR, x.shape)?;
        Layer::new(weights[1], LINEAR, first.output).map(|second| [first, second])
    };
    let input = &autocast(input);
    let x = input_of(input)?;
    let [one, two] = layers(&x, [first[0], second[0]])?;
    // GELU's derivative is saved in place of its input, so that the backward pass only multiplies.
    let mut slopes = Fresh::new(one.output, x.kind);
    let hidden = one.forward(&x, Some(first[1]), Finish::Gelu(&mut slopes))?;
    let y = two.forward(&hidden, Some(second[1]), Finish::NOTHING)?;
    let slopes = slopes.into_dense();
    let saved = [&x, &hidden, &slopes, &one.weight, &two.weight].map(Dense::tensor);
    let inputs = [input, first[0], first[1], second[0], second[1]];
    attach(
        y.tensor(),
        &inputs,
        None,
        &saved,
        Box::new(move |pass| {
            let (x, grad) = (Dense::of(&pass.saved[0])?, Dense::of(pass.grad)?);
            let [one, two] = layers(&x, [&pass.saved[3], &pass.saved[4]])?;
            let (mut x_grad, mut first, mut second) = (None, [None, None], [None, None]);
            if pass.needs(3) || pass.needs(4) {
                second =
                    two.parameter_gradients(&Dense::of(&pass.saved[1])?, &grad, pass.needs(4))?;
            }
            if (0..3).any(|input| pass.needs(input)) {
                let inner =
                    two.input_gradient(&grad, Finish::Multiply(&Dense::of(&pass.saved[2])?))?;
                if pass.needs(1) || pass.needs(2) {
                    first = one.parameter_gradients(&x, &inner, pass.needs(2))?;
                }
                if pass.needs(0) {
                    x_grad = Some(one.input_gradient(&inner, Finish::NOTHING)?.into_tensor());
                }
            }
            Ok([x_grad].into_iter().chain(first).chain(second).collect())
        }),
    )
}

/// Applies a depthwise convolution with `weight` `[C, 1, K, K]` and a padding of `K / 2`. `K` is 3, 5 or 7, and the stride
/// 1 or 2.
pub fn depthwise(
    input: &Tensor,
    weight: &Tensor,
    bias: Option<&Tensor>,
    stride: usize,
) -> Result<Tensor, Error> {
    let input = &autocast(input);
    let (x, filters) = (input_of(input)?, Dense::weight(weight)?);
    let (channels, window) = (
        x.shape.channels,
        Window::centered(filters.shape.height, stride),
    );
    require!(
        depthwise::supports(window)
            && weight.size() == [channels, 1, window.kernel, window.kernel].map(|side| side as i64),
        "it needs a stride of 1 or 2 and a weight [{channels}, 1, K, K] with a K of 3, 5 or 7, got {stride} and {:?}",
        weight.size()
    );
    let added = bias
        .map(|bias| floats("bias", bias, &[channels]))
        .transpose()?
        .unwrap_or_default();
    let (taps, shape) = (
        transposed(filters.values(), window.taps()),
        window.output(x.shape, channels),
    );
    let mut y = Fresh::new(shape, x.kind);
    dispatch!(x.kind, |isa, E| {
        depthwise::convolve(
            isa,
            x.map::<E>(),
            window,
            &taps,
            &output(&mut y, shape, added, Finish::NOTHING),
        );
    });
    attach(
        &y.into_tensor(),
        &[input, weight],
        bias,
        &[x.tensor(), filters.tensor()],
        Box::new(move |pass| {
            let (x, grad) = (Dense::of(&pass.saved[0])?, Dense::of(pass.grad)?);
            let mut gradients = vec![None];
            if pass.needs(1) || pass.needs(2) {
                let sums = dispatch!(x.kind, |isa, E| depthwise::parameter_gradients(
                    isa,
                    x.map::<E>(),
                    grad.map(),
                    window
                ));
                let (sums, bias) = sums.split_at(taps.len());
                let mut weight = Fresh::gradient_of(&Dense::weight(&pass.saved[1])?)?;
                weight
                    .values_mut()
                    .copy_from_slice(&transposed(sums, channels));
                gradients.extend([weight.into_tensor(), Tensor::from_slice(bias)].map(Some));
            }
            if pass.needs(0) {
                let mut x_grad = Fresh::like(&x);
                dispatch!(x.kind, |isa, E| {
                    let y = output(&mut x_grad, x.shape, &[], Finish::NOTHING);
                    depthwise::input_gradient(isa, grad.map::<E>(), window, &taps, x.shape, &y);
                });
                gradients[0] = Some(x_grad.into_tensor());
            }
            Ok(gradients)
        }),
    )
}

/// Transposes a matrix with this many columns.
pub(crate) fn transposed(values: &[f32], columns: usize) -> Vec<f32> {
    let mut result = Vec::with_capacity(values.len());
    for column in 0..columns {
        result.extend(values.chunks_exact(columns).map(|row| row[column]));
    }
    result
}

/// Returns `input * factors + residual`, in the dtype of the residual if there is one. The factors are `[C]` for all images,
/// or `[N, C, 1, 1]`.
pub fn scale(input: &Tensor, factors: &Tensor, residual: Option<&Tensor>) -> Result<Tensor, Error> {
    let input = &input.to_kind(residual.unwrap_or(input).kind());
    let x = input_of(input)?;
    let added = residual
        .map(|residual| Dense::like("residual", residual, x.shape, x.kind))
        .transpose()?;
    let factors = &if factors.kind() == Kind::BFloat16 {
        factors.to_kind(Kind::Float)
    } else {
        factors.shallow_clone()
    };
    let dense = factors.detach().contiguous();
    let size = match factors.dim() {
        1 => vec![x.shape.channels],
        _ => vec![x.shape.batch, x.shape.channels, 1, 1],
    };
    let (values, mut y) = (floats("factors", &dense, &size)?, Fresh::like(&x));
    dispatch!(x.kind, |isa, E| channelwise::scale(
        isa,
        x.map::<E>(),
        values,
        values_or_empty(added.as_ref()),
        y.values_mut()
    ));
    attach(
        &y.into_tensor(),
        &[input, factors],
        residual,
        &[x.tensor(), &dense],
        Box::new(move |pass| {
            let (x, grad) = (Dense::of(&pass.saved[0])?, Dense::of(pass.grad)?);
            let factors = floats("factors", &pass.saved[1], &size)?;
            let (mut x_grad, mut sums) = (Fresh::like(&x), vec![0.0; factors.len()]);
            dispatch!(x.kind, |isa, E| {
                channelwise::scale_gradients(
                    isa,
                    x.map::<E>(),
                    factors,
                    grad.values(),
                    x_grad.values_mut(),
                    &mut sums,
                );
            });
            let sums = Tensor::from_slice(&sums).view_as(&pass.saved[1]);
            Ok([x_grad.into_tensor(), sums, grad.into_tensor()]
                .map(Some)
                .into())
        }),
    )
}

/// Normalizes the channels of each position, as `torch.nn.LayerNorm` does. The batch may be empty.
pub fn layer_norm(
    input: &Tensor,
    weight: &Tensor,
    bias: &Tensor,
    epsilon: f64,
) -> Result<Tensor, Error> {
    let (x, epsilon) = (any_input(input)?, epsilon as f32);
    let size = [x.shape.channels];
    let (norm, added) = (
        LayerNorm {
            weight: floats("weight", weight, &size)?,
            epsilon,
        },
        floats("bias", bias, &size)?,
    );
    let mut y = Fresh::like(&x);
    dispatch!(x.kind, |isa, E| norm.forward(
        isa,
        x.values::<E>(),
        added,
        y.values_mut()
    ));
    attach(
        &y.into_tensor(),
        &[input, weight, bias],
        None,
        &[x.tensor(), weight],
        Box::new(move |pass| {
            let (x, grad) = (Dense::of(&pass.saved[0])?, Dense::of(pass.grad)?);
            let (norm, mut x_grad) = (
                LayerNorm {
                    weight: floats("weight", &pass.saved[1], &size)?,
                    epsilon,
                },
                Fresh::like(&x),
            );
            let sums = dispatch!(x.kind, |isa, E| norm.backward(
                isa,
                x.values::<E>(),
                grad.values(),
                x_grad.values_mut()
            ));
            let parameters = sums.chunks(x.shape.channels).map(Tensor::from_slice);
            Ok([x_grad.into_tensor()]
                .into_iter()
                .chain(parameters)
                .map(Some)
                .collect())
        }),
    )
}

/// Averages each channel over all positions, to float32 `[N, C, 1, 1]`. The batch may be empty.
pub fn mean(input: &Tensor) -> Result<Tensor, Error> {
    let x = any_input(input)?;
    let mut y = Fresh::new(
        Shape {
            height: 1,
            width: 1,
            ..x.shape
        },
        Kind::Float,
    );
    dispatch!(x.kind, |isa, E| channelwise::mean(
        isa,
        x.map::<E>(),
        y.values_mut()
    ));
    let (size, area, kind) = (input.size(), x.shape.area() as f64, x.kind);
    // The gradient is a view, which takes no memory.
    attach(
        &y.into_tensor(),
        &[input],
        None,
        &[],
        Box::new(move |pass| {
            Ok(vec![Some(
                (pass.grad / area).to_kind(kind).expand(&size, false),
            )])
        }),
    )
}

/// Maps the queries, keys and values of all positions, `[N, 3·C, H, W]`, to the concatenated outputs of the heads. Each head
/// must have an even number of channels. The batch may be empty.
pub fn attention(qkv: &Tensor, heads: usize) -> Result<Tensor, Error> {
    let qkv = &autocast(qkv);
    let x = any_input(qkv)?;
    require!(
        heads > 0 && x.shape.channels.is_multiple_of(6 * heads),
        "{heads} heads do not fit {:?}",
        x.shape
    );
    let mut y = Fresh::new(x.shape.with_channels(x.shape.channels / 3), x.kind);
    dispatch!(x.kind, |isa, E| attention::forward(
        isa,
        x.map::<E>(),
        heads,
        y.values_mut()
    ));
    attach(
        &y.into_tensor(),
        &[qkv],
        None,
        &[x.tensor()],
        Box::new(move |pass| {
            let (x, grad) = (Dense::of(&pass.saved[0])?, Dense::of(pass.grad)?);
            let mut x_grad = Fresh::like(&x);
            dispatch!(x.kind, |isa, E| attention::backward(
                isa,
                x.map::<E>(),
                heads,
                grad.values(),
                x_grad.values_mut()
            ));
            Ok(vec![Some(x_grad.into_tensor())])
        }),
    )
}
