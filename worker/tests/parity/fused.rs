//! Compares training with `--convolution fused` and with libtorch's kernels, in the cases that timm's recordings lack.

use models::Model;
use settings::training::Convolution;
use tch::{Device, Kind, Tensor};
use worker::model::{Network, Statistics};

use super::fill;

/// Returns the logits and the gradient of all parameters from the group `frozen` on. The images have odd sizes, whose
/// last rows fill no patch.
fn pass(network: &Network, batch: i64, frozen: usize, mode: Statistics<'_>) -> [Tensor; 2] {
    for parameter in network.parameters() {
        let trains = parameter.group >= frozen;
        kernels::clear_grads(&[parameter.tensor.set_requires_grad(trains)]).unwrap();
        if parameter.name.ends_with("gamma") {
            let _ = parameter.tensor.detach().fill_(0.5);
        }
    }
    let images = fill("images", &[batch, 45, 45, 3], (0.0, 2.0)).to_device(Device::Cpu);
    let logits = network
        .forward(&images.permute([0, 3, 1, 2]), mode)
        .unwrap();
    logits.select(1, 0).sum(Kind::Float).backward();
    let mut gradients = Vec::new();
    for parameter in network.parameters() {
        let (name, gradient) = (&parameter.name, parameter.tensor.grad());
        assert_eq!(gradient.defined(), parameter.group >= frozen, "{name}");
        if gradient.defined() {
            assert_eq!(gradient.stride(), parameter.tensor.stride(), "{name}");
            gradients.push(gradient.flatten(0, -1));
        }
    }
    [logits.detach(), Tensor::cat(&gradients, 0)]
}

/// Compares one network's passes, each of which is given by the arguments of [`pass`].
fn assert_same(name: &str, passes: &[(i64, usize, Statistics<'_>)]) {
    let mut network = Network::new(Model::named(name).unwrap(), 45, 5, Device::Cpu, 1);
    for &(batch, frozen, mode) in passes {
        network = network.with_convolution(Convolution::Direct);
        let expected = pass(&network, batch, frozen, mode);
        // A pass changes the running statistics only in the modes that do not read them.
        network = network.with_convolution(Convolution::Fused);
        let found = pass(&network, batch, frozen, mode);
        for (found, expected) in found.iter().zip(&expected) {
            let error = ((found - expected).norm() / expected.norm()).double_value(&[]);
            assert!(error < 1e-3, "{name} with {mode:?} is off by {error}");
        }
    }
}

#[test]
fn one_image_and_frozen_stages_give_the_gradients_of_libtorch() {
    let one_image = (1, 0, Statistics::Running);
    assert_same("convnext_tiny", &[one_image, (3, 3, Statistics::Batch)]);
    assert_same("efficientnet_b0", &[one_image, (3, 4, Statistics::Batch)]);
}

#[test]
fn every_family_trains_in_bf16_within_its_rounding_error() {
    for name in [
        "resnet18",
        "convnext_tiny",
        "efficientnet_b0",
        "vit_small_patch14_dinov2",
    ] {
        let network = Network::new(Model::named(name).unwrap(), 42, 5, Device::Cpu, 1)
            .with_convolution(Convolution::Fused);
        let run = || pass(&network, 2, 0, Statistics::Running);
        let (expected, found) = (run(), kernels::autocast_bf16(Device::Cpu, run).unwrap());
        for (found, expected) in found.iter().zip(&expected) {
            let error = ((found - expected).norm() / expected.norm()).double_value(&[]);
            assert!((1e-4..0.25).contains(&error), "{name} is off by {error}");
        }
    }
}

#[test]
fn ghost_groups_give_the_gradients_of_libtorch() {
    let ghost = Statistics::Ghost { before: 0 };
    assert_same("efficientnet_b0", &[(32, 0, ghost)]);
}
