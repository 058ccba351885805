//! The stage of a job that trains several candidates, and makes the best one the job's model.
//!
//! ```text
//! remote workers ──▶ Lobby ──▶ StudyDriver ──starts──▶ Attempt: a run in candidates/N
//!                               (Study)   ◀──reports──┘             │ copies of its results
//!                                  └──record, events──▶ Publisher ◀─┘
//!                                                         └──▶ the job's run directory
//! ```

mod attempt;
mod candidate;
mod driver;
mod lineup;
mod out_of_fold;
mod outputs;
mod publisher;
mod remote_workers;

use std::panic::resume_unwind;
use std::sync::Arc;

use clap::ValueEnum;
use coordinator_core::event::StopReason;
use coordinator_core::search::Reason;
use coordinator_core::study::StudyEnd;
use coordinator_server::observe::console::Progress;
use coordinator_server::observe::metrics::{RunState, WORKER_LOST};
use coordinator_server::observe::study::StudyObservers;
use coordinator_server::rpc::convert::CacheRegion;
use coordinator_server::rpc::lobby::Lobby;
use coordinator_server::rpc::service::Route;
use driver::{StudyDriver, event};
use input::text::printable;
use lineup::Lineup;
use mirror::{Ending, Session};
use outputs::advise_ensemble;
use publisher::Publisher;
use rundir::record::JournalEntry;
use rundir::study::{CandidateRecord, CandidateResult, StudyRecord};
use rundir::{CONFIG, RunStore, StoreError, StoredRun};
use tokio::sync::mpsc;
use tokio::task::block_in_place;

use crate::exit::Failure;
use crate::exit_code::ExitCode;
use crate::inference::latency;
use crate::request::JobRequest;
use crate::resources::job::Job;
use crate::resources::servers::Servers;
use crate::run::ending::{undo_if_refused, write_report};
use crate::run::open::OpenedRun;

pub(crate) struct Comparison {
    lineup: Arc<Lineup>,
    driver: StudyDriver,
    publisher: Publisher,
}

impl Comparison {
    pub(crate) async fn start(
        request: &JobRequest,
        job: &Arc<Job>,
        servers: &mut Servers,
        opened: OpenedRun,
        console: Progress,
    ) -> Result<Self, Failure> {
        let config = &request.config;
        let stored = StoredRun::read(&config.run_dir)?;
        let (Some(mut record), Some(split)) = (request.study.clone(), stored.split()?) else {
            return Err(StoreError::not_a_run(&config.run_dir).into());
        };
        let lineup = Arc::new(Lineup::new(
            Arc::clone(job),
            config,
            opened.run_id,
            &record,
            &split,
        )?);
        let widens = request.resume.as_ref().is_some_and(|resume| resume.widens);
        if let Err(failure) = reopen_candidates(&mut record, &lineup, widens).await {
            undo_if_refused(opened.savepoint.as_ref());
            return Err(failure);
        }

        if config.max_time.is_some() && !record.is_sweep() {
            record.seconds_taken = record
                .seconds_taken
                .max(Some(stored.record.taken().as_secs()));
        }

        let (registry, metrics) = job
            .endpoint
            .metrics
            .of_run(config, true)
            .map_err(Failure::internal)?;
        let about = job.endpoint.about(config);
        let mut observers = StudyObservers::new(
            about,
            config.layout.objective(),
            metrics,
            console,
            job.uploads.clone(),
        )
        .after(stored.record, &servers.status());
        let dashboard = observers.dashboard(registry).map_err(Failure::internal)?;
        let (lobby, handle) = Lobby::new();
        servers.switch_to(
            Route::Lobby(Arc::new(lobby)),
            dashboard,
            config,
            &mut observers.progress,
        );
        Ok(Self {
            publisher: Publisher::new(
                opened.store,
                opened.journal,
                Arc::clone(&lineup),
                record.clone(),
            ),
            driver: StudyDriver::new(record, Arc::clone(&lineup), handle, observers),
            lineup,
        })
    }

    pub(crate) fn console(&mut self) -> &mut Progress {
        &mut self.driver.observers.progress
    }

    /// Trains the candidates. Returns the index of the winner, or `None` if the job was interrupted.
    pub(crate) async fn find_winner(
        mut self,
        interrupts: &mut mpsc::UnboundedReceiver<()>,
    ) -> (Self, Result<Option<usize>, Failure>) {
        let (updates, received) = mpsc::unbounded_channel();
        // The publisher blocks on the disk, so it needs a task of its own.
        let mut publisher = self.publisher;
        let following = tokio::spawn(async move { (publisher.follow(received).await, publisher) });
        let end = self.driver.drive(interrupts, updates).await;
        let (published, publisher) = following
            .await
            .unwrap_or_else(|error| resume_unwind(error.into_panic()));
        self.publisher = publisher;
        let found = published.and_then(|()| winner(&self.driver, end));
        (self, found)
    }

