//! Creates a tensor of the state dict with its initial values.

use models::{Init, Role, TensorSpec};
use tch::{Device, Kind, Tensor};

use super::random::Generator;

/// Without `draws`, a tensor that would be random is zero.
pub(super) fn create(spec: &TensorSpec, draws: Option<&mut Generator>, device: Device) -> Tensor {
    let shape: Vec<i64> = spec.shape.iter().map(|size| *size as i64).collect();
    if spec.role == Role::BatchCounter {
        // Keep the counter on the CPU: no GPU kernel reads it, and each increment would be a kernel launch.
        return Tensor::zeros(shape, (Kind::Int64, Device::Cpu));
    }
    if spec.role == Role::IntegerBuffer {
        return Tensor::zeros(shape, (Kind::Int64, device));
    }
    let values = match (spec.init, draws) {
        (Init::Constant(value), _) => Tensor::full(&shape, value, (Kind::Float, device)),
        (Init::Normal(deviation), Some(draws)) => draws.normal(&shape, deviation),
        (Init::Uniform(bound), Some(draws)) => draws.uniform(&shape, bound),
        (_, None) => Tensor::zeros(&shape, (Kind::Float, device)),
    };
    let [_, input, height, width] = shape[..] else {
        return values.to_device(device);
    };
    // Set the channels_last strides explicitly. A 1×1 kernel has the same memory layout in either format, so
    // libtorch would not change its strides. But its gradient has these strides, and DDP's bucket views need
    // both to match.
    let strides = [height * width * input, 1, width * input, input];
    let mut weight = Tensor::empty_strided(&shape, strides, (Kind::Float, device));
    weight.copy_(&values);
    weight
}
