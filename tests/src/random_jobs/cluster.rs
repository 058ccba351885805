//! Runs the processes of a job, disturbs them as it has drawn, and restarts them as a supervisor would.

use std::fs::File;
use std::ops::Range;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus};

use anyhow::{Result, ensure};
use rustix::process::Signal;

use super::data::Data;
use super::job::{Disturbance, External, Job, Kind, Placement};
use super::run_directories;
use crate::fake_gpu::FakeGpu;
use crate::network::Network;
use crate::process::EXIT;
use crate::run::Location;
use crate::{
    Ended, NO_TIMEOUTS, Run, TIMEOUT, Throttled, coordinator, events, flag, kill, pause, read,
    skip, terminate, unpause, within, worker,
};

/// The place of a worker that a disturbance adds. It has a host of its own.
const ADDED: usize = 7;

/// A plain worker or a launcher.
struct Process {
    child: Child,
    /// Its index among the job's processes, which decides its host and its GPUs.
    place: usize,
    /// The signal that has stopped the coordinator for which it was started.
    outlives: Option<Signal>,
}

impl Process {
    /// Returns whether a worker that was not killed may end with this `status`. An interrupt before training, or during
    /// trials, ends the workers with code 1.
    fn may_end_with(&self, status: ExitStatus) -> bool {
        self.place == ADDED
            || status.success()
            || self.outlives == Some(Signal::INT) && status.code() == Some(1)
    }
}

pub(super) struct Cluster<'a> {
    job: &'a Job,
    data: &'a Data,
    location: Location,
    network: Option<Network>,
    gpu: Option<FakeGpu>,
    processes: Vec<Process>,
    /// The plain worker or the worker of a launcher that was killed.
    killed: Option<u32>,
    throttled: Option<Throttled>,
    has_resumed: bool,
}

impl<'a> Cluster<'a> {
    /// Creates the hosts and the GPUs of `job`. Reports a skip and returns `None` if this machine cannot.
    pub(super) fn new(job: &'a Job, data: &'a Data) -> Option<Self> {
        let mut cluster = Self {
            job,
            data,
            location: Location::new(None),
            network: None,
            gpu: None,
            processes: Vec::new(),
            killed: None,
            throttled: None,
            has_resumed: false,
        };
        if let Some(external) = cluster.external() {
            let network = Network::with_hosts(cluster.host(ADDED) + 1)?;
            if let Some(megabits) = external.megabits
                && !network.slow_down(1, megabits)
            {
                skip("`tc` cannot limit the bandwidth of a link");
                return None;
            }
            cluster.network = Some(network);
        }
        if job.has_fake_gpus {
            cluster.gpu = Some(FakeGpu::new()?);
        }
        Some(cluster)
    }

    /// Returns the folder that has the run directory and the output of all processes.
    pub(super) fn folder(&self) -> &Path {
        self.location.folder()
    }

    /// Returns the working directory of the job's healthy processes.
    pub(super) fn images(&self) -> PathBuf {
        match self.job.has_corrupt_image {
            true => self.folder().join("images"),
            false => self.data.folder().to_owned(),
        }
    }

    pub(super) fn killed_workers(&self) -> usize {
        usize::from(self.killed.is_some())
    }

    pub(super) fn has_resumed(&self) -> bool {
        self.has_resumed
    }

    /// Runs the job until its last coordinator has exited. Fails if it hangs, or a worker fails that was not killed.
    pub(super) fn run(&mut self) -> Result<Ended> {
        let command = self.first_command();
        if self.job.has_corrupt_image {
            self.data
                .copy(&self.images(), 3..9, |bytes| bytes.truncate(100))?;
        }
        let mut run = self.spawn_coordinator(command);
        if self.job.suffers(|what| what == Disturbance::StaleCopy) {
            let darken = |bytes: &mut Vec<u8>| bytes[100..].fill(0);
            self.data
                .copy(&self.folder().join("stale"), 10..40, darken)?;
            self.add_worker(&mut run)?;
        }
        if let Some(external) = self.external() {
            let count = if external.has_launchers {
                external.hosts
            } else {
                external.workers
            };
            for place in 0..count {
                self.spawn_worker(&run, place)?;
            }
        }
        if let Some((disturbance, moment)) = self.job.disturbance {
            self.supervise(&mut run, |run| has_event(run, moment))?;
            if !run.has_ended() {
                run = self.disturb(run, disturbance)?;
            }
        }
        self.supervise(&mut run, |_| false)?;
        self.throttled = None;
        Ok(run.wait())
    }

