//! The stage of a job that trains several candidates, and makes the best one the job's model.
//!
//! ```text
//! remote workers ──▶ Lobby ──▶ Conductor ──starts──▶ Attempt: a run in candidates/N
//!                              (Study)  ◀──reports──┘          │ copies of its results
//!                                 └──record, events──▶ Keeper ◀┘
//!                                                        └──▶ the job's run directory
//! ```

mod attempt;
mod candidate;
mod conductor;
mod keeper;
mod plan;
mod remote_workers;
pub(super) mod sweep;

use std::net::SocketAddr;
use std::sync::Arc;

use clap::ValueEnum;
use coordinator_core::event::StopReason;
use coordinator_core::search::Reason;
use coordinator_core::study::StudyEnd;
use dataset::machine_cache::MachineCache;
use input::text::printable;
use mirror::{Ending, Session};
use rundir::record::JournalEntry;
use rundir::study::{CandidateRecord, CandidateResult, StudyRecord};
use rundir::{CONFIG, StoreError, StoredRun};
use tokio::sync::mpsc;

use self::attempt::Shared;
use self::conductor::{Conductor, event};
use self::keeper::Keeper;
use self::plan::Plan;
use crate::app::assemble::about;
use crate::app::ending::{undo_if_refused, write_report};
use crate::app::exit::Failure;
use crate::app::exit_code::ExitCode;
use crate::app::job::Job;
use crate::app::open::{OpenedRun, Request};
use crate::app::reserved::Reserved;
use crate::app::services::{self, Server, Services};
use crate::launcher;
use crate::net::url::local_url;
use crate::observe::console::Progress;
use crate::observe::metrics::{RunState, WORKER_LOST};
use crate::observe::study::StudyObservers;
use crate::rpc::dataset::Dataset;
use crate::rpc::lobby::Lobby;
use crate::rpc::service::TrainerService;

pub(super) enum Conclusion {
    /// The run directory and the request are now those of the winner. The fields are for the last stage.
    Won {
        progress: Box<Progress>,
        page: SocketAddr,
        cache: Option<MachineCache>,
    },
    Interrupted,
}

struct Started {
    conductor: Conductor,
    services: Services,
    plan: Arc<Plan>,
    cache: Option<Arc<MachineCache>>,
}

/// Conducts the study of `request`. Unless that ends with a winner, it also finishes the `mirror`.
pub(super) async fn conduct(
    request: &mut Request,
    reserved: Reserved,
    opened: OpenedRun,
    job: &Job,
    progress: Progress,
    mirror: &mut Option<Session>,
) -> Result<Conclusion, Failure> {
    let (mut started, mut keeper) = start(request, reserved, opened, job, progress).await?;
    let (mut interrupts, (updates, received)) = (job.interrupts(), mpsc::unbounded_channel());
    let keeping = tokio::spawn(async move { (keeper.follow(received).await, keeper) });
    let end = started.conductor.conduct(&mut interrupts, updates).await;
    let (kept, mut keeper) = keeping.await.map_err(Failure::internal)?;
    let failure = match kept.and_then(|()| winner(&started.conductor, end)) {
        Ok(Some(winner)) => match started.publish(winner, &mut keeper, request).await {
            Ok(()) => return started.hand_over(keeper).await,
            Err(failure) => Some(failure),
        },
        Ok(None) => None,
        Err(failure) => Some(failure),
    };
    let stored = started
        .suspend(failure.as_ref(), &mut keeper, mirror, job)
        .await;
    let Started {
        mut conductor,
        services,
        ..
    } = started;
    let say = |line: &str| conductor.observers.progress.say(line);
    services
        .close(&request.config, false, &mut interrupts, say)
        .await;
    failure
        .map_or(stored, Err)
        .map(|()| Conclusion::Interrupted)
}