    /// Makes the run directory and the `request` those of the `winner`, and returns its part of the workers' caches.
    pub(crate) async fn publish(
        &mut self,
        winner: usize,
        request: &mut JobRequest,
    ) -> Result<CacheRegion, Failure> {
        let record = &mut self.driver.record;
        let publisher = &mut self.publisher;
        publisher.publish(winner, record).await?;
        let name = record.candidates[winner].name.clone();
        let result = format!("candidate {}: {name}", winner + 1);
        publisher.journal.append(event(winner, "won", name))?;
        let run = StoredRun::read(publisher.store.root())?;
        let decision = run.record.decision();
        let decision = decision.filter(|decision| decision.reason == Reason::Provisional);
        let decision = decision.and_then(|decision| decision.conclude(winner));
        if let Some(decision) = &decision {
            publisher
                .journal
                .append(JournalEntry::RecipeChosen(decision.into()))?;
        }
        record.winner = Some(winner + 1);
        record.ensemble_advice = block_in_place(|| advise_ensemble(&self.lineup, record));
        block_in_place(|| add_latencies(&self.lineup, record));
        if record.folds > 1
            && let Some(reason) =
                block_in_place(|| out_of_fold::store(&publisher.store, record, winner))?
        {
            let line = format!("no out-of-fold predictions: {reason}");
            self.driver.observers.progress.say(&printable(&line));
        }
        publisher.store.write_study(record)?;
        let candidate = &self.lineup.candidates[winner];
        // Remote workers are all welcome, but this machine needs to start only those of one candidate.
        request.config = match self.lineup.config.no_spawn {
            true => candidate.config.on_workers_of(&self.lineup.config),
            false => candidate.config.clone(),
        };
        request.study = Some(record.clone());
        publisher
            .store
            .write(CONFIG, request.config.to_toml().as_bytes())?;

        self.lineup.job.stages.change(|plan| plan.finish(result));
        let observers = &mut self.driver.observers;
        observers.print_leaderboard(record);
        if let Some((sample, all)) = run.validation_sample().filter(|_| record.folds == 1) {
            observers.progress.say(&format!(
                "sample: the paired test and the advice on ensembles use {sample} of {all} validation images"
            ));
        }
        if let Some(decision) = decision {
            let choice = report::trials::choice(&decision.choice);
            observers
                .progress
                .detail(&format!("recipe auto chose {choice}\n"));
            observers.progress.note_multilayer(&decision.choice);
        }
        Ok(candidate.region.clone())
    }

    /// Leaves the workers and the directory to the winner's own run.
    pub(crate) async fn hand_over(mut self, servers: &Servers) -> RunStore {
        if !self.lineup.config.no_spawn {
            self.driver.dismiss_workers().await;
        }
        servers.hold_workers();
        self.publisher.store
    }

    /// Ends a comparison that has no winner, because it was interrupted or has this `failure`. It can be resumed.
    pub(crate) async fn suspend(
        &mut self,
        failure: Option<&Failure>,
        lease: &mut Option<Session>,
    ) -> Result<(), Failure> {
        let config = &self.lineup.config;
        let ended = failure.map_or(
            JournalEntry::ended(&Ok(StopReason::Interrupted)),
            |failure| JournalEntry::Ended {
                reason: failure.message.clone(),
                kind: "study".to_owned(),
                ok: false,
                retryable: failure.code.is_retryable(),
            },
        );
        let shown = self.publisher.show_best().await;
        let stages = &self.lineup.job.stages;
        stages.change(|plan| plan.stop());
        let shown = shown.and(
            self.publisher
                .store
                .write_plan(&stages.plan())
                .map_err(Failure::from),
        );
        let mut stored = shown.and(self.publisher.journal.append(ended).map_err(Failure::from));
        let progress = &mut self.driver.observers.progress;
        if let Err(error) = write_report(&self.lineup.job.directory) {
            progress.say(&printable(&format!(
                "warning: the report was not written: {error}"
            )));
        }
        if let Some(session) = lease.take() {
            let uploaded = session
                .finish(Ending::Hurry(self.lineup.job.upload_timeout), |line| {
                    progress.say(&printable(line))
                })
                .await;
            stored = stored.and(uploaded.map_err(Failure::from));
        }
        self.driver.dismiss_workers().await;
        let record = &self.driver.record;
        let observers = &mut self.driver.observers;
        observers.ended(
            record,
            failure.map_or(RunState::Finished, |_| RunState::Failed),
            stop_reason(failure),
        );
        observers.print_leaderboard(record);
        if let (Some(leader), Ok(())) = (record.leader(), &stored) {
            observers.progress.say(&format!(
                "the run directory has the model of candidate {}",
                leader + 1
            ));
        }
        if failure.is_none() {
            observers.progress.say(&format!(
                "interrupted: `{}` continues the study",
                config.resume_command()
            ));
        }
        stored
    }
}

