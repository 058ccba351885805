//! Tests the host side of GPU training on the fake GPU. See `fakegpu/README.md`.

use std::process::Command;

use integration_tests::fake_gpu::{BUILTINS, FakeGpu};
use integration_tests::{
    Cause, ENDLESS, Ended, NO_TIMEOUTS, Run, SMALL, STEADY, STEADY_EPOCHS, STEADY_STEPS, SYNC,
    assert_contains, assert_lacks, kill, pause, read,
};
use rustix::process::Signal;

pub(super) const OVER_NCCL: &str = "training with 2 workers in fp32, gradients averaged over NCCL";
pub(super) const LOST_PEER: &str = "NCCL lost the connection to a peer";

fn start(gpu: &FakeGpu, workers: usize, arguments: &[&str]) -> Run {
    start_with(gpu, workers, arguments, |_| {})
}

pub(super) fn start_with(
    gpu: &FakeGpu,
    workers: usize,
    arguments: &[&str],
    prepare: impl FnOnce(&mut Command),
) -> Run {
    let workers = format!("--workers={workers}");
    let ours = [workers.as_str(), "--device=cuda"];
    let flags = [SMALL, STEADY, NO_TIMEOUTS, &ours, arguments].concat();
    Run::start_with(&flags, |command| {
        gpu.prepare(command, "0,1");
        prepare(command);
    })
}

/// Starts a two-worker run and waits until it is in its second epoch. Returns the run and its workers' pids.
pub(super) fn in_the_second_epoch(gpu: &FakeGpu, arguments: &[&str]) -> (Run, Vec<u32>) {
    // The run waits for a replacement however long that takes to start.
    let mut run = start(gpu, 2, &[&["--rejoin-timeout=170"], arguments].concat());
    run.until("the second epoch", |run| run.steps() >= 8);
    let workers = run.workers();
    (run, workers)
}

/// Checks that every process of the run exited cleanly.
fn assert_quiet(ended: &Ended) {
    let unclean = ["terminate", "destroy", "SIGKILL", "SIGABRT", "exit code"];
    assert_lacks(&ended.said(), &unclean);
}

/// Two workers are interrupted in the second epoch, then resumed. `gpu_check.rs` covers the same for one
/// worker, and the killing of one of two ranks.
#[test]
fn two_workers_train_and_resume() {
    let Some(gpu) = FakeGpu::new() else { return };
    let (run, workers) = in_the_second_epoch(&gpu, &[]);
    for worker in workers {
        assert!(read(format!("/proc/{worker}/maps")).contains(BUILTINS));
    }
    let stopped = run.interrupt().left_no_process();
    assert_quiet(&stopped);
    let resumed = stopped.resume_with(&[], |command| gpu.prepare(command, "0,1"));
    let ended = resumed.wait().left_no_process();
    assert_quiet(&ended);
    ended.assert_said(0, &[OVER_NCCL]);
    assert_eq!(ended.epochs().len(), STEADY_EPOCHS);
    assert!(!ended.said().contains("cannot capture"));
    assert!(!ended.output.contains("NVLink"), "{}", ended.output);
}

/// A run recovers when a rank is killed while synchronized BatchNorm all-reduces its statistics.
#[test]
fn a_rank_killed_while_batch_norm_sums_over_the_ranks_is_replaced() {
    let Some(gpu) = FakeGpu::new() else { return };
    let (run, workers) = in_the_second_epoch(&gpu, SYNC);
    kill(workers[1]);
    recovers_with(run, workers[0], 1);
}

