//! One local worker's command line and environment, and the report about its exit.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::net::IpAddr;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};

use coordinator_config::LogFormat;
use coordinator_core::event::ProcessStatus;
use processes::{Exit, Process};
use rundir::{Directory, LOGS};
use settings::word;
use tokio::process::Command;

use super::error::LaunchError;
use super::gpus::Placement;

/// The environment variables that configure a manually started worker. Launched workers must not inherit
/// them.
const MANUAL_WORKER_VARIABLES: &[&str] = &[
    "FINETUNE_DATA",
    "FINETUNE_VALIDATION",
    "FINETUNE_COORDINATOR",
    "FINETUNE_TLS_CERT",
    "FINETUNE_TLS_KEY",
    "FINETUNE_TLS_CA",
    "FINETUNE_TLS_SERVER_NAME",
    "FINETUNE_TOKEN_FILE",
    "FINETUNE_GPU",
    "FINETUNE_HEALTH_FILE",
    "FINETUNE_NPROC_PER_NODE",
];

/// The environment variables with which a user chooses the address that workers advertise to each other.
const ADDRESS_VARIABLES: [&str; 3] = [
    "FINETUNE_ADVERTISE",
    "GLOO_SOCKET_IFNAME",
    "NCCL_SOCKET_IFNAME",
];

/// The launch settings shared by all local workers of a run.
#[derive(Debug, Clone)]
pub struct LaunchSpec {
    /// The path of the worker executable, from [`worker_program`](super::worker_program).
    pub binary: PathBuf,
    /// The coordinator's URL for local workers, of the form `unix:///PATH`.
    pub coordinator_url: String,
    /// The address at which workers on other machines can reach the local workers, from
    /// [`advertised`](super::advertised).
    pub advertise: Option<IpAddr>,
    /// The run directory, whose folder [`LOGS`] gets the `worker-<local_rank>.log` files.
    pub run_dir: Directory,
    pub placement: Placement,
    pub log_format: LogFormat,
    /// Further environment variables for every worker.
    pub environment: Vec<(OsString, OsString)>,
}

/// The log file of one process.
#[derive(Debug)]
pub struct Log {
    path: PathBuf,
    /// The byte offset at which this process's output starts.
    start: u64,
}

impl processes::Spec for LaunchSpec {
    type Output = Log;
    type Exit = WorkerExit;
    type Error = LaunchError;

    /// Starts the worker with `local_rank`, appending its output to that local rank's log file.
    fn start(&self, local_rank: u32) -> Result<(Process, Log), LaunchError> {
        let path = (self.run_dir.name()).join(format!("{LOGS}/worker-{local_rank}.log"));
        let refuse = |source| LaunchError::Log {
            path: path.clone(),
            source,
        };
        // This also keeps a new worker from connecting to the run that has taken the directory's name.
        let log = self.run_dir.resolve(&path).map_err(io::Error::other);
        let log = log.and_then(|log| File::options().create(true).append(true).open(log));
        let log = log.map_err(refuse)?;
        let start = log.metadata().map_err(refuse)?.len();

        let mut command = Command::new(&self.binary);
        command
            .args(["--coordinator", &self.coordinator_url])
            .stdin(Stdio::piped())
            .stdout(log.try_clone().map_err(refuse)?)
            .stderr(log);
        environment(self, local_rank, &mut command);
        let process = Process::spawn(command).map_err(|source| LaunchError::Spawn {
            path: self.binary.clone(),
            source,
        })?;
        Ok((process, Log { path, start }))
    }

    fn exited(&self, exit: Exit, log: Log) -> WorkerExit {
        let (log_head, log_tail) = excerpts(&log.path, log.start).unwrap_or_else(|error| {
            let line = vec![format!("(this log cannot be read: {error})")];
            (line.clone(), line)
        });
        WorkerExit {
            local_rank: exit.local_rank,
            pid: exit.pid,
            status: exit.status.map_or(ProcessStatus::Unknown, status_of),
            stopped: exit.stopped,
            log_path: log.path,
            log_head,
            log_tail,
        }
    }
}

fn environment(spec: &LaunchSpec, local_rank: u32, command: &mut Command) {
    for variable in MANUAL_WORKER_VARIABLES {
        command.env_remove(variable);
    }
    bucket::data::pass_on(command.as_std_mut());
    command.env(proto::LOCAL_RANK_VARIABLE, local_rank.to_string());
    command.env("FINETUNE_LOG_FORMAT", word(&spec.log_format));
    command.env(
        processes::gpus::VISIBLE,
        spec.placement.visible_to(local_rank),
    );
    let chosen = ADDRESS_VARIABLES
        .iter()
        .any(|variable| std::env::var_os(variable).is_some_and(|value| !value.is_empty()));
    if let (Some(ip), false) = (spec.advertise, chosen) {
        command.env("FINETUNE_ADVERTISE", ip.to_string());
    }
    command.envs(spec.environment.iter().cloned());
}

const HEAD_LINES: usize = 5;
const TAIL_LINES: usize = 20;
/// The maximum number of bytes read from each end of a log, however long its lines are.
const WINDOW: u64 = 16 * 1024;

fn status_of(status: ExitStatus) -> ProcessStatus {
    match (status.code(), status.signal()) {
        (Some(code), _) => ProcessStatus::Code(code),
        (None, Some(signal)) => ProcessStatus::Signal(signal),
        (None, None) => ProcessStatus::Unknown,
    }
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
    /// Returns the cause of the exit and how to fix it, if the log has glibc's message
    /// `worker: error while loading shared libraries: libtorch_cpu.so: cannot open shared …`.
    pub fn explanation(&self) -> Option<String> {
        if self.status != ProcessStatus::Code(NOT_STARTED) {
            return None;
        }
        let library = self.log_head.iter().find_map(|line| {
            let (_, rest) = line.split_once("error while loading shared libraries: ")?;
            rest.split(':').next()
        })?;
        Some(format!(
            "{library} was not found: the worker needs libtorch {}; `make setup` installs \
             it, or set LD_LIBRARY_PATH to the lib directory of an existing installation",
            fetch::cuda::PINS.build
        ))
    }
}
