//! Tests what precedes a new group's first step on the fake GPU: the warm-up, freeing memory, a newcomer that takes long, and
//! transfers between GPUs that hang or fail.

use std::process::Command;
use std::time::Duration;

use integration_tests::fake_gpu::FakeGpu;
use integration_tests::{
    Cause, ENDLESS, Ended, NO_TIMEOUTS, PATIENT, Preload, Run, SMALL, STEADY_EPOCHS,
    assert_contains, assert_lacks, assert_succeeded, kill, unpause, words,
};
use serde_json::Value;

use super::fake_gpu::{OVER_NCCL, block_rank_0, start_with};
use crate::training::backbones::pretrained;

const TIMEOUT: &str = "--collective-timeout=6";
const TIMED_OUT: &str = "an NCCL collective timed out";
const RESTART: &str = "the workers restart with NCCL_P2P_DISABLE=1";

/// Returns the journal's events about the membership, in order and without repetitions.
fn story(ended: &Ended) -> Vec<String> {
    let told = [
        "joined",
        "without_p2p",
        "without_cumem_host",
        "left",
        "lost",
        "formed",
    ];
    let journal = integration_tests::json_lines(&ended.text("events.jsonl"));
    let events = journal.iter().filter_map(|line| line["event"].as_str());
    let mut story = Vec::from_iter(
        events
            .filter(|event| told.contains(event))
            .map(str::to_owned),
    );
    story.dedup();
    story
}

#[test]
fn the_gpu_warms_up_while_the_images_are_decoded() {
    let (Some(gpu), Some(hang)) = (FakeGpu::new(), Preload::hang_of(0)) else {
        return;
    };
    let mut run = start_with(&gpu, 1, &[], |command| {
        hang.prepare(command.env("FAKEGPU_TRACE", "1"));
    });
    // One image never opens, so the decoding does not end.
    let has_computed = |_: &Run| gpu.traces().contains("train: launch");
    run.until("the first kernel", has_computed);
    assert_eq!(story(&run.kill_all()), ["joined"]);
}

#[test]
fn the_workers_of_a_launcher_whose_transfers_hang_restart_without_them() {
    let Some(gpu) = FakeGpu::new() else { return };
    gpu.break_p2p();
    let mut run = start_with(&gpu, 2, &[PATIENT, &[TIMEOUT]].concat(), |_| {});
    let launcher = run.join_with(|command| gpu.prepare(command.arg("--nproc-per-node=gpu"), "0,1"));
    let ended = run.finish();
    assert_succeeded([launcher]);
    ended.assert_said(0, &[RESTART, OVER_NCCL]);
    let expected = ["joined", "without_p2p", "left", "joined", "formed"];
    assert_eq!(story(&ended), expected, "{}", ended.output);
    assert_eq!(ended.events("without_p2p")[0]["cause"], "hang");
    assert_eq!(ended.epochs().len(), STEADY_EPOCHS);
}

/// Starts a sweep of two candidates with two GPUs each, whose transfers hang.
fn sweep(gpu: &FakeGpu, flags: &[&str]) -> Run {
    gpu.break_p2p();
    let ours = words("--workers=4 --vary=seed=1,2 --global-batch=64 --epochs=1 --device=cuda");
    let flags = [&["sweep"], SMALL, NO_TIMEOUTS, &ours, &[TIMEOUT], flags].concat();
    Run::start_with(&flags, |command| gpu.prepare(command, "0,1,2,3"))
}

fn assert_both_candidates_retried(ended: &Ended) {
    ended.assert_said(0, &["candidate 1: ", "candidate 2: ", RESTART]);
    for number in [1, 2] {
        assert!(!ended.events_of(number, "without_p2p").is_empty());
        assert_eq!(ended.events_of(number, "lost"), [] as [Value; 0]);
        assert_eq!(ended.events_of(number, "formed")[0]["world_size"], 2);
    }
}

#[test]
fn so_do_the_candidates_of_a_study() {
    let Some(gpu) = FakeGpu::new() else { return };
    assert_both_candidates_retried(&sweep(&gpu, &[]).finish());
}

