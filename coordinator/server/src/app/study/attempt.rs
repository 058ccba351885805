//! One run of a candidate, from its lease to its result, in a task of its own.

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use coordinator_config::RunConfig;
use coordinator_core::RunSpec;
use coordinator_core::event::{EnvironmentError, ProcessStatus, RunError, StopReason};
use coordinator_core::run::Scope;
use coordinator_core::study::Ending;
use dataset::machine_cache::MachineCache;
use mirror::{Intent, Session};
use prometheus::Registry;
use rundir::LOGS;
use rundir::record::JournalEntry;
use rundir::study::{CandidateResult, StudyRecord};
use tokio::sync::mpsc;
use tokio::task::block_in_place;

use super::candidate;
use super::plan::Plan;
use crate::app::assemble::{Running, Wiring, about, assemble};
use crate::app::exit::Failure;
use crate::app::exit_code::ExitCode;
use crate::app::job::Job;
use crate::app::open::OpenedRun;
use crate::app::services::Server;
use crate::app::{remote, spec, weights};
use crate::launcher::{LaunchSpec, Placement};
use crate::observe::console::Progress;
use crate::observe::metrics::Metrics;
use crate::observe::study::CandidateView;
use crate::rpc::access::Access;
use crate::rpc::convert::MessageContext;
use crate::rpc::dataset::Dataset;
use crate::rpc::run_service::RunService;
use crate::rpc::service::TrainerService;
use crate::rpc::transport::uds::WorkerSocket;

/// What all candidates of a study use.
pub(super) struct Shared {
    pub(super) plan: Arc<Plan>,
    pub(super) job: Job,
    pub(super) access: Access,
    pub(super) dataset: Arc<Dataset>,
    /// The job's own metrics.
    pub(super) metrics: Metrics,
    pub(super) worker_program: Option<PathBuf>,
    pub(super) placement: Placement,
    pub(super) advertise: Option<IpAddr>,
    pub(super) cache: Option<Arc<MachineCache>>,
}

pub(super) struct Attempt {
    pub(super) shared: Arc<Shared>,
    pub(super) study: StudyRecord,
    pub(super) index: usize,
    /// The local workers to start. There are none if the candidate trains on remote ones.
    pub(super) local_workers: Vec<u32>,
    pub(super) max_threads: u32,
    pub(super) reports: mpsc::UnboundedSender<(usize, Report)>,
}

pub(super) enum Report {
    /// The run has its directory, and accepts workers.
    Opened(RunService, CandidateView),
    Incident(JournalEntry),
    /// The run needs its workers no longer.
    Released,
}

/// How an attempt has ended, and the candidate's result if that ending is final.
pub(super) type Verdict = (Ending, CandidateResult);

impl Attempt {
    /// Trains until the run ends, or `interrupts` gets a message.
    pub(super) async fn run(self, mut interrupts: mpsc::UnboundedReceiver<()>) -> Verdict {
        let leased = tokio::select! {
            leased = self.lease() => leased,
            _ = interrupts.recv() => return interrupted(),
        };
        let ended = match leased {
            Ok(mut mirror) => {
                let ended = self.train(interrupts, &mut mirror).await;
                self.close(mirror, ended).await
            }
            Err(failure) => Err(failure),
        };
        ended.unwrap_or_else(|failure| (Ending::Fatal, candidate::failed(&failure)))
    }

    async fn lease(&self) -> Result<Option<Session>, Failure> {
        let Shared { plan, job, .. } = &*self.shared;
        let (Some(copy), Some(uploads)) = (plan.working_copy(self.index), &job.uploads) else {
            return Ok(None);
        };
        // A candidate is of no use without its study, and would keep a new run out of the folder.
        uploads.uploaded().await;
        candidate::lease(copy, Intent::CreateOrResume, job.upload_timeout)
            .await
            .map(Some)
    }

    /// Finishes the `mirror` of an attempt that has not trained.
    async fn close(
        &self,
        mirror: Option<Session>,
        ended: Result<Verdict, Failure>,
    ) -> Result<Verdict, Failure> {
        if let Some(session) = mirror {
            let code = match &ended {
                Ok((Ending::Finished | Ending::Failed, _)) => ExitCode::Success,
                _ => ExitCode::Interrupted,
            };
            remote::close(session, Ok(code), self.shared.job.upload_timeout, true).await?;
        }
        ended
    }

    async fn train(
        &self,
        interrupts: mpsc::UnboundedReceiver<()>,
        mirror: &mut Option<Session>,
    ) -> Result<Verdict, Failure> {
        let Shared { plan, job, .. } = &*self.shared;
        let config = RunConfig {
            run_dir: plan.directory(self.index),
            max_workers: plan.max_group(),
            ..plan.candidates[self.index].config.clone()
        };
        let opened = block_in_place(|| {
            candidate::open(
                plan,
                &self.study,
                self.index,
                &config,
                self.run_spec(&config),
            )
        });
        let Some(mut opened) = opened.map_err(candidate::with_remedy(&config.run_dir))? else {
            return verdict_on_record(&config);
        };
        let savepoint = opened.savepoint.take();
        let (mut running, server) = self.start(&config, opened, interrupts, mirror.as_ref())?;
        let outcome = running.driver.drive(&mut running.inputs).await;
        running.release_workers(&outcome).await;
        if let Some(server) = server {
            server.stop().await;
        }
        self.report(Report::Released);
        let stored = running
            .store(&outcome, savepoint, mirror, job.upload_timeout)
            .await;
        drop(running);
        match (outcome, stored) {
            (Ok(_), Err(failure)) => Err(failure),
            (Ok(StopReason::Interrupted), Ok(_)) => Ok(interrupted()),
            (Err(error), Err(failure)) => Ok((blame(&error), candidate::failed(&failure))),
            (_, Ok(_)) => verdict_on_record(&config),
        }
    }

