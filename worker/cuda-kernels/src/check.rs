//! Compares the kernels with plain libtorch in float64. The references run on the CPU, because a GPU would take far longer
//! to load libtorch's kernels for them. The inputs do not come from libtorch's random number generator.

use std::error::Error;

use kernels::{AdamOptions, BatchNorm};
use tch::{Device, Kind, Tensor};

use crate::adam::AdamParameter;
use crate::images::Images;
use crate::launch::Kernels;
use crate::norm::{Gradient, Statistics, Then};

/// The error names the first result that differs from its reference.
pub type Checked = Result<(), Box<dyn Error>>;

/// The operations after a BatchNorm that is checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the variants are named after their operations")]
pub enum After {
    Nothing,
    Relu,
    AddRelu,
    ReluMaxPool,
}

/// Launches every kernel on a small input with unequal groups and odd sizes.
///
/// # Errors
/// Fails if a result differs from its reference, or if CUDA reports an error. So do the other checks.
pub fn every_kernel(kernels: Kernels) -> Checked {
    let groups = Statistics::Groups {
        size: 2,
        momentum: 0.25,
    };
    let all = || {
        norm(kernels, [5, 40, 7, 6], After::AddRelu, groups)?;
        norm(kernels, [5, 40, 7, 6], After::ReluMaxPool, groups)?;
        stem(kernels, [2, 3, 9, 8])?;
        gather(kernels, 3, true)?;
        match kernels.kind {
            Kind::Float => adam(kernels, &[5, 1100], true, false),
            _ => Ok(()),
        }
    };
    // tch panics if memory runs out.
    let all = std::panic::AssertUnwindSafe(all);
    std::panic::catch_unwind(all).unwrap_or_else(|panic| {
        let message = panic.downcast::<String>();
        Err(message.map_or("their check has panicked".into(), |text| (*text).into()))
    })
}

/// Returns float64 values between -1 and 1 on the CPU, which `kind` holds exactly.
pub fn noise(size: &[i64], seed: u32, kind: Kind) -> Tensor {
    let value = |index: i64| ((index as f64 + f64::from(seed)).powi(2) * 0.377).sin();
    let values = Vec::from_iter((1..=size.iter().product()).map(value));
    rounded(&Tensor::from_slice(&values).view(size), kind)
}

fn rounded(values: &Tensor, kind: Kind) -> Tensor {
    values.to_kind(kind).to_kind(Kind::Double)
}

/// Fails unless the relative error of `found` is within the rounding of `kind`.
///
/// # Errors
/// Names the result and its error.
pub fn compare(name: &str, found: &Tensor, expected: &Tensor, kind: Kind) -> Checked {
    let tolerance = match kind {
        Kind::BFloat16 => 8e-3,
        Kind::Half => 1e-3,
        _ => 2e-5,
    };
    let found = found.f_to_device(Device::Cpu)?.to_kind(Kind::Double);
    let error = (found.f_sub(expected)?.norm() / expected.norm()).double_value(&[]);
    match found.size() == expected.size() && error <= tolerance {
        true => Ok(()),
        false => Err(format!("{name} has a relative error of {error:.1e}").into()),
    }
}

/// Copies a tensor to the GPU as `kind`, in channels_last memory if it has four dimensions.
fn upload(kernels: Kernels, tensor: &Tensor, kind: Kind) -> Tensor {
    let mut tensor = tensor.detach().to_kind(kind);
    if tensor.dim() == 4 {
        tensor = tensor
            .permute([0, 2, 3, 1])
            .contiguous()
            .permute([0, 3, 1, 2]);
    }
    tensor.to_device(kernels.device())
}

