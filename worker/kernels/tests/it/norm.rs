//! Compares the fused BatchNorm with libtorch's separate operations.

mod ranks;
mod reference;

use kernels::Statistics::{self, Batch, Running};
use kernels::fused::Activation::{self, Identity};
use kernels::{Error, instruction_set};
use reference::{
    FLOAT, FUSED_OPS, FusedOp, GATED_OPS, Layer, distance, double, draws, everything, leaf, noise,
};
use tch::{Kind, Tensor};

/// Compares fused and separate results. Float32 results must be accurate even with bfloat16 activations.
fn compare(shape: [i64; 4], kind: Kind, statistics: Statistics, then: FusedOp) {
    let input = noise(shape, kind);
    let shortcut = input.flip([0, 2]).contiguous();
    let layer = Layer::new(shape[1]);
    let reference = layer.in_double();
    let (x, s) = (leaf(&input), leaf(&shortcut));
    let y = layer.fused(&x, &s, statistics, then);
    assert_eq!(y.kind(), kind);
    let upstream = draws(y.numel() as i64).view_as(&y).to_kind(kind);
    let found = everything(&layer, &x, &s, &y, &upstream);

    let (x, s) = (double(&input), double(&shortcut));
    let y = reference.separate(&x, &s, statistics, then);
    let expected = everything(&reference, &x, &s, &y, &upstream);

    assert_eq!(found.len(), expected.len());
    for ((name, found), (_, expected)) in found.iter().zip(&expected) {
        assert_eq!(found.size(), expected.size(), "{name}");
        let off = distance(found, expected);
        let tolerance = match found.kind() {
            Kind::BFloat16 => 0.01,
            // A derivative near 1 has a rounding error, which inputs of 40 amplify in the weight's gradient.
            _ if GATED_OPS.contains(&then) => 5e-4,
            _ => 1e-4,
        };
        assert!(
            off <= tolerance,
            "{name} of {shape:?} {kind:?} {statistics:?} {then:?} is off by {off}"
        );
    }
}

/// Input shapes for the edge cases: 3 and 83 channels end with a partial vector, 300 rows exceed a
/// block, and 7×5 and 6×6 pool with and without a window that overhangs the edge.
const SHAPES: [[i64; 4]; 5] = [
    [2, 16, 6, 6],
    [2, 3, 4, 4],
    [3, 83, 10, 10],
    [2, 32, 7, 5],
    [4, 16, 1, 1],
];

/// The prefix of the line in which a child process prints its instruction set.
const SET: &str = "instruction set: ";

fn compare_all(kind: Kind, operations: &[FusedOp]) {
    for shape in SHAPES {
        for &then in operations {
            compare(shape, kind, Batch, then);
            compare(shape, kind, Running, then);
        }
    }
}

#[test]
fn equals_the_separate_operations() {
    for kind in [Kind::Float, Kind::BFloat16] {
        compare_all(kind, &FUSED_OPS);
        compare_all(kind, GATED_OPS);
    }
}

#[test]
fn ghost_groups_equal_separate_batches() {
    let (sizes, input) = ([3, 1, 2], noise([6, 20, 11, 9], Kind::Float));
    for &then in FUSED_OPS.iter().chain(GATED_OPS) {
        let results_of = |forward: &dyn Fn(&Layer, &Tensor, &Tensor) -> Tensor| {
            let (layer, x, s) = (Layer::new(20), leaf(&input), leaf(&input.flip([0, 2])));
            let y = forward(&layer, &x, &s);
            everything(&layer, &x, &s, &y, &draws(y.numel() as i64).view_as(&y))
        };
        let found = results_of(&|layer, x, s| {
            layer.fused(
                x,
                s,
                Statistics::Ghost {
                    sizes: &sizes,
                    before: 2,
                },
                then,
            )
        });
        let expected = results_of(&|layer, x, s| {
            let [x, s] = [x, s].map(|all| all.split_with_sizes(sizes.map(|size| size as i64), 0));
            let alone = |group: usize| {
                let statistics = Statistics::Ghost {
                    sizes: &sizes[group..=group],
                    before: 2 + group,
                };
                layer.fused(&x[group], &s[group], statistics, then)
            };
            Tensor::cat(&[0, 1, 2].map(alone), 0)
        });
        for ((name, found), (_, expected)) in found.iter().zip(&expected) {
            assert!(distance(found, expected) < 1e-5, "{name} of {then:?}");
        }
    }
}

