//! Batch normalisation, together with the ReLU, the sum and the pooling that follow it in a
//! residual network. On a CPU they are one operation of the crate `kernels`; elsewhere libtorch's
//! own, one after the other.
//!
//! libtorch has no operation for CUDA that fuses them, and computes the normalisation of bf16 by its
//! own kernels for channels-last tensors, not by cuDNN's. To fuse them would take an autograd
//! function around cuDNN's graph API (`cudnn_frontend`), whose headers no wheel of torch has, and a
//! GPU on which its parity and its gain are measured.

use kernels::{BatchNorm, Error, Statistics};
use models::layer::ConvBn;
use tch::{Device, Kind, Tensor};

/// The weight of a new batch in the running statistics: PyTorch's default.
const MOMENTUM: f64 = 0.1;
const EPSILON: f64 = ConvBn::EPSILON;
/// The fused kernels take a multiple of so many channels.
const CHANNEL_UNIT: i64 = 16;

/// One layer's tensors, `[C]` and on one device.
#[derive(Debug)]
pub(super) struct Norm<'a> {
    pub(super) weight: &'a Tensor,
    pub(super) bias: &'a Tensor,
    pub(super) running_mean: &'a Tensor,
    pub(super) running_var: &'a Tensor,
}

impl Norm<'_> {
    /// norm(x)
    pub(super) fn forward(&self, x: &Tensor, mode: Statistics<'_>) -> Result<Tensor, Error> {
        match self.fused(x) {
            Some(fused) => fused.forward(x, None, mode),
            None => self.normalise(x, mode),
        }
    }

    /// relu(norm(x))
    pub(super) fn forward_relu(&self, x: &Tensor, mode: Statistics<'_>) -> Result<Tensor, Error> {
        match self.fused(x) {
            Some(fused) => fused.forward_relu(x, None, mode),
            None => Ok(self.normalise(x, mode)?.relu_()),
        }
    }

    /// relu(norm(x) + shortcut)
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

    /// max_pool(relu(norm(x))), 3×3 with stride 2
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

    /// On a CPU, for the types that training computes in.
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

    /// The fused kernel on channels that are padded with zeros. On a CPU only that kernel synchronizes ranks.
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
        // A copy, as the kernel keeps its output for the backward pass.
        Ok(output.narrow(1, 0, channels).copy())
    }

    /// Its result may be changed in place: autograd needs the input, not the output.
    fn normalise(&self, x: &Tensor, mode: Statistics<'_>) -> Result<Tensor, Error> {
        let batch = match mode {
            Statistics::AllRanks(_) if x.device() == Device::Cpu => return self.padded(x, mode),
            Statistics::AllRanks(ranks) => return self.layer().forward_of_ranks(x, ranks),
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
