//! Starts a coordinator and its workers, and restarts them as a supervisor would.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use super::flapping::Flapping;
use super::interrupt::interrupted;
use super::kind::Fault;
use super::machines::Machines;
use crate::process::EXIT;
use crate::programs::inheriting;
use crate::{Ended, Run, Throttled, journal, kill, read, within, worker};

/// The least time between two starts of a worker that keeps failing.
const RESTART: Duration = Duration::from_secs(1);
/// The number of resumes after which a run counts as failed.
const RESUMES: usize = 20;

/// Why the coordinator refuses a worker that has never trained while the others have.
pub(crate) const BREAKS_GROUPS: &str = "every process group with it broke";

/// A plain worker or a launcher that the cluster has started.
#[derive(Debug)]
pub(super) struct Worker {
    pub(super) host: usize,
    pub(super) child: Child,
    pub(super) log: PathBuf,
    pub(super) is_newcomer: bool,
    /// Whether its host breaks process groups although it passes the check of the links.
    pub(super) breaks_groups: bool,
    /// The fault that has ended this process, or that may end it.
    pub(super) ended_by: Option<Fault>,
    /// The fault that has ended the coordinator for which this process was started.
    outlives: Option<Fault>,
    command: Command,
    started: Instant,
}

impl Worker {
    pub(super) fn is_launcher(&self) -> bool {
        let mut arguments = self.command.get_args().flat_map(|one| one.to_str());
        arguments.any(|argument| argument.starts_with("--nproc-per-node"))
    }

    /// Checks the `status` with which it has exited. An interrupt of the coordinator before training, or during trials,
    /// ends the workers with code 1.
    pub(super) fn check(&self, status: ExitStatus) -> Result<()> {
        let is_excused = self.is_newcomer
            || self.breaks_groups
                && status.code() == Some(1)
                && read(&self.log).contains(BREAKS_GROUPS)
            || self.ended_by == Some(Fault::Kill)
            || self.outlives == Some(Fault::Interrupt) && status.code() == Some(1);
        ensure!(
            status.success() || is_excused,
            "a healthy worker has ended with {status}"
        );
        Ok(())
    }
}

/// All processes of a run. Dropping it kills them, and removes their machines.
#[derive(Debug)]
pub struct Cluster {
    /// The latest coordinator, which may have exited.
    pub run: Run,
    /// Whether processes may fail. Workers then restart, and a run resumes after a retryable error.
    pub tolerates_failures: bool,
    /// Whether a resume repeats the first command with `--resume-if-exists`, instead of using `--resume`.
    pub repeats_command: bool,
    /// The host and the command of the worker that a fault adds.
    pub newcomer: Option<(usize, Command)>,
    /// The number of lost workers that the faults so far explain.
    pub explained_losses: usize,
    pub(crate) resumes: usize,
    pub(super) workers: Vec<Worker>,
    pub(super) throttled: Option<Throttled>,
    pub(super) flapping: Option<Flapping>,
    /// The first coordinator's command, before it was placed on its host.
    first: Command,
    pub(super) machines: Machines,
}

impl Cluster {
    /// Starts the coordinator. What `prepare` does to its environment and its working directory holds for resumes too.
    pub fn start(
        machines: Machines,
        arguments: &[&str],
        prepare: impl FnOnce(&mut Command),
    ) -> Self {
        let mut first = machines.location.start(arguments);
        prepare(&mut first);
        let command = machines.place(0, repeated(&first));
        Self {
            run: machines.location.clone().spawn(command),
            tolerates_failures: false,
            repeats_command: false,
            newcomer: None,
            explained_losses: 0,
            resumes: 0,
            workers: Vec::new(),
            throttled: None,
            flapping: None,
            first,
            machines,
        }
    }

    /// Returns the command of a worker that joins this cluster.
    pub fn worker(&mut self) -> Command {
        match self.machines.network {
            Some(_) => worker(&format!("http://{}", Machines::address())),
            None => worker(&self.run.url()),
        }
    }

    /// Starts a worker or a launcher on a host.
    pub fn add(&mut self, host: usize, command: Command) -> Result<()> {
        let name = format!("worker-{}.log", self.workers.len());
        let log = self.machines.folder().join(name);
        let file = File::create(&log)?;
        let mut command = self.machines.place(host, command);
        self.run.track(&mut command);
        self.workers.push(Worker {
            host,
            child: command.stdout(file.try_clone()?).stderr(file).spawn()?,
            log,
            is_newcomer: false,
            breaks_groups: false,
            ended_by: None,
            outlives: None,
            command,
            started: Instant::now(),
        });
        Ok(())
    }

