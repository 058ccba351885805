//! Turns a job into the commands of a cluster, and disturbs it as it has drawn.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::Result;

use super::data::Data;
use super::job::{External, Job, Kind, Placement, adds_a_worker, breaks_links, costs_a_host};
use crate::ended::run_directories;
use crate::fake_gpu::FakeGpu;
use crate::fault::{Cluster, Fault, Machines};
use crate::{Ended, NO_TIMEOUTS, Run, TIMEOUT, events, flag, read, skip};

/// What the processes of a job need besides their machines.
pub(super) struct Launch<'a> {
    job: &'a Job,
    data: &'a Data,
    gpu: Option<FakeGpu>,
    /// The flag with the workers' join token, if the job has one.
    token: Option<String>,
    /// The folder for the job's own files.
    folder: PathBuf,
    /// The working directory of the job's healthy processes.
    pub(super) images: PathBuf,
}

impl<'a> Launch<'a> {
    /// Starts the coordinator of `job`. Reports a skip and returns `None` if this machine lacks its hosts or its GPUs.
    pub(super) fn new(job: &'a Job, data: &'a Data) -> Option<(Self, Cluster)> {
        let machines = match job.placement {
            Placement::Spawned { .. } => Machines::local(),
            Placement::External(external) => {
                // A newcomer has a host of its own.
                let machines = Machines::hosts(first_host(job) + external.hosts + 1)?;
                if let Some(megabits) = external.megabits
                    && !machines.network().slow_down(1, megabits)
                {
                    skip("`tc` cannot limit the bandwidth of a link");
                    return None;
                }
                machines
            }
        };
        let mut launch = Self {
            job,
            data,
            gpu: None,
            token: None,
            folder: machines.folder().to_owned(),
            images: data.folder().to_owned(),
        };
        if job.has_fake_gpus {
            launch.gpu = Some(FakeGpu::new()?);
        }
        // The flags come first, because they may add the pretrained weights to the images' folder.
        let mut arguments = launch.arguments();
        if job.suffers(|fault| fault == Fault::RotateToken) {
            let token = "the-join-token-before-the-rotation";
            arguments.retain(|flag| flag != "--insecure");
            arguments.push(machines.set_token("coordinator", token));
            launch.token = Some(machines.set_token("workers", token));
        }
        if job.has_corrupt_image {
            launch.images = launch.folder.join("images");
            let copied = data.copy(&launch.images, 3..9, |bytes| bytes.truncate(100));
            copied.expect("a copy of the images");
        }
        let arguments = Vec::from_iter(arguments.iter().map(String::as_str));
        let prepare = |command: &mut Command| launch.prepare(command, "0,1,2,3,4,5");
        let mut cluster = Cluster::start(machines, &arguments, prepare);
        cluster.repeats_command = job.repeats_command;
        Some((launch, cluster))
    }

    /// Runs the job until its last coordinator has exited.
    pub(super) fn run(&self, cluster: &mut Cluster) -> Result<Ended> {
        let mut disturbance = self.job.disturbance;
        if let Placement::External(external) = self.job.placement {
            let stale = disturbance.take_if(|(_, fault, _)| *fault == Fault::StaleCopy);
            let downloads = external.downloads && stale.is_none();
            let mut newcomer = self.worker(cluster, &[7], downloads);
            if stale.is_some() {
                let copy = self.folder.join("stale");
                self.data
                    .copy(&copy, 10..40, |bytes| bytes[100..].fill(0))?;
                // `--data` is a relative path.
                newcomer.current_dir(copy);
            }
            cluster.newcomer = Some((first_host(self.job) + external.hosts, newcomer));
            if let Some((target, fault, _)) = stale {
                cluster.inject(target, fault, Duration::ZERO)?;
            }
            self.add_workers(cluster, external)?;
        }
        if let Some((target, fault, moment)) = disturbance {
            cluster.reach(TIMEOUT, |run| has_event(run, moment))?;
            if !cluster.run.has_ended() {
                cluster.inject(target, fault, Duration::ZERO)?;
            }
        }
        cluster.wait(TIMEOUT)
    }

    fn arguments(&self) -> Vec<String> {
        let job = self.job;
        let mut arguments = Vec::from_iter((job.kind == Kind::Sweep).then(|| "sweep".to_owned()));
        arguments.extend(self.data.flags(job));
        arguments.extend(NO_TIMEOUTS.iter().map(|&flag| flag.to_owned()));
        arguments.extend(job.flags());
        let device = if job.has_fake_gpus { "cuda" } else { "cpu" };
        arguments.push(format!("--device={device}"));
        match job.placement {
            Placement::Spawned { workers, spares } => {
                arguments.extend([format!("--workers={workers}"), format!("--spares={spares}")]);
            }
            Placement::External(External { workers, .. }) => {
                arguments.extend([
                    "--no-spawn".to_owned(),
                    "--insecure".to_owned(),
                    format!("--workers={workers}"),
                    format!("--listen={}", Machines::address()),
                ]);
                if job.suffers(adds_a_worker) {
                    arguments.push(format!("--max-workers={}", workers + 1));
                }
                if job.suffers(costs_a_host) {
                    // The job ends if so many healthy workers reach each other.
                    arguments.push(format!("--min-workers={}", workers - 1));
                }
            }
        }
        arguments
    }

    /// Gives a command its working directory and its GPUs.
    fn prepare(&self, command: &mut Command, gpus: &str) {
        command.current_dir(&self.images);
        match &self.gpu {
            Some(gpu) => gpu.prepare_to_compute(command, gpus),
            None => {
                command.env("CUDA_VISIBLE_DEVICES", "");
            }
        }
    }

    /// Returns the command of a worker or a launcher with these `gpus`.
    fn worker(&self, cluster: &mut Cluster, gpus: &[usize], downloads: bool) -> Command {
        let mut command = cluster.worker();
        command.args(&self.token);
        if downloads {
            let cache = self.folder.join(format!("cache-{}", gpus[0]));
            command.args(["--data=coordinator", &flag("cache-dir", cache)]);
        }
        let gpus = Vec::from_iter(gpus.iter().map(usize::to_string));
        self.prepare(&mut command, &gpus.join(","));
        command
    }

    fn add_workers(&self, cluster: &mut Cluster, external: External) -> Result<()> {
        let External { workers, hosts, .. } = external;
        let processes = if external.has_launchers {
            hosts
        } else {
            workers
        };
        for place in 0..processes {
            let gpus = Vec::from_iter((place..workers).step_by(processes));
            let mut command = self.worker(cluster, &gpus, external.downloads);
            if external.has_launchers {
                command.arg(format!("--nproc-per-node={}", gpus.len()));
            }
            cluster.add(first_host(self.job) + place % hosts, command)?;
        }
        Ok(())
    }
}

/// Returns the first host that has a worker.
fn first_host(job: &Job) -> usize {
    usize::from(job.suffers(breaks_links))
}

/// Returns whether any journal of the job has an event of this kind, or any run an `epoch`.
fn has_event(run: &Run, kind: &str) -> bool {
    let directories = run_directories(&run.path());
    directories.iter().any(|directory| match kind {
        "epoch" => !read(directory.join("metrics.jsonl")).is_empty(),
        _ => !events(directory, kind).is_empty(),
    })
}