#[test]
fn the_running_statistics_become_the_mean_of_the_ghost_groups() {
    let (layer, x) = (Layer::new(5), noise([6, 5, 3, 3], Kind::Float));
    let earlier = layer.running_mean.copy();
    let _ = layer.fused(
        &x,
        &x,
        Statistics::Ghost {
            sizes: &[3, 3],
            before: 1,
        },
        FusedOp::Nothing,
    );
    let expected = (earlier + x.mean_dim([0, 2, 3].as_slice(), false, None) * 2) / 3;
    assert!(distance(&layer.running_mean, &expected) < 1e-6);
}

#[test]
fn activations_without_a_kernel_are_refused() {
    let layer = Layer::new(16);
    let x = noise(SHAPES[0], Kind::Float);
    for (residual, activation) in [(Some(&x), Activation::Silu), (None, Activation::Gelu)] {
        assert!(
            layer
                .norm()
                .forward(&x, residual, Batch, activation)
                .is_err()
        );
    }
}

/// Tests each instruction set in a separate process, because a process selects its kernels only once.
#[test]
fn every_instruction_set_equals_the_separate_operations() {
    // libtorch would crash with a limit that the processor does not reach.
    let limits = ["default", "avx2", "avx512"];
    for limit in limits
        .into_iter()
        .filter(|limit| *limit == "default" || best(limit) == *limit)
    {
        let tests = ["norm::equals", "norm::nan", "norm::says", "--nocapture"];
        let said = crate::rerun(limit, &tests, 3);
        assert!(said.contains(&format!("{SET}{}", best(limit))), "{said}");
    }
}

/// Returns the best instruction set that this CPU supports within `limit`.
#[cfg(target_arch = "x86_64")]
fn best(limit: &str) -> &'static str {
    let avx512 = is_x86_feature_detected!("avx512f")
        && is_x86_feature_detected!("avx512bw")
        && is_x86_feature_detected!("avx512dq")
        && is_x86_feature_detected!("avx512vl");
    let avx2 = is_x86_feature_detected!("avx2") && is_x86_feature_detected!("fma");
    match limit {
        "avx512" if avx512 => "avx512",
        "avx512" | "avx2" if avx2 => "avx2",
        _ => "baseline",
    }
}

#[cfg(not(target_arch = "x86_64"))]
fn best(_: &str) -> &'static str {
    "baseline"
}

#[test]
fn says_what_it_was_compiled_for() {
    println!("{SET}{}", instruction_set());
}

#[test]
fn does_not_depend_on_the_number_of_threads() {
    let shape = [4, 32, 20, 20];
    let input = noise(shape, Kind::Float);
    let shortcut = input.flip([0, 2]);
    let before = tch::get_num_threads();
    for &then in FUSED_OPS.iter().chain(GATED_OPS) {
        let results_with = |threads| {
            tch::set_num_threads(threads);
            let layer = Layer::new(shape[1]);
            let (x, s) = (leaf(&input), leaf(&shortcut));
            let y = layer.fused(&x, &s, Batch, then);
            let upstream = Tensor::linspace(-1.0, 1.0, y.numel() as i64, FLOAT).view_as(&y);
            everything(&layer, &x, &s, &y, &upstream)
        };
        assert_eq!(results_with(1), results_with(3), "{then:?}");
    }
    tch::set_num_threads(before);
}

#[test]
fn nan_stays_visible() {
    for then in FUSED_OPS {
        for statistics in [Batch, Running] {
            for kind in [Kind::Float, Kind::BFloat16] {
                let x = noise([2, 16, 6, 6], kind);
                let _ = x.get(0).get(3).get(2).get(2).fill_(f64::NAN);
                let layer = Layer::new(16);
                let y = tch::no_grad(|| layer.fused(&x, &x.zeros_like(), statistics, then));
                let seen = y.isnan().any().int64_value(&[]) == 1;
                assert!(seen, "{then:?} {statistics:?} {kind:?}");
                // Other channels are not affected.
                assert!(y.get(1).get(2).isnan().any().int64_value(&[]) == 0);
            }
        }
    }
}

