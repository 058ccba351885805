//! A tensor that the optimizer updates.

use models::Role;
use tch::Tensor;

#[derive(Debug)]
pub struct Parameter {
    /// The name in the state dict, such as `layer1.0.conv1.weight`.
    pub name: String,
    /// float32 on the model's device, requiring gradients. Convolutions are channels_last.
    pub tensor: Tensor,
    /// The index of the parameter group whose learning rate it has.
    pub group: usize,
    pub role: Role,
}
