//! Tests of the launcher with real processes, using small shell scripts as workers.

use std::time::{Duration, Instant};

use coordinator_config::LogFormat;
use coordinator_core::event::ProcessStatus;
use rundir::{Directory, LOGS};
use tokio::sync::mpsc;

use super::*;
use crate::wait_until;

/// The limit on each wait, which only a hang reaches.
const PATIENCE: Duration = Duration::from_secs(120);

struct Bench {
    folder: tempfile::TempDir,
    launcher: Launcher,
    events: mpsc::UnboundedReceiver<LauncherEvent>,
}

fn bench(script: &str, change: impl FnOnce(&mut LaunchSpec)) -> Bench {
    let folder = tempfile::tempdir().unwrap();
    let binary = folder.path().join("worker");
    // Write the script from a subprocess. A descriptor opened here could be inherited briefly by another
    // test's child, and executing the script would then fail with ETXTBSY.
    let written = std::process::Command::new("/bin/sh")
        .args([
            "-c",
            "printf '#!/bin/sh\\n%s\\n' \"$2\" > \"$1\"; chmod 755 \"$1\"",
            "sh",
        ])
        .args([binary.as_os_str(), script.as_ref()])
        .status();
    assert!(written.unwrap().success());
    std::fs::create_dir(folder.path().join(LOGS)).unwrap();
    let mut spec = LaunchSpec {
        binary,
        coordinator_url: "unix:///x".to_owned(),
        advertise: None,
        log_format: LogFormat::Text,
        run_dir: Directory::open(folder.path()).unwrap(),
        placement: Placement::Cpu,
        environment: Vec::new(),
    };
    change(&mut spec);
    let (launcher, events) = Launcher::new(spec);
    Bench {
        folder,
        launcher,
        events,
    }
}

impl Bench {
    async fn event(&mut self) -> LauncherEvent {
        tokio::time::timeout(PATIENCE, self.events.recv())
            .await
            .expect("no event in time")
            .unwrap()
    }

    async fn launch(&mut self, asked: u32) -> u32 {
        self.launcher.launch(asked);
        match self.event().await {
            LauncherEvent::Started { local_rank, pid } if local_rank == asked => pid,
            other => panic!("not started: {other:?}"),
        }
    }

    async fn exit(&mut self) -> WorkerExit {
        match self.event().await {
            LauncherEvent::Exited(exit) => exit,
            other => panic!("no exit: {other:?}"),
        }
    }

    /// Launches a worker and waits for its exit.
    async fn run(&mut self) -> WorkerExit {
        self.launch(0).await;
        self.exit().await
    }

    /// Waits until the script has logged `text`, which shows that its signal traps are installed.
    async fn until_logged(&self, local_rank: u32, text: &str) -> String {
        let path = self
            .folder
            .path()
            .join(format!("{LOGS}/worker-{local_rank}.log"));
        let log = || std::fs::read_to_string(&path).unwrap_or_default();
        wait_until(text, || log().contains(text)).await;
        log()
    }
}

/// Returns whether a process is running. A zombie counts as dead.
fn alive(pid: &str) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    let state = stat.rsplit(") ").next();
    state.is_some_and(|state| !state.is_empty() && !state.starts_with('Z'))
}

#[tokio::test]
async fn a_worker_is_told_what_it_needs_and_its_end_is_reported() {
    let script = "echo first; echo \"$@\" \"local_rank=$FINETUNE_LOCAL_RANK gpu=$CUDA_VISIBLE_DEVICES \
                  at=$FINETUNE_ADVERTISE $FURTHER\"; seq 100; echo last >&2; exit 3";
    let mut bench = bench(script, |spec| {
        spec.placement = Placement::Cuda(vec!["4".to_owned(), "6".to_owned()]);
        spec.advertise = advertised("10.0.0.3:7000".parse().unwrap());
        spec.environment = vec![("FURTHER".into(), "more".into())];
    });
    let pid = bench.launch(1).await;
    let exit = bench.exit().await;
    assert_eq!(
        (exit.local_rank, exit.pid, exit.status),
        (1, pid, ProcessStatus::Code(3))
    );
    let told = "--coordinator unix:///x local_rank=1 gpu=6 at=10.0.0.3 more";
    assert_eq!(exit.log_head[..2], ["first", told]);
    assert_eq!((exit.log_head.len(), exit.log_tail.len()), (5, 20));
    assert_eq!(exit.log_tail[18..], ["100".to_owned(), "last".to_owned()]);
    assert_eq!(exit.status.to_string(), "exited with code 3");
}

#[tokio::test]
async fn a_restarted_worker_continues_the_log_but_reports_its_own_lines() {
    let mut bench = bench("echo \"from $$\"", |_| ());
    bench.run().await;
    let second = bench.launch(0).await;
    let exit = bench.exit().await;
    assert_eq!(exit.log_head, [format!("from {second}")]);
    let log = std::fs::read_to_string(exit.log_path).unwrap();
    assert_eq!(log.lines().count(), 2);
}

