//! Runs the processes of a job, disturbs them as it has drawn, and restarts them as a supervisor would.

use std::fs::File;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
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
    Ended, NO_TIMEOUTS, Run, TIMEOUT, coordinator, events, flag, kill, skip, terminate, within,
    worker,
};

const EXTERNAL_WORKERS: usize = 2;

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
        status.success() || self.outlives == Some(Signal::INT) && status.code() == Some(1)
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
            has_resumed: false,
        };
        if let Some(external) = cluster.external() {
            let network = Network::with_hosts(external.hosts)?;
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

    pub(super) fn killed_workers(&self) -> usize {
        usize::from(self.killed.is_some())
    }

    pub(super) fn has_resumed(&self) -> bool {
        self.has_resumed
    }

    /// Runs the job until its last coordinator has exited. Fails if it hangs, or a worker fails that was not killed.
    pub(super) fn run(&mut self) -> Result<Ended> {
        let mut run = self.spawn_coordinator(self.first_command());
        if let Some(external) = self.external() {
            let count = if external.has_launchers {
                external.hosts
            } else {
                EXTERNAL_WORKERS
            };
            for place in 0..count {
                self.spawn_worker(&run, place)?;
            }
        }
        if let Some((disturbance, moment)) = self.job.disturbance {
            self.supervise(&mut run, |run| {
                let directories = run_directories(&run.path());
                directories
                    .iter()
                    .any(|directory| !events(directory, moment).is_empty())
            })?;
            if !run.has_ended() {
                run = self.disturb(run, disturbance)?;
            }
        }
        self.supervise(&mut run, |_| false)?;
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

    fn first_command(&self) -> Command {
        let mut command = coordinator();
        command
            .args((self.job.kind == Kind::Sweep).then_some("sweep"))
            .args(self.data.flags(self.job))
            .args(self.job.flags())
            .args(NO_TIMEOUTS)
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
            Placement::External(_) => command
                .args(["--no-spawn", "--insecure"])
                .arg(format!("--workers={EXTERNAL_WORKERS}"))
                .arg(format!("--listen={}", address())),
        };
        command
    }

    /// Gives a command its working directory, its host and its GPUs.
    fn placed(&self, mut command: Command, host: usize, gpus: &str) -> Command {
        command.current_dir(self.data.folder());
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
        let command = self.placed(command, 0, "0,1,2");
        self.location.clone().spawn(command)
    }

    fn spawn_worker(&mut self, run: &Run, place: usize) -> Result<()> {
        let external = self.external().expect("the job has external workers");
        let mut command = worker(&format!("http://{}", address()));
        if external.has_launchers {
            let workers = EXTERNAL_WORKERS / external.hosts;
            command.arg(format!("--nproc-per-node={workers}"));
        }
        if external.downloads {
            let cache = self.folder().join(format!("cache-{place}"));
            command.args(["--data=coordinator", &flag("cache-dir", cache)]);
        }
        let gpus = if external.has_launchers && external.hosts == 1 {
            "0,1".to_owned()
        } else {
            place.to_string()
        };
        let mut command = self.placed(command, place % external.hosts, &gpus);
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

    fn disturb(&mut self, run: Run, disturbance: Disturbance) -> Result<Run> {
        let signal = match disturbance {
            Disturbance::KillWorker => {
                self.kill_worker(&run);
                return Ok(run);
            }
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

    /// Kills a worker, but never a launcher. There may be none between two phases of the job.
    fn kill_worker(&mut self, run: &Run) {
        let has_launchers = self
            .external()
            .is_some_and(|external| external.has_launchers);
        let is_launcher = |pid: &u32| {
            let mut processes = self.processes.iter();
            has_launchers && processes.any(|process| process.child.id() == *pid)
        };
        self.killed = run.workers().into_iter().find(|pid| !is_launcher(pid));
        self.killed.into_iter().for_each(kill);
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
