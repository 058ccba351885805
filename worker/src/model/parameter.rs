//! A tensor that the optimizer updates.

use models::Role;
use tch::Tensor;

#[derive(Debug)]
pub struct Parameter {
    /// The name in the state dict, such as `layer1.0.conv1.weight`.
    pub name: String,
    /// The values: float32 on the model's device, requiring gradients. Convolution weights are channels_last.
    pub tensor: Tensor,
    /// The index of the parameter group that supplies its learning rate.
    pub group: usize,
    pub role: Role,
}
