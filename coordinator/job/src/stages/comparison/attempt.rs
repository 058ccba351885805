//! One run of a candidate, from its lease to its result, in a task of its own.

use std::sync::Arc;
use std::time::Duration;

use coordinator_config::{LogFormat, RunConfig};
use coordinator_core::RunSpec;
use coordinator_core::event::{DataError, EnvironmentError, ProcessStatus, RunError, StopReason};
use coordinator_core::run::{NetworkTiming, Scope};
use coordinator_core::study::Ending;
use coordinator_server::observe::Dashboard;
use coordinator_server::observe::console::Progress;
use coordinator_server::rpc::convert::WorkerSharing;
use coordinator_server::rpc::run_service::RunService;
use coordinator_server::rpc::service::Route;
use mirror::Session;
use rundir::record::JournalEntry;
use rundir::study::{CandidateResult, StudyRecord};
use rundir::{BEST_WEIGHTS, LOGS};
use tokio::sync::{mpsc, watch};
use tokio::task::block_in_place;

use super::candidate;
use super::lineup::Lineup;
use crate::exit::Failure;
use crate::exit_code::ExitCode;
use crate::output::Output;
use crate::resources::servers::GrpcTask;
use crate::run::assemble::{Running, Wiring, assemble};
use crate::run::open::OpenedRun;
use crate::run::spec;
use crate::stored::remote;

pub(crate) struct Attempt {
    pub(crate) lineup: Arc<Lineup>,
    pub(crate) study: StudyRecord,
    pub(crate) index: usize,
    /// The local workers to start. There are none if the candidate trains on remote ones.
    pub(crate) local_workers: Vec<u32>,
    pub(crate) max_threads: u32,
    /// The time that the study's deadline leaves to this attempt.
    pub(crate) time: Option<Duration>,
    pub(crate) reports: mpsc::UnboundedSender<(usize, Report)>,
}

pub(crate) enum Report {
    /// The run has its directory, and accepts workers.
    Opened(RunService, Dashboard),
    Incident(JournalEntry),
    /// The run needs its workers no longer.
    Released,
}

/// How an attempt has ended, and the candidate's result if that ending is final.
pub(crate) type AttemptResult = (Ending, CandidateResult);

impl Attempt {
    /// Trains until the run ends, or `interrupts` gets a message.
    pub(crate) async fn run(self, mut interrupts: mpsc::UnboundedReceiver<()>) -> AttemptResult {
        let leased = tokio::select! {
            leased = self.lease() => leased,
            _ = interrupts.recv() => return interrupted(),
        };
        let ended = match leased {
            Ok(mut lease) => {
                let ended = self.train(interrupts, &mut lease).await;
                self.close(lease, ended).await
            }
            Err(failure) => Err(failure),
        };
        ended.unwrap_or_else(|failure| (Ending::Fatal, candidate::failed(&failure)))
    }

    async fn lease(&self) -> Result<Option<Session>, Failure> {
        let job = &self.lineup.job;
        let (Some(copy), Some(uploads)) = (self.lineup.working_copy(self.index), &job.uploads)
        else {
            return Ok(None);
        };
        // A candidate is of no use without its study, and would keep a new run out of the folder.
        uploads.uploaded().await;
        candidate::lease(copy, job.upload_timeout).await.map(Some)
    }

    /// Finishes the `lease` of an attempt that has not trained.
    async fn close(
        &self,
        lease: Option<Session>,
        ended: Result<AttemptResult, Failure>,
    ) -> Result<AttemptResult, Failure> {
        if let Some(session) = lease {
            let code = match &ended {
                Ok((Ending::Finished | Ending::Failed, _)) => ExitCode::Success,
                _ => ExitCode::Interrupted,
            };
            remote::close(
                session,
                Ok(code),
                self.lineup.job.upload_timeout,
                &Output::new(LogFormat::Json),
            )
            .await?;
        }
        ended
    }

    async fn train(
        &self,
        interrupts: mpsc::UnboundedReceiver<()>,
        lease: &mut Option<Session>,
    ) -> Result<AttemptResult, Failure> {
        let lineup = &self.lineup;
        let config = RunConfig {
            run_dir: lineup.directory(self.index),
            max_workers: lineup.max_group,
            ..lineup.candidates[self.index].config.clone()
        };
        if self.is_out_of_time() {
            let failure = Failure::new(ExitCode::Interrupted, "--max-time has left it no time");
            return Ok((Ending::Failed, candidate::failed(&failure)));
        }
        let opened = block_in_place(|| {
            let run_spec = |taken| self.run_spec(&config, taken);
            candidate::open(lineup, &self.study, self.index, &config, run_spec)
        });
        let Some(mut opened) = opened.map_err(candidate::with_remedy(&config.run_dir))? else {
            return result_on_record(&config);
        };
        let savepoint = opened.savepoint.take();
        let (mut running, socket) = self.start(&config, opened, interrupts, lease.as_ref())?;
        let outcome = running.driver.drive(&mut running.inputs).await;
        running.release_workers(&outcome).await;
        if let Some(mut socket) = socket {
            socket.stop().await;
        }
        self.report(Report::Released);
        let stored = running
            .store(&outcome, savepoint, lease, lineup.job.upload_timeout)
            .await;
        drop(running);
        match (outcome, stored) {
            (Ok(_), Err(failure)) => Err(failure),
            (Ok(StopReason::Interrupted), Ok(_)) => Ok(interrupted()),
            (Err(error), Err(failure)) => Ok((blame(&error, &config), candidate::failed(&failure))),
            (_, Ok(_)) => result_on_record(&config),
        }
    }

