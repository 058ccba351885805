//! Selects the kernels of each operation. Whatever gets none of finetune's is computed by plain libtorch.

use kernels::training;
use settings::training::Convolution;
use tch::{Device, Kind, Tensor};

/// The kernels of one network or optimizer, as its device and `--convolution` select them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Kernels {
    device: Device,
    pub convolution: Convolution,
}

impl Kernels {
    pub fn of(device: Device, convolution: Convolution) -> Self {
        Self {
            device,
            convolution,
        }
    }

    pub(super) fn is_cpu(self) -> bool {
        self.device == Device::Cpu
    }

    /// Returns whether an operation has finished when its call returns. A GPU only queues it.
    pub fn are_synchronous(self) -> bool {
        self.is_cpu()
    }

    /// Returns whether an exported model's attention gets the strides that a GPU's kernels need.
    pub fn align_attention(self) -> bool {
        !self.is_cpu()
    }

    /// Returns whether an exported model's strided 1 × 1 convolutions must avoid a buffer overflow in oneDNN.
    pub fn guard_pointwise(self) -> bool {
        self.is_cpu()
    }

    /// Returns whether SyncBatchNorm is the CPU's fused BatchNorm, because libtorch's operators for it need a GPU.
    pub fn synchronise_in_fused_batch_norm(self) -> bool {
        self.is_cpu()
    }

    /// Returns whether the CPU's training kernels take `x`. Their speed in bf16 is unmeasured, so `auto` leaves that
    /// precision to libtorch.
    pub fn train_on_cpu(self, x: &Tensor) -> bool {
        match self.convolution {
            Convolution::Direct => false,
            Convolution::Auto => training::suits(x),
            Convolution::Fused => training::suits(x) || training::suits_bf16(x),
        }
    }

    /// Returns whether the CPU's inference kernels, which fold BatchNorm into the convolutions, take `x`.
    pub fn infer_on_cpu(self, x: &Tensor) -> bool {
        self.convolution != Convolution::Direct && kernels::fused::suits(x)
    }

    /// Returns whether the CPU's fused BatchNorm takes `x`.
    pub fn normalise_on_cpu(self, x: &Tensor) -> bool {
        self.is_cpu() && matches!(x.kind(), Kind::Float | Kind::BFloat16) && x.numel() > 0
    }

    /// Returns whether the fused GPU kernels are selected. They may still be turned off, or fail their check.
    pub fn fuse_on_gpu(self) -> bool {
        !self.is_cpu() && self.convolution != Convolution::Direct
    }

    /// Returns the fused GPU kernels for activations of `kind`, if they are selected and work.
    pub fn of_gpu(self, kind: Kind) -> Option<cuda_kernels::Kernels> {
        let load = || cuda_kernels::Kernels::of(self.device, kind);
        self.fuse_on_gpu().then(load).flatten()
    }

    /// Returns the scope in which a GPU computes the linear layers of a backbone on tensor cores, like its convolutions.
    pub fn on_tensor_cores(self) -> Option<cuda::Tf32Products> {
        (!self.is_cpu()).then(cuda::Tf32Products::enter)
    }

    /// Returns the dtype in which libtorch's fused optimizers read a learning rate. A CPU reads it as a scalar, and
    /// float64 keeps that exact.
    pub fn learning_rate_kind(self) -> Kind {
        match self.is_cpu() {
            true => Kind::Double,
            false => Kind::Float,
        }
    }
}
