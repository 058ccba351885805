//! Tests of `worker --nproc-per-node`.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::{Child, Command};

use integration_tests::fake_gpu::FakeGpu;
use integration_tests::{
    Cause, ENDLESS, NO_TIMEOUTS, PATIENT, Run, assert_exited, assert_succeeded, json_lines, kill,
    pause, printed, read, terminate, worker,
};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

/// Starts a launcher of two workers without GPUs, which logs to `log`.
fn launch(run: &mut Run, log: &Path, prepare: impl FnOnce(&mut Command)) -> Child {
    run.join_with(|command| {
        command
            .arg("--nproc-per-node=2")
            .env("CUDA_VISIBLE_DEVICES", "")
            .stderr(std::fs::File::create(log).expect("a file"));
        prepare(command);
    })
}

/// Waits until both workers make further steps, and returns their pids.
fn training(run: &mut Run) -> [u32; 2] {
    let before = run.steps();
    run.until("further steps", |run| run.steps() > before + 1);
    [0, 1].map(|local_rank| run.worker(local_rank).expect("a worker"))
}

#[test]
fn a_killed_worker_is_restarted_and_the_launcher_ends_with_the_run() {
    let folder = tempfile::tempdir().expect("a folder");
    let (log, health) = (folder.path().join("log"), folder.path().join("health"));
    // The run waits for a third worker, so it cannot end before the restart.
    let mut run = Run::small(
        3,
        &[PATIENT, NO_TIMEOUTS, &["--min-workers=3", "--epochs=1"]].concat(),
    );
    let launcher = launch(&mut run, &log, |command| {
        command
            .args(["--log-format=json", "--health-file"])
            .arg(&health);
    });
    run.until("both workers", |run| run.events("joined").len() == 2);
    run.until("their logs", |_| {
        read(&log).matches("joined run").count() == 2
    });
    run.until("a healthy launcher", |_| {
        matches!(read(&health).as_str(), "waiting\n" | "preparing\n")
    });
    let [first, second] = [0, 1].map(|local_rank| run.worker(local_rank).expect("a worker"));
    kill(second);
    run.until("the restart", |run| run.events("joined").len() == 3);
    assert_eq!(run.worker(0), Some(first));
    let alone = run.join(&[]);
    let ended = run.finish();
    assert_succeeded([launcher, alone]);
    ended.lost_workers().assert_are(&[Cause::Disconnected]);
    assert_eq!(ended.left_no_process().epochs().len(), 1);

    let text = read(&log);
    let lines = json_lines(&text);
    let local_ranks_that_say = |words: &str| -> Vec<u64> {
        let says = |line: &&Value| line["message"].to_string().contains(words);
        let lines = lines.iter().filter(says);
        let mut found: Vec<_> = lines
            .filter_map(|line| line["local_rank"].as_u64())
            .collect();
        found.sort_unstable();
        found
    };
    assert_eq!(local_ranks_that_say("joined run"), [0, 1, 1], "{text}");
    assert_eq!(local_ranks_that_say("restarting"), [1], "{text}");
    assert_eq!(integration_tests::sorted(folder.path()), [log]);
}

#[test]
fn workers_die_with_their_launcher_and_leave_in_order_on_its_signals() {
    let log = tempfile::NamedTempFile::new().expect("a file");
    let mut run = Run::small(2, &[ENDLESS, PATIENT, NO_TIMEOUTS].concat());
    let mut killed = launch(&mut run, log.path(), |_| {});
    let workers = training(&mut run);
    // A worker that hangs cannot notice anything itself.
    pause(workers[0]);
    kill(killed.id());
    killed.wait().expect("a child");
    assert_exited(&workers);
    run.until("both losses", |run| run.events("lost").len() == 2);

    let warned = launch(&mut run, log.path(), |_| {});
    let workers = training(&mut run);
    // As under Slurm, a worker gets a signal of its own beside the forwarded one.
    kill_process(Pid::from_child(&warned), Signal::USR1).expect("a child");
    terminate(workers[0]);
    assert_succeeded([warned]);
    assert_exited(&workers);
    run.until("both to leave", |run| run.events("left").len() == 2);
    run.lost_workers().assert_are(&[Cause::Disconnected; 2]);
    assert!(read(log.path()).contains("[local rank 1] "));

    run.signal(Signal::USR2);
    let stopped = run.wait().left_no_process();
    assert_eq!(stopped.code, 130, "{}", stopped.output);
    assert!(stopped.path().join("checkpoints/latest").exists());
}

#[test]
fn each_worker_has_its_own_gpu_and_sees_the_others() {
    let Some(gpu) = FakeGpu::new() else { return };
    let log = tempfile::NamedTempFile::new().expect("a file");
    let mut run = Run::small(2, &[ENDLESS, PATIENT, &["--device=cuda"]].concat());
    let launcher = run.join_with(|command| {
        gpu.prepare(command, "3,5");
        command.env("FINETUNE_NPROC_PER_NODE", "gpu");
        command.stderr(log.reopen().expect("a file"));
    });
    for (worker, visible) in training(&mut run).into_iter().zip(["3,5", "5,3"]) {
        let environment = read(format!("/proc/{worker}/environ"));
        assert!(environment.contains(&format!("CUDA_VISIBLE_DEVICES={visible}\0")));
    }
    let text = read(log.path());
    let uuids = text
        .lines()
        .filter_map(|line| Some(line.split_once("uuid=")?.1));
    assert_eq!(uuids.collect::<BTreeSet<_>>().len(), 2, "{text}");
    run.signal(Signal::USR1);
    assert_eq!(run.wait().code, 130);
    assert_succeeded([launcher]);
}

#[test]
fn a_launcher_exits_with_the_cause_and_restarts_nothing_in_vain() {
    for (visible, count, code, cause) in [
        ("", "gpu", 2, "no GPU is visible"),
        ("0,1", "3", 2, "needs 3 GPUs"),
        ("", "0", 2, "`gpu`, `auto` or a number"),
        ("", "auto", 12, "no coordinator at"),
    ] {
        let folder = tempfile::tempdir().expect("a folder");
        let mut command = worker(&format!("unix://{}/absent", folder.path().display()));
        command.args(["--connect-timeout=0", "--nproc-per-node", count]);
        let [_, said] = printed(command.env("CUDA_VISIBLE_DEVICES", visible), code);
        assert_eq!(said.matches(cause).count(), 1, "{said}");
    }
}
