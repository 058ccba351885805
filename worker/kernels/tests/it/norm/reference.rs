//! A BatchNorm layer in fused and in reference form, and helpers that compare the two.

use kernels::fused::Activation::{self, Identity};
use kernels::{BatchNorm, Statistics};
use tch::{Device, Kind, Tensor};

pub(super) const FLOAT: (Kind, Device) = (Kind::Float, Device::Cpu);
pub(super) const MOMENTUM: f64 = 0.1;
pub(super) const EPSILON: f64 = 1e-5;

/// The operations that follow BatchNorm.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum FusedOp {
    Nothing,
    Relu,
    Add,
    AddRelu,
    ReluMaxPool,
    Silu,
    Hardswish,
}

pub(super) const GATED_OPS: &[FusedOp] = &[FusedOp::Silu, FusedOp::Hardswish];

pub(super) const FUSED_OPS: [FusedOp; 5] = [
    FusedOp::Nothing,
    FusedOp::Relu,
    FusedOp::Add,
    FusedOp::AddRelu,
    FusedOp::ReluMaxPool,
];

pub(super) struct Layer {
    pub(super) weight: Tensor,
    pub(super) bias: Tensor,
    pub(super) running_mean: Tensor,
    pub(super) running_var: Tensor,
}

impl Layer {
    /// Creates a layer with weights of both signs. A negative weight reverses the order of values in a
    /// pooling window.
    pub(super) fn new(channels: i64) -> Self {
        let ramp = |from: f64, to: f64| Tensor::linspace(from, to, channels, FLOAT);
        Self {
            weight: ramp(-1.5, 2.0).set_requires_grad(true),
            bias: ramp(1.0, -0.5).set_requires_grad(true),
            running_mean: ramp(-0.2, 0.3),
            running_var: ramp(0.5, 2.0),
        }
    }

    pub(super) fn norm(&self) -> BatchNorm<'_> {
        BatchNorm {
            weight: &self.weight,
            bias: &self.bias,
            running_mean: &self.running_mean,
            running_var: &self.running_var,
            momentum: MOMENTUM,
            epsilon: EPSILON,
        }
    }

    pub(super) fn fused(
        &self,
        x: &Tensor,
        shortcut: &Tensor,
        statistics: Statistics<'_>,
        then: FusedOp,
    ) -> Tensor {
        let norm = self.norm();
        match then {
            FusedOp::Nothing => norm.forward(x, None, statistics, Identity),
            FusedOp::Relu => norm.forward(x, None, statistics, Activation::Relu),
            FusedOp::Add => norm.forward(x, Some(shortcut), statistics, Identity),
            FusedOp::AddRelu => norm.forward(x, Some(shortcut), statistics, Activation::Relu),
            FusedOp::ReluMaxPool => norm.forward_relu_max_pool(x, statistics),
            FusedOp::Silu => norm.forward(x, None, statistics, Activation::Silu),
            FusedOp::Hardswish => norm.forward(x, None, statistics, Activation::Hardswish),
        }
        .unwrap()
    }

    /// Runs libtorch's separate operations. In float64, any difference is the fused kernels' own error.
    pub(super) fn separate(
        &self,
        x: &Tensor,
        shortcut: &Tensor,
        statistics: Statistics<'_>,
        then: FusedOp,
    ) -> Tensor {
        let y = x.batch_norm(
            Some(&self.weight),
            Some(&self.bias),
            Some(&self.running_mean),
            Some(&self.running_var),
            matches!(statistics, Statistics::Batch),
            MOMENTUM,
            EPSILON,
            false,
        );
        match then {
            FusedOp::Nothing => y,
            FusedOp::Relu => y.relu(),
            FusedOp::Add => y + shortcut,
            FusedOp::AddRelu => (y + shortcut).relu(),
            FusedOp::ReluMaxPool => y.relu().max_pool2d([3, 3], [2, 2], [1, 1], [1, 1], false),
            FusedOp::Silu => y.silu(),
            FusedOp::Hardswish => y.hardswish(),
        }
    }

    pub(super) fn in_double(&self) -> Self {
        Self {
            weight: double(&self.weight),
            bias: double(&self.bias),
            running_mean: self.running_mean.to_kind(Kind::Double),
            running_var: self.running_var.to_kind(Kind::Double),
        }
    }
}

/// Returns noise whose mean is far from zero in some channels. It is deterministic and independent of other
/// tests, because a value near ReLU's threshold could be zeroed in only one of the precisions.
pub(super) fn noise([n, c, h, w]: [i64; 4], kind: Kind) -> Tensor {
    let offsets = Tensor::linspace(-3.0, 40.0, c, FLOAT).view([1, c, 1, 1]);
    let plain = draws(n * h * w * c)
        .view([n, h, w, c])
        .permute([0, 3, 1, 2]);
    (plain + offsets).to_kind(kind)
}

/// Returns approximately normal samples: sums of four uniform samples from a linear congruential generator
/// (L'Ecuyer, "Tables of linear congruential generators", 1999).
pub(super) fn draws(count: i64) -> Tensor {
    let mut state = 1_u64;
    let mut uniform = || {
        state = state
            .wrapping_mul(2_862_933_555_777_941_757)
            .wrapping_add(3_037_000_493);
        (state >> 40) as f32 / (1 << 24) as f32
    };
    let mut normal = || (0..4).map(|_| uniform()).sum::<f32>().mul_add(1.7, -3.4);
    let values: Vec<f32> = (0..count).map(|_| normal()).collect();
    Tensor::from_slice(&values)
}

/// Returns the largest error in any channel, relative to that channel's largest magnitude (at least 1).
pub(super) fn distance(a: &Tensor, b: &Tensor) -> f64 {
    let by_channel = |tensor: &Tensor| {
        let double = tensor.to_kind(Kind::Double);
        match double.dim() {
            4 => double.transpose(0, 1).flatten(1, -1),
            _ => double.unsqueeze(1),
        }
    };
    let (a, b) = (by_channel(a), by_channel(b));
    let largest = b.abs().amax([1], false).clamp_min(1.0);
    let off = (a - b).abs().amax([1], false) / largest;
    off.max().double_value(&[])
}

/// Runs the backward pass, and returns the output, all gradients and the running statistics.
pub(super) fn everything(
    layer: &Layer,
    x: &Tensor,
    shortcut: &Tensor,
    output: &Tensor,
    upstream: &Tensor,
) -> Vec<(&'static str, Tensor)> {
    (output * upstream.to_kind(output.kind()))
        .sum(output.kind())
        .backward();
    let mut all = vec![
        ("output", output.detach()),
        ("input's gradient", x.grad()),
        ("weight's gradient", layer.weight.grad()),
        ("bias's gradient", layer.bias.grad()),
        ("running mean", layer.running_mean.shallow_clone()),
        ("running variance", layer.running_var.shallow_clone()),
    ];
    if shortcut.grad().defined() {
        all.push(("shortcut's gradient", shortcut.grad()));
    }
    all
}

pub(super) fn leaf(tensor: &Tensor) -> Tensor {
    tensor.detach().set_requires_grad(true)
}

/// Returns a float64 leaf tensor with the same values.
pub(super) fn double(tensor: &Tensor) -> Tensor {
    leaf(&tensor.to_kind(Kind::Double))
}