    fn run_spec(&self, config: &RunConfig) -> RunSpec {
        let job = &self.shared.plan.config;
        let mut run_spec = RunSpec {
            scope: Scope::Candidate,
            local_ranks: self.local_workers.len() as u32,
            // The study decides how many workers the run gets. A replacement may join before a loss is noticed.
            max_workers: 2 * config.max_workers,
            // Without a worker, the candidate goes back into the queue.
            start_timeout: Some(job.rejoin_timeout.max(job.grace)),
            has_earlier_model: false,
            max_threads: self.max_threads,
            ..spec::run_spec(config)
        };
        let share = self.study.seconds_per_candidate.map(Duration::from_secs);
        run_spec.budget.time = share.or(config.max_time);
        run_spec
    }

    /// Assembles the run. Local workers reach it through a server of its own, and remote ones through the lobby.
    fn start(
        &self,
        config: &RunConfig,
        opened: OpenedRun,
        interrupts: mpsc::UnboundedReceiver<()>,
        mirror: Option<&Session>,
    ) -> Result<(Running, Option<Server>), Failure> {
        let Shared {
            plan, job, access, ..
        } = &*self.shared;
        let log = config.run_dir.join(LOGS).join("coordinator.log");
        let unwritable = |error| {
            Failure::new(
                ExitCode::RunDirectory,
                format!("cannot write {}: {error}", log.display()),
            )
        };
        let mut progress = Progress::to_file(&log).map_err(unwritable)?;
        if mirror.is_some() {
            block_in_place(|| weights::replace_missing(config, &mut progress));
        }
        let socket = (!self.local_workers.is_empty())
            .then(|| WorkerSocket::bind(&config.run_dir))
            .transpose()?;
        let (planned, registry) = (&plan.candidates[self.index], Registry::new());
        let wire = MessageContext::new(config, opened.run_id.clone(), opened.known_files());
        let metrics = self.shared.metrics.of_candidate(&registry, config);
        let wiring = Wiring {
            wire: wire
                .in_region(planned.region.clone())
                .in_study(plan.id.clone(), plan.busy_local_workers() as u32),
            dataset: Arc::clone(&self.shared.dataset),
            launch: socket
                .as_ref()
                .and_then(|(socket, _)| self.launch_spec(config, socket)),
            interrupts,
            about: about(config, String::new()),
            metrics: metrics.map_err(Failure::internal)?,
            progress,
            uploads: mirror.map(Session::watch),
            unused_gpus: None,
        };
        let (mut running, service, status) = assemble(config, opened, wiring, job)?;
        let (reports, index) = (self.reports.clone(), self.index);
        running.driver.observers().incidents = Some(Box::new(move |entry| {
            // Sending fails if the study has been given up.
            let _ = reports.send((index, Report::Incident(entry)));
        }));
        let server = socket.map(|(socket, unix)| {
            let incoming = access.accept(None, Some(unix), config.grace);
            let service = TrainerService::Run(service.clone());
            Server::start(
                service,
                incoming,
                Some(socket),
                access,
                self.shared.metrics.clone(),
            )
        });
        self.report(Report::Opened(service, CandidateView { status, registry }));
        Ok((running, server))
    }

    fn launch_spec(&self, config: &RunConfig, socket: &WorkerSocket) -> Option<LaunchSpec> {
        let shared = &self.shared;
        Some(LaunchSpec {
            binary: shared.worker_program.clone()?,
            coordinator_url: socket.url().to_owned(),
            advertise: shared.advertise,
            logs: config.run_dir.join(LOGS),
            placement: shared.placement.of_workers(&self.local_workers),
            log_format: config.log_format,
            environment: shared.cache.iter().map(|cache| cache.variable()).collect(),
        })
    }

    fn report(&self, report: Report) {
        // Sending fails if the study has been given up.
        let _ = self.reports.send((self.index, report));
    }
}

/// The result applies if the study has stopped the run in order to give the candidate up.
fn interrupted() -> Verdict {
    let failure = Failure::new(ExitCode::WorkerLost, "it has lost one worker after another");
    (Ending::Interrupted, candidate::failed(&failure))
}

fn verdict_on_record(config: &RunConfig) -> Result<Verdict, Failure> {
    Ok(match candidate::result(&config.run_dir)? {
        result @ CandidateResult::Finished(_) => (Ending::Finished, result),
        result => (Ending::Failed, result),
    })
}

/// Returns whether the candidate, its workers or the whole job are at fault for `error`.
fn blame(error: &RunError) -> Ending {
    match error {
        RunError::Data(_) | RunError::RunDirectory(_) => Ending::Fatal,
        // The worker program does not start.
        RunError::ExitedEarly {
            status: ProcessStatus::Code(_),
            ..
        }
        | RunError::Environment(EnvironmentError::LaunchFailed(_)) => Ending::Fatal,
        RunError::Environment(EnvironmentError::OutOfMemory(_)) | RunError::Weights(_) => {
            Ending::Unfit
        }
        RunError::WorkerDefect { .. } | RunError::InconsistentEpoch { .. } => Ending::Failed,
        _ => Ending::LostWorkers,
    }
}