async fn start(
    request: &Request,
    reserved: Reserved,
    opened: OpenedRun,
    job: &Job,
    mut progress: Progress,
) -> Result<(Started, Keeper), Failure> {
    let (config, access) = (&request.config, reserved.access);
    let split = StoredRun::read(&config.run_dir)?.split()?;
    let (Some(mut record), Some(split)) = (request.study.clone(), split) else {
        return Err(StoreError::not_a_run(&config.run_dir).into());
    };
    let (id, in_bucket) = (opened.run_id.clone(), job.uploads.is_some());
    let plan = Arc::new(Plan::new(config, id, &record, &split, in_bucket)?);
    let widens = request.resume.as_ref().is_some_and(|resume| resume.widens);
    if let Err(failure) = reopen_candidates(&mut record, &plan, job, widens).await {
        undo_if_refused(opened.savepoint.as_ref());
        return Err(failure);
    }

    let (listener, address) =
        services::listen(request, reserved.listener, &opened, &mut progress).await?;
    if config.no_spawn {
        progress.say_once(services::waiting_line(config, &access, address));
    }
    let (registry, metrics) = services::metrics(config, job)?;
    let ((lobby, desk), (socket, unix)) = (Lobby::new(), services::worker_socket(config)?.unzip());
    let incoming = access.accept(Some(listener), unix, config.grace);
    let server = Server::start(
        TrainerService::Study(lobby),
        incoming,
        socket,
        &access,
        metrics.clone(),
    );

    let about = about(config, local_url(access.scheme(), address));
    let mut observers = StudyObservers::new(
        about,
        config.layout.objective(),
        metrics.clone(),
        progress,
        job.uploads.clone(),
    );
    let registry = observers.registry(registry).map_err(Failure::internal)?;
    let status = observers.status();
    let admin = services::start_admin(config, reserved.metrics, registry, status, |line| {
        observers.progress.say_once(line)
    })?;

    let cache = reserved.cache.map(Arc::new);
    let shared = Shared {
        plan: Arc::clone(&plan),
        job: job.clone(),
        access,
        dataset: Arc::new(Dataset::new(config, opened.known_files(), metrics.clone())),
        metrics,
        worker_program: reserved.worker_program,
        placement: reserved.placement,
        advertise: launcher::advertised(address),
        cache: cache.clone(),
    };
    let keeper = Keeper::new(
        opened.store,
        opened.journal,
        Arc::clone(&plan),
        record.clone(),
        job.upload_timeout,
    );
    let started = Started {
        conductor: Conductor::new(record, shared, desk, observers),
        services: Services { server, admin },
        plan,
        cache,
    };
    Ok((started, keeper))
}

