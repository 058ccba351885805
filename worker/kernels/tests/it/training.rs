//! Compares the training layers and their gradients with libtorch in float64.

use kernels::training;
use proptest::prelude::*;
use tch::{Device, Kind, Tensor};

use crate::convolution::{activation_inputs, assert_close, channels, exact, random};

type Layer<'a> = &'a dyn Fn(&[Tensor]) -> Tensor;

/// Returns the output, followed by the gradient of each tensor that is not frozen. Bit `i` of `frozen` freezes tensor `i`.
fn results(tensors: &[Tensor], frozen: u8, layer: Layer<'_>) -> Vec<Tensor> {
    let leaf = |(index, tensor): (usize, &Tensor)| {
        tensor.detach().set_requires_grad(frozen >> index & 1 == 0)
    };
    let leaves = Vec::from_iter(tensors.iter().enumerate().map(leaf));
    let output = layer(&leaves);
    if output.requires_grad() {
        let phases = Tensor::arange(output.numel() as i64, (Kind::Double, Device::Cpu));
        let grad = phases.square().sin().view(output.size().as_slice());
        (&output * grad.to_kind(output.kind())).sum(None).backward();
    }
    let trained = leaves.iter().filter(|leaf| leaf.requires_grad());
    let gradients = trained.map(Tensor::grad);
    [output.detach()].into_iter().chain(gradients).collect()
}

/// Checks that `ours` agrees with `theirs`, and that its bits do not depend on the number of threads.
fn check(tensors: &[Tensor], frozen: u8, ours: Layer<'_>, theirs: Layer<'_>) {
    tch::set_num_threads(3);
    let shared = results(tensors, frozen, ours);
    tch::set_num_threads(1);
    let found = results(tensors, frozen, ours);
    assert!(found == shared, "the bits depend on the threads");
    let expected = results(&Vec::from_iter(tensors.iter().map(exact)), frozen, theirs);
    for (found, expected) in found.iter().zip(&expected) {
        assert_close(found, expected, 1e-5);
    }
}

fn weight(outputs: i64, inputs: i64) -> Tensor {
    random(&[outputs, inputs]) / (inputs as f64).sqrt()
}

fn linear(x: &Tensor, weight: &Tensor, bias: Option<&Tensor>) -> Tensor {
    x.movedim(1, 3).linear(weight, bias).movedim(3, 1)
}

fn check_linear(input: [i64; 4], outputs: i64, biased: bool, frozen: u8) {
    let tensors = [
        random(&input),
        weight(outputs, input[1]),
        random(&[outputs]),
    ];
    let ours = |inputs: &[Tensor]| training::linear(&inputs[0], &inputs[1], inputs.get(2)).unwrap();
    check(
        &tensors[..2 + usize::from(biased)],
        frozen,
        &ours,
        &|inputs| linear(&inputs[0], &inputs[1], inputs.get(2)),
    );
    let last = |batch: &Tensor| batch.narrow(0, input[0] - 1, 1);
    let alone = training::linear(&last(&tensors[0]), &tensors[1], None).unwrap();
    assert!(
        alone.equal(&last(&ours(&tensors[..2]))),
        "the bits depend on the batch"
    );
}

#[test]
fn a_gradient_is_written_into_its_bucket_only_while_that_is_recycled() {
    let x = random(&[2, 24, 3, 3]);
    if !training::suits(&x) {
        return;
    }
    let weights = [weight(24, 24).set_requires_grad(true)];
    let gradient = |layers: usize| {
        let layer = |x, _| training::linear(&x, &weights[0], None).unwrap();
        let output = (0..layers).fold(x.shallow_clone(), layer);
        output.square().sum(None).backward();
        weights[0].grad()
    };
    let bucket = [random(&[1000]).narrow(0, 3, 576).view([24, 24])];
    // With two layers, the weight has two gradients, which must not overwrite each other.
    for layers in [2, 1] {
        kernels::clear_grads(&weights).unwrap();
        let expected = gradient(layers);
        kernels::move_grads(&weights, &bucket).unwrap();
        let _ = weights[0].grad().fill_(f64::NAN);
        let _recycled = kernels::RecycledGrads::of(&weights).unwrap();
        assert_eq!(gradient(layers), expected);
    }
    assert_eq!(weights[0].grad().data_ptr(), bucket[0].data_ptr());
    drop(kernels::RecycledGrads::of(&weights).unwrap());
    assert_ne!(gradient(1).data_ptr(), bucket[0].data_ptr());
}