    /// Looks after the processes until `holds` or the run has ended. Returns `false` if `limit` passes first.
    pub fn until(&mut self, limit: Duration, mut holds: impl FnMut(&Run) -> bool) -> Result<bool> {
        let mut goes_on = Ok(true);
        let has_arrived = within(limit, || {
            goes_on = self.look_after();
            !matches!(goes_on, Ok(true)) || holds(&self.run)
        });
        goes_on.map(|_| has_arrived)
    }

    /// Like [`Self::until`], but fails if `limit` passes first.
    pub fn reach(&mut self, limit: Duration, holds: impl FnMut(&Run) -> bool) -> Result<()> {
        let has_arrived = self.until(limit, holds)?;
        ensure!(has_arrived, "the run hangs for {} s", limit.as_secs());
        Ok(())
    }

    /// Looks after the processes until the last coordinator has exited.
    pub fn wait(&mut self, limit: Duration) -> Result<Ended> {
        self.reach(limit, |_| false)?;
        self.throttled = None;
        Ok(self.run.ended())
    }

    /// Restarts what has to run, and returns whether the run goes on.
    fn look_after(&mut self) -> Result<bool> {
        ensure!(!interrupted(), "interrupted");
        if self.run.has_ended() {
            let ended = self.run.ended();
            if !self.tolerates_failures || ended.has_finished() {
                return Ok(false);
            }
            let last = journal(&ended.path()).pop().unwrap_or_default();
            let is_retryable = last["event"] != "ended" || last["retryable"] == true;
            ensure!(is_retryable, "exit code {}: {last}", ended.code);
            ensure!(self.resumes < RESUMES, "resumed {RESUMES} times: {last}");
            self.resume(None)?;
        }
        if let Some(flapping) = &mut self.flapping {
            flapping.advance(self.machines.network(), &self.run.path());
        }
        match self.restart_workers() {
            // The workers of a refused run may exit before their coordinator. After a success, the verdict checks them.
            Err(_) if within(EXIT, || self.run.has_ended()) => Ok(false),
            restarted => restarted.map(|()| true),
        }
    }

    /// Replaces the workers that a fault has ended, and those that a former coordinator has dismissed.
    fn restart_workers(&mut self) -> Result<()> {
        for worker in &mut self.workers {
            let Some(status) = worker.child.try_wait()? else {
                continue;
            };
            if !self.tolerates_failures {
                worker.check(status)?;
            }
            let is_retried =
                self.tolerates_failures && !status.success() && worker.started.elapsed() > RESTART;
            if is_retried || worker.ended_by.or(worker.outlives).is_some() {
                worker.child = worker.command.spawn()?;
                (worker.ended_by, worker.outlives, worker.started) = (None, None, Instant::now());
            }
        }
        Ok(())
    }

    /// Waits for the coordinator to exit, because of a `fault` or by itself, and starts the next one.
    pub(super) fn resume(&mut self, fault: Option<Fault>) -> Result<()> {
        let ended = self.run.ended();
        ensure!(
            self.tolerates_failures || [-1, 0, 130].contains(&ended.code),
            "the stopped coordinator has exited with code {}",
            ended.code
        );
        let said = format!("{}== exit code {}\n", self.said(), ended.code);
        fs::write(self.machines.folder().join("log-before"), said)?;
        for worker in &mut self.workers {
            worker.outlives = fault;
        }
        self.resumes += 1;
        // `--resume` refuses a run that has ended before the signal arrived.
        let command = if self.repeats_command || ended.has_finished() {
            let mut command = repeated(&self.first);
            command.arg("--resume-if-exists");
            command
        } else {
            inheriting(self.machines.location.resume(), &self.first)
        };
        let command = self.machines.place(0, command);
        self.run = self.machines.location.clone().spawn(command);
        Ok(())
    }

    /// Returns the output of all coordinators so far.
    pub fn said(&self) -> String {
        read(self.machines.folder().join("log-before")) + &self.run.output()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for Worker { child, .. } in &mut self.workers {
            // Both calls fail only if the process has exited.
            let _ = child.kill();
            let _ = child.wait();
        }
        self.run.workers().into_iter().for_each(kill);
    }
}

fn repeated(command: &Command) -> Command {
    let mut copy = Command::new(command.get_program());
    copy.args(command.get_args());
    inheriting(copy, command)
}
