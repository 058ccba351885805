//! Tests that the errors of NCCL and cuDNN, in their real wording, reach the user or are handled.

use std::os::unix::fs::PermissionsExt;

use integration_tests::fake_gpu::FakeGpu;
use integration_tests::{assert_contains, assert_lacks};

use super::fake_gpu::start_with;
use crate::training::own_models::MODEL;

fn assert_fails_with(gpu: &FakeGpu, causes: &[&str]) {
    let ended = start_with(gpu, 2, &[], |_| {}).wait().left_no_process();
    assert_ne!(ended.code, 0, "{}", ended.output);
    let error = ended.output.lines().find(|line| line.starts_with("error"));
    assert_contains(error.expect(&ended.output), causes);
    assert_lacks(
        &ended.output,
        &["can reach each other", "NCCL_P2P_DISABLE", "frame #"],
    );
}

#[test]
fn the_cause_of_a_failed_set_up_is_in_the_error_of_the_run() {
    let Some(gpu) = FakeGpu::new() else { return };
    gpu.fill_shared_memory();
    let causes = [
        "unhandled system error",
        "/dev/shm/nccl-",
        "No space left on device",
        "--shm-size",
    ];
    assert_fails_with(&gpu, &causes);
}

#[test]
fn the_cause_of_a_failed_all_reduce_is_in_the_error_of_the_run() {
    let Some(gpu) = FakeGpu::new() else { return };
    gpu.forbid_locked_memory();
    assert_fails_with(
        &gpu,
        &[
            "unhandled system error",
            "ibv_reg_mr failed",
            "locked memory",
        ],
    );
}

#[test]
fn too_little_locked_memory_has_the_same_remedy_in_the_set_up() {
    let Some(gpu) = FakeGpu::new() else { return };
    gpu.forbid_locked_queues();
    assert_fails_with(&gpu, &["ibv_create_qp failed", "unlimited locked memory"]);
}

/// The workspace of 8 images fits into the GPU, and that of the whole batch of 16 does not. Nor does that of
/// the 24 validation images.
#[test]
fn a_convolution_without_room_for_its_workspace_halves_the_micro_batch() {
    let Some(gpu) = FakeGpu::new() else { return };
    let train = |model, micro_batch| {
        let flags = [model, "--epochs=1", "--precision=bf16", micro_batch];
        let run = start_with(&gpu, 1, &flags, |command| {
            command.envs([
                ("FAKEGPU_MEMORY_MIB", "1300"),
                ("FAKEGPU_WORKSPACE_MIB", "100"),
            ]);
        });
        run.wait().left_no_process()
    };
    let engine = "was unable to find an engine";
    // cuDNN hides the cause only in its search, which a ResNet does without.
    for (model, cause) in [(MODEL, engine), ("--model=tiny", "out of memory")] {
        let halved = train(model, "--micro-batch=auto").succeeded();
        assert_contains(
            &halved.said(),
            &[cause, "micro-batches are smaller", "samples=8"],
        );
        halved.lost_workers().assert_are(&[]);
    }

    let fixed = train(MODEL, "--micro-batch=16");
    assert_ne!(fixed.code, 0, "{}", fixed.output);
    assert_contains(&fixed.output, &[engine, "a smaller --micro-batch"]);
    assert_lacks(&fixed.output, &["--precision fp32"]);
}

/// Answers as on a workstation whose first GPU only drives the display.
const NVIDIA_SMI: &str = r#"#!/bin/sh
old=GPU-10000000-0000-0000-0000-000000000000
new=GPU-20000000-0000-0000-0000-000000000000
case $1 in
-L) printf 'GPU 0: Quadro P400 (UUID: %s)\nGPU 1: NVIDIA H100 (UUID: %s)\n' $old $new ;;
--query-gpu=uuid,compute_cap,memory.used) printf '%s, 6.1, 0\n%s, 9.0, 0\n' $old $new ;;
*) exit 1 ;;
esac
"#;

#[test]
fn an_old_gpu_beside_a_new_one_is_left_out_unless_the_user_selects_it() {
    let Some(gpu) = FakeGpu::new() else { return };
    let folder = tempfile::tempdir().unwrap();
    let program = folder.path().join("nvidia-smi");
    std::fs::write(&program, NVIDIA_SMI).unwrap();
    std::fs::set_permissions(&program, std::fs::Permissions::from_mode(0o755)).unwrap();
    let train = |is_selected: bool| {
        let flags = ["--workers=auto", "--global-batch=256", "--epochs=1"];
        let run = start_with(&gpu, 1, &flags, |command| {
            command
                .env("PATH", folder.path())
                .env("FAKEGPU_OLD_GPU", "0");
            if !is_selected {
                command.env_remove("CUDA_VISIBLE_DEVICES");
            }
        });
        run.wait().left_no_process()
    };
    let ended = train(false).succeeded();
    assert_eq!(ended.events("formed")[0]["world_size"], 1);
    assert_contains(&ended.said(), &["GPU-20000000"]);
    train(true).assert_said(8, &["compute capability 6.1", "CUDA_VISIBLE_DEVICES"]);
}
