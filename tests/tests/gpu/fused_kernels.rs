//! Trains with the fused GPU kernels, whose source the fake GPU runs on the CPU.

use integration_tests::baseline::Baseline;
use integration_tests::fake_gpu::FakeGpu;
use integration_tests::{Ended, NO_TIMEOUTS, Run, SMALL, assert_contains, assert_lacks, words};

use crate::training::backbones::pretrained;

const USED: &str = "using the fused GPU kernels";
const NOT_USED: &str = "the fused GPU kernels are not used";

/// Each epoch has a batch of two equal ghost groups, and one whose single group is larger. Unlike Adam, SGD does not
/// amplify rounding errors.
const FLAGS: &str = "--device=cuda --workers=1 --limit-per-class=7 --validation-fraction=0.2 --image-size=37 \
     --global-batch=32 --epochs=1 --batch-norm=ghost --precise-batch-norm=50 --head=fitted --optimizer=sgd";

/// Returns the run, and its worker's device calls.
fn train(flags: &str, variables: &[(&str, &str)]) -> Option<(Ended, String)> {
    let gpu = FakeGpu::new()?;
    let folder = tempfile::tempdir().unwrap();
    let flags = format!("{FLAGS} {} {flags}", pretrained(folder.path(), "tiny"));
    let run = Run::start_with(&[SMALL, NO_TIMEOUTS, &words(&flags)].concat(), |command| {
        gpu.prepare_to_compute(command.env("FAKEGPU_TRACE", "1"), "0,1");
        command.env("C10D_CUDA_KERNELS", "1");
        command.envs(variables.iter().copied());
    });
    Some((run.finish(), gpu.traces()))
}

#[test]
fn they_train_as_libtorch_does_and_a_wrong_one_is_replaced_by_it() {
    let Some((plain, trace)) = train("--convolution=direct", &[]) else {
        return;
    };
    assert_lacks(&plain.said(), &[USED, NOT_USED]);
    assert_contains(&trace, &["batch_norm", "max_pool"]);
    assert_lacks(&trace, &["launch norm_", "gather_images"]);

    // A CPU is the reference, because the fake GPU's BatchNorm is less exact. Only a random head gets precise BN here.
    for head in ["--head=fitted", "--head=random --epochs=2"] {
        let (on_cpu, _) = train(&format!("{head} --device=cpu"), &[]).unwrap();
        let (fused, trace) = train(head, &[]).unwrap();
        assert_contains(&fused.said(), &[USED]);
        assert_lacks(&trace, &["batch_norm", "max_pool"]);
        Baseline::from(&on_cpu).assert_within(&fused, 1e-3);
    }

    let (replaced, _) = train("", &[("FAKEGPU_SKIPS_KERNEL", "norm_backward")]).unwrap();
    let said = replaced.said();
    assert_eq!(said.matches(NOT_USED).count(), 1, "{said}");
    assert_contains(&said, &["the gradient of BatchNorm's input"]);
    Baseline::from(&plain).assert_within(&replaced, 1e-3);
}

#[test]
fn a_captured_step_has_no_other_normalisation_sum_or_optimizer() {
    let flags = "--precision=bf16 --optimizer=adam --global-batch=8";
    let Some((_, trace)) = train(flags, &[]) else {
        return;
    };
    let captured = |name: &str| trace.matches(&format!(": record {name}\n")).count();
    let of_batch_norm = ["norm_statistics", "norm_gradient_sums"].map(captured);
    assert_eq!((of_batch_norm, captured("adam_update")), ([20, 20], 1));
    assert_lacks(
        &trace,
        &["batch_norm", "relu", "fused_adam", "plan benchmark"],
    );
    // The thread that has decoded the images uploads them.
    assert_contains(&trace, &["prepare: launch aten::copy_"]);
}

/// The two implementations of Adam round differently, so the ranks would otherwise diverge.
#[test]
fn all_ranks_take_libtorchs_adam_if_the_kernels_of_one_are_wrong() {
    let flags = "--workers=2 --min-workers=2 --optimizer=adam";
    let Some((ended, trace)) = train(flags, &[("FAKEGPU_SKIPS_KERNEL", "adam_update")]) else {
        return;
    };
    assert_contains(&ended.said(), &[USED, NOT_USED]);
    assert_contains(&trace, &["_fused_adam"]);
    // Each rank's check has two steps.
    assert_eq!(trace.matches(" adam_update\n").count(), 4);
    ended.lost_workers().assert_are(&[]);
}

#[test]
fn a_forward_pass_without_memory_is_repeated_in_micro_batches() {
    let flags = "--image-size=160 --limit-per-class=8 --global-batch=64 --precise-batch-norm=64 --head=random";
    let Some((ended, _)) = train(flags, &[("FAKEGPU_MEMORY_MIB", "170")]) else {
        return;
    };
    assert_contains(&ended.said(), &[USED, "micro-batches are smaller"]);
    assert_lacks(&ended.said(), &[NOT_USED]);
    ended.lost_workers().assert_are(&[]);
}