fn check_mlp(input: [i64; 4], hidden: i64, outputs: i64, frozen: u8) {
    let tensors = [
        random(&input) * 3,
        weight(hidden, input[1]),
        random(&[hidden]),
        // This scale also keeps the backward pass near 1. The gradient of a single hidden bias is a sum that can cancel,
        // and with larger terms, libtorch's float32 exceeds the tolerance too.
        random(&[outputs, hidden]) / (hidden.max(outputs) as f64).sqrt(),
        random(&[outputs]),
    ];
    let ours = |inputs: &[Tensor]| {
        training::mlp(
            &inputs[0],
            [&inputs[1], &inputs[2]],
            [&inputs[3], &inputs[4]],
        )
        .unwrap()
    };
    check(&tensors, frozen, &ours, &|inputs| {
        let hidden = linear(&inputs[0], &inputs[1], Some(&inputs[2])).gelu("none");
        linear(&hidden, &inputs[3], Some(&inputs[4]))
    });
}

fn check_depthwise(input: [i64; 4], kernel: i64, stride: i64, biased: bool, frozen: u8) {
    let tensors = [
        random(&input),
        random(&[input[1], 1, kernel, kernel]),
        random(&[input[1]]),
    ];
    check(
        &tensors[..2 + usize::from(biased)],
        frozen,
        &|inputs| {
            training::depthwise(&inputs[0], &inputs[1], inputs.get(2), stride as usize).unwrap()
        },
        &|inputs| inputs[0].conv2d(&inputs[1], inputs.get(2), stride, kernel / 2, 1, input[1]),
    );
}

fn check_by_taps(input: [i64; 4], outputs: i64, [kernel, stride, padding]: [i64; 3], frozen: u8) {
    let tensors = [random(&input), random(&[outputs, input[1], kernel, kernel])];
    let ours = |inputs: &[Tensor]| {
        training::by_taps(&inputs[0], &inputs[1], stride as usize, padding as usize).unwrap()
    };
    check(&tensors, frozen, &ours, &|inputs| {
        inputs[0].conv2d(&inputs[1], None::<Tensor>, stride, padding, 1, 1)
    });
    let last = |batch: &Tensor| batch.narrow(0, input[0] - 1, 1);
    let alone = ours(&[last(&tensors[0]), tensors[1].shallow_clone()]);
    assert!(
        alone.equal(&last(&ours(&tensors))),
        "the bits depend on the batch"
    );
}

/// The bits of the frozen tensors. In half of the cases there are none.
fn frozen() -> impl Strategy<Value = u8> {
    prop_oneof![Just(0), 0..32_u8]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn property_linear_is_that_of_libtorch(
        input in (1..4_i64, channels(), 1..9_i64, 1..9_i64), outputs in channels(), biased: bool, frozen in frozen(),
    ) {
        check_linear(input.into(), outputs, biased, frozen);
    }

    #[test]
    fn property_an_mlp_is_linear_gelu_and_linear(
        input in (1..4_i64, channels(), 1..7_i64, 1..7_i64), hidden in channels(), outputs in channels(),
        frozen in frozen(),
    ) {
        check_mlp(input.into(), hidden, outputs, frozen);
    }

    #[test]
    fn property_depthwise_is_conv2d(
        input in (1..3_i64, 1..40_i64, 1..10_i64, prop_oneof![1..10_i64, 10..45_i64]), padding in 1..4_i64,
        stride in 1..3_i64, biased: bool, frozen in frozen(),
    ) {
        check_depthwise(input.into(), 2 * padding + 1, stride, biased, frozen);
    }

    #[test]
    fn property_a_convolution_by_taps_is_conv2d(
        input in (1..4_i64, channels(), 1..9_i64, 1..9_i64), outputs in channels(), padding in 0..3_i64,
        stride in 1..4_i64, frozen in frozen(),
    ) {
        check_by_taps(input.into(), outputs, [2 * padding + 1, stride, padding], frozen);
    }

    #[test]
    fn property_scale_multiplies_and_adds(
        input in (1..4_i64, 1..40_i64, 1..20_i64, 1..20_i64), shared: bool, adds: bool, frozen in frozen(),
    ) {
        let factors = if shared { random(&[input.1]) } else { random(&[input.0, input.1, 1, 1]) };
        let input = <[i64; 4]>::from(input);
        check(
            &[random(&input), factors, random(&input)][..2 + usize::from(adds)],
            frozen,
            &|inputs| training::scale(&inputs[0], &inputs[1], inputs.get(2)).unwrap(),
            &|inputs| inputs[2..].iter().fold(&inputs[0] * inputs[1].view([-1, input[1], 1, 1]), |sum, residual| sum + residual),
        );
    }
}

