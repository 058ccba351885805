//! BatchNorm, together with the ReLU, residual addition and max pooling that follow it in a ResNet. On a CPU
//! they run as one fused operation of the `kernels` crate. On a GPU they run as separate libtorch operations.
//!
//! libtorch has no fused CUDA operation for them, and normalizes bf16 with its own channels_last kernels
//! instead of cuDNN's. Fusing them would need an autograd function around cuDNN's graph API
//! (`cudnn_frontend`), whose headers are in no torch wheel, and a GPU to measure parity and speed on.

use kernels::{BatchNorm, Error, Statistics};
use models::layer::ConvBn;
use tch::{Device, Kind, Tensor};

/// BatchNorm's momentum for the running statistics, which is PyTorch's default.
const MOMENTUM: f64 = 0.1;
const EPSILON: f64 = ConvBn::EPSILON;
/// The fused kernels need the channel count to be a multiple of this.
const CHANNEL_UNIT: i64 = 16;

/// The parameters and buffers of one BatchNorm layer, each `[C]` and on the same device.
#[derive(Debug)]
pub(super) struct Norm<'a> {
    pub(super) weight: &'a Tensor,
    pub(super) bias: &'a Tensor,
    pub(super) running_mean: &'a Tensor,
    pub(super) running_var: &'a Tensor,
}

impl Norm<'_> {
    /// Returns `norm(x)`.
    pub(super) fn forward(&self, x: &Tensor, mode: Statistics<'_>) -> Result<Tensor, Error> {
        match self.fused(x) {
            Some(fused) => fused.forward(x, None, mode),
            None => self.normalise(x, mode),
        }
    }

    /// Returns `relu(norm(x))`.
    pub(super) fn forward_relu(&self, x: &Tensor, mode: Statistics<'_>) -> Result<Tensor, Error> {
        match self.fused(x) {
            Some(fused) => fused.forward_relu(x, None, mode),
            None => Ok(self.normalise(x, mode)?.relu_()),
        }
    }

    /// Returns `relu(norm(x) + shortcut)`.
    pub(super) fn forward_add_relu(
        &self,
        x: &Tensor,
        shortcut: &Tensor,
        mode: Statistics<'_>,
    ) -> Result<Tensor, Error> {
        match self.fused(x) {
            Some(fused) => fused.forward_relu(x, Some(shortcut), mode),
            None => Ok(self.normalise(x, mode)?.g_add_(shortcut).relu_()),
        }
    }

    /// Returns `max_pool(relu(norm(x)))`, with a 3×3 window and stride 2.
    pub(super) fn forward_relu_max_pool(
        &self,
        x: &Tensor,
        mode: Statistics<'_>,
    ) -> Result<Tensor, Error> {
        match self.fused(x) {
            Some(fused) => fused.forward_relu_max_pool(x, mode),
            None => {
                let activated = self.normalise(x, mode)?.relu_();
                Ok(activated.max_pool2d([3, 3], [2, 2], [1, 1], [1, 1], false))
            }
        }
    }

    /// Returns the fused kernel if it supports `x`: a non-empty fp32 or bf16 CPU tensor with a suitable
    /// channel count.
    fn fused(&self, x: &Tensor) -> Option<BatchNorm<'_>> {
        let kind = matches!(x.kind(), Kind::Float | Kind::BFloat16);
        let fits = x.numel() > 0 && x.size()[1] % CHANNEL_UNIT == 0;
        (x.device() == Device::Cpu && kind && fits).then_some(self.layer())
    }

    fn layer(&self) -> BatchNorm<'_> {
        BatchNorm {
            weight: self.weight,
            bias: self.bias,
            running_mean: self.running_mean,
            running_variance: self.running_var,
            momentum: MOMENTUM,
            epsilon: EPSILON,
        }
    }

    /// Runs the fused kernel with the channels zero-padded. On a CPU, only that kernel supports synchronized
    /// BatchNorm.
    fn padded(&self, x: &Tensor, mode: Statistics<'_>) -> Result<Tensor, Error> {
        let channels = x.size()[1];
        let extra = (-channels).rem_euclid(CHANNEL_UNIT);
        let tensors = [self.weight, self.bias, self.running_mean, self.running_var];
        let [weight, bias, mean, variance] = &tensors.map(|of| of.constant_pad_nd([0, extra]));
        let padded = BatchNorm {
            weight,
            bias,
            running_mean: mean,
            running_variance: variance,
            ..self.layer()
        };
        let output = padded.forward(&x.constant_pad_nd([0, 0, 0, 0, 0, extra]), None, mode)?;
        for (own, updated) in [(self.running_mean, mean), (self.running_var, variance)] {
            own.shallow_clone().copy_(&updated.narrow(0, 0, channels));
        }
        // Copy, because the kernel saves its output for the backward pass.
        Ok(output.narrow(1, 0, channels).copy())
    }

    /// Applies BatchNorm without fusing. The result may be changed in place, because autograd saves only the
    /// input.
    fn normalise(&self, x: &Tensor, mode: Statistics<'_>) -> Result<Tensor, Error> {
        let batch = match mode {
            Statistics::AllRanks(_) if x.device() == Device::Cpu => return self.padded(x, mode),
            Statistics::AllRanks(ranks) => return self.layer().forward_sync(x, ranks),
            Statistics::Batch => true,
            Statistics::Running => false,
        };
        Ok(x.batch_norm(
            Some(self.weight),
            Some(self.bias),
            Some(self.running_mean),
            Some(self.running_var),
            batch,
            MOMENTUM,
            EPSILON,
            true,
        ))
    }
}
