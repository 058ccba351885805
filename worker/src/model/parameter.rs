//! Trained tensors and the groups that share a learning rate.

use protocol::PARAMETER_GROUPS;
use tch::Tensor;

/// The group of a parameter by torchvision's name for it: what stands before the first block is the stem.
pub(crate) fn group_of(name: &str) -> usize {
    let module = name.split('.').next();
    let place = PARAMETER_GROUPS
        .iter()
        .position(|group| module == Some(*group));
    place.unwrap_or(0)
}

/// A trained tensor.
#[derive(Debug)]
pub struct Parameter {
    /// torchvision's name, such as `layer1.0.conv1.weight`.
    pub name: String,
    /// float32 on the model's device, requiring gradients. Convolutions are channels_last.
    pub tensor: Tensor,
    /// The place in [`PARAMETER_GROUPS`] of the group whose learning rate it has.
    pub group: usize,
}
