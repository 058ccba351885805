//! The context of a forward pass, which built-in layers and exported stages share.

use std::collections::HashMap;

use models::layer::Branch;
use tch::Tensor;

use super::norm::Statistics;
use crate::policy::Kernels;

/// The factor of each sample, float32 `[B, 1, 1, 1]`, by the name of a residual branch. It is 0 if the sample skips the
/// branch, and otherwise the inverse of the probability that it does not.
pub(super) type Masks<'a> = HashMap<&'a str, Tensor>;

/// The context of one forward pass: the network's tensors and the BatchNorm mode.
#[derive(Clone, Copy)]
pub(super) struct Forward<'a> {
    /// The parameters and buffers, by their names in the state dict.
    pub(super) tensors: &'a HashMap<String, Tensor>,
    /// The constants of an exported model.
    pub(super) constants: &'a [Tensor],
    /// In a training step with dropout or stochastic depth, the key of each sample's random draws.
    pub(super) keys: Option<&'a Tensor>,
    /// In a training step of a built-in model with stochastic depth, the factors of the residual branches.
    pub(super) masks: Option<&'a Masks<'a>>,
    pub(super) statistics: Statistics<'a>,
    pub(super) kernels: Kernels,
}

impl<'a> Forward<'a> {
    /// Returns the factors of `branch`, or `None` if no sample can skip it.
    pub(super) fn mask(self, branch: &Branch) -> Option<&'a Tensor> {
        self.masks?.get(branch.name.as_str())
    }
}
