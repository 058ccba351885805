//! The life cycle of one worker process: its command line, environment and exit. Only this module reaps the
//! process, so its PID cannot be reused while signals are still sent to it.

use std::fmt;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use coordinator_core::event::ProcessStatus;
use rustix::process::{Pid, Signal, kill_process_group};
use settings::word;
use tokio::process::{Child, Command};
use tokio::sync::oneshot;

use super::{LaunchError, LaunchSpec};

/// The environment variables that configure a manually started worker. Launched workers must not inherit
/// them.
const MANUAL_WORKER_VARIABLES: &[&str] = &[
    "FINETUNE_DATA",
    "FINETUNE_VALIDATION",
    "FINETUNE_PRETRAINED",
    "FINETUNE_COORDINATOR",
    "FINETUNE_TLS_CERT",
    "FINETUNE_TLS_KEY",
    "FINETUNE_TLS_CA",
    "FINETUNE_TLS_SERVER_NAME",
    "FINETUNE_TOKEN_FILE",
    "FINETUNE_GPU",
    "FINETUNE_HEALTH_FILE",
];

/// The environment variables with which a user chooses the address that workers advertise to each other.
const ADDRESS_VARIABLES: [&str; 3] = [
    "FINETUNE_ADVERTISE",
    "GLOO_SOCKET_IFNAME",
    "NCCL_SOCKET_IFNAME",
];

pub(super) struct Started {
    pub(super) child: Child,
    pub(super) pid: u32,
    pub(super) log_path: PathBuf,
    /// The byte offset in the log file at which this process's output starts.
    pub(super) log_start: u64,
}

/// Starts the worker with `local_rank`, appending its output to that local rank's log file.
pub(super) fn start(spec: &LaunchSpec, local_rank: u32) -> Result<Started, LaunchError> {
    let log_path = spec.logs.join(format!("worker-{local_rank}.log"));
    let refuse = |source| LaunchError::Log {
        path: log_path.clone(),
        source,
    };
    let log = std::fs::OpenOptions::new()
        .create(true)
        .append(true)
        .open(&log_path)
        .map_err(refuse)?;
    let log_start = log.metadata().map_err(refuse)?.len();

    let mut command = Command::new(&spec.binary);
    command
        .args(["--coordinator", &spec.coordinator_url])
        .stdin(Stdio::piped())
        .stdout(log.try_clone().map_err(refuse)?)
        .stderr(log)
        // Use a separate process group, so that Ctrl-C reaches only the coordinator, which then stops the
        // workers at a step boundary.
        .process_group(0)
        .kill_on_drop(true);
    environment(spec, local_rank, &mut command);
    let child = command.spawn().map_err(|source| LaunchError::Spawn {
        path: spec.binary.clone(),
        source,
    })?;
    // A child always has a PID until it is awaited.
    let pid = child.id().unwrap_or_default();
    Ok(Started {
        child,
        pid,
        log_path,
        log_start,
    })
}

fn environment(spec: &LaunchSpec, local_rank: u32, command: &mut Command) {
    for variable in MANUAL_WORKER_VARIABLES {
        command.env_remove(variable);
    }
    command.env(proto::LOCAL_RANK_VARIABLE, local_rank.to_string());
    command.env("FINETUNE_LOG_FORMAT", word(&spec.log_format));
    command.env(
        "CUDA_VISIBLE_DEVICES",
        spec.placement.visible_to(local_rank),
    );
    let chosen = ADDRESS_VARIABLES
        .iter()
        .any(|variable| std::env::var_os(variable).is_some_and(|value| !value.is_empty()));
    if let (Some(ip), false) = (spec.advertise, chosen) {
        command.env("FINETUNE_ADVERTISE", ip.to_string());
    }
}

const HEAD_LINES: usize = 5;
const TAIL_LINES: usize = 20;
/// The maximum number of bytes read from each end of a log, however long its lines are.
const WINDOW: u64 = 16 * 1024;

/// Waits for the process to exit and returns its status. Sending a grace period on `stopped` stops the
/// process.
pub(super) async fn watch(
    local_rank: u32,
    started: Started,
    stopped: oneshot::Receiver<Duration>,
) -> WorkerExit {
    let Started {
        mut child,
        pid,
        log_path,
        log_start,
    } = started;
    // `wait` would close stdin, which the worker would interpret as the coordinator's death.
    let stdin = child.stdin.take();
    let (status, stopped) = tokio::select! {
        biased;
        status = child.wait() => (status, false),
        Ok(grace) = stopped => (stop(local_rank, pid, &mut child, grace).await, true),
    };
    drop(stdin);
    let status = match status {
        Ok(status) => status_of(status),
        Err(error) => {
            tracing::error!(local_rank, pid, %error, "cannot wait for a worker process");
            ProcessStatus::Unknown
        }
    };
    let (log_head, log_tail) = excerpts(&log_path, log_start).unwrap_or_else(|error| {
        let line = vec![format!("(this log cannot be read: {error})")];
        (line.clone(), line)
    });
    WorkerExit {
        local_rank,
        pid,
        status,
        stopped,
        log_path,
        log_head,
        log_tail,
    }
}

