//! Tests of in-place gradient operations, autocast, and Adam's argument checks. `worker/tests/parity.rs`
//! compares the optimizer steps with PyTorch's.

use std::panic::{AssertUnwindSafe, catch_unwind};

use kernels::{
    AdamOptions, SgdOptions, adam_step, autocast_bf16, clear_grads, sgd_step, zero_grads,
};
use tch::{Device, Kind, Tensor};

const FLOAT: (Kind, Device) = (Kind::Float, Device::Cpu);

#[test]
fn gradients_are_zeroed_where_they_are() {
    let leaf = Tensor::ones([3], FLOAT).set_requires_grad(true);
    let without = Tensor::ones([3], FLOAT).set_requires_grad(true);
    (&leaf * 2.0).sum(Kind::Float).backward();
    let gradient = leaf.grad();
    zero_grads(&[leaf, without.shallow_clone()]).unwrap();
    assert_eq!(gradient, Tensor::zeros([3], FLOAT));
    assert!(!without.grad().defined());
}

#[test]
fn cleared_gradients_are_gone_and_not_added_to() {
    let leaf = Tensor::ones([3], FLOAT).set_requires_grad(true);
    for _ in 0..2 {
        clear_grads(&[leaf.shallow_clone()]).unwrap();
        assert!(!leaf.grad().defined());
        (&leaf * 2.0).sum(Kind::Float).backward();
        assert_eq!(leaf.grad(), Tensor::ones([3], FLOAT) * 2.0);
    }
}

#[test]
fn autocast_ends_with_its_closure_also_by_panic() {
    let (a, b) = (Tensor::ones([4, 4], FLOAT), Tensor::ones([4, 4], FLOAT));
    let kind = || a.matmul(&b).kind();
    assert_eq!(autocast_bf16(Device::Cpu, kind).unwrap(), Kind::BFloat16);
    assert_eq!(kind(), Kind::Float);
    let panicked = catch_unwind(AssertUnwindSafe(|| {
        autocast_bf16(Device::Cpu, || assert_eq!(kind(), Kind::Float)).unwrap();
    }));
    assert!(panicked.is_err());
    assert_eq!(kind(), Kind::Float);
    assert!(autocast_bf16(Device::Vulkan, kind).is_err());
}

#[test]
fn autocast_forgets_the_weights_it_has_cast() {
    let weight = Tensor::ones([4, 4], FLOAT).set_requires_grad(true);
    let input = Tensor::ones([1, 4], FLOAT);
    let product = || {
        autocast_bf16(Device::Cpu, || input.matmul(&weight))
            .unwrap()
            .double_value(&[0, 0])
    };
    assert_eq!(product(), 4.0);
    let _ = tch::no_grad(|| weight.shallow_clone().fill_(2.0));
    assert_eq!(product(), 8.0);
}

#[test]
fn adam_refuses_what_the_fused_kernel_would_garble() {
    let (rate, options) = (Tensor::from(0.1), AdamOptions::default());
    // The parameter is channels_last, like the model's weights.
    let leaf = Tensor::empty_strided([2, 3, 2, 2], [12, 1, 6, 3], FLOAT).fill_(1.0);
    let parameters = [leaf.set_requires_grad(true)];
    parameters[0].sum(Kind::Float).backward();
    let plain = || [Tensor::zeros([2, 3, 2, 2], FLOAT)];
    let steps = [Tensor::zeros([], FLOAT)];
    let refusal = |steps: &[Tensor]| {
        let (first, second) = (plain(), plain());
        let result = adam_step(&parameters, &first, &second, steps, &rate, None, &options);
        result.unwrap_err().to_string()
    };
    assert!(refusal(&steps).contains("strides"), "{}", refusal(&steps));
    assert_eq!(
        refusal(&[]),
        "the Adam step: 1 parameters, but 0 step counts"
    );
}

#[test]
fn the_steps_do_not_depend_on_the_memory_format() {
    let (size, rate) = ([16, 32, 3, 3], Tensor::from(0.1));
    let [weight, grad] = [(); 2].map(|()| Tensor::randn(size, FLOAT));
    let sgd = SgdOptions {
        momentum: 0.9,
        weight_decay: 0.01,
        nesterov: true,
    };
    let stepped = |strides: [i64; 4]| {
        let zeros = || [Tensor::empty_strided(size, strides, FLOAT).zero_()];
        let (first, second, buffers) = (zeros(), zeros(), zeros());
        let leaves = zeros().map(|mut leaf| leaf.g_add_(&weight).set_requires_grad(true));
        (&leaves[0] * &grad).sum(Kind::Float).backward();
        let (steps, adam) = ([Tensor::zeros([], FLOAT)], AdamOptions::default());
        adam_step(&leaves, &first, &second, &steps, &rate, None, &adam).unwrap();
        sgd_step(&leaves, &buffers, &rate, None, &sgd).unwrap();
        [leaves, first, second, buffers]
    };
    let (plain, last) = (stepped([288, 9, 3, 1]), stepped([288, 1, 96, 32]));
    assert!(plain == last && last[0][0] != weight);
    // Packed weights are cached by this counter.
    let version = kernels::fused::version;
    assert_eq!(version(&plain[0][0]), version(&last[0][0]));
}