/// With synchronized BatchNorm, DDP's reducer all-reduces the gradients, so only its hook can compress them.
/// `cluster/slow_network.rs` compares the results with those of CPUs.
#[test]
fn the_hook_sends_bfloat16_from_within_the_backward_pass() {
    for (compression, compresses) in [("none", false), ("bf16", true)] {
        let Some(gpu) = FakeGpu::new() else { return };
        let compression = format!("--gradient-compression={compression}");
        let flags = [SYNC, &["--epochs=1", &compression]].concat();
        let run = start_with(&gpu, 2, &flags, |command| {
            _ = command.env("FAKEGPU_TRACE", "1")
        });
        run.finish().assert_said(0, &[OVER_NCCL]);
        let traces = gpu.traces();
        let senders = traces
            .lines()
            .filter_map(|call| call.strip_suffix(": reduce bfloat16"));
        let senders = Vec::from_iter(senders);
        // Each of the two ranks has at least one bucket per step.
        assert_eq!(senders.len() >= 2 * STEADY_STEPS, compresses, "{senders:?}");
        assert_eq!(senders.is_empty(), !compresses);
        assert!(
            senders
                .iter()
                .all(|thread| thread.starts_with("pt_autograd")),
            "{senders:?}"
        );
    }
}

#[test]
fn a_peer_that_nccl_has_lost_ends_the_collective() {
    let Some(gpu) = FakeGpu::new() else { return };
    let (mut run, workers) = in_the_second_epoch(&gpu, &[]);
    block_rank_0(&gpu, &mut run, &workers);
    gpu.lose_a_peer(true);
    run.until(LOST_PEER, |run| run.log(0).contains(LOST_PEER));
    let log = run.log(0);
    assert!(!log.contains("an NCCL collective timed out"), "{log}");
    assert_contains(
        &log,
        &[&format!("{LOST_PEER}: socketProgress: Connection closed")],
    );
    gpu.lose_a_peer(false);
    kill(workers[1]);
    recovers_with(run, workers[0], 1);
}

/// NCCL's set-up cannot be interrupted, but it must not block the surviving rank forever.
#[test]
fn a_rank_that_dies_while_nccl_sets_up_leaves_the_other_its_state() {
    let Some(gpu) = FakeGpu::new() else { return };
    let (mut run, workers) = in_the_second_epoch(&gpu, &[]);
    gpu.hold_set_up(true);
    kill(workers[1]);
    let held = |run: &Run| run.workers().into_iter().find(|&pid| gpu.is_held(pid));
    run.until("a replacement in the set-up", |run| held(run).is_some());
    kill(held(&run).expect("just seen"));
    gpu.hold_set_up(false);
    recovers_with(run, workers[0], 2);
}

/// The test above needs NCCL to connect the ranks during its set-up, but a user's own choice stands.
#[test]
fn nccl_connects_in_its_set_up_unless_the_user_says_otherwise_and_its_kernel_runs_first() {
    for (chosen, when) in [("", "in the set-up"), ("1", "in a collective")] {
        let Some(gpu) = FakeGpu::new() else { return };
        let mut run = start_with(&gpu, 2, ENDLESS, |command| {
            command.envs([("NCCL_RUNTIME_CONNECT", chosen), ("FAKEGPU_TRACE", "1")]);
        });
        run.until("a step", |run| run.steps() > 0);
        let traces = gpu.traces();
        let mut connections = traces
            .lines()
            .filter(|call| call.contains(": connect "))
            .peekable();
        assert!(connections.peek().is_some(), "{traces}");
        assert_eq!(connections.find(|call| !call.ends_with(when)), None);
        if chosen.is_empty() {
            assert_a_collective_completes_before_any_other_kernel(&gpu, &run);
        }
    }
}

/// If NCCL's transfers hang, the first launch of another kernel could block the watchdog too.
fn assert_a_collective_completes_before_any_other_kernel(gpu: &FakeGpu, run: &Run) {
    for worker in run.workers() {
        let trace = gpu.trace(worker);
        let (_, after) = trace.rsplit_once(": connect ").expect(&trace);
        let (before, rest) = after.split_once(": launch nccl").expect(after);
        let (until_the_wait, _) = rest.split_once("train: synchronize").expect(rest);
        assert_contains(before, &[": reduce "]);
        assert_lacks(&[before, until_the_wait].concat(), &[": launch "]);
    }
}

/// A process's first NCCL communicator may take longer to create than the collective timeout.
#[test]
fn nccl_loads_its_kernels_before_a_group_forms() {
    let Some(gpu) = FakeGpu::new() else { return };
    let run = start_with(
        &gpu,
        2,
        &["--epochs=1", "--collective-timeout=4"],
        |command| {
            command.env("FAKEGPU_NCCL_LOADS_FOR", "4500");
        },
    );
    let ended = run.finish().left_no_process();
    assert!(!ended.said().contains("NCCL to set up"), "{}", ended.said());
}