/// These shapes have several blocks of rows and of columns, several pieces of the depth, and sums in several parts.
#[test]
fn property_large_layers_add_up() {
    check_linear([3, 21, 33, 35], 50, true, 0);
    check_mlp([2, 270, 20, 21], 530, 260, 0);
    check_by_taps([19, 270, 4, 4], 290, [3, 1, 1], 0);
    check_by_taps([2, 17, 5, 6], 33, [2, 1, 0], 0);
    for kernel in [3, 5, 7] {
        check_depthwise([3, 19, 27, 41], kernel, 1, true, 0);
        check_depthwise([3, 19, 42, 53], kernel, 2, true, 0);
    }
}

#[test]
fn property_gelu_and_its_derivative_are_accurate_and_keep_nan() {
    let x = activation_inputs();
    let one = Tensor::from_slice(&[1_f32]).view([1, 1]);
    let zero = Tensor::from_slice(&[0_f32]);
    let expected = results(&[exact(&x)], 0, &|inputs| inputs[0].gelu("none"));
    let found = results(&[x], 0, &|inputs| {
        training::mlp(&inputs[0], [&one, &zero], [&one, &zero]).unwrap()
    });
    for (found, expected) in found.iter().zip(&expected) {
        assert!(exact(found).allclose(expected, 1e-6, 1e-6, true));
    }
}

/// A process selects its instruction set once, so the tests above run again in another process.
#[test]
fn the_avx2_kernels_have_the_same_properties() {
    let tests = ["training::property_", "norm::gated", "--test-threads=1"];
    crate::rerun("avx2", &tests, 8);
}

/// Adam would turn a rounding error in place of these zeros into a step.
#[test]
fn taps_that_see_only_padding_have_no_gradient() {
    let tensors = [random(&[3, 24, 2, 2]), random(&[24, 1, 7, 7])];
    let found = results(&tensors, 1, &|inputs| {
        training::depthwise(&inputs[0], &inputs[1], None, 1).unwrap()
    });
    assert_eq!(found[1].count_nonzero(None).int64_value(&[]), 24 * 9);
    let tensors = [random(&[3, 24, 1, 2]), random(&[5, 24, 3, 3])];
    let found = results(&tensors, 1, &|inputs| {
        training::by_taps(&inputs[0], &inputs[1], 1, 1).unwrap()
    });
    assert_eq!(found[1].count_nonzero(None).int64_value(&[]), 5 * 24 * 3);
}

#[test]
fn only_float32_outside_autocast_suits() {
    let x = random(&[1, 4, 5, 5]);
    assert!(training::suits(&x));
    assert!(!training::suits(&x.to_kind(Kind::BFloat16)) && !training::suits(&x.narrow(0, 0, 0)));
    assert!(!kernels::autocast_bf16(Device::Cpu, || training::suits(&x)).unwrap());
}

#[test]
fn tensors_that_do_not_fit_are_refused() {
    let (x, square, bias) = (random(&[2, 4, 5, 5]), weight(4, 4), random(&[4]));
    assert!(training::linear(&x, &weight(6, 5), None).is_err());
    assert!(training::linear(&x, &weight(6, 4), Some(&bias)).is_err());
    assert!(training::linear(&exact(&x), &square, None).is_err());
    assert!(training::linear(&x.narrow(0, 0, 0), &square, None).is_err());
    assert!(training::mlp(&x, [&square, &bias], [&weight(4, 5), &bias]).is_err());
    assert!(training::depthwise(&x, &random(&[4, 1, 4, 4]), None, 1).is_err());
    assert!(training::depthwise(&x, &random(&[5, 1, 3, 3]), None, 1).is_err());
    assert!(training::depthwise(&x, &random(&[4, 1, 3, 3]), None, 3).is_err());
    assert!(training::by_taps(&x, &random(&[4, 5, 3, 3]), 1, 1).is_err());
    assert!(training::by_taps(&x, &random(&[4, 4, 3, 1]), 1, 1).is_err());
    assert!(training::by_taps(&x, &random(&[4, 4, 7, 7]), 1, 0).is_err());
    assert!(training::by_taps(&x, &random(&[4, 4, 3, 3]), 0, 1).is_err());
    assert!(training::scale(&x, &random(&[1, 4, 1, 1]), None).is_err());
    assert!(training::scale(&x, &bias, Some(&x.narrow(0, 0, 1))).is_err());
}