    /// Checks that the workers of a job that has ended exit by themselves, and without an error. In a disturbed job,
    /// a worker may have started too late to hear of the end, so all are asked to leave.
    pub(super) fn await_workers(&mut self) -> Result<()> {
        let is_disturbed = self.job.disturbance.is_some();
        for process in &mut self.processes {
            let child = &mut process.child;
            if is_disturbed && child.try_wait()?.is_none() {
                terminate(child.id());
            }
            let has_exited = within(EXIT, || !matches!(child.try_wait(), Ok(None)));
            ensure!(has_exited, "a worker outlives the job");
            let status = child.wait()?;
            // A process that has only just started does not handle the signal yet.
            let was_ended = is_disturbed && status.signal() == Some(Signal::TERM.as_raw());
            let was_killed = self.killed == Some(child.id());
            ensure!(
                was_ended || was_killed || process.may_end_with(status),
                "a healthy worker has ended with {status}"
            );
        }
        let are_gone = is_disturbed || within(EXIT, || self.location.workers().is_empty());
        ensure!(are_gone, "a worker outlives the job");
        Ok(())
    }

    fn external(&self) -> Option<External> {
        match self.job.placement {
            Placement::External(external) => Some(external),
            Placement::Spawned { .. } => None,
        }
    }

    /// Returns the host of the process at `place`.
    fn host(&self, place: usize) -> usize {
        let hosts = self.external().map_or(1, |external| external.hosts);
        let first = usize::from(self.job.suffers(Disturbance::breaks_links));
        first + if place == ADDED { hosts } else { place % hosts }
    }

    fn first_command(&self) -> Command {
        let mut command = coordinator();
        command
            .args((self.job.kind == Kind::Sweep).then_some("sweep"))
            .args(self.data.flags(self.job))
            .args(NO_TIMEOUTS)
            .args(self.job.flags())
            .arg(flag("run-dir", self.location.run_dir()))
            .arg(if self.job.has_fake_gpus {
                "--device=cuda"
            } else {
                "--device=cpu"
            });
        match self.job.placement {
            Placement::Spawned { workers, spares } => {
                command.args([format!("--workers={workers}"), format!("--spares={spares}")])
            }
            Placement::External(External { workers, .. }) => command
                .args(["--no-spawn", "--insecure"])
                .arg(format!("--workers={workers}"))
                .args(
                    self.job
                        .suffers(Disturbance::adds_a_worker)
                        .then(|| format!("--max-workers={}", workers + 1)),
                )
                // The job ends if so many healthy workers reach each other.
                .args(
                    self.job
                        .suffers(|what| what == Disturbance::BrokenLink)
                        .then(|| format!("--min-workers={}", workers - 1)),
                )
                .arg(format!("--listen={}", address())),
        };
        command
    }

    /// Gives a command its working directory, its host and its GPUs.
    fn placed(&self, mut command: Command, host: usize, gpus: &str) -> Command {
        command.current_dir(self.images());
        match &self.gpu {
            Some(gpu) => gpu.prepare_to_compute(&mut command, gpus),
            None => {
                command.env("CUDA_VISIBLE_DEVICES", "");
            }
        }
        match &self.network {
            Some(network) => network.on(host, &command),
            None => command,
        }
    }

    fn spawn_coordinator(&self, command: Command) -> Run {
        let command = self.placed(command, 0, "0,1,2,3,4,5");
        self.location.clone().spawn(command)
    }

    fn spawn_worker(&mut self, run: &Run, place: usize) -> Result<()> {
        let external = self.external().expect("the job has external workers");
        let mut command = worker(&format!("http://{}", address()));
        let is_launcher = external.has_launchers && place != ADDED;
        let gpus = match is_launcher {
            true => Vec::from_iter((place..external.workers).step_by(external.hosts)),
            false => vec![place],
        };
        command.args(is_launcher.then(|| format!("--nproc-per-node={}", gpus.len())));
        let is_stale = place == ADDED && self.job.suffers(|what| what == Disturbance::StaleCopy);
        if external.downloads && !is_stale {
            let cache = self.folder().join(format!("cache-{place}"));
            command.args(["--data=coordinator", &flag("cache-dir", cache)]);
        }
        let gpus = Vec::from_iter(gpus.iter().map(usize::to_string)).join(",");
        let mut command = self.placed(command, self.host(place), &gpus);
        if is_stale {
            // `--data` is a relative path.
            command.current_dir(self.folder().join("stale"));
        }
        run.track(&mut command);
        let log = self.folder().join(format!("worker-{place}.log"));
        let log = File::options().create(true).append(true).open(log)?;
        self.processes.push(Process {
            child: command.stdout(log.try_clone()?).stderr(log).spawn()?,
            place,
            outlives: None,
        });
        Ok(())
    }

    /// Starts the worker that a disturbance adds, and waits until it has reached the coordinator.
    fn add_worker(&mut self, run: &mut Run) -> Result<()> {
        let log = self.folder().join(format!("worker-{ADDED}.log"));
        self.spawn_worker(run, ADDED)?;
        self.supervise(run, |_| {
            let said = read(&log);
            said.contains("joined run") || said.contains("waiting for a candidate")
        })
    }