/// An abort during the launch of a collective must wait for it, or NCCL would free memory that is in use.
#[test]
fn an_abort_waits_for_a_collective_that_starts() {
    let Some(gpu) = FakeGpu::new() else { return };
    let (mut run, workers) = in_the_second_epoch(&gpu, &[]);
    in_a_slow_start(&gpu, &mut run, workers[0]);
    kill(workers[1]);
    run.until_said("lost: rank");
    gpu.slow_starts(false);
    recovers_with(run, workers[0], 1);
}

/// NCCL's watchdog must not abort a communicator while another thread launches a collective on it. The fake NCCL holds
/// a launch at a barrier, and reports a lost peer to the watchdog only then.
#[test]
fn the_watchdog_waits_for_a_collective_that_starts() {
    let Some(gpu) = FakeGpu::new() else { return };
    let (mut run, workers) = in_the_second_epoch(&gpu, ENDLESS);
    gpu.lose_a_peer_in_a_start(workers[0]);
    run.until("a recovery", |run| !run.events("recovered").is_empty());
    let ended = run.interrupt().left_no_process();
    assert_lacks(&ended.said(), &["ncclCommAbort", "was freed"]);
    ended.lost_workers().assert_are(&[]);
    let broken = ended.events("recovered")[0]["broken"].to_string();
    assert_contains(&broken, &["rank 0", LOST_PEER]);
}

/// Slows down the launches of collectives, and waits until `worker` begins one.
fn in_a_slow_start(gpu: &FakeGpu, run: &mut Run, worker: u32) {
    gpu.slow_starts(true);
    run.until("the next collective", |_| gpu.is_starting(worker));
}

/// Stops rank 1 before it contributes to a collective, in which rank 0 therefore blocks.
pub(super) fn block_rank_0(gpu: &FakeGpu, run: &mut Run, workers: &[u32]) {
    in_a_slow_start(gpu, run, workers[1]);
    pause(workers[1]);
    gpu.slow_starts(false);
    run.until("rank 0 has launched", |_| !gpu.is_starting(workers[0]));
}

/// Checks that the run recovers from `lost` killed ranks without a rollback, and that `survivor` keeps running.
fn recovers_with(mut run: Run, survivor: u32, lost: usize) {
    run.until_said("recovered: ");
    assert!(run.workers().contains(&survivor), "{}", run.output());
    let ended = run.finish().left_no_process();
    assert!(!ended.output.contains("rolled back"), "{}", ended.output);
    ended
        .lost_workers()
        .assert_are(&vec![Cause::Disconnected; lost]);
    let unclean = ["terminate", "destroy", "finalize"];
    assert_lacks(&ended.text("logs/worker-0.log"), &unclean);
}

/// Manually started workers use the GPU that `--gpu` names, and two may not share one.
#[test]
fn workers_started_by_hand_take_different_gpus() {
    let Some(gpu) = FakeGpu::new() else { return };
    // Both workers name the same GPU, one by index and one by UUID.
    let (ended, successes) = by_hand(&gpu, ["1", "GPU-20000000-0000-0000-0000-000000000000"]);
    assert_ne!(ended.code, 0, "{}", ended.output);
    assert_contains(&ended.output, &["which a worker on"]);
    assert_eq!(successes, 0);
    let (ended, successes) = by_hand(&gpu, ["1", "GPU-40000000-0000-0000-0000-000000000000"]);
    ended.assert_said(0, &[OVER_NCCL]);
    assert_eq!(successes, 2);
}

/// Trains with two manually started workers on these GPUs. Returns the run and how many workers succeeded.
fn by_hand(gpu: &FakeGpu, chosen: [&str; 2]) -> (Ended, usize) {
    let mut run = start(gpu, 2, &["--no-spawn", "--epochs=1"]);
    let workers = chosen.map(|chosen| {
        run.join_with(|command| {
            gpu.prepare(command, "0,1,2,3");
            command.args(["--gpu", chosen]);
        })
    });
    let ended = run.wait();
    let ends = workers.map(|mut worker| worker.wait().expect("a child of this process"));
    (ended, ends.iter().filter(|end| end.success()).count())
}

