//! Compares Winograd's convolution and the fused inference layers with libtorch in float64.

use kernels::fused::{Activation, Convolution, Geometry};
use kernels::winograd;
use proptest::prelude::*;
use tch::{Device, Kind, Tensor};

use crate::training::results;

const ACTIVATIONS: [Activation; 7] = [
    Activation::Identity,
    Activation::Relu,
    Activation::Gelu,
    Activation::Silu,
    Activation::Sigmoid,
    Activation::Hardswish,
    Activation::Hardsigmoid,
];

const PLAIN: Geometry = Geometry {
    stride: 1,
    padding: 0,
    depthwise: false,
};

/// Returns a fine grid around zero, two huge values and NaN.
pub(super) fn activation_inputs() -> Tensor {
    let x = Tensor::linspace(-20.0, 20.0, 4001, (Kind::Float, Device::Cpu));
    Tensor::cat(&[x, Tensor::from_slice(&[1e30_f32, -1e30, f32::NAN])], 0).view([1, 1, 1, -1])
}

pub(super) fn random(shape: &[i64]) -> Tensor {
    Tensor::randn(shape, (Kind::Float, Device::Cpu))
}

pub(super) fn exact(tensor: &Tensor) -> Tensor {
    tensor.detach().to_kind(Kind::Double)
}

/// Asserts that no value is further from the expected one than `tolerance` times the largest, or times 1.
#[track_caller]
pub(super) fn assert_close(found: &Tensor, expected: &Tensor, tolerance: f64) {
    assert_eq!(found.size(), expected.size());
    if expected.numel() > 0 {
        let largest = |tensor: Tensor| tensor.abs().max().double_value(&[]);
        let error = largest(exact(found) - expected) / largest(exact(expected)).max(1.0);
        assert!(error < tolerance, "the error is {error}");
    }
}

fn activated(x: &Tensor, activation: Activation) -> Tensor {
    match activation {
        Activation::Identity => x.shallow_clone(),
        Activation::Relu => x.relu(),
        Activation::Gelu => x.gelu("none"),
        Activation::Silu => x.silu(),
        Activation::Sigmoid => x.sigmoid(),
        Activation::Hardswish => x.hardswish(),
        Activation::Hardsigmoid => x.hardsigmoid(),
    }
}

/// Channel counts below one vector, around a panel of 64, and beyond the size up to which filters are shared.
pub(super) fn channels() -> impl Strategy<Value = i64> + Clone {
    prop_oneof![1..20_i64, 60..70_i64, 125..200_i64]
}

fn check_winograd(input: [i64; 4], outputs: i64, threads: i32) {
    tch::set_num_threads(threads);
    let ours = [random(&input), random(&[outputs, input[1], 3, 3])]
        .map(|tensor| tensor.set_requires_grad(true));
    let theirs = ours
        .each_ref()
        .map(|tensor| exact(tensor).set_requires_grad(true));
    let found = winograd::convolve(&ours[0], &ours[1]).unwrap();
    let expected = theirs[0].conv2d(&theirs[1], None::<Tensor>, 1, 1, 1, 1);
    assert_close(&found, &expected, 2e-5);
    let grad = random(&found.size());
    (found * &grad).sum(Kind::Float).backward();
    (expected * exact(&grad)).sum(Kind::Double).backward();
    for (ours, theirs) in ours.iter().zip(&theirs) {
        assert_close(&ours.grad(), &theirs.grad(), 2e-5);
    }
    tch::set_num_threads(1);
}

/// Returns the relative errors of the output, the input's gradient and the weight's gradient.
fn winograd_errors_in_bf16(input: [i64; 4], outputs: i64) -> [f64; 3] {
    let tensors = [random(&input), random(&[outputs, input[1], 3, 3])];
    let found = results(&tensors, 0, &|inputs| {
        let convolve = || winograd::convolve(&inputs[0], &inputs[1]).unwrap();
        kernels::autocast_bf16(Device::Cpu, convolve).unwrap()
    });
    assert_eq!(found[0].kind(), Kind::BFloat16);
    let expected = results(&tensors.each_ref().map(exact), 0, &|inputs| {
        inputs[0].conv2d(&inputs[1], None::<Tensor>, 1, 1, 1, 1)
    });
    [0, 1, 2].map(|index| {
        ((exact(&found[index]) - &expected[index]).norm() / expected[index].norm())
            .double_value(&[])
    })
}