/// Checks both passes of BatchNorm on an input of this `size`, and the running statistics.
///
/// # Errors
/// As for [`every_kernel`].
pub fn norm(kernels: Kernels, size: [i64; 4], after: After, statistics: Statistics) -> Checked {
    let kind = kernels.kind;
    let per_channel = |seed| noise(&size[1..2], seed, Kind::Float);
    // Values that are closer than these could round to the same output, and change the winner of a pooling.
    let x = rounded(&(noise(&size, 1, kind) + 3.0), Kind::BFloat16);
    let inputs = [x, per_channel(2), per_channel(3), noise(&size, 4, kind)];
    let inputs = inputs.map(|input| input.set_requires_grad(true));
    let running = [per_channel(5) * 0.25 + 3.0, per_channel(6) * 0.25 + 0.5];
    let [x, shortcut] = [0, 3].map(|index| upload(kernels, &inputs[index], kind));
    let floats = [&inputs[1], &inputs[2], &running[0], &running[1]];
    let [weight, bias, running_mean, running_var] =
        &floats.map(|tensor| upload(kernels, tensor, Kind::Float));
    let layer = BatchNorm {
        weight,
        bias,
        running_mean,
        running_var,
        momentum: 0.0,
        epsilon: 1e-5,
    };
    let then = match after {
        After::Nothing => Then::Nothing,
        After::Relu => Then::Relu,
        After::AddRelu => Then::AddRelu(&shortcut),
        After::ReluMaxPool => Then::ReluMaxPool,
    };
    let (y, recorded) = kernels.norm(layer, &x, then, statistics)?;
    kernels.update_running_statistics(&[(recorded.saved.shallow_clone(), layer)], statistics)?;
    // Only the output of a block or of the stem is used twice.
    let terms = 1 + u32::from(matches!(after, After::AddRelu | After::ReluMaxPool));
    let dys = Vec::from_iter((0..terms).map(|seed| noise(&y.size(), 7 + 100 * seed, kind)));
    let more = dys.get(1).map(|dy| upload(kernels, dy, kind));
    let gradient = Gradient(upload(kernels, &dys[0], kind), more);
    let (dx, of_shortcut) = kernels.norm_backward(&recorded, &gradient)?;
    let of_parameters = kernels.parameter_gradients(&[recorded.saved])?;

    let (expected, running) = tch::with_grad(|| {
        let (y, running) = plain_norm(&inputs, running, after, statistics);
        (&y * dys.iter().sum::<Tensor>()).sum(None).backward();
        (y.detach(), running)
    });
    compare("BatchNorm's output", &y, &expected, kind)?;
    compare("the running mean", running_mean, &running[0], Kind::Float)?;
    compare(
        "the running variance",
        running_var,
        &running[1],
        Kind::Float,
    )?;
    let gradients = [&dx]
        .into_iter()
        .chain(&of_parameters[0])
        .chain(&of_shortcut);
    for ((found, input), name) in gradients
        .zip(&inputs)
        .zip(["input", "weight", "bias", "shortcut"])
    {
        compare(
            &format!("the gradient of BatchNorm's {name}"),
            found,
            &input.grad(),
            kind,
        )?;
    }
    Ok(())
}

/// Returns the output and the new running statistics for the input, the weight, the bias and the shortcut.
fn plain_norm(
    [x, weight, bias, shortcut]: &[Tensor; 4],
    running: [Tensor; 2],
    after: After,
    statistics: Statistics,
) -> (Tensor, [Tensor; 2]) {
    let apply = |x: &Tensor, [mean, variance]: &[Tensor; 2], trains, momentum| {
        x.batch_norm(
            Some(weight),
            Some(bias),
            Some(mean),
            Some(variance),
            trains,
            momentum,
            1e-5,
            false,
        )
    };
    let (y, running) = match statistics {
        Statistics::Running => (apply(x, &running, false, 0.0), running),
        Statistics::Groups { size, momentum } => {
            let (size, means) = (size as i64, running.each_ref().map(Tensor::zeros_like));
            let starts = Vec::from_iter((1..x.size()[0] / size).map(|group| group * size));
            let groups = x.tensor_split_indices(starts, 0).into_iter().zip(1..);
            let outputs = groups.map(|(x, nth)| apply(&x, &means, true, 1.0 / f64::from(nth)));
            let y = Tensor::cat(&Vec::from_iter(outputs), 0);
            (
                y,
                [0, 1].map(|index| running[index].lerp(&means[index], momentum)),
            )
        }
    };
    let y = match after {
        After::Nothing => y,
        After::Relu => y.relu(),
        After::AddRelu => (y + shortcut).relu(),
        After::ReluMaxPool => y.relu().max_pool2d(3, 2, 1, 1, false),
    };
    (y, running)
}

/// Checks that the stem's convolution on squares equals that on the pixels of images of this `size`.
///
/// # Errors
/// As for [`every_kernel`].
pub fn stem(kernels: Kernels, size: [i64; 4]) -> Checked {
    let kind = kernels.kind;
    let (images, weight) = (noise(&size, 1, kind), noise(&[2, size[1], 7, 7], 2, kind));
    let on_gpu = [
        upload(kernels, &images, kind),
        upload(kernels, &weight, Kind::Float),
    ];
    let squares = kernels.on_squares(&on_gpu[0], &on_gpu[1])?;
    let [of_images, of_weight] = squares.map(|x| x.to_device(Device::Cpu).to_kind(Kind::Double));
    let found = of_images.f_conv2d(&of_weight, None::<Tensor>, 1, 0, 1, 1)?;
    let expected = images.f_conv2d(&weight, None::<Tensor>, 2, 3, 1, 1)?;
    compare("the stem on squares", &found, &expected, Kind::Float)
}

