//! The agent: the worker's gRPC client, which reconnects when a session breaks. It touches no tensor and
//! makes no training decisions.
//!
//! ```text
//! connect ─▶ registered ─▶ serve ─▶ shutdown: done
//!    ▲                       │ the session breaks
//!    └── retain the state ◀──┘
//! ```
//!
//! In a study, a worker that the coordinator did not start connects again after each candidate. A session with other
//! settings gets a new training thread in the same process.

mod address;
mod connect;
mod convert;
pub(crate) mod gpu_monitor;
pub(crate) mod health;
mod leaving;
mod libtorch;
mod links;
pub mod paths;
mod preflight;
mod serve;
mod session;
mod settings_change;
mod setup;
mod transfer;
mod waits;

use std::ffi::OsString;
use std::time::Duration;

use common::logging::LogTrace;
use common::trace::{Spans, TraceId};
use dataset::machine_cache::MachineCache;
use input::text::printable;
use proto::v1;
use tokio::sync::watch;

pub use self::address::interface;
use self::connect::{Coordinator, parent_exited};
use self::health::Health;
use self::leaving::LeaveRequests;
use self::serve::Trainer;
use self::session::{Identity, Session, job_id};
use self::settings_change::needs_new_thread;
use crate::cli::Cli;
use crate::error::AgentError;

/// The reason for a worker's clean exit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ended {
    /// The run is over, or its coordinator was stopped and may resume the run later.
    ByCoordinator,
    /// The run is over, and another run of the same job needs the worker.
    JobContinues,
    /// The worker was asked to leave by a signal or by `--preemption-file`.
    AskedToEnd,
    /// The worker's candidate has failed, and may have left the device in a bad state. The study goes on, so the
    /// process starts anew.
    CandidateFailed,
    /// NCCL must do without this feature. It reads its settings only once, so the process starts anew.
    Without(protocol::NcclFeature),
}

impl Ended {
    /// Whether the job has further work for a remote worker, whose run `was_candidate` of a study or not.
    fn is_followed_by_a_run(self, was_candidate: bool) -> bool {
        self == Self::JobContinues || self == Self::ByCoordinator && was_candidate
    }
}

/// Joins the run at `cli.coordinator` and trains until it ends, surviving temporary outages of the
/// coordinator. After joining, `logs` carry the run's trace ID. `supervised` says whether `--nproc-per-node`
/// started this process.
pub async fn run(cli: &Cli, logs: &LogTrace, supervised: bool) -> Result<Ended, AgentError> {
    // The coordinator knows the local ranks of its own workers only.
    let variable = std::env::var_os(proto::LOCAL_RANK_VARIABLE).filter(|_| !supervised);
    let local_rank = local_rank(variable)?;
    let asked_to_end = LeaveRequests::watch(cli.preemption_file.as_deref(), supervised)
        .map_err(|error| AgentError::Training(format!("cannot watch for signals: {error}")))?;
    let who = Identity::new(local_rank)
        .map_err(|error| AgentError::Training(format!("cannot generate an id: {error}")))?;
    let health = Health::start(cli.health_file.as_deref()).await;
    let health = health.map_err(AgentError::Usage)?;
    let ended = join(cli, logs, who, &health, asked_to_end).await;
    health.stop().await;
    ended
}

const ORPHANED: &str = "the coordinator that started this worker has exited";