/// Times each distinct model while the machine is idle. No choice depends on that, so a failure is only logged.
fn add_latencies(lineup: &Lineup, record: &mut StudyRecord) {
    let Some(program) = &lineup.job.worker_program else {
        return;
    };
    let mut requests = Vec::new();
    let mut finished = Vec::new();
    for (candidate, planned) in record.candidates.iter_mut().zip(&lineup.candidates) {
        if let Some(CandidateResult::Finished(figures)) = &mut candidate.result {
            let request =
                latency::of_backbone(&planned.config, planned.config.preprocessing.image_size);
            let earlier = requests.iter().position(|other| *other == request);
            finished.push((figures, earlier.unwrap_or(requests.len())));
            requests.extend(earlier.is_none().then_some(request));
        }
    }
    match latency::measure(program, &requests) {
        Ok(latencies) => {
            for (figures, index) in finished {
                figures.latency = Some(latencies[index].clone());
            }
        }
        Err(failure) => tracing::info!("{}", failure.message),
    }
}

/// Forgets the results that a resume must produce again: the failures if they have left no winner, and those of the
/// candidates whose directory has been removed. Fails if the files of the best one are damaged, or if they are gone and
/// the sweep `widens`, because the job's directory then has the only copy of that model.
async fn reopen_candidates(
    record: &mut StudyRecord,
    lineup: &Lineup,
    widens: bool,
) -> Result<(), Failure> {
    let best = record.leader().filter(|_| widens);
    let has_no_winner = record.standings().is_empty()
        && record
            .candidates
            .iter()
            .all(|candidate| candidate.result.is_some());
    for (index, candidate) in record.candidates.iter_mut().enumerate() {
        let is_gone =
            lineup.working_copy(index).is_none() && !lineup.directory(index).join(CONFIG).is_file();
        if has_no_winner && candidate.has_failed() || is_gone {
            candidate.result = None;
        }
    }
    while let Some(leader) = record.leader()
        && !candidate::fetch(lineup, leader).await?
    {
        record.candidates[leader].result = None;
    }
    match best.filter(|best| record.candidates[*best].result.is_none()) {
        None => Ok(()),
        Some(best) => Err(Failure::usage(format!(
            "the directory of candidate {} has been removed, and further candidates would replace the only copy of its \
             model; start a new sweep",
            best + 1
        ))),
    }
}

/// Returns the index of the winner, or `None` if the study was interrupted.
fn winner(driver: &StudyDriver, end: StudyEnd) -> Result<Option<usize>, Failure> {
    let failure = |index: usize, result: Option<&CandidateResult>, what: &str| match result {
        Some(CandidateResult::Failed { reason, exit_code }) => {
            let code = ExitCode::value_variants()
                .iter()
                .find(|code| code.code() == *exit_code);
            let code = code.copied().unwrap_or(ExitCode::Internal);
            Failure::new(code, format!("{what}candidate {}: {reason}", index + 1))
        }
        _ => Failure::internal("the failure of a candidate is not on record"),
    };
    let record = &driver.record;
    match end {
        StudyEnd::Interrupted => Ok(None),
        StudyEnd::NoWorkers => Err(Failure::new(
            ExitCode::WorkerLost,
            "the study has no workers left; start some, and resume it",
        )),
        StudyEnd::Fatal { candidate } => {
            Err(failure(candidate, driver.last_results.get(&candidate), ""))
        }
        StudyEnd::Complete => {
            let first = record
                .candidates
                .iter()
                .position(CandidateRecord::has_failed)
                .unwrap_or(0);
            let what = match record.folds {
                1 => "every candidate has failed; ",
                _ => "every configuration has a fold that failed; ",
            };
            let winner = record
                .standings()
                .first()
                .map(|standing| Some(standing.candidate));
            winner.ok_or_else(|| failure(first, record.candidates[first].result.as_ref(), what))
        }
    }
}

/// Returns the label in `finetune_stop_reason_info` of a study that was interrupted, or has this `failure`.
fn stop_reason(failure: Option<&Failure>) -> Option<&'static str> {
    match failure.map(|failure| failure.code) {
        None => Some(StopReason::Interrupted.label()),
        Some(ExitCode::NonFiniteLoss) => Some(StopReason::NonFiniteLoss.label()),
        Some(ExitCode::WorkerLost) => Some(WORKER_LOST),
        Some(_) => None,
    }
}
