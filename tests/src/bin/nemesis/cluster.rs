//! A coordinator and its workers on separate hosts, with a supervisor that restarts failed workers and
//! resumes a run that ended with a retryable error.

use std::fs::File;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use integration_tests::disk::Disk;
use integration_tests::network::Network;
use integration_tests::{Ended, Preload, Run, SMALL, journal, worker};
use rustix::process::Signal;

use crate::interrupt::until;

/// The number of worker hosts. The coordinator runs on host 0.
const WORKERS: usize = 3;
/// The disk size in MiB: three checkpoints of 134 MB, one of them being written, and two copies of the best
/// weights.
const MEBIBYTES: u32 = 900;
const FLAGS: &[&str] = &[
    "--no-spawn",
    "--workers=2",
    "--insecure",
    "--rejoin-timeout=10",
    "--checkpoint-every=4",
    // A long grace period allows for a busy machine.
    "--grace=60",
];
/// The delay before a failed worker is restarted.
const RESTART: Duration = Duration::from_secs(1);
/// The number of resumes after which a run counts as failed.
const RESUMES: usize = 20;

/// A worker's process.
#[derive(Debug)]
struct Worker {
    child: Child,
    /// When the worker was first seen to have failed.
    exited: Option<Instant>,
    /// Whether the worker was asked to leave, in which case it is not restarted.
    away: bool,
}

/// All processes of a run, with their network and disk. Dropping it kills the processes and removes the rest.
#[derive(Debug)]
pub(crate) struct Cluster {
    workers: [Option<Worker>; WORKERS + 1],
    /// The running coordinator, or `None` while it is down.
    run: Option<Run>,
    ended: Option<Ended>,
    resumes: usize,
    /// The output of earlier coordinators.
    said: String,
    logs: tempfile::TempDir,
    clocks: Vec<Preload>,
    slow_disk: Preload,
    pub(crate) disk: Arc<Disk>,
    pub(crate) network: Network,
}

impl Cluster {
    /// The index of the coordinator's host.
    pub(crate) const COORDINATOR: usize = 0;

    /// Starts a run with these settings and two workers, plus a spare worker if `spare` is set.
    pub(crate) fn start(settings: &[&str], spare: bool) -> anyhow::Result<Self> {
        let missing = "it needs root, `ip` and `tc` of iproute2, `unshare` and `nsenter` of util-linux, \
                       and `cc`; the line above says what failed";
        let network = Network::with_hosts(WORKERS + 1).context(missing)?;
        let disk = Disk::of_mebibytes(MEBIBYTES).context(missing)?;
        let slow_disk = Preload::slow_disk().context(missing)?;
        let clocks: Option<_> = (0..=WORKERS).map(|_| Preload::clock()).collect();
        let mut cluster = Self {
            workers: Default::default(),
            run: None,
            ended: None,
            resumes: 0,
            said: String::new(),
            logs: tempfile::tempdir()?,
            clocks: clocks.context(missing)?,
            slow_disk,
            disk,
            network,
        };
        let listen = format!("--listen={}:7000", Network::address(Self::COORDINATOR));
        let third = if spare {
            "--spares=1"
        } else {
            "--max-workers=3"
        };
        let also = [third, &listen];
        let arguments = [FLAGS, SMALL, settings, &also].concat();
        let disk = Some(cluster.disk.clone());
        let run = Run::start_on(disk, &arguments, |command| cluster.prepare(command));
        cluster.run = Some(run);
        (1..=2 + usize::from(spare)).for_each(|host| cluster.start_worker(host));
        Ok(cluster)
    }

    /// Modifies a command so that it starts the coordinator on its host, with the disk and clock faults
    /// preloaded.
    fn prepare(&self, command: &mut Command) {
        self.slow_disk.prepare(command);
        self.clocks[Self::COORDINATOR].prepare(command);
        *command = self.network.on(Self::COORDINATOR, command);
        // A separate process group keeps the terminal's Ctrl-C from reaching the coordinator.
        command.process_group(0);
    }

    fn start_worker(&mut self, host: usize) {
        let Some(run) = &self.run else {
            return;
        };
        let address = Network::address(Self::COORDINATOR);
        let mut command = worker(&format!("http://{address}:7000"));
        self.clocks[host].prepare(&mut command);
        let mut command = self.network.on(host, &command);
        run.track(&mut command);
        let log = self.logs.path().join(format!("worker-{host}.log"));
        let log = File::options().create(true).append(true).open(log);
        let log = log.expect("a log");
        command
            .process_group(0)
            .stdout(log.try_clone().expect("a second handle"))
            .stderr(log);
        self.workers[host] = Some(Worker {
            child: command.spawn().expect("the worker starts"),
            exited: None,
            away: false,
        });
    }