/// Joins the run and serves it until it ends.
async fn join(
    cli: &Cli,
    logs: &LogTrace,
    who: Identity,
    health: &Health,
    mut asked_to_end: LeaveRequests,
) -> Result<Ended, AgentError> {
    let launched = who.local_rank.is_some();
    let patience = Duration::from_secs(cli.connect_timeout.into());
    let coordinator = Coordinator::of(cli, launched)?;
    let cache = setup::cache(cli)?;
    let mut next = tokio::select! {
        // An orphan must not register with its coordinator's successor, only to leave at once.
        biased;
        () = parent_exited(), if launched => return Err(AgentError::Broken(ORPHANED.to_owned())),
        first = session::open(&coordinator, who, None, patience) => first?,
        () = asked_to_end.recv() => return Ok(Ended::AskedToEnd),
    };
    while let Some(session) = next {
        let trace = begin_log(logs, &session.registered);
        let returns = !launched && !session.registered.study_id.is_empty();
        let mut prepared = match setup::prepare(cli, &coordinator, &session, &cache).await {
            // A phase of the job may end while a worker that has joined late still asks for the list of images.
            Err(AgentError::Broken(cause)) => {
                tracing::info!(cause, "the session ended early; opening the next");
                drop(session);
                next = tokio::select! {
                    session = session::open(&coordinator, who, None, patience) => session.map_err(disconnected)?,
                    () = asked_to_end.recv() => return Ok(Ended::AskedToEnd),
                };
                continue;
            }
            prepared => prepared?,
        };
        if launched {
            // This worker sees the coordinator's own files.
            prepared.setup.settings.offered_weights.clear();
        }
        let spans = Spans::start(&prepared.otlp_endpoint, "finetune-worker", trace);
        let hold_timeout = prepared.hold_timeout;
        let run = JoinedRun {
            coordinator: &coordinator,
            who,
            joined: session.registered.clone(),
            hold_timeout,
            store_key: prepared.store_key,
            trainer: Trainer::start(prepared.setup, prepared.warnings, spans.clone()).await?,
        };
        let left = run.stay(session, health, &mut asked_to_end).await;
        if let Some(spans) = spans {
            spans.finish().await;
        }
        if !launched && !returns && outdates_images(&left) {
            clear(&cache);
        }
        next = match left {
            Ok(Left::Moved(session)) => session.map(|session| *session),
            Ok(Left::Ended(ended)) if !launched && ended.is_followed_by_a_run(returns) => {
                health.set(health::State::Connecting);
                let timeout = hold_timeout.max(patience);
                tokio::select! {
                    session = session::open(&coordinator, who, None, timeout) => session.map_err(disconnected)?,
                    () = asked_to_end.recv() => return Ok(Ended::AskedToEnd),
                }
            }
            Ok(Left::Ended(Ended::ByCoordinator | Ended::JobContinues)) => None,
            Ok(Left::Ended(ended)) => return Ok(ended),
            Err(AgentError::RunLost(cause)) if returns => {
                tracing::warn!("the candidate has ended early: {}", printable(&cause));
                return Ok(Ended::CandidateFailed);
            }
            Err(error) => return Err(error),
        };
    }
    if !launched {
        clear(&cache);
    }
    Ok(Ended::ByCoordinator)
}

/// Marks all further log lines with the trace of the job, logs the run that was joined, and returns the trace.
fn begin_log(logs: &LogTrace, registered: &v1::Registered) -> TraceId {
    let trace = TraceId::of_run(job_id(registered));
    logs.set(trace);
    tracing::info!("joined run {}, trace {trace}", registered.run_id);
    if let Some(libtorch) = libtorch::loaded() {
        tracing::info!("libtorch: {}", libtorch.display());
    }
    trace
}

/// Clears the image cache, which a launcher keeps after the run. If the run failed because a file had changed, a resume
/// must not find that file's pixels there. A coordinator's cache ends with its run instead.
fn clear(cache: &MachineCache) {
    if let Err(error) = cache.clear() {
        tracing::warn!(%error, "cannot free the image cache");
    }
}

/// Whether the next run that this process joins may have other images than the one that it has `left`.
fn outdates_images(left: &Result<Left, AgentError>) -> bool {
    matches!(
        left,
        Ok(Left::Ended(Ended::JobContinues)) | Err(AgentError::RunLost(_))
    )
}

