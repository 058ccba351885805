//! Finds the processes that belong to a run, and sends them signals.

use std::process::Child;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal};

/// The environment variable that marks every process of a run, so that it can be found even after its parent
/// has exited.
pub(crate) const MARK: &str = "INTEGRATION_RUN";

/// Returns the local rank and pid of each live worker whose [`MARK`] variable is `mark`. A worker that the
/// test started itself has no local rank.
pub(crate) fn workers_of(mark: &str) -> Vec<(Option<u32>, u32)> {
    let mut found: Vec<_> = std::fs::read_dir("/proc")
        .expect("Linux has /proc")
        .flatten()
        .filter_map(|entry| worker_of(mark, entry.file_name().to_str()?.parse().ok()?))
        .collect();
    found.sort();
    found
}

fn worker_of(mark: &str, pid: u32) -> Option<(Option<u32>, u32)> {
    // Between fork and exec a child still has its parent's name.
    if crate::read(format!("/proc/{pid}/comm")) != "worker\n" {
        return None;
    }
    // A zombie has no environment any more.
    let environment = std::fs::read(format!("/proc/{pid}/environ")).ok()?;
    let value = |name: &str| {
        environment.split(|byte| *byte == 0).find_map(|entry| {
            let entry = std::str::from_utf8(entry).ok()?;
            entry.strip_prefix(name)?.strip_prefix('=')
        })
    };

    let local_rank = value(proto::LOCAL_RANK_VARIABLE).and_then(|rank| rank.parse().ok());
    (value(MARK) == Some(mark)).then_some((local_rank, pid))
}

/// Returns the resident set size of a process, in KiB.
pub fn resident_kib(pid: u32) -> u64 {
    let status = crate::read(format!("/proc/{pid}/status"));
    let (_, rest) = status.split_once("VmRSS:").expect("Linux reports it");
    let number = rest.split_whitespace().next().expect("a number");
    number.parse().expect("a number")
}

/// Whether a process exists and is not a zombie.
pub fn alive(pid: u32) -> bool {
    let status = crate::read(format!("/proc/{pid}/stat"));
    let state = status.rsplit_once(')');
    state.is_some_and(|(_, rest)| !rest.trim_start().starts_with('Z'))
}

/// Polls until `holds` returns true or `limit` has passed, and returns whether the condition held.
pub fn within(limit: Duration, holds: impl FnMut() -> bool) -> bool {
    asked_every(Duration::from_millis(20), limit, holds)
}

pub(crate) fn asked_every(
    interval: Duration,
    limit: Duration,
    mut holds: impl FnMut() -> bool,
) -> bool {
    let deadline = Instant::now() + limit;
    while !holds() {
        if Instant::now() >= deadline {
            return false;
        }
        std::thread::sleep(interval);
    }
    true
}

/// The timeout for processes to exit after their run has ended. It is below the default `--hold-timeout`, after
/// which even a worker that missed the end would exit.
pub(crate) const EXIT: Duration = Duration::from_secs(50);

/// Checks that processes exit.
pub fn assert_exited(pids: &[u32]) {
    let exited = within(EXIT, || !pids.iter().any(|pid| alive(*pid)));
    assert!(exited, "still running: {pids:?}");
}

/// Waits for workers that the test started, and checks that none failed.
pub fn assert_succeeded(workers: impl IntoIterator<Item = Child>) {
    for mut worker in workers {
        let status = worker.wait().expect("a child of this process");
        assert!(status.success(), "{status}");
    }
}

/// Sends SIGKILL, if the process has not exited.
pub fn kill(process: u32) {
    send(process, Signal::KILL);
}

/// Sends SIGSTOP, if the process has not exited.
pub fn pause(process: u32) {
    send(process, Signal::STOP);
}

/// Sends SIGCONT, if the process has not exited.
pub fn unpause(process: u32) {
    send(process, Signal::CONT);
}

/// Sends SIGTERM, if the process has not exited.
pub fn terminate(process: u32) {
    send(process, Signal::TERM);
}

/// A guard that lets a process run only an eighth of the time, until it is dropped. A milder throttle would
/// make no difference on a machine so busy that each process gets a fraction of a core anyway.
#[derive(Debug)]
pub struct Throttled {
    over: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Throttled {
    pub fn new(process: u32) -> Self {
        let over = Arc::new(AtomicBool::new(false));
        let seen = Arc::clone(&over);
        let thread = std::thread::spawn(move || {
            while !seen.load(Ordering::Relaxed) {
                pause(process);
                std::thread::sleep(Duration::from_millis(35));
                unpause(process);
                std::thread::sleep(Duration::from_millis(5));
            }
        });
        Self {
            over,
            thread: Some(thread),
        }
    }
}

impl Drop for Throttled {
    fn drop(&mut self) {
        self.over.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            // The throttling thread ends after a SIGCONT, so the process is not left stopped.
            let _ = thread.join();
        }
    }
}

fn send(process: u32, signal: Signal) {
    match rustix::process::kill_process(pid(process), signal) {
        Ok(()) | Err(rustix::io::Errno::SRCH) => {}
        Err(error) => panic!("cannot send {signal:?} to {process}: {error}"),
    }
}

pub(crate) fn pid(raw: u32) -> Pid {
    Pid::from_raw(raw as i32).expect("not 0")
}
