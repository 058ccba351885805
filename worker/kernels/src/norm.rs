//! BatchNorm fused with the operations that follow it in a ResNet, for the CPU. There, libtorch's separate
//! operations take as long as the convolutions between them, because each makes a full pass over the
//! activations.

use std::ffi::CStr;

use tch::Tensor;

use crate::error::Error;
use crate::ffi::{self, pointer};
use crate::fused::Activation;
use crate::ranks::Ranks;

const OPERATION: &str = "the fused batch normalisation";

/// The mean and variance that BatchNorm normalises with.
#[derive(Clone, Copy, Debug)]
pub enum Statistics<'a> {
    /// The batch's statistics, as in training mode. The running statistics are updated.
    Batch,
    /// The statistics of all ranks' batches, as in `SyncBatchNorm`. The running statistics are updated.
    AllRanks(&'a Ranks),
    /// The running statistics, as in evaluation mode. They are not updated.
    Running,
}

/// Returns the instruction set of the fused BatchNorm kernels: `baseline`, `avx2` or `avx512`. As in
/// libtorch, it is the best one that the CPU supports and `ATEN_CPU_CAPABILITY` allows.
pub fn batch_norm_instruction_set() -> String {
    // SAFETY: the C interface returns a NUL-terminated string literal.
    let name = unsafe { CStr::from_ptr(ffi::kernels_batch_norm_instruction_set()) };
    name.to_string_lossy().into_owned()
}

/// A BatchNorm layer, like `torch.nn.BatchNorm2d`. Its tensors are float32 `[C]` on the input's device.
///
/// The fused methods take non-empty float32 or bfloat16 activations `[N, C, H, W]` on the CPU. C must be a
/// multiple of 16, and batch statistics need more than one value per channel. They compute in float32 and
/// return channels-last tensors of the input's dtype. They are differentiable once with respect to input,
/// residual, weight and bias. Results do not depend on the number of threads.
#[derive(Clone, Copy, Debug)]
pub struct BatchNorm<'a> {
    /// The learnable scale, gamma.
    pub weight: &'a Tensor,
    /// The learnable shift, beta.
    pub bias: &'a Tensor,
    /// The running mean.
    pub running_mean: &'a Tensor,
    /// The running, unbiased variance.
    pub running_var: &'a Tensor,
    /// The weight of each batch in the running statistics, from 0 to 1, as in PyTorch.
    pub momentum: f64,
    /// The constant added to the variance for numerical stability.
    pub epsilon: f64,
}

impl BatchNorm<'_> {
    /// Returns `activation(batch_norm(input) + residual)`. The residual must have the input's shape and dtype. SiLU
    /// and Hardswish take none, and need an input that [`suits`](crate::training::suits) the training layers.
    ///
    /// # Errors
    /// [`Error::Failed`] for GELU and the sigmoids, or if a tensor does not meet the requirements of [`BatchNorm`].
    pub fn forward(
        &self,
        input: &Tensor,
        residual: Option<&Tensor>,
        statistics: Statistics<'_>,
        activation: Activation,
    ) -> Result<Tensor, Error> {
        let ranks = ranks(statistics);
        let layer = self.layer(statistics, ranks.as_ref());
        let residual = ffi::nullable(residual);
        // SAFETY: the input, the layer's tensors and the residual, unless null, are alive
        // for the call; `out` is writable. The shim checks types, shapes and devices.
        ffi::new_tensor(OPERATION, |out| unsafe {
            ffi::kernels_batch_norm(pointer(input), &layer, residual, activation as i32, out)
        })
    }

    /// Applies BatchNorm, ReLU and a 3×3 max pooling with stride 2 and padding 1. If a window has several
    /// maxima, the first receives the gradient.
    ///
    /// # Errors
    /// [`Error::Failed`] if a tensor does not meet the requirements of [`BatchNorm`].
    pub fn forward_relu_max_pool(
        &self,
        input: &Tensor,
        statistics: Statistics<'_>,
    ) -> Result<Tensor, Error> {
        let ranks = ranks(statistics);
        let layer = self.layer(statistics, ranks.as_ref());
        // SAFETY: the input and the layer's tensors are alive for the call; `out` is
        // writable. The shim checks types, shapes and devices.
        ffi::new_tensor(OPERATION, |out| unsafe {
            ffi::kernels_batch_norm_relu_max_pool(pointer(input), &layer, out)
        })
    }

    /// Applies `SyncBatchNorm` on a GPU, with the statistics of all ranks' batches. The result is `[N, C, H,
    /// W]` in the input's dtype and memory format.
    ///
    /// # Errors
    /// [`Error::Failed`] if a tensor has the wrong shape or dtype, or the all-reduce fails.
    pub fn forward_sync(&self, input: &Tensor, ranks: &Ranks) -> Result<Tensor, Error> {
        let of_ranks = ranks.as_ffi();
        let layer = self.layer(Statistics::AllRanks(ranks), Some(&of_ranks));
        // SAFETY: the input, the layer's tensors and the ranks are alive for the call; `out` is
        // writable. The shim retains the ranks for the backward pass.
        ffi::new_tensor(OPERATION, |out| unsafe {
            ffi::kernels_batch_norm_of_ranks(pointer(input), &layer, out)
        })
    }

    fn layer(&self, statistics: Statistics<'_>, ranks: Option<&ffi::NormRanks>) -> ffi::NormLayer {
        ffi::NormLayer {
            weight: pointer(self.weight),
            bias: pointer(self.bias),
            running_mean: pointer(self.running_mean),
            running_variance: pointer(self.running_var),
            batch: i32::from(!matches!(statistics, Statistics::Running)),
            ranks: ranks.map_or(std::ptr::null(), std::ptr::from_ref),
            momentum: self.momentum,
            epsilon: self.epsilon,
        }
    }
}

fn ranks(statistics: Statistics<'_>) -> Option<ffi::NormRanks> {
    match statistics {
        Statistics::AllRanks(ranks) => Some(ranks.as_ffi()),
        Statistics::Batch | Statistics::Running => None,
    }
}