fn status_of(status: ExitStatus) -> ProcessStatus {
    match (status.code(), status.signal()) {
        (Some(code), _) => ProcessStatus::Code(code),
        (None, Some(signal)) => ProcessStatus::Signal(signal),
        (None, None) => ProcessStatus::Unknown,
    }
}

async fn stop(
    local_rank: u32,
    pid: u32,
    child: &mut Child,
    grace: Duration,
) -> io::Result<ExitStatus> {
    if !grace.is_zero() {
        signal(pid, Signal::TERM);
        if let Ok(status) = tokio::time::timeout(grace, child.wait()).await {
            return status;
        }
        tracing::warn!(
            local_rank,
            pid,
            ?grace,
            "worker exceeded the grace period; sending SIGKILL"
        );
    }
    signal(pid, Signal::KILL);
    child.wait().await
}

/// Sends `signal` to the worker's process group, so that none of its child processes is left behind.
pub(super) fn signal(pid: u32, signal: Signal) {
    let group = i32::try_from(pid).ok().and_then(Pid::from_raw);
    // This fails if the group has already exited, which is the goal anyway.
    let _ = group.map(|group| kill_process_group(group, signal));
}

/// Returns the first and the last lines of the log at `path`, starting at byte offset `start`.
fn excerpts(path: &Path, start: u64) -> io::Result<(Vec<String>, Vec<String>)> {
    let mut file = File::open(path)?;
    let end = file.seek(SeekFrom::End(0))?;
    let mut window = |from: u64, to: u64| -> io::Result<String> {
        file.seek(SeekFrom::Start(from))?;
        let mut bytes = Vec::new();
        file.by_ref().take(to - from).read_to_end(&mut bytes)?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    };
    // If the log was truncated in the meantime, it may be shorter than `start`.
    let head = window(start.min(end), end.min(start + WINDOW))?;
    let tail = window(start.max(end.saturating_sub(WINDOW)).min(end), end)?;
    let head = head.lines().take(HEAD_LINES).map(str::to_owned).collect();
    let tail: Vec<_> = tail.lines().map(str::to_owned).collect();
    Ok((head, tail[tail.len().saturating_sub(TAIL_LINES)..].to_vec()))
}

/// The exit code that the shell and the dynamic loader use for a program that could not be started.
const NOT_STARTED: i32 = 127;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WorkerExit {
    /// The worker's index on this machine.
    pub local_rank: u32,
    pub pid: u32,
    /// The exit code, or the signal that terminated the process.
    pub status: ProcessStatus,
    /// Whether the launcher stopped the process, rather than the process exiting by itself.
    pub stopped: bool,
    pub log_path: PathBuf,
    pub log_head: Vec<String>,
    pub log_tail: Vec<String>,
}

impl WorkerExit {
    /// Returns the shared library that the dynamic loader could not find, parsed from glibc's message
    /// `worker: error while loading shared libraries: libtorch_cpu.so: cannot open shared …`.
    pub fn missing_library(&self) -> Option<&str> {
        if self.status != ProcessStatus::Code(NOT_STARTED) {
            return None;
        }
        self.log_head.iter().find_map(|line| {
            let (_, rest) = line.split_once("error while loading shared libraries: ")?;
            rest.split(':').next()
        })
    }

    /// Returns the cause of the exit and how to fix it, if the cause is recognized.
    pub fn explanation(&self) -> Option<String> {
        self.missing_library().map(|library| {
            format!(
                "{library} was not found: the worker needs libtorch 2.11.0; `make setup` installs \
                 it, or set LD_LIBRARY_PATH to the lib directory of an existing installation"
            )
        })
    }
}

impl fmt::Display for WorkerExit {
    /// Formats the exit as one line, without the log excerpts in `log_head` and `log_tail`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "worker {} (process {}) {}",
            self.local_rank, self.pid, self.status
        )?;
        match self.explanation() {
            Some(explanation) => write!(f, ": {explanation}"),
            None => write!(f, "; its log is {}", self.log_path.display()),
        }
    }
}