#[test]
fn any_memory_format_will_do() {
    let input = noise([2, 16, 6, 6], Kind::Float);
    for then in FUSED_OPS {
        let results_for = |input: &Tensor| {
            let layer = Layer::new(16);
            let (x, s) = (leaf(input), leaf(input));
            let y = layer.fused(&x, &s, Batch, then);
            assert_eq!(y.stride()[1], 1);
            // The gradient of a sum is an expanded scalar, which is not contiguous.
            y.sum(Kind::Float).backward();
            (y.detach(), x.grad(), layer.weight.grad())
        };
        assert_eq!(
            results_for(&input.contiguous()),
            results_for(&input),
            "{then:?}"
        );
    }
}

/// Returns the error in the gradient of `input`, which is also the residual.
fn gradient_error(layer: &Layer, input: &Tensor, statistics: Statistics, then: FusedOp) -> f64 {
    let (x, exact) = (leaf(input), double(input));
    let expected = layer.in_double().separate(&exact, &exact, statistics, then);
    expected.sum(None).backward();
    layer.fused(&x, &x, statistics, then).sum(None).backward();
    distance(&x.grad(), &exact.grad())
}

#[test]
fn the_first_of_equals_gets_the_gradient() {
    let (layer, x) = (Layer::new(16), Tensor::ones([1, 16, 4, 4], FLOAT));
    let _ = layer.bias.detach().fill_(9.0);
    assert!(gradient_error(&layer, &x, Running, FusedOp::ReluMaxPool) < 1e-6);
}

#[test]
fn a_tensor_may_be_its_own_residual() {
    let x = noise([2, 16, 6, 6], Kind::Float);
    assert!(gradient_error(&Layer::new(16), &x, Batch, FusedOp::AddRelu) < 1e-4);
}

/// The backward pass reads the saved input and output, so modifying them in place would silently corrupt the
/// gradients.
#[test]
fn a_change_of_what_backward_needs_is_refused() {
    let changed = |change: &dyn Fn(&Tensor, &Tensor)| {
        let x = leaf(&noise([2, 16, 6, 6], Kind::Float)) * 1.0;
        let layer = Layer::new(16);
        let y = layer.fused(&x, &x, Batch, FusedOp::AddRelu);
        let sum = y.sum(Kind::Float);
        tch::no_grad(|| change(&x, &y));
        sum.f_backward().unwrap_err().to_string()
    };
    let fill_one = |tensor: &Tensor| drop(tensor.shallow_clone().fill_(1.0));
    for message in [changed(&|x, _| fill_one(x)), changed(&|_, y| fill_one(y))] {
        assert!(message.contains("modified by an inplace operation"));
    }
}

#[test]
fn a_second_derivative_is_refused() {
    for then in [FusedOp::Relu, FusedOp::ReluMaxPool] {
        let x = leaf(&noise([2, 16, 6, 6], Kind::Float));
        let y = Layer::new(16).fused(&x, &x, Batch, then);
        let sum = y.sum(Kind::Float);
        let result = Tensor::f_run_backward(&[sum], &[x], true, true);
        let message = result.unwrap_err().to_string();
        assert!(message.contains("differentiable once"), "{message}");
    }
}

#[test]
fn refuses_what_it_cannot_do() {
    let layer = Layer::new(16);
    let norm = layer.norm();
    let good = noise([2, 16, 6, 6], Kind::Float);
    let refused = |result: Result<Tensor, Error>, why: &str| {
        let message = result.unwrap_err().to_string();
        assert!(message.contains(why), "{message}");
    };
    for (x, why) in [
        (noise([2, 32, 6, 6], Kind::Float), "weight must be 32"),
        (noise([2, 16, 6, 6], Kind::Double), "float32 or bfloat16"),
        (good.get(0), "[N, C, H, W]"),
        (good.narrow(0, 0, 0), "[N, C, H, W]"),
    ] {
        refused(norm.forward(&x, None, Batch, Identity), why);
        refused(norm.forward_relu_max_pool(&x, Batch), why);
    }
    let forward =
        |x: &Tensor, residual: Option<&Tensor>| norm.forward(x, residual, Batch, Identity);
    let single = noise([1, 16, 1, 1], Kind::Float);
    refused(forward(&single, None), "more than one value");
    assert!(norm.forward(&single, None, Running, Identity).is_ok());
    for other in [
        noise([2, 16, 6, 5], Kind::Float),
        noise([2, 16, 6, 6], Kind::BFloat16),
        good.to_sparse_sparse_dim(4),
    ] {
        refused(
            forward(&good, Some(&other)),
            "residual must be Float of [2, 16, 6, 6]",
        );
    }
}
