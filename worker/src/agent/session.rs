//! Connects to the coordinator and registers, retrying until it answers or a timeout expires.

use std::time::Duration;

use proto::v1;
use proto::v1::coordinator_message::Message as Down;
use proto::v1::worker_message::Message as Up;
use rustix::system::uname;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status, Streaming};

use crate::agent::connect::{self, Client, Coordinator};
use crate::error::AgentError;
use crate::trainer::processors;

/// The cause of a session that the coordinator has ended in order, as it does between the phases of a job.
pub(crate) const CLOSED: &str = "the coordinator closed the session";
const RETRY: Duration = Duration::from_millis(200);
/// The number of messages that can be queued while the coordinator is not reading.
const OUTBOX: usize = 1024;
/// The outbox slots reserved for messages that cannot be deferred. There are few of those, each sent at most
/// once per session.
const KEPT: usize = 64;

/// An open gRPC session, with the coordinator's `Registered` message.
pub(crate) struct Session {
    pub(crate) client: Client,
    pub(crate) outbox: Outbox,
    pub(crate) inbound: Streaming<v1::CoordinatorMessage>,
    pub(crate) registered: v1::Registered,
}

/// Identifies this process to the coordinator across all of its sessions.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Identity {
    pub(crate) local_rank: Option<u32>,
    instance: u64,
}

impl Identity {
    /// Creates a random identity. `local_rank` is set if a coordinator launched this process.
    pub(crate) fn new(local_rank: Option<u32>) -> Result<Self, getrandom::Error> {
        Ok(Self {
            local_rank,
            // 0 means "no ID" on the wire.
            instance: getrandom::u64()?.max(1),
        })
    }
}

/// Returns the id that all runs of a study have in common. For a run by itself, that is its own id.
pub(crate) fn job_id(registered: &v1::Registered) -> &str {
    match registered.study_id.as_str() {
        "" => &registered.run_id,
        study => study,
    }
}

/// How an attempt to open a session has ended, once the coordinator has answered.
enum Answer {
    Session(Box<Session>),
    StudyOver,
    /// The connection broke while the worker was waiting for a candidate.
    Interrupted,
}

/// Connects and registers, retrying for up to `timeout`. In a study, it then waits for a candidate for as long as
/// it takes, and returns `None` if the study ends first. `former` is the run whose state the worker retains.
pub(crate) async fn open(
    coordinator: &Coordinator,
    who: Identity,
    former: Option<&str>,
    timeout: Duration,
) -> Result<Option<Session>, AgentError> {
    let unreachable = |cause: String| AgentError::Unreachable {
        url: coordinator.url.clone(),
        seconds: timeout.as_secs(),
        cause,
    };
    let mut deadline = Instant::now() + timeout;
    let mut logged = String::new();
    loop {
        let cause = match register(coordinator, who, former).await {
            Ok(Answer::Session(session)) => return Ok(Some(*session)),
            Ok(Answer::StudyOver) => return Ok(None),
            Ok(Answer::Interrupted) => {
                deadline = Instant::now() + timeout;
                tokio::time::sleep(RETRY).await;
                continue;
            }
            Err(AgentError::Broken(cause)) => cause,
            // During a rotation, one side has the new token first.
            Err(AgentError::OtherToken(cause)) if Instant::now() < deadline => cause,
            Err(error) => return Err(error),
        };
        if Instant::now() >= deadline {
            return Err(unreachable(cause));
        }
        if logged != cause {
            tracing::info!("cannot reach the coordinator yet: {cause}");
            logged = cause;
        }
        tokio::time::sleep(RETRY).await;
    }
}

fn failure(status: Status) -> AgentError {
    if let Some(cause) = connect::broken(&status) {
        return AgentError::Broken(cause);
    }
    let message = status.message().to_owned();
    match status.code() {
        Code::Unavailable
        | Code::Unknown
        | Code::Cancelled
        | Code::DeadlineExceeded
        | Code::ResourceExhausted => AgentError::Broken(message),
        _ => AgentError::Refused(message),
    }
}

/// Makes one attempt to open a session. Only [`AgentError::Broken`] is worth a retry.
async fn register(
    coordinator: &Coordinator,
    who: Identity,
    former: Option<&str>,
) -> Result<Answer, AgentError> {
    let connection = coordinator.connect().await?;
    let (outbox, outgoing) = mpsc::channel(OUTBOX);
    let outbox = Outbox(outbox);
    outbox.send(Up::Register(v1::Register {
        protocol_version: proto::PROTOCOL_VERSION,
        build: env!("WORKER_BUILD").to_owned(),
        host: uname().nodename().to_string_lossy().into_owned(),
        pid: std::process::id(),
        local_rank: who.local_rank,
        instance: who.instance,
        processors: Some(processors::of_this_process().into()),
    }));
    let response = connection
        .client(former)
        .session(ReceiverStream::new(outgoing))
        .await;
    let mut inbound = response.map_err(failure)?.into_inner();
    let mut first = next(&mut inbound).await.map_err(AgentError::Broken)?;
    if let Down::Standby(_) = first {
        tracing::info!("waiting for a candidate of the study");
        first = match next(&mut inbound).await {
            Ok(Down::Shutdown(shutdown)) if !shutdown.refused => return Ok(Answer::StudyOver),
            Ok(message) => message,
            Err(_) => return Ok(Answer::Interrupted),
        };
    }
    match first {
        Down::Registered(registered) => {
            coordinator.set_grace(Duration::from_secs(registered.grace_seconds.into()));
            Ok(Answer::Session(Box::new(Session {
                client: connection.client(Some(&registered.run_id)),
                outbox,
                inbound,
                registered,
            })))
        }
        Down::Shutdown(shutdown) => Err(AgentError::NotAdmitted(shutdown.reason)),
        _ => Err(AgentError::Broken(
            "the first message was not Registered".to_owned(),
        )),
    }
}

/// Receives the coordinator's next message, or returns why the session has ended.
pub(crate) async fn next(inbound: &mut Streaming<v1::CoordinatorMessage>) -> Result<Down, String> {
    let received = inbound.message().await;
    let received = received.map_err(|status| status.message().to_owned())?;
    let message = received.and_then(|received| received.message);
    message.ok_or_else(|| CLOSED.to_owned())
}

/// The queue of messages to the coordinator. gRPC drains it as fast as the coordinator reads.
#[derive(Debug, Clone)]
pub(crate) struct Outbox(mpsc::Sender<v1::WorkerMessage>);

impl Outbox {
    /// Returns whether there is room for a deferrable message. Heartbeats and the training thread's messages
    /// are deferrable: a coordinator that is not reading grants no steps, so the thread soon stops.
    pub(crate) fn has_room(&self) -> bool {
        self.0.capacity() > KEPT
    }

    /// Queues a message without blocking.
    pub(crate) fn send(&self, message: Up) {
        // A closed outbox means a broken session, which the reading side reports.
        let _ = self.0.try_send(v1::WorkerMessage {
            message: Some(message),
        });
    }
}