    /// Looks after the workers until the coordinator has exited, or the job `is_there`.
    fn supervise(&mut self, run: &mut Run, is_there: impl Fn(&Run) -> bool) -> Result<()> {
        let mut restarted = Ok(());
        let has_arrived = within(TIMEOUT, || {
            run.has_ended() || is_there(run) || {
                restarted = self.restart_workers(run);
                restarted.is_err()
            }
        });
        ensure!(has_arrived, "the job hangs");
        // The workers of a refused job may exit before their coordinator. After a success, `await_workers` judges them.
        if restarted.is_err() && within(EXIT, || run.has_ended()) {
            return Ok(());
        }
        restarted
    }

    /// Replaces a plain worker that was killed, and the workers that a stopped coordinator has dismissed.
    fn restart_workers(&mut self, run: &Run) -> Result<()> {
        for index in (0..self.processes.len()).rev() {
            let process = &mut self.processes[index];
            let Some(status) = process.child.try_wait()? else {
                continue;
            };
            let was_killed = self.killed == Some(process.child.id());
            ensure!(
                was_killed || process.may_end_with(status),
                "a healthy worker has ended with {status}"
            );
            if was_killed || process.outlives.is_some() {
                let place = self.processes.remove(index).place;
                self.spawn_worker(run, place)?;
            }
        }
        Ok(())
    }

    fn disturb(&mut self, mut run: Run, disturbance: Disturbance) -> Result<Run> {
        let signal = match disturbance {
            Disturbance::KillWorker => {
                self.killed = self.any_worker(&run);
                self.killed.into_iter().for_each(kill);
                return Ok(run);
            }
            Disturbance::SlowWorker => {
                self.throttled = self.any_worker(&run).map(Throttled::new);
                return Ok(run);
            }
            Disturbance::BrokenLink => {
                let last = self.host(ADDED) - 1;
                self.break_links(last, last - 1..last);
                return Ok(run);
            }
            Disturbance::FirewalledNewcomer => {
                self.break_links(self.host(ADDED), 1..self.host(ADDED));
                // The job is so short that it would otherwise end before the newcomer has started.
                let workers = run.workers();
                workers.iter().copied().for_each(pause);
                let added = self.add_worker(&mut run);
                workers.into_iter().for_each(unpause);
                return added.map(|()| run);
            }
            Disturbance::StaleCopy => return Ok(run),
            Disturbance::KillCoordinator => Signal::KILL,
            Disturbance::InterruptCoordinator => Signal::INT,
        };
        run.signal(signal);
        let stopped = run.wait();
        ensure!(
            [-1, 0, 130].contains(&stopped.code),
            "the stopped coordinator has exited with code {}",
            stopped.code
        );
        std::fs::write(self.folder().join("log-before"), &stopped.output)?;
        for process in &mut self.processes {
            process.outlives = Some(signal);
        }
        self.has_resumed = true;
        // `--resume` refuses a job that has ended before the signal arrived.
        let command = if self.job.repeats_command || stopped.has_finished() {
            let mut command = self.first_command();
            command.arg("--resume-if-exists");
            command
        } else {
            self.location.resume()
        };
        Ok(self.spawn_coordinator(command))
    }

    fn break_links(&self, host: usize, peers: Range<usize>) {
        let network = self.network.as_ref().expect("the job has hosts");
        peers.for_each(|peer| network.break_link(host, peer));
    }

    /// Returns a worker, but never a launcher. There may be none between two phases of the job.
    fn any_worker(&self, run: &Run) -> Option<u32> {
        let has_launchers = self
            .external()
            .is_some_and(|external| external.has_launchers);
        let is_launcher = |pid: &u32| {
            let mut processes = self.processes.iter();
            has_launchers && processes.any(|process| process.child.id() == *pid)
        };
        run.workers().into_iter().find(|pid| !is_launcher(pid))
    }
}

impl Drop for Cluster<'_> {
    fn drop(&mut self) {
        for Process { child, .. } in &mut self.processes {
            // Both calls fail only if the process has exited.
            let _ = child.kill();
            let _ = child.wait();
        }
        for (_, pid) in self.location.workers() {
            kill(pid);
        }
    }
}

/// Returns the address of a coordinator with external workers.
fn address() -> String {
    format!("{}:7000", Network::address(0))
}

/// Returns whether any journal of the job has an event of this kind, or any run an `epoch`.
fn has_event(run: &Run, kind: &str) -> bool {
    let directories = run_directories(&run.path());
    directories.iter().any(|directory| match kind {
        "epoch" => !read(directory.join("metrics.jsonl")).is_empty(),
        _ => !events(directory, kind).is_empty(),
    })
}