    /// Returns whether the deadline has passed before this candidate has an epoch, and the job has a model without it.
    fn is_out_of_time(&self) -> bool {
        let has_weights = |index| self.lineup.directory(index).join(BEST_WEIGHTS).exists();
        let has_model =
            || self.study.leader().is_some() || (0..self.study.candidates.len()).any(has_weights);
        self.time == Some(Duration::ZERO) && !has_weights(self.index) && has_model()
    }

    /// Returns the specification of the run, whose earlier attempts have `taken` this time.
    fn run_spec(&self, config: &RunConfig, taken: Duration) -> RunSpec {
        let job = &self.lineup.config;
        let mut run_spec = RunSpec {
            scope: Scope::Candidate,
            is_fold: self.study.folds > 1,
            local_ranks: self.local_workers.len() as u32,
            // The study decides how many workers the run gets. A replacement may join before a loss is noticed.
            max_workers: 2 * config.max_workers,
            // Without a worker, the candidate goes back into the queue.
            start_timeout: Some(job.rejoin_timeout.max(job.grace)),
            // The trials of `--recipe auto` have timed the network. In a sweep, its cost differs between the candidates.
            network: match self.study.is_sweep() {
                true => NetworkTiming::Report,
                false => NetworkTiming::Done { one_worker: None },
            },
            max_threads: self.max_threads,
            ..spec::run_spec(config)
        };
        let share = self.study.seconds_per_candidate.map(Duration::from_secs);
        let limits = [
            share.or(config.max_time),
            self.time.map(|time| taken + time),
        ];
        run_spec.budget.time = limits.into_iter().flatten().min();
        run_spec
    }

    /// Assembles the run. Local workers reach it through the socket in its directory, and remote ones through the lobby.
    fn start(
        &self,
        config: &RunConfig,
        opened: OpenedRun,
        interrupts: mpsc::UnboundedReceiver<()>,
        lease: Option<&Session>,
    ) -> Result<(Running, Option<GrpcTask>), Failure> {
        let lineup = &self.lineup;
        let log = config.run_dir.join(LOGS).join("coordinator.log");
        let unwritable = |error| {
            Failure::new(
                ExitCode::RunDirectory,
                format!("cannot write {}: {error}", log.display()),
            )
        };
        let directory = opened.store.directory();
        let route = watch::Sender::new(None);
        let is_local = !self.local_workers.is_empty();
        let socket = is_local
            .then(|| {
                lineup
                    .job
                    .endpoint
                    .serve_socket(config, directory, route.subscribe())
            })
            .transpose()?;
        let wiring = Wiring {
            study: Some(&self.study),
            sharing: WorkerSharing {
                region: lineup.candidates[self.index].region.clone(),
                study_id: lineup.id.clone(),
                job_continues: false,
                local_workers: Some(lineup.busy_local_workers() as u32),
            },
            socket_url: socket.as_ref().and_then(GrpcTask::socket_url),
            placement: lineup.placement.of_workers(&self.local_workers),
            interrupts,
            console: Progress::to_file(&directory.resolve(&log)?).map_err(unwritable)?,
            uploads: lease.map(Session::watch),
        };
        let (mut running, service, dashboard) = assemble(&lineup.job, config, opened, wiring)?;
        let reports = self.reports.clone();
        let index = self.index;
        running.driver.observers().incidents = Some(Box::new(move |entry| {
            // Sending fails if the study has been given up.
            let _ = reports.send((index, Report::Incident(entry)));
        }));
        route.send_replace(Some(Route::Run(service.clone())));
        self.report(Report::Opened(service, dashboard));
        Ok((running, socket))
    }

    fn report(&self, report: Report) {
        // Sending fails if the study has been given up.
        let _ = self.reports.send((self.index, report));
    }
}

/// The result applies if the study has stopped the run in order to give the candidate up.
fn interrupted() -> AttemptResult {
    let failure = Failure::new(ExitCode::WorkerLost, "it has lost one worker after another");
    (Ending::Interrupted, candidate::failed(&failure))
}

fn result_on_record(config: &RunConfig) -> Result<AttemptResult, Failure> {
    Ok(match candidate::result(config)? {
        result @ CandidateResult::Finished(_) => (Ending::Finished, result),
        result => (Ending::Failed, result),
    })
}

/// Returns whether the candidate, its workers or the whole job are at fault for the `error` of the run with this `config`.
fn blame(error: &RunError, config: &RunConfig) -> Ending {
    let lacks_weights = config
        .pretrained
        .as_ref()
        .is_some_and(|file| !file.exists());
    match error {
        // A missing file says nothing about the candidate, and a resume may find it.
        RunError::Weights(_) if lacks_weights => Ending::Fatal,
        // A linear probe also has its cross-validated training images, which may be enough.
        RunError::Data(DataError::TooFewForRecall { .. }) => Ending::Failed,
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