/// Converts the error of an attempt to reach a coordinator that has answered before.
fn disconnected(error: AgentError) -> AgentError {
    match error {
        AgentError::Unreachable { .. } | AgentError::OtherToken(_) => {
            AgentError::Disconnected(error.to_string())
        }
        other => other,
    }
}

/// The reason why a training thread is no longer needed.
enum Left {
    Ended(Ended),
    /// The job has other settings, or a study has another run for the worker, or none any more. The session carries the
    /// settings for a new training thread.
    Moved(Option<Box<Session>>),
}

/// Parses the local rank that the coordinator gave this process. Returns `None` if a user started the worker.
fn local_rank(variable: Option<OsString>) -> Result<Option<u32>, AgentError> {
    let Some(value) = variable else {
        return Ok(None);
    };
    let number = value.to_str().and_then(|text| text.parse().ok());
    number.map(Some).ok_or_else(|| {
        AgentError::Usage(format!(
            "{} is {value:?}, which is not a local rank; only a coordinator sets it, for the workers \
             that it starts: unset it",
            proto::LOCAL_RANK_VARIABLE
        ))
    })
}

struct JoinedRun<'a> {
    coordinator: &'a Coordinator,
    who: Identity,
    /// The run and the settings with which the training thread has started.
    joined: v1::Registered,
    /// How long the worker keeps trying to reconnect to a lost coordinator.
    hold_timeout: Duration,
    store_key: watch::Sender<String>,
    trainer: Trainer,
}

impl JoinedRun<'_> {
    /// Serves one session after another until the run ends.
    async fn stay(
        mut self,
        mut session: Session,
        health: &Health,
        asked_to_end: &mut LeaveRequests,
    ) -> Result<Left, AgentError> {
        loop {
            let key = session.registered.store_key.clone();
            self.store_key.send_replace(key);
            health.set(health::State::Joined(self.trainer.activity.clone()));
            match self.trainer.serve(session, asked_to_end).await {
                Err(AgentError::Broken(cause)) if cause == session::CLOSED => {
                    tracing::info!("{cause}; opening the next");
                    health.set(health::State::Reconnecting);
                }
                Err(AgentError::Broken(cause)) => {
                    let seconds = self.hold_timeout.as_secs();
                    tracing::warn!(
                        cause,
                        "lost the coordinator; retaining the state and retrying for {seconds} s"
                    );
                    health.set(health::State::Reconnecting);
                }
                ended => return ended.map(Left::Ended),
            }
            let former = Some(self.joined.run_id.as_str());
            let reopened = tokio::select! {
                session = session::open(self.coordinator, self.who, former, self.hold_timeout) => {
                    session.map_err(disconnected)?
                }
                () = asked_to_end.recv() => return Ok(Left::Ended(Ended::AskedToEnd)),
            };
            session = match reopened {
                Some(session) if job_id(&session.registered) != job_id(&self.joined) => {
                    let message = "another run is at this address; start a new worker to join it";
                    let refusal = AgentError::Refused(message.to_owned());
                    return Err(AgentError::RunLost(refusal.to_string()));
                }
                Some(session) if !needs_new_thread(&self.joined, &session.registered) => session,
                other => {
                    self.trainer.stop().await;
                    return Ok(Left::Moved(other.map(Box::new)));
                }
            };
            tracing::info!("rejoined the run");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::ffi::OsStringExt;

    use super::*;

    #[test]
    fn a_local_rank_is_a_number_or_absent() {
        assert_eq!(local_rank(None).unwrap(), None);
        assert_eq!(local_rank(Some("3".into())).unwrap(), Some(3));
        let unreadable = OsString::from_vec(vec![0xff]);
        for wrong in ["".into(), "-1".into(), "three".into(), unreadable] {
            let refused = local_rank(Some(wrong)).unwrap_err().to_string();
            assert!(refused.contains("FINETUNE_LOCAL_RANK"), "{refused}");
        }
    }
}