#[test]
fn workers_that_cannot_share_host_memory_restart_with_the_other_allocator() {
    let Some(gpu) = FakeGpu::new() else { return };
    gpu.use_uneven_numa_nodes();
    let mut run = start_with(&gpu, 2, PATIENT, |_| {});
    let launcher = run.join_with(|command| gpu.prepare(command.arg("--nproc-per-node=gpu"), "0,1"));
    let ended = run.finish();
    assert_succeeded([launcher]);
    ended.assert_said(0, &["restart with NCCL_CUMEM_HOST_ENABLE=0", OVER_NCCL]);
    let expected = ["joined", "without_cumem_host", "left", "joined", "formed"];
    assert_eq!(story(&ended), expected, "{}", ended.output);
    assert_eq!(ended.events("without_cumem_host")[0]["cause"], "error");
    assert_eq!(ended.epochs().len(), STEADY_EPOCHS);
}

/// The coordinator starts these workers itself, and their restarts do not count towards `--max-restarts`.
#[test]
fn a_machine_gives_up_both_features_in_turn_and_its_next_stage_starts_without_them() {
    let Some(gpu) = FakeGpu::new() else { return };
    gpu.use_an_old_driver();
    gpu.break_p2p();
    let folder = tempfile::tempdir().unwrap();
    let weights = pretrained(folder.path(), "tiny");
    let flags = format!(
        "{weights} {TIMEOUT} --max-restarts=0 --min-workers=2 --recipe=auto --freeze=none --candidates=1 --epochs=1"
    );
    let computing = |command: &mut Command| gpu.prepare_to_compute(command, "0,1");
    let ended = start_with(&gpu, 2, &words(&flags), computing)
        .finish()
        .left_no_process();
    ended.assert_said(0, &[RESTART, OVER_NCCL]);
    assert_eq!(ended.events("without_p2p")[0]["cause"], "hang");
    let expected =
        "joined without_cumem_host left joined without_p2p left joined formed joined formed";
    assert_eq!(story(&ended), words(expected), "{}", ended.output);
}

/// The survivor waits in its all-reduce for longer than the collective timeout, but only in the first step.
#[test]
fn a_newcomer_gets_time_for_its_first_step_only() {
    let Some(gpu) = FakeGpu::new() else { return };
    // Ten times the collective timeout is beyond this stall timeout.
    let flags = [TIMEOUT, "--stall-timeout=50", "--rejoin-timeout=170"];
    let mut run = start_with(&gpu, 2, &[ENDLESS, &flags].concat(), |command| {
        gpu.prepare_to_compute(command.env("FAKEGPU_TRACE", "1"), "0,1");
    });
    run.until("a step", |run| run.steps() > 1);
    let former = run.workers();
    gpu.hold_all_reduce(true);
    kill(former[1]);
    let is_held = |run: &Run| {
        run.worker(1)
            .is_some_and(|pid| pid != former[1] && gpu.is_held(pid))
    };
    run.until("the newcomer's first all-reduce", is_held);
    std::thread::sleep(Duration::from_secs(9));
    let steps = run.steps();
    gpu.hold_all_reduce(false);
    run.until("further steps", |run| run.steps() > steps + 1);
    assert_lacks(&run.log(0), &[TIMED_OUT]);
    assert_eq!(run.events("formed").len(), 2, "{}", run.output());
    assert_freed_before_the_rendezvous(&gpu.trace(former[0]));

    let workers = run.workers();
    block_rank_0(&gpu, &mut run, &workers);
    let has_noticed =
        |run: &Run| run.log(0).contains(TIMED_OUT) || !run.events("stalled").is_empty();
    run.until("the end of the wait", has_noticed);
    assert_contains(&run.log(0), &[TIMED_OUT]);
    assert_eq!(run.events("stalled"), [] as [Value; 0]);
    unpause(workers[1]);
    run.until("a third group", |run| run.events("formed").len() > 2);
    assert_eq!(run.events("without_p2p"), [] as [Value; 0]);
    run.interrupt()
        .lost_workers()
        .assert_are(&[Cause::Disconnected]);
}

/// Checks that a survivor has returned cached memory between its last all-reduce and the next communicator.
fn assert_freed_before_the_rendezvous(trace: &str) {
    let (before, _) = trace.rsplit_once(": connect ").unwrap();
    let (_, between) = before.rsplit_once(": reduce ").unwrap();
    assert_contains(between, &["train: free device memory"]);
}

mod slow {
    use super::*;

    #[test]
    fn the_remote_workers_of_a_study_return_to_their_candidate() {
        let Some(gpu) = FakeGpu::new() else { return };
        let mut run = sweep(&gpu, PATIENT);
        let launcher =
            run.join_with(|command| gpu.prepare(command.arg("--nproc-per-node=gpu"), "0,1,2,3"));
        let ended = run.finish();
        assert_succeeded([launcher]);
        assert_both_candidates_retried(&ended);
    }
}