#[tokio::test]
async fn a_missing_libtorch_and_a_signal_are_put_into_words() {
    let script = "echo \"$0: error while loading shared libraries: libtorch_cpu.so: cannot open \
                  shared object file: No such file or directory\" >&2; exit 127";
    let exit = bench(script, |_| ()).run().await;
    let said = exit.explanation().unwrap();
    assert!(said.starts_with("libtorch_cpu.so was not found"), "{said}");
    assert!(said.contains("`make setup` installs it"), "{said}");

    let exit = bench("kill -9 $$", |_| ()).run().await;
    assert_eq!(exit.status, ProcessStatus::Signal(9));
    assert!(!exit.stopped);
    let said = "SIGKILL (often by the kernel, for lack of memory)";
    assert!(exit.status.to_string().contains(said), "{}", exit.status);
}

#[test]
fn a_missing_worker_program_is_refused_before_anything_starts() {
    let folder = tempfile::tempdir().unwrap();
    let plain = folder.path().join("worker");
    for exists in [false, true] {
        if exists {
            std::fs::write(&plain, "not executable").unwrap();
        }
        let refused = worker_program(Some(&plain)).unwrap_err();
        assert!(refused.to_string().contains("--worker-binary"), "{refused}");
    }
}

#[tokio::test]
async fn shutdown_lets_willing_workers_end_and_leaves_no_process_of_stubborn_ones() {
    let script = "trap 'echo bye; exit 0' TERM; echo ready; while :; do sleep 0.05; done";
    let mut willing = bench(script, |_| ());
    for local_rank in 0..2 {
        willing.launch(local_rank).await;
        willing.until_logged(local_rank, "ready").await;
    }
    willing.launcher.shutdown(PATIENCE).await;
    for _ in 0..2 {
        let exit = willing.exit().await;
        assert_eq!(exit.status, ProcessStatus::Code(0));
        assert_eq!(exit.log_tail.last().unwrap(), "bye");
    }

    // This worker and its child both ignore SIGTERM.
    let script = "trap '' TERM; sleep 1000 & echo \"child $!\"; wait; sleep 1000";
    let mut stubborn = bench(script, |_| ());
    let pid = stubborn.launch(0).await;
    let log = stubborn.until_logged(0, "child").await;
    let child = log.trim().strip_prefix("child ").unwrap().to_owned();
    assert!(alive(&pid.to_string()) && alive(&child));
    let begun = Instant::now();
    stubborn.launcher.shutdown(Duration::from_millis(200)).await;
    assert!(begun.elapsed() >= Duration::from_millis(200));
    assert_eq!(stubborn.exit().await.status, ProcessStatus::Signal(9));
    wait_until("the end of the worker's child", || !alive(&child)).await;
    assert!(!alive(&pid.to_string()));
}

#[tokio::test]
async fn a_launch_replaces_the_process_that_still_runs_there() {
    let mut bench = bench("trap '' TERM; echo \"ready $$\"; sleep 1000", |_| ());
    let first = bench.launch(0).await;
    bench.until_logged(0, &format!("ready {first}")).await;
    bench.launcher.launch(0);
    let exit = bench.exit().await;
    assert_eq!((exit.pid, exit.status), (first, ProcessStatus::Signal(9)));
    assert!(exit.stopped);
    let LauncherEvent::Started { pid: second, .. } = bench.event().await else {
        panic!("not started again");
    };
    assert!(second != first && alive(&second.to_string()));
    bench.launcher.shutdown(Duration::ZERO).await;
    assert_eq!(bench.exit().await.pid, second);
    assert!(!alive(&first.to_string()) && !alive(&second.to_string()));
}

#[tokio::test]
async fn a_launch_that_fails_is_reported_and_so_is_a_log_that_cannot_be_read() {
    let mut unwritable = bench("exit 0", |spec| {
        std::fs::remove_dir(spec.run_dir.name().join(LOGS)).unwrap()
    });
    unwritable.launcher.launch(1);
    let LauncherEvent::Failed { local_rank, error } = unwritable.event().await else {
        panic!("the launch did not fail");
    };
    assert_eq!(local_rank, 1);
    assert!(matches!(error, LaunchError::Log { .. }), "{error}");

    // The script is in the run directory.
    let exit = bench("rm \"${0%/*}/logs/worker-0.log\"", |_| ())
        .run()
        .await;
    assert_eq!(exit.status, ProcessStatus::Code(0));
    assert!(exit.log_tail[0].contains("cannot be read"), "{exit:?}");
}

#[test]
fn only_an_address_that_other_machines_can_use_is_advertised() {
    let address_for = |listening: &str| advertised(listening.parse().unwrap());
    assert_eq!(address_for("10.0.0.3:7"), Some("10.0.0.3".parse().unwrap()));
    assert_eq!(
        address_for("[::ffff:10.0.0.3]:7"),
        Some("10.0.0.3".parse().unwrap())
    );
    assert_eq!(address_for("[fd00::3]:7"), Some("fd00::3".parse().unwrap()));
    for listening in ["127.0.0.1:7", "[::1]:7", "0.0.0.0:7", "[::]:7"] {
        assert_eq!(address_for(listening), None, "{listening}");
    }
}
