//! Starts, monitors and stops the worker processes on this machine, and owns their log files. The launcher
//! does not decide when to start a worker or what a worker's exit means for the run.
//!
//! ```text
//!  launch ──▶ former process of the local rank killed ──▶ Started | Failed
//!                                                           │
//!             stop: SIGTERM to the process group ◀── running┤
//!              └─ grace over: SIGKILL to the group          ▼
//!                                                         Exited
//! ```
//!
//! Process starts and exits are reported asynchronously and in order, as [`LauncherEvent`]s on one channel.
//!
//! A worker's standard input is a pipe that the coordinator keeps open for as long as it runs. End of file
//! tells the worker that the coordinator has exited.

mod error;
mod gpus;
mod process;
pub mod shared_cache;

use std::collections::BTreeSet;
use std::fs::Metadata;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use coordinator_config::LogFormat;
pub use error::LaunchError;
pub use gpus::Placement;
pub use process::WorkerExit;
use rustix::process::Signal;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;

/// The launch settings shared by all local workers of a run.
#[derive(Debug, Clone)]
pub struct LaunchSpec {
    /// The path of the worker executable, from [`worker_program`].
    pub binary: PathBuf,
    /// The coordinator's URL for local workers, of the form `unix:///PATH`.
    pub coordinator_url: String,
    /// The address at which workers on other machines can reach the local workers, from [`advertised`].
    pub advertise: Option<IpAddr>,
    /// The directory for the `worker-<local_rank>.log` files. It must exist.
    pub logs: PathBuf,
    pub placement: Placement,
    pub log_format: LogFormat,
}

#[derive(Debug)]
pub enum LauncherEvent {
    Started { local_rank: u32, pid: u32 },
    Failed { local_rank: u32, error: LaunchError },
    Exited(WorkerExit),
}

/// How long to wait for a process to exit after SIGKILL.
const KILL_WAIT: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub struct Launcher {
    shared: Shared,
    running: Vec<Running>,
}

#[derive(Debug, Clone)]
struct Shared {
    spec: Arc<LaunchSpec>,
    children: Children,
    events: mpsc::UnboundedSender<LauncherEvent>,
}

/// The PIDs of the running workers. Shared with the signal handler, which may have to kill all workers
/// immediately.
#[derive(Debug, Clone, Default)]
pub struct Children(Arc<Mutex<BTreeSet<u32>>>);

impl Children {
    fn add(&self, pid: u32) {
        self.lock().insert(pid);
    }

    fn remove(&self, pid: u32) {
        self.lock().remove(&pid);
    }

    pub fn kill(&self) {
        for pid in self.lock().iter() {
            process::signal(*pid, Signal::KILL);
        }
    }

    /// Locks the set, ignoring poisoning: a panic cannot leave a set of PIDs inconsistent.
    fn lock(&self) -> MutexGuard<'_, BTreeSet<u32>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The task that starts one worker process and waits for it to exit.
#[derive(Debug)]
struct Running {
    local_rank: u32,
    /// Stops the process, with the grace period that is sent.
    stop: oneshot::Sender<Duration>,
    task: JoinHandle<()>,
}

impl Launcher {
    /// Creates a launcher without workers, and the channel on which it reports their starts and exits.
    pub fn new(spec: LaunchSpec) -> (Self, mpsc::UnboundedReceiver<LauncherEvent>) {
        let (events, receiver) = mpsc::unbounded_channel();
        let shared = Shared {
            spec: Arc::new(spec),
            children: Children::default(),
            events,
        };
        let running = Vec::new();
        (Self { shared, running }, receiver)
    }

    /// Starts the worker with the zero-based `local_rank`, first killing any process that still runs with
    /// that local rank. Returns immediately; the result arrives as an event. Must be called within a tokio
    /// runtime.
    pub fn launch(&mut self, local_rank: u32) {
        self.running.retain(|worker| !worker.task.is_finished());
        let (former, others) = std::mem::take(&mut self.running)
            .into_iter()
            .partition::<Vec<_>, _>(|worker| worker.local_rank == local_rank);
        let (stop, stopped) = oneshot::channel();
        let task = tokio::spawn(self.shared.clone().replace(local_rank, former, stopped));
        self.running = others;
        self.running.push(Running {
            local_rank,
            stop,
            task,
        });
    }

    /// Returns the set of running workers, for a caller that may have to kill them immediately.
    pub fn children(&self) -> Children {
        self.shared.children.clone()
    }

    /// Sends SIGTERM to every worker, kills those still running after `grace`, and returns when all are
    /// reaped. Pending launches are cancelled.
    pub async fn shutdown(&mut self, grace: Duration) {
        let running = std::mem::take(&mut self.running);
        let tasks: Vec<_> = running
            .into_iter()
            .map(|worker| {
                // Sending fails if the process has already exited.
                let _ = worker.stop.send(grace);
                worker.task
            })
            .collect();
        for task in tasks {
            match tokio::time::timeout(grace + KILL_WAIT, task).await {
                Ok(Ok(())) => {}
                Ok(Err(error)) => tracing::error!(%error, "the task that watches a worker failed"),
                Err(_) => {
                    tracing::error!("a worker process did not end after SIGKILL; it is left behind")
                }
            }
        }
    }
}

impl Shared {
    /// Kills the previous processes of `local_rank`, then starts a new one and waits for it to exit.
    async fn replace(
        self,
        local_rank: u32,
        former: Vec<Running>,
        mut stopped: oneshot::Receiver<Duration>,
    ) {
        for worker in former {
            // Sending fails if the process has already exited.
            let _ = worker.stop.send(Duration::ZERO);
            // A process that survives SIGKILL is stuck in the kernel. Start its replacement anyway, although
            // its resources are not released.
            let _ = tokio::time::timeout(KILL_WAIT, worker.task).await;
        }
        if stopped.try_recv().is_ok() {
            return;
        }
        let started = match process::start(&self.spec, local_rank) {
            Ok(started) => started,
            Err(error) => return self.tell(LauncherEvent::Failed { local_rank, error }),
        };
        let pid = started.pid;
        self.children.add(pid);
        tracing::info!(local_rank, pid, "started a worker");
        self.tell(LauncherEvent::Started { local_rank, pid });
        let exit = process::watch(local_rank, started, stopped).await;
        self.children.remove(pid);
        self.tell(LauncherEvent::Exited(exit));
    }

    fn tell(&self, event: LauncherEvent) {
        // Sending fails if the run is over and the receiver was dropped.
        let _ = self.events.send(event);
    }
}

/// Returns the path of the worker executable: `asked` if given, or else `worker` next to the current
/// executable.
pub fn worker_program(asked: Option<&Path>) -> Result<PathBuf, LaunchError> {
    let beside = || std::env::current_exe().unwrap_or_default();
    let path = asked.map_or_else(|| beside().with_file_name("worker"), Path::to_owned);
    let is_program = |found: Metadata| found.is_file() && found.permissions().mode() & 0o111 != 0;
    if std::fs::metadata(&path).is_ok_and(is_program) {
        Ok(path)
    } else {
        Err(LaunchError::NoBinary { path })
    }
}

/// Returns the IP address that local workers should advertise to their peers, unless `listening` is a
/// loopback or wildcard address. A worker connected through a Unix socket cannot infer that address from its
/// connection.
pub fn advertised(listening: SocketAddr) -> Option<IpAddr> {
    let ip = listening.ip().to_canonical();
    (!ip.is_unspecified() && !ip.is_loopback()).then_some(ip)
}

#[cfg(test)]
mod tests;
