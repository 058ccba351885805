//! The context of a forward pass, which built-in layers and exported stages share.

use std::collections::HashMap;

use settings::training::Convolution;
use tch::Tensor;

use super::norm::Statistics;

/// The context of one forward pass: the network's tensors and the BatchNorm mode.
#[derive(Clone, Copy)]
pub(super) struct Forward<'a> {
    /// The parameters and buffers, by their names in the state dict.
    pub(super) tensors: &'a HashMap<String, Tensor>,
    /// The constants of an exported model.
    pub(super) constants: &'a [Tensor],
    /// In a training step of an exported model, the key of each sample's random draws.
    pub(super) keys: Option<&'a Tensor>,
    pub(super) statistics: Statistics<'a>,
    pub(super) convolution: Convolution,
}
