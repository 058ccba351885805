//! The lobby of a study, in which remote workers wait until a candidate needs them. It decides nothing: it reports each
//! session to the [`LobbyControl`], and carries out the [`Order`] that it gets back.

use std::collections::HashMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::atomic::{AtomicU64, Ordering};

use coordinator_core::event::Processors;
use futures_util::stream::{self, BoxStream, StreamExt};
use proto::v1;
use proto::v1::coordinator_message::Message as Down;
use tokio::sync::{mpsc, oneshot, watch};
use tonic::{Request, Status, Streaming};

use super::admission::Admission;
use super::builds::Builds;
use super::run_service::RunService;
use super::session::Registering;
use crate::runtime::channels::RunOver;

/// The coordinator's side of a session.
pub type Messages = BoxStream<'static, Result<v1::CoordinatorMessage, Status>>;

/// The runs of the candidates that are training, by their ids.
type Runs = HashMap<String, RunService>;

#[derive(Debug)]
pub struct Lobby {
    admission: Admission,
    next_session: AtomicU64,
    visits: mpsc::UnboundedSender<Visit>,
    runs: watch::Receiver<Runs>,
}

/// The study's end of a [`Lobby`].
#[derive(Debug)]
pub struct LobbyControl {
    pub visits: mpsc::UnboundedReceiver<Visit>,
    pub runs: watch::Sender<Runs>,
}

#[derive(Debug)]
pub enum Visit {
    Arrived(Arrival),
    /// The session with this number has ended, in the lobby or in a run.
    Left(u64),
}

#[derive(Debug)]
pub struct Arrival {
    pub session: u64,
    /// The id of the worker since its last start.
    pub instance: u64,
    /// A hash of its host and process id, which stays when it starts anew after a candidate has failed.
    pub process: u64,
    /// A hash of its machine's id.
    pub machine: u64,
    /// The id of the run whose state the worker retains.
    pub former: Option<String>,
    pub processors: Processors,
    /// Dropping this ends the session, and the worker then opens another.
    pub order: oneshot::Sender<Order>,
}

#[derive(Debug)]
pub enum Order {
    Join(RunService),
    /// Exit with an error, for this reason.
    Refuse(String),
    /// Exit, because the study has ended.
    Dismiss,
}

/// Reports the end of a session when its stream is dropped.
struct Presence {
    session: u64,
    visits: mpsc::UnboundedSender<Visit>,
}

impl Drop for Presence {
    fn drop(&mut self) {
        // Sending fails if the study is over.
        let _ = self.visits.send(Visit::Left(self.session));
    }
}

impl Lobby {
    pub fn new() -> (Self, LobbyControl) {
        let (sender, visits) = mpsc::unbounded_channel();
        let (runs, known_runs) = watch::channel(Runs::new());
        let lobby = Self {
            admission: Admission::default(),
            next_session: AtomicU64::new(0),
            visits: sender,
            runs: known_runs,
        };
        (lobby, LobbyControl { visits, runs })
    }

    pub(super) fn run(&self, id: &str) -> Result<RunService, Status> {
        Ok(self.runs.borrow().get(id).cloned().ok_or(RunOver)?)
    }

    /// Opens a session that answers `Standby` at once, and continues as its order says.
    pub(super) async fn enter(
        &self,
        request: Request<Streaming<v1::WorkerMessage>>,
        former: Option<String>,
        builds: &Builds,
    ) -> Result<Messages, Status> {
        let _starting = self.admission.session()?;
        let registering = Registering::receive(request, builds).await?;
        let session = self.next_session.fetch_add(1, Ordering::Relaxed);
        let (order, ordered) = oneshot::channel();
        let (register, hasher) = (
            &registering.register,
            BuildHasherDefault::<DefaultHasher>::new(),
        );
        let processors = Processors::from(register.processors.clone().unwrap_or_default());
        let arrival = Arrival {
            session,
            instance: register.instance,
            process: hasher.hash_one((&register.host, register.pid)),
            machine: hasher.hash_one(&processors.machine),
            former,
            processors,
            order,
        };
        self.visits
            .send(Visit::Arrived(arrival))
            .map_err(|_| RunOver)?;
        let presence = Presence {
            session,
            visits: self.visits.clone(),
        };
        let rest = stream::once(async move {
            let obeyed = obey(ordered, registering).await;
            obeyed.unwrap_or_else(|status| stream::iter([Err(status)]).boxed())
        });
        let messages = only(Down::Standby(v1::Standby {})).chain(rest.flatten());
        Ok(messages
            .inspect(move |_| {
                let _until_dropped = &presence;
            })
            .boxed())
    }
}

async fn obey(
    order: oneshot::Receiver<Order>,
    registering: Registering,
) -> Result<Messages, Status> {
    let (reason, refused) = match order.await.map_err(|_| RunOver)? {
        Order::Join(run) => {
            let starting = run.admission.session()?;
            return Ok(run.sessions.open(registering, starting).await?.boxed());
        }
        Order::Refuse(reason) => (reason, true),
        Order::Dismiss => ("the study has ended".to_owned(), false),
    };
    Ok(only(Down::Shutdown(v1::Shutdown {
        reason,
        refused,
        ..v1::Shutdown::default()
    })))
}

fn only(message: Down) -> Messages {
    let message = Some(message);
    stream::iter([Ok(v1::CoordinatorMessage { message })]).boxed()
}
