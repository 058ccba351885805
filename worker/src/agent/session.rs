//! Connects to the coordinator and registers, retrying until it answers or a timeout expires.

use std::time::Duration;

use proto::v1;
use proto::v1::coordinator_message::Message as Down;
use proto::v1::worker_message::Message as Up;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status, Streaming};

use crate::agent::connect::{self, Client, Coordinator};
use crate::error::AgentError;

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
    local_rank: Option<u32>,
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

/// Connects and registers, retrying for up to `timeout`.
pub(crate) async fn open(
    coordinator: &Coordinator,
    who: Identity,
    timeout: Duration,
) -> Result<Session, AgentError> {
    let unreachable = |cause: String| AgentError::Unreachable {
        url: coordinator.url().to_owned(),
        seconds: timeout.as_secs(),
        cause,
    };
    let deadline = Instant::now() + timeout;
    let mut logged = String::new();
    loop {
        let attempt = async {
            let client = coordinator.client().await.map_err(Attempt::Again)?;
            register(client, who).await
        };
        match attempt.await {
            Ok(session) => return Ok(session),
            Err(Attempt::Final(error)) => return Err(error),
            Err(Attempt::Again(cause)) if Instant::now() >= deadline => {
                return Err(unreachable(cause));
            }
            Err(Attempt::Again(cause)) => {
                if logged != cause {
                    tracing::info!("cannot reach the coordinator yet: {cause}");
                    logged = cause;
                }
                tokio::time::sleep(RETRY).await;
            }
        }
    }
}

/// A failed attempt to open a session, which is either retryable or final.
enum Attempt {
    Again(String),
    Final(AgentError),
}

impl Attempt {
    fn status(status: &Status) -> Self {
        if let Some(cause) = connect::broken(status) {
            return Self::Again(cause);
        }
        let message = status.message().to_owned();
        match status.code() {
            Code::Unavailable
            | Code::Unknown
            | Code::Cancelled
            | Code::DeadlineExceeded
            | Code::ResourceExhausted => Self::Again(message),
            _ => Self::Final(AgentError::Refused(message)),
        }
    }
}

async fn register(mut client: Client, who: Identity) -> Result<Session, Attempt> {
    let (outbox, outgoing) = mpsc::channel(OUTBOX);
    let outbox = Outbox(outbox);
    let register = v1::Register {
        protocol_version: proto::PROTOCOL_VERSION,
        host: rustix::system::uname()
            .nodename()
            .to_string_lossy()
            .into_owned(),
        pid: std::process::id(),
        local_rank: who.local_rank,
        instance: who.instance,
    };
    outbox.send(Up::Register(register));
    let mut inbound = client
        .session(ReceiverStream::new(outgoing))
        .await
        .map_err(|status| Attempt::status(&status))?
        .into_inner();
    match next(&mut inbound).await {
        Ok(Down::Registered(registered)) => Ok(Session {
            client,
            outbox,
            inbound,
            registered,
        }),
        Ok(Down::Shutdown(shutdown)) => {
            Err(Attempt::Final(AgentError::NotAdmitted(shutdown.reason)))
        }
        Ok(_) => Err(Attempt::Again(
            "the first message was not Registered".to_owned(),
        )),
        Err(cause) => Err(Attempt::Again(cause)),
    }
}

/// Receives the coordinator's next message, or returns why the session has ended.
pub(crate) async fn next(inbound: &mut Streaming<v1::CoordinatorMessage>) -> Result<Down, String> {
    match inbound.message().await {
        Ok(Some(v1::CoordinatorMessage {
            message: Some(message),
        })) => Ok(message),
        Ok(_) => Err("the coordinator closed the session".to_owned()),
        Err(status) => Err(status.message().to_owned()),
    }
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
