//! The life cycle of one worker process. Only this module reaps the process, so its PID cannot be reused
//! while signals are still sent to it.

use std::io;
use std::process::ExitStatus;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group};
use tokio::process::{Child, Command};
use tokio::sync::oneshot;

/// A running worker process, which is killed if this value is dropped.
#[derive(Debug)]
pub struct Process {
    child: Child,
    pub(crate) pid: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Exit {
    pub local_rank: u32,
    pub pid: u32,
    /// The exit status, or `None` if the operating system did not report one.
    pub status: Option<ExitStatus>,
    /// Whether the launcher stopped the process, rather than the process exiting by itself.
    pub stopped: bool,
}

impl Process {
    /// Runs `command` in a process group of its own. Ctrl-C then reaches only the launching process, which
    /// stops the workers at a step boundary.
    pub fn spawn(mut command: Command) -> io::Result<Self> {
        let child = command.process_group(0).kill_on_drop(true).spawn()?;
        // A child always has a PID until it is awaited.
        let pid = child.id().unwrap_or_default();
        Ok(Self { child, pid })
    }

    /// Waits for the process to exit. Sending a grace period on `stopped` stops the process.
    pub(crate) async fn watch(self, local_rank: u32, stopped: oneshot::Receiver<Duration>) -> Exit {
        let Self { mut child, pid } = self;
        // `wait` would close stdin, which the worker would interpret as the coordinator's death.
        let stdin = child.stdin.take();
        let (status, stopped) = tokio::select! {
            biased;
            status = child.wait() => (status, false),
            Ok(grace) = stopped => (stop(local_rank, pid, &mut child, grace).await, true),
        };
        drop(stdin);
        if let Err(error) = &status {
            tracing::error!(local_rank, pid, %error, "cannot wait for a worker process");
        }
        Exit {
            local_rank,
            pid,
            status: status.ok(),
            stopped,
        }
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
pub(crate) fn signal(pid: u32, signal: Signal) {
    let group = i32::try_from(pid).ok().and_then(Pid::from_raw);
    // This fails if the group has already exited, which is the goal anyway.
    let _ = group.map(|group| kill_process_group(group, signal));
}