/// Forgets the results that a resume must produce again: the failures if they have left no winner, and those of the
/// candidates whose directory has been removed. Fails if the files of the best one are damaged, or if they are gone and
/// the sweep `widens`, because the job's directory then has the only copy of that model.
async fn reopen_candidates(
    record: &mut StudyRecord,
    plan: &Plan,
    job: &Job,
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
            plan.working_copy(index).is_none() && !plan.directory(index).join(CONFIG).is_file();
        if has_no_winner && candidate.has_failed() || is_gone {
            candidate.result = None;
        }
    }
    while let Some(leader) = record.leader()
        && !candidate::fetch(plan, leader, job.upload_timeout).await?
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
fn winner(conductor: &Conductor, end: StudyEnd) -> Result<Option<usize>, Failure> {
    let failure = |index: usize, result: Option<&CandidateResult>, what: &str| match result {
        Some(CandidateResult::Failed { reason, exit_code }) => {
            let code = ExitCode::value_variants()
                .iter()
                .find(|code| code.code() == *exit_code);
            let (code, number) = (code.copied().unwrap_or(ExitCode::Internal), index + 1);
            let message = format!("{what}candidate {number}: {reason}");
            Failure { code, message }
        }
        _ => Failure::internal("the failure of a candidate is not on record"),
    };
    let record = &conductor.record;
    match end {
        StudyEnd::Interrupted => Ok(None),
        StudyEnd::NoWorkers => Err(Failure::new(
            ExitCode::WorkerLost,
            "the study has no workers left; start some, and resume it",
        )),
        StudyEnd::Fatal { candidate } => Err(failure(
            candidate,
            conductor.last_results.get(&candidate),
            "",
        )),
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

impl Started {
    /// Makes the run directory and the `request` those of the `winner`.
    async fn publish(
        &mut self,
        winner: usize,
        keeper: &mut Keeper,
        request: &mut Request,
    ) -> Result<(), Failure> {
        let (record, job) = (&mut self.conductor.record, &self.plan.config);
        keeper.publish(winner).await?;
        let candidate = &record.candidates[winner];
        // Remote workers are all welcome, but this machine needs to start only those of one candidate.
        let config = job.with_candidate(
            &candidate.settings,
            (!job.no_spawn).then(|| self.plan.group()),
        )?;
        keeper
            .journal
            .append(event(winner, "won", candidate.name.clone()))?;
        let decision = StoredRun::read(&job.run_dir)?.record.decision();
        let decision = decision.filter(|decision| decision.reason == Reason::Provisional);
        let decision = decision.and_then(|decision| decision.conclude(winner));
        if let Some(decision) = &decision {
            keeper
                .journal
                .append(JournalEntry::RecipeChosen(decision.into()))?;
        }
        record.winner = Some(winner + 1);
        keeper.store.write_study(record)?;
        keeper.store.write(CONFIG, config.to_toml().as_bytes())?;

        let observers = &mut self.conductor.observers;
        observers.print_leaderboard(record);
        if let Some(decision) = decision {
            observers.progress.say(&format!(
                "recipe auto chose {}\n",
                report::trials::choice(&decision.choice)
            ));
        }
        (request.config, request.study) = (config, Some(record.clone()));
        request.cache_region = self.plan.candidates[winner].region.clone();
        Ok(())
    }

    /// Releases the addresses and the run directory, which the `keeper` has locked, for the last stage.
    async fn hand_over(self, keeper: Keeper) -> Result<Conclusion, Failure> {
        let Self {
            mut conductor,
            services: Services { mut server, admin },
            plan,
            cache,
        } = self;
        if !plan.config.no_spawn {
            conductor.dismiss_workers().await;
        }
        let progress = Box::new(
            conductor
                .observers
                .progress
                .successor()
                .map_err(Failure::internal)?,
        );
        server.stop_accepting();
        let page = admin.address();
        admin.stop().await;
        drop(conductor);
        server.stop().await;
        drop(keeper);
        let cache = cache.and_then(Arc::into_inner);
        Ok(Conclusion::Won {
            progress,
            page,
            cache,
        })
    }

    /// Ends a study that has no winner, because it was interrupted or has this `failure`. It can be resumed.
    async fn suspend(
        &mut self,
        failure: Option<&Failure>,
        keeper: &mut Keeper,
        mirror: &mut Option<Session>,
        job: &Job,
    ) -> Result<(), Failure> {
        let (conductor, config) = (&mut self.conductor, &self.plan.config);
        let ended = failure.map_or(
            JournalEntry::ended(&Ok(StopReason::Interrupted)),
            |failure| JournalEntry::Ended {
                reason: failure.message.clone(),
                kind: "study".to_owned(),
                ok: false,
                retryable: failure.code.is_retryable(),
            },
        );
        let shown = keeper.show_best().await;
        let mut stored = shown.and(keeper.journal.append(ended).map_err(Failure::from));
        let progress = &mut conductor.observers.progress;
        if let Err(error) = write_report(&config.run_dir) {
            progress.say(&printable(&format!(
                "warning: the report was not written: {error}"
            )));
        }
        if let Some(session) = mirror.take() {
            let uploaded = session
                .finish(Ending::Hurry(job.upload_timeout), |line| {
                    progress.say(&printable(line))
                })
                .await;
            stored = stored.and(uploaded.map_err(Failure::from));
        }
        conductor.dismiss_workers().await;
        let (record, observers) = (&conductor.record, &mut conductor.observers);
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