fn check_fused(
    input: [i64; 4],
    weight: [i64; 4],
    geometry: Geometry,
    activation: Activation,
    adds: bool,
) {
    let fan_in = (weight[1] * weight[2] * weight[3]) as f64;
    let (x, bias) = (random(&input) * 3, random(&weight[..1]));
    let weight = random(&weight) / fan_in.sqrt();
    let [stride, padding] = [geometry.stride, geometry.padding].map(|size| size as i64);
    let groups = if geometry.depthwise { input[1] } else { 1 };
    let [images, filters, offsets] = [&x, &weight, &bias].map(exact);
    let mut expected = images.conv2d(&filters, Some(offsets), stride, padding, 1, groups);
    let residual = adds.then(|| random(&expected.size()));
    if let Some(residual) = &residual {
        expected += exact(residual);
    }
    let layer = Convolution::new(&weight, &bias, geometry, activation).unwrap();
    tch::set_num_threads(3);
    let found = layer.forward(&x, residual.as_ref()).unwrap();
    assert_close(&found, &activated(&expected, activation), 2e-5);
    tch::set_num_threads(1);
    if input[0] > 0 {
        let last = |batch: &Tensor| batch.narrow(0, input[0] - 1, 1);
        let alone = layer.forward(&last(&x), residual.as_ref().map(last).as_ref());
        assert!(
            alone.unwrap().equal(&last(&found)),
            "the bits depend on the batch or the threads"
        );
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn property_winograd_and_its_gradients_are_those_of_conv2d(
        input in (0..4_i64, channels(), 1..12_i64, 1..12_i64), outputs in channels(), threads in 1..4,
    ) {
        check_winograd(input.into(), outputs, threads);
    }

    #[test]
    fn property_a_fused_convolution_is_conv2d_and_the_same_in_any_batch(
        input in (0..4_i64, channels(), 4..12_i64, 4..12_i64), outputs in channels(),
        window in prop::sample::select(&[(1, 1, 0), (1, 2, 0), (2, 2, 0), (3, 1, 1), (3, 1, 1), (3, 2, 1), (4, 4, 0), (7, 2, 3)]),
        activation in prop_oneof![0..2_usize, 0..7_usize], adds: bool,
    ) {
        let (kernel, stride, padding) = window;
        let geometry = Geometry { stride, padding, depthwise: false };
        check_fused(input.into(), [outputs, input.1, kernel, kernel], geometry, ACTIVATIONS[activation], adds);
    }

    #[test]
    fn property_a_depthwise_convolution_is_conv2d_and_the_same_in_any_batch(
        input in (0..3_i64, 1..40_i64, 1..10_i64, 1..40_i64), padding in 1..4_usize, stride in 1..3_usize,
        activation in 0..7_usize,
    ) {
        let (kernel, geometry) = (2 * padding as i64 + 1, Geometry { stride, padding, depthwise: true });
        check_fused(input.into(), [input.1, 1, kernel, kernel], geometry, ACTIVATIONS[activation], false);
    }

    #[test]
    fn property_winograd_in_bf16_has_an_error_of_about_a_percent(
        input in (2..4_i64, channels(), 5..12_i64, 5..12_i64), outputs in channels(),
    ) {
        let errors = winograd_errors_in_bf16(input.into(), outputs);
        prop_assert!(errors.iter().all(|error| (1e-4..0.04).contains(error)), "{errors:?}");
    }
}

/// Each thread then has several blocks. The weight gradient has several parts, except in the last case.
#[test]
fn property_many_blocks_of_tiles_add_up() {
    check_winograd([5, 9, 57, 55], 17, 2);
    check_winograd([26, 130, 14, 7], 129, 3);
    check_winograd([50, 490, 5, 6], 480, 2);
}

#[test]
fn property_winograd_does_not_depend_on_the_threads() {
    let tensors = [random(&[30, 70, 13, 14]), random(&[130, 70, 3, 3])];
    let with = |threads| {
        tch::set_num_threads(threads);
        results(&tensors, 0, &|inputs| {
            winograd::convolve(&inputs[0], &inputs[1]).unwrap()
        })
    };
    assert!(with(5) == with(1));
}

/// The transforms are float32, so the error does not grow with the length of the sums.
#[test]
fn property_a_layer_of_a_resnet_has_the_errors_that_its_points_promise() {
    let errors = winograd_errors_in_bf16([16, 64, 16, 16], 64);
    assert!(errors.iter().all(|error| *error < 0.015), "{errors:?}");
}

/// A sum of more than 256 terms is computed in pieces. Only the last one adds the residual and applies the activation.
#[test]
fn property_the_pieces_of_a_long_sum_add_up() {
    for kernel in [1, 2] {
        let weight = [77, 960, kernel, kernel];
        check_fused([2, 960, 7, 7], weight, PLAIN, Activation::Hardswish, true);
    }
}

#[test]
fn property_activations_are_accurate_and_keep_nan() {
    let x = activation_inputs();
    let one = Tensor::ones([1, 1, 1, 1], (Kind::Float, Device::Cpu));
    for activation in ACTIVATIONS {
        let layer =
            Convolution::new(&one, &Tensor::from_slice(&[0_f32]), PLAIN, activation).unwrap();
        let found = exact(&layer.forward(&x, None).unwrap());
        let expected = activated(&exact(&x), activation);
        assert!(
            found.allclose(&expected, 1e-6, 1e-6, true),
            "{activation:?}"
        );
    }
}

/// A process selects its instruction set once, so the tests above run again in another process.
#[test]
fn the_avx2_kernels_have_the_same_properties() {
    crate::rerun("avx2", &["convolution::property_", "--test-threads=1"], 9);
}

#[test]
fn winograd_is_chosen_by_shape() {
    let suits = |shape: [i64; 4], outputs| winograd::is_faster(&random(&shape), outputs);
    assert!(suits([1, 64, 7, 7], 64) && suits([100, 32, 5, 5], 32));
    assert!(!suits([8, 16, 7, 7], 64) && !suits([8, 64, 7, 7], 16) && !suits([8, 64, 4, 4], 64));
    assert!(suits([1, 64, 2, 24], 64) && suits([1, 64, 16, 4], 64) && !suits([1, 64, 1, 24], 64));
}

#[test]
fn tensors_that_do_not_fit_are_refused() {
    let (x, weight) = (random(&[1, 4, 5, 5]), random(&[6, 4, 3, 3]));
    assert!(winograd::convolve(&x, &random(&[6, 5, 3, 3])).is_err());
    assert!(winograd::convolve(&exact(&x), &weight).is_err());
    let layer = Convolution::new(&weight, &random(&[6]), PLAIN, Activation::Relu).unwrap();
    assert!(layer.forward(&x, None).is_ok());
    assert!(layer.forward(&random(&[1, 5, 5, 5]), None).is_err());
    assert!(layer.forward(&random(&[1, 4, 2, 2]), None).is_err());
    assert!(layer.forward(&x, Some(&x)).is_err());
}
