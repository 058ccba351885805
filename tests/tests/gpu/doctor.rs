//! `coordinator doctor` on a healthy machine, and on fake GPUs with planted faults.

use std::process::Command;

use integration_tests::fake_gpu::FakeGpu;
use integration_tests::{assert_contains, assert_lacks, coordinator, sorted};

/// Runs the doctor, and returns its report. It must end with `code`, and leave its runs only after a failure.
fn doctor(code: i32, prepare: impl FnOnce(&mut Command)) -> String {
    let temporary = tempfile::tempdir().unwrap();
    let mut command = coordinator();
    prepare(command.arg("doctor").env("TMPDIR", temporary.path()));
    let output = command.output().unwrap();
    let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert_eq!(output.status.code(), Some(code), "{said}");
    let kept = sorted(temporary.path());
    assert_eq!(kept.is_empty(), code == 0, "{kept:?}");
    said
}

#[test]
fn a_failed_capture_is_found_and_blames_nothing_else() {
    let Some(gpu) = FakeGpu::new() else { return };
    let said = doctor(8, |command| {
        gpu.prepare_to_compute(command, "3");
        command.env("FAKEGPU_REFUSED_RECORDINGS", "1");
        // The user's settings reach no run.
        command.env("FINETUNE_LR", "none").env("RUST_LOG", "off");
    });
    let lines = [
        "CUDA_VISIBLE_DEVICES=3",
        "ok      CPU: the loss falls",
        "libtorch_cpu.so",
        "ok      all-reduce, 2 CPU workers",
        "ok      GPU 3: ",
        "FAILED  GPU 3, CUDA graphs: the capture fails",
        "ok      GPU 3, mixed precision",
        "error: 1 check failed",
    ];
    assert_contains(&said, &lines);
}

mod slow {
    use integration_tests::{TIMEOUT, kill, read, within};

    use super::*;

    #[test]
    fn healthy_machines_pass() {
        let said = doctor(0, |command| _ = command.env("CUDA_VISIBLE_DEVICES", ""));
        assert_contains(&said, &["visible GPUs   none", "all checks passed"]);
        let Some(gpu) = FakeGpu::new() else { return };
        let said = doctor(0, |command| {
            gpu.prepare_to_compute(command, "0,1");
            // A T4 trains in fp16.
            command.env("FAKEGPU_CAPABILITY", "75");
        });
        let lines = [
            "ok      GPU 1, CUDA graphs",
            "ok      all-reduce, 2 GPUs: ",
            "ok      all-reduce, 2 GPUs, CUDA graphs",
        ];
        assert_contains(&said, &lines);
    }

    #[test]
    fn an_old_driver_and_wrong_results_are_found() {
        let Some(gpu) = FakeGpu::new() else { return };
        let said = doctor(8, |command| {
            gpu.prepare_to_compute(command, "0");
            command.env("FAKEGPU_DRIVER", "12040");
        });
        assert_contains(&said, &["FAILED  GPU 0: ", "driver is for CUDA 12.4"]);
        // The kernels of this GPU compute nothing.
        let said = doctor(8, |command| gpu.prepare(command, "0"));
        assert_contains(&said, &["FAILED  GPU 0: the loss does not fall"]);
        assert_lacks(&said, &["GPU 0, "]);
    }

    /// The survivor alone would compute the expected losses.
    #[test]
    fn a_rank_that_is_lost_in_the_all_reduce_with_graphs_is_found() {
        let Some(gpu) = FakeGpu::new() else { return };
        gpu.slow_starts(true);
        let has_graphs =
            |pid: &u32| read(format!("/proc/{pid}/environ")).contains("C10D_CUDA_GRAPHS=1");
        let said = std::thread::scope(|scope| {
            let check = scope.spawn(|| doctor(8, |command| gpu.prepare_to_compute(command, "0,1")));
            let killed = || gpu.starting().find(has_graphs).map(kill).is_some();
            within(TIMEOUT, || killed() || check.is_finished());
            gpu.slow_starts(false);
            check.join().unwrap()
        });
        let lines = [
            "ok      all-reduce, 2 GPUs: ",
            "FAILED  all-reduce, 2 GPUs, CUDA graphs: ",
            "SIGKILL",
            "1 check failed",
        ];
        assert_contains(&said, &lines);
    }

    #[test]
    fn transfers_that_hang_are_found_although_a_run_survives_them() {
        let Some(gpu) = FakeGpu::new() else { return };
        gpu.break_p2p();
        let said = doctor(8, |command| gpu.prepare_to_compute(command, "0,1"));
        let line = "FAILED  all-reduce, 2 GPUs: the GPUs hang unless NCCL_P2P_DISABLE=1 is set";
        assert_contains(&said, &[line, "1 check failed"]);
    }

    #[test]
    fn so_is_host_memory_that_cannot_be_shared() {
        let Some(gpu) = FakeGpu::new() else { return };
        gpu.use_an_old_driver();
        let said = doctor(8, |command| gpu.prepare_to_compute(command, "0,1"));
        assert_contains(
            &said,
            &["unless NCCL_CUMEM_HOST_ENABLE=0 is set", "1 check failed"],
        );
        assert!(!said.contains("NCCL_P2P_DISABLE"), "{said}");
    }

    #[test]
    fn a_broken_all_reduce_is_found() {
        let Some(gpu) = FakeGpu::new() else { return };
        gpu.hold_set_up(true);
        let said = doctor(8, |command| gpu.prepare_to_compute(command, "0,1"));
        assert_contains(&said, &["FAILED  all-reduce, 2 GPUs", "1 check failed"]);
    }
}