/// Checks that images with these `channels` are gathered and normalised, and warped if it `warps`.
///
/// # Errors
/// As for [`every_kernel`].
pub fn gather(kernels: Kernels, channels: i64, warps: bool) -> Checked {
    let (layers, from, to) = ((channels + 2) / 3, [19, 21], [17, 18]);
    let bytes = noise(&[4, layers, from[0], from[1], 3], 1, Kind::Float) * 127.0 + 128.0;
    let (bytes, indices) = (
        bytes.to_kind(Kind::Uint8),
        Tensor::from_slice(&[3_i64, 0, 3]),
    );
    let [scale, shift] = [2, 3].map(|seed| noise(&[channels], seed, Kind::Float));
    let scale = scale / 64.0;
    let usual = Tensor::from_slice(&[0.1, 0.0, 0.0, 0.1, 0.0, 0.0, -1.0, -0.8, 0.7, 1.0]);
    let maps = rounded(
        &(usual.view([5, 2]) + noise(&[3, 5, 2], 4, Kind::Float) * 0.03),
        Kind::Float,
    );
    let floats = [&maps, &scale, &shift].map(|tensor| upload(kernels, tensor, Kind::Float));
    let found = kernels.gather(Images {
        pixels: &bytes.flatten(1, 2).to_device(kernels.device()),
        indices: Some(&indices.to_device(kernels.device())),
        warps: warps.then_some((&floats[0], to)),
        scale: &floats[1],
        shift: &floats[2],
    })?;

    let planes = bytes
        .index_select(0, &indices)
        .permute([0, 1, 4, 2, 3])
        .flatten(1, 2);
    let mut expected =
        planes.narrow(1, 0, channels) * scale.view([-1, 1, 1]) + shift.view([-1, 1, 1]);
    if warps {
        let offsets =
            |side| Tensor::arange(side, (Kind::Double, Device::Cpu)) - (side - 1) as f64 / 2.0;
        let point = |index| maps.select(1, index).view([-1, 1, 1, 2]);
        let grid = point(0) * offsets(to[1]).view([-1, 1])
            + point(1) * offsets(to[0]).view([-1, 1, 1])
            + point(2);
        expected = expected.grid_sampler(
            &grid.clamp_tensor(Some(point(3)), Some(point(4))),
            0,
            1,
            false,
        );
    }
    compare("the gathered batch", &found, &expected, kernels.kind)
}

/// Checks two steps of Adam, or of AdamW if it is `decoupled`, on parameters of these `sizes`. If it `skips`, a step
/// with `found_inf` comes between them.
///
/// # Errors
/// As for [`every_kernel`].
pub fn adam(kernels: Kernels, sizes: &[i64], decoupled: bool, skips: bool) -> Checked {
    let options = &AdamOptions {
        weight_decay: 0.25,
        decoupled,
        ..AdamOptions::default()
    };
    let float = |tensor: &Tensor| upload(kernels, tensor, Kind::Float);
    let each = |make: &dyn Fn(i64) -> Tensor| Vec::from_iter(sizes.iter().copied().map(make));
    let values = each(&|size| noise(&[size], 1, Kind::Float).set_requires_grad(true));
    let grads = each(&|size| noise(&[size], 2, Kind::Float) + 2.0);
    let zeros = || each(&|size| Tensor::zeros([size], (Kind::Double, Device::Cpu)));
    let (firsts, seconds, steps) = (zeros(), zeros(), each(&|_| Tensor::from(0_f32)));
    let rate = Tensor::from(0.125_f64);
    let (steps_on_gpu, learning_rate) = (Vec::from_iter(steps.iter().map(float)), &float(&rate));
    let parameters =
        Vec::from_iter(
            steps_on_gpu
                .iter()
                .enumerate()
                .map(|(index, step)| AdamParameter {
                    tensors: [&values, &grads, &firsts, &seconds].map(|all| float(&all[index])),
                    step,
                    learning_rate,
                    options,
                }),
        );
    kernels.adam(&parameters, None)?;
    if skips {
        kernels.adam(&parameters, Some(&float(&Tensor::from(1.0))))?;
    }
    kernels.adam(&parameters, Some(&float(&Tensor::from(0.0))))?;

    for (values, grad) in values.iter().zip(&grads) {
        tch::with_grad(|| values.dot(grad).backward());
    }
    for _ in 0..2 {
        kernels::adam_step(&values, &firsts, &seconds, &steps, &rate, None, options)?;
    }
    for (index, AdamParameter { tensors, step, .. }) in parameters.iter().enumerate() {
        compare(
            "Adam's parameter",
            &tensors[0],
            &values[index].detach(),
            Kind::Float,
        )?;
        compare("Adam's exp_avg", &tensors[2], &firsts[index], Kind::Float)?;
        compare(
            "Adam's exp_avg_sq",
            &tensors[3],
            &seconds[index],
            Kind::Float,
        )?;
        compare("Adam's step", step, &steps[index], Kind::Float)?;
    }
    Ok(())
}
