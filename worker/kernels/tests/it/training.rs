//! Compares the training layers and their gradients with libtorch in float64.

use kernels::training;
use proptest::prelude::*;
use tch::{Device, Kind, Tensor};

use crate::convolution::{activation_inputs, assert_close, channels, exact, random};

type Layer<'a> = &'a dyn Fn(&[Tensor]) -> Tensor;

/// Returns the output, followed by the gradient of each tensor that is not frozen. Bit `i` of `frozen` freezes tensor `i`.
pub(super) fn results(tensors: &[Tensor], frozen: u8, layer: Layer<'_>) -> Vec<Tensor> {
    let leaf = |(index, tensor): (usize, &Tensor)| {
        tensor.detach().set_requires_grad(frozen >> index & 1 == 0)
    };
    let leaves = Vec::from_iter(tensors.iter().enumerate().map(leaf));
    let output = layer(&leaves);
    if output.requires_grad() {
        let phases = Tensor::arange(output.numel() as i64, (Kind::Double, Device::Cpu));
        let grad = phases.square().sin().view(output.size().as_slice());
        // These values are exact in every dtype.
        (&output * grad.to_kind(Kind::BFloat16).to_kind(output.kind()))
            .sum(None)
            .backward();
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
    check_bf16(tensors, frozen, ours, theirs);
}

/// Checks the same with the input, and a residual, in bfloat16.
fn check_bf16(tensors: &[Tensor], frozen: u8, ours: Layer<'_>, theirs: Layer<'_>) {
    let narrow = |(index, tensor): (usize, &Tensor)| match (index, tensor.dim()) {
        (0 | 2, 4) => tensor.to_kind(Kind::BFloat16),
        _ => tensor.shallow_clone(),
    };
    let tensors = Vec::from_iter(tensors.iter().enumerate().map(narrow));
    tch::set_num_threads(3);
    let shared = results(&tensors, frozen, ours);
    tch::set_num_threads(1);
    let found = results(&tensors, frozen, ours);
    assert!(found == shared, "the bits depend on the threads");
    let expected = results(&Vec::from_iter(tensors.iter().map(exact)), frozen, theirs);
    for (found, expected) in found.iter().zip(&expected) {
        // A parameter's gradient is a sum over all positions, which can cancel.
        let terms = match found.kind() {
            Kind::BFloat16 => 1.0,
            _ => tensors[0].numel() as f64 / tensors[0].size()[1] as f64,
        };
        assert_close(
            &(exact(found) / terms.sqrt()),
            &(expected / terms.sqrt()),
            0.04,
        );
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

fn check_convolution(
    input: [i64; 4],
    outputs: i64,
    [kernel, stride, padding]: [i64; 3],
    frozen: u8,
) {
    let tensors = [
        random(&input),
        random(&[outputs, input[1], kernel, kernel]),
        random(&[outputs]),
    ];
    let ours = |inputs: &[Tensor]| {
        training::convolve(
            &inputs[0],
            &inputs[1],
            inputs.get(2),
            stride as usize,
            padding as usize,
        )
        .unwrap()
    };
    check(&tensors, frozen, &ours, &|inputs| {
        inputs[0].conv2d(&inputs[1], inputs.get(2), stride, padding, 1, 1)
    });
    let last = |batch: &Tensor| batch.narrow(0, input[0] - 1, 1);
    let alone = ours(&[last(&tensors[0]), tensors[1].shallow_clone()]);
    assert!(
        alone.equal(&last(&ours(&tensors[..2]))),
        "the bits depend on the batch"
    );
}

fn check_attention([batch, heads, size, tokens]: [i64; 4]) {
    let qkv = [random(&[batch, 3 * heads * size, 1, tokens])];
    let ours = |inputs: &[Tensor]| training::attention(&inputs[0], heads as usize).unwrap();
    check(&qkv, 0, &ours, &|inputs| {
        let parts = inputs[0].reshape([batch, 3, heads, size, tokens]).unbind(1);
        let scores = parts[1].transpose(2, 3).matmul(&parts[0]) / (size as f64).sqrt();
        (parts[2].matmul(&scores.softmax(2, None))).reshape([batch, -1, 1, tokens])
    });
    let last = |batch: &Tensor| batch.narrow(0, -1, 1);
    assert!(
        ours(&[last(&qkv[0])]).equal(&last(&ours(&qkv))),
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
    fn property_a_convolution_is_conv2d(
        input in (1..4_i64, channels(), 1..9_i64, 1..9_i64), outputs in channels(), kernel in 1..6_i64,
        padding in 0..4_i64, stride in 1..4_i64, frozen in frozen(),
    ) {
        let padding = padding.max((kernel + 1 - input.2.min(input.3)) / 2);
        check_convolution(input.into(), outputs, [kernel, stride, padding], frozen);
    }

    #[test]
    fn property_layer_norm_is_that_of_libtorch(
        input in (1..4_i64, channels(), 1..9_i64, 1..9_i64), frozen in frozen(),
    ) {
        // With two or three channels, a position can have so little variance that float32 loses the gradient.
        let input = [input.0, input.1 + 7, input.2, input.3];
        check(
            &[random(&input) + 2, random(&input[1..2]), random(&input[1..2])],
            frozen,
            &|inputs| training::layer_norm(&inputs[0], &inputs[1], &inputs[2], 1e-3).unwrap(),
            &|inputs| inputs[0].movedim(1, 3).layer_norm(input[1], inputs.get(1), inputs.get(2), 1e-3, false).movedim(3, 1),
        );
    }

    #[test]
    fn property_mean_is_that_of_libtorch(input in (1..3_i64, channels(), 1..9_i64, 1..9_i64)) {
        let (x, ours) = (random(&<[i64; 4]>::from(input)) + 2, |inputs: &[Tensor]| training::mean(&inputs[0]).unwrap());
        let theirs = |inputs: &[Tensor]| inputs[0].mean_dim([2, 3].as_slice(), true, None);
        assert_close(&ours(&[x.shallow_clone()]), &theirs(&[exact(&x)]), 1e-6);
        check(&[x], 0, &ours, &theirs);
    }

    #[test]
    fn property_attention_is_softmax_between_two_products(
        batch in 1..3_i64, heads in 1..4_i64, pairs in 1..40_i64, tokens in 1..120_i64,
    ) {
        check_attention([batch, heads, 2 * pairs, tokens]);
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
    check_convolution([19, 270, 4, 4], 290, [3, 1, 1], 0);
    check_convolution([2, 17, 5, 6], 33, [2, 1, 0], 0);
    check_convolution([3, 3, 70, 61], 20, [7, 2, 3], 0);
    check_convolution([2, 3, 45, 30], 200, [14, 14, 0], 0);
    check_convolution([3, 33, 57, 54], 19, [3, 2, 1], 0);
    check_attention([1, 2, 64, 257]);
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
    let tests = ["training::property_", "--test-threads=1"];
    crate::rerun("avx2", &tests, 10);
}

#[test]
fn layer_norm_of_a_constant_row_is_its_bias() {
    let (x, bias) = (random(&[1, 384, 1, 2]).fill_(1234.567), random(&[384]));
    let y = training::layer_norm(&x, &random(&[384]), &bias, 1e-6).unwrap();
    assert_eq!(y.select(3, 0).flatten(0, -1), bias);
}

/// libtorch gives the gradient of `sgn` no memory.
#[test]
fn a_gradient_without_memory_counts_as_zeros() {
    let x = random(&[2, 8, 1, 1]).set_requires_grad(true);
    training::linear(&x, &weight(8, 8), None)
        .unwrap()
        .sgn()
        .sum(None)
        .backward();
    assert_eq!(x.grad().count_nonzero(None).int64_value(&[]), 0);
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
        training::convolve(&inputs[0], &inputs[1], None, 1, 1).unwrap()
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
fn bf16_needs_its_autocast_and_a_processor_without_amx() {
    let suits = || training::suits_bf16(&random(&[1, 4, 5, 5]));
    assert!(!suits() && !kernels::autocast_fp16(Device::Cpu, suits).unwrap());
    let has_amx = std::fs::read_to_string("/proc/cpuinfo")
        .unwrap()
        .contains("amx_bf16");
    assert_eq!(
        kernels::autocast_bf16(Device::Cpu, suits).unwrap(),
        !has_amx
    );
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
    assert!(training::convolve(&x, &random(&[4, 5, 3, 3]), None, 1, 1).is_err());
    assert!(training::convolve(&x, &random(&[4, 4, 3, 1]), None, 1, 1).is_err());
    assert!(training::convolve(&x, &random(&[4, 4, 7, 7]), None, 1, 0).is_err());
    assert!(training::convolve(&x, &random(&[4, 4, 3, 3]), None, 0, 1).is_err());
    assert!(training::layer_norm(&x, &random(&[3]), &bias, 1e-6).is_err());
    assert!(
        training::attention(&x, 1).is_err()
            && training::attention(&random(&[1, 9, 1, 4]), 1).is_err()
    );
    assert!(training::scale(&x, &random(&[1, 4, 1, 1]), None).is_err());
    assert!(training::scale(&x, &bias, Some(&x.narrow(0, 0, 1))).is_err());
}