    /// Restarts failed workers, and resumes the run if it ended with a retryable error.
    pub(crate) fn look_after(&mut self) -> anyhow::Result<()> {
        for host in 1..=WORKERS {
            let Some(worker) = &mut self.workers[host] else {
                continue;
            };
            let status = worker.child.try_wait().expect("a child of this process");
            let failed = status.is_some_and(|status| !status.success());
            let exited = *worker.exited.get_or_insert_with(Instant::now);
            if !failed || worker.away {
                worker.exited = None;
            } else if exited.elapsed() >= RESTART {
                self.start_worker(host);
            }
        }
        self.await_exit(Duration::ZERO)?;
        if let Some(ended) = &self.ended
            && !ended.has_finished()
        {
            let last = journal(&ended.path()).pop().unwrap_or_default();
            let retryable = last["event"] != "ended" || last["retryable"] == true;
            ensure!(retryable, "exit code {}: {last}", ended.code);
            self.resumes += 1;
            ensure!(self.resumes <= RESUMES, "resumed {RESUMES} times: {last}");
            self.resume();
        }
        Ok(())
    }

    fn take_end(&mut self) {
        if let Some(run) = self.run.take() {
            let ended = run.wait();
            self.said += &format!("{}== exit code {}\n", ended.output, ended.code);
            self.ended = Some(ended);
        }
    }

    pub(crate) fn is_up(&self) -> bool {
        self.run.is_some()
    }

    pub(crate) fn has_finished(&self) -> bool {
        self.ended.as_ref().is_some_and(Ended::has_finished)
    }

    /// Starts a coordinator that continues the run, unless it is complete.
    pub(crate) fn resume(&mut self) {
        if let Some(ended) = self.ended.take_if(|ended| !ended.has_finished()) {
            self.run = Some(ended.resume_with(&[], |command| self.prepare(command)));
        }
    }

    pub(crate) fn coordinator(&self) -> Option<u32> {
        self.run.as_ref().map(Run::pid)
    }

    /// Kills the coordinator with SIGKILL. The caller resumes the run.
    pub(crate) fn kill_coordinator(&mut self) {
        if let Some(run) = &mut self.run
            && !run.has_ended()
        {
            run.signal(Signal::KILL);
        }
        self.take_end();
    }

    pub(crate) fn kill_workers(&mut self) {
        for worker in self.workers.iter_mut().flatten() {
            // Killing fails only for a worker that was already reaped.
            let _ = worker.child.kill();
        }
    }

    /// Waits up to `limit` for the coordinator to exit.
    pub(crate) fn await_exit(&mut self, limit: Duration) -> anyhow::Result<()> {
        until(limit, || self.run.as_mut().is_none_or(Run::has_ended))?;
        if self.run.as_mut().is_some_and(Run::has_ended) {
            self.take_end();
        }
        Ok(())
    }

    /// Returns the host and pid of the live worker that `which` selects, if any is alive.
    pub(crate) fn worker(&mut self, which: usize) -> Option<(usize, u32)> {
        let mut live = Vec::new();
        for (host, worker) in self.workers.iter_mut().enumerate() {
            if let Some(worker) = worker
                && let Ok(None) = worker.child.try_wait()
            {
                live.push((host, worker.child.id()));
            }
        }
        (!live.is_empty()).then(|| live[which % live.len()])
    }

    /// Starts a worker on the first host that has none.
    pub(crate) fn add_worker(&mut self) {
        if let Some(host) = (1..=WORKERS).find(|host| self.workers[*host].is_none()) {
            self.start_worker(host);
        }
    }

    /// Marks a host's worker as asked to leave, and starts a new one if it has exited.
    pub(crate) fn come_back(&mut self, host: usize) {
        if let Some(worker) = &mut self.workers[host] {
            worker.away = true;
            if let Ok(Some(_)) = worker.child.try_wait() {
                self.start_worker(host);
            }
        }
    }

    pub(crate) fn set_clock(&self, host: usize, seconds: i64) {
        self.clocks[host].set(seconds);
    }

    pub(crate) fn delay_syncs(&self, delay: Duration) {
        self.slow_disk.set(delay.as_millis() as i64);
    }

    pub(crate) fn run_dir(&self) -> Option<PathBuf> {
        let run = self.run.as_ref().map(Run::path);
        run.or_else(|| self.ended.as_ref().map(Ended::path))
    }

    /// Returns the output of all coordinators, and the directory of the workers' logs.
    pub(crate) fn said(&self) -> (String, &Path) {
        let now = self.run.as_ref().map(Run::output).unwrap_or_default();
        (format!("{}{now}", self.said), self.logs.path())
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.kill_coordinator();
        self.kill_workers();
        for worker in self.workers.iter_mut().flatten() {
            // Waiting fails only if the worker was already reaped.
            let _ = worker.child.wait();
        }
    }
}