/// Checks that running out of GPU memory ends the run with advice and without a restart. Returns the output.
fn assert_out_of_memory(run: Run) -> String {
    let ended = run.wait().left_no_process();
    let output = &ended.output;
    assert_ne!(ended.code, 0, "{output}");
    let advice = "out of memory: a smaller --micro-batch or --global-batch, or more workers";
    assert!(output.contains(advice), "{output}");
    assert_lacks(output, &["recovered", "frame #", "unwrap"]);
    ended.output
}

/// Runs out of memory after the forward pass, the loss's backward and the optimizer. The optimizer allocates
/// nothing, so in that case the next step fails.
#[test]
fn a_gpu_without_memory_is_named_in_each_phase() {
    let Some(gpu) = FakeGpu::new() else { return };
    for last in ["max_pool_forward", "nll_loss_backward", "FusedAdam"] {
        assert_out_of_memory(start_with(&gpu, 1, &[], |command| {
            command.env("FAKEGPU_OUT_OF_MEMORY_AFTER", last);
        }));
    }
}

#[test]
fn a_gpu_that_is_too_small_is_named() {
    let Some(gpu) = FakeGpu::new() else { return };
    let run = start_with(&gpu, 1, &["--model=resnet18"], |command| {
        command
            .env("FAKEGPU_MEMORY_MIB", "200")
            // Only the caching allocator reports the GPU's capacity.
            .env_remove("PYTORCH_NO_CUDA_MEMORY_CACHING");
    });
    let figures = ["Tried to allocate", "total capacity of 200.00 MiB"];
    assert_contains(&assert_out_of_memory(run), &figures);
}

/// After three of four ranks are killed, the global batch does not fit on the last GPU, so it uses gradient
/// accumulation.
#[test]
fn the_last_of_four_ranks_goes_on_in_micro_batches() {
    let Some(gpu) = FakeGpu::new() else { return };
    let large = ["--model=resnet18", "--image-size=128", "--global-batch=64"];
    let arguments = [ENDLESS, &large, &["--max-restarts=0", "--rejoin-timeout=0"]].concat();
    let mut run = start_with(&gpu, 4, &arguments, |command| {
        gpu.prepare(command, "0,1,2,3");
        command
            .env("FAKEGPU_MEMORY_MIB", "620")
            .env_remove("PYTORCH_NO_CUDA_MEMORY_CACHING");
    });
    run.until("the second epoch", |run| run.epochs() >= 1);
    let workers = run.workers();
    workers[1..].iter().for_each(|worker| kill(*worker));
    run.until("smaller micro-batches", |run| {
        run.log(0).contains("micro-batches are smaller")
    });
    let steps = run.steps();
    run.until("more steps", |run| run.steps() > steps + 2);
    run.signal(Signal::TERM);
    let ended = run.wait().left_no_process();
    ended.lost_workers().assert_are(&[Cause::Disconnected; 3]);
    assert!(!ended.output.contains("rolled back"), "{}", ended.output);
}

/// A driver or GPU that is too old is an error, and `--device=auto` does not fall back to the CPU.
#[test]
fn what_is_too_old_is_named() {
    let Some(gpu) = FakeGpu::new() else { return };
    let driver = "its driver is for CUDA 12.4, and CUDA 13 needs driver 580 or newer";
    let device = "Fake GPU has compute capability 7.0, and CUDA 13 needs 7.5 or newer";
    for (variable, value, cause) in [
        ("FAKEGPU_DRIVER", "12040", driver),
        ("FAKEGPU_CAPABILITY", "70", device),
    ] {
        let run = start_with(&gpu, 1, &["--device=auto"], |command| {
            command.env(variable, value);
        });
        let ended = run.wait().left_no_process();
        assert_ne!(ended.code, 0, "{}", ended.output);
        assert!(ended.output.contains(cause), "{}", ended.output);
    }
}
