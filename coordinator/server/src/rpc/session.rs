//! A worker's session, the bidirectional stream that carries its messages to the driver's mailbox and the
//! driver's commands back. The stream is read only as fast as the driver consumes it, so HTTP/2 flow control
//! slows down a worker that sends too much.

use std::error::Error;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use coordinator_core::{Event, WorkerId};
use prost::Message;
use proto::v1;
use proto::v1::worker_message::Message as Up;
use scoring::{Objective, Targets};
use tokio::sync::{mpsc, oneshot};
use tokio_stream::Stream;
use tonic::{Request, Status, Streaming};

use super::admission::{Admission, Permit};
use super::builds::Builds;
use super::convert::{self, MessageContext};
use super::dataset::OwnCopy;
use super::file_lists::{FileLists, Part};
use super::limits::{REGISTER_TIMEOUT, SESSION_DRAIN_TIMEOUT, within};
use super::validate;
use crate::runtime::channels::{Commands, NotReading, RunOver};
use crate::runtime::input::DriverInput;
use crate::runtime::{Mailbox, Outbox};

/// The handler that opens worker sessions.
#[derive(Debug)]
pub(super) struct Sessions {
    pub(super) admission: Admission,
    pub(super) mailbox: Mailbox,
    pub(super) wire: Arc<MessageContext>,
    pub(super) lists: Arc<FileLists>,
    pub(super) own_copy: Arc<OwnCopy>,
}

impl From<RunOver> for Status {
    fn from(over: RunOver) -> Self {
        Self::unavailable(over.to_string())
    }
}

/// A session whose worker has sent a valid `Register`, and has not been passed to a run yet.
pub(super) struct Registering {
    pub(super) register: v1::Register,
    host: Option<String>,
    inbound: Streaming<v1::WorkerMessage>,
    /// Keeps workers of other builds out while the session lasts.
    build: Arc<String>,
}

impl Registering {
    /// Waits for `Register`.
    pub(super) async fn receive(
        request: Request<Streaming<v1::WorkerMessage>>,
        builds: &Builds,
    ) -> Result<Self, Status> {
        let host = request.remote_addr().map(host_of);
        let mut inbound = request.into_inner();
        let first = within(REGISTER_TIMEOUT, "Register", inbound.message()).await?;
        let register = validate::register(first)?;
        Ok(Self {
            build: builds.admit(&register.build)?,
            register,
            host,
            inbound,
        })
    }
}

impl Sessions {
    /// Registers the worker with the driver, and spawns a task that reads its remaining messages. `starting` is the
    /// permit of a session that is not live yet.
    pub(super) async fn open(
        &self,
        registering: Registering,
        starting: Permit,
    ) -> Result<SessionStream, Status> {
        let Registering {
            register,
            host,
            inbound,
            build,
        } = registering;
        let registration = convert::registration(register);
        let (own_copy, local_rank) = (Arc::clone(&self.own_copy), registration.local_rank);
        let (outbox, Commands { commands, evicted }) = Outbox::new();
        let (reply, name) = oneshot::channel();
        let input = DriverInput::Register {
            registration,
            outbox,
            reply,
        };
        self.mailbox.send(input, 0).await?;
        let (admit, admitted) = oneshot::channel();
        let (end, ended) = oneshot::channel();
        let (admission, mailbox) = (self.admission.clone(), self.mailbox.clone());
        let objective = self.wire.objective;
        let lists = Arc::clone(&self.lists);
        // Continue in a separate task. This future is dropped when the client disconnects, but the loss of a
        // registered worker must still be reported.
        tokio::spawn(async move {
            let Ok(worker) = name.await else {
                return;
            };
            let _live = (admission.live(worker.0), build);
            drop(starting);
            // Sending fails if the client has disconnected, which the first read also detects.
            let _ = admit.send(worker);
            own_copy.announce(local_rank, &mailbox).await;
            let reader = Reader {
                worker,
                host: host.unwrap_or_else(|| "127.0.0.1".to_owned()),
                inbound,
                parts: Parts::default(),
                lists,
                objective,
                mailbox: mailbox.clone(),
            };
            if let Err(status) = reader.read(evicted).await {
                // Workers also disconnect when they exit normally, so the run itself reports a broken
                // connection if it means a lost worker. Other errors are protocol violations by the worker.
                match status.source() {
                    Some(_) => {
                        tracing::debug!(target: "coordinator::rpc::session", %worker, "session closed: {}", status.message())
                    }
                    None => {
                        tracing::warn!(target: "coordinator::rpc::session", %worker, "session closed: {}", status.message())
                    }
                }
                // Sending fails if the client has disconnected.
                let _ = end.send(status);
            }
            // Sending fails if the run is over.
            let _ = mailbox
                .send(DriverInput::Event(Event::Lost { worker }), 0)
                .await;
        });
        Ok(SessionStream {
            worker: admitted.await.map_err(|_| RunOver)?,
            commands,
            ended: Some(ended),
            wire: Arc::clone(&self.wire),
        })
    }
}

struct Reader {
    worker: WorkerId,
    host: String,
    inbound: Streaming<v1::WorkerMessage>,
    parts: Parts,
    lists: Arc<FileLists>,
    objective: Objective,
    mailbox: Mailbox,
}

/// What has arrived so far of a file list or an epoch's report that spans several messages.
#[derive(Default)]
struct Parts {
    files: Vec<Part>,
    /// The number of entries in those parts.
    entries: usize,
    validation: Vec<v1::ValidationSum>,
    /// The number of 4-byte values that both hold: targets and outputs.
    values: usize,
}

impl Parts {
    /// Reassembles a message sent in parts, returning `None` until the last part arrives. Other messages
    /// pass through.
    fn join(
        &mut self,
        mut message: v1::WorkerMessage,
        lists: &FileLists,
    ) -> Result<Option<v1::WorkerMessage>, Status> {
        match &mut message.message {
            Some(Up::Scanned(scanned)) => {
                validate::files(self.entries, &scanned.files)?;
                let targets =
                    |file: &v1::FileEntry| file.target_outputs.len().max(file.target_values.len());
                self.hold(scanned.files.iter().map(targets).sum())?;
                self.entries += scanned.files.len();
                let files = std::mem::take(&mut scanned.files);
                if !files.is_empty() {
                    self.files.push(lists.share(self.files.len(), files));
                }
                if scanned.continued {
                    return Ok(None);
                }
                scanned.files.reserve_exact(self.entries);
                for part in std::mem::take(self).files {
                    scanned.files.extend(Arc::unwrap_or_clone(part));
                }
            }
            Some(Up::ValidationPart(part)) => {
                self.hold((part.encoded_len() + size_of_val(part)) / 4)?;
                self.validation.push(std::mem::take(part));
                return Ok(None);
            }
            Some(Up::EpochReport(report)) => {
                report.validation.extend(std::mem::take(self).validation)
            }
            _ => {}
        }
        Ok(Some(message))
    }

    fn hold(&mut self, values: usize) -> Result<(), Status> {
        self.values += values;
        validate::count("a message in parts", self.values, Targets::MAX_CELLS)
    }
}

impl Reader {
    /// Reads messages until the worker or the driver ends the session, or a message is rejected.
    async fn read(mut self, evicted: oneshot::Receiver<NotReading>) -> Result<(), Status> {
        let drained = async {
            match evicted.await {
                Ok(reason) => Err(Status::resource_exhausted(reason.to_string())),
                Err(_) => {
                    tokio::time::sleep(SESSION_DRAIN_TIMEOUT).await;
                    Ok(())
                }
            }
        };
        tokio::select! {
            read = self.read_on() => read,
            drained = drained => drained,
        }
    }

    async fn read_on(&mut self) -> Result<(), Status> {
        while let Some(message) = self.inbound.message().await? {
            let _joining = match &message.message {
                Some(Up::Scanned(last)) if !last.continued => Some(self.lists.joining.lock().await),
                _ => None,
            };
            let Some(message) = self.parts.join(message, &self.lists)? else {
                continue;
            };
            let wire = message.encoded_len();
            let message: Up = validate::message(message, self.objective)?;
            let bytes = wire + memory_of_elements(&message);
            let Some(event) = convert::event(self.worker, &self.host, message) else {
                return Ok(());
            };
            let event = DriverInput::Event(event);
            if self.mailbox.send(event, bytes).await.is_err() {
                // The run is over. Return no error status, which would overtake the `Shutdown` queued for the
                // worker.
                break;
            }
        }
        Ok(())
    }
}

/// Returns the in-memory size of a message's repeated elements, excluding their heap contents. The encoded
/// length underestimates it: an empty element takes 2 bytes on the wire.
fn memory_of_elements(message: &Up) -> usize {
    match message {
        Up::Scanned(m) => size_of_val(&m.files[..]) + size_of_val(&m.classes[..]),
        Up::Prepared(m) => size_of_val(&m.bad[..]) + size_of_val(&m.signatures[..]),
        Up::Signed(m) => size_of_val(&m.signatures[..]),
        Up::EpochReport(m) => size_of_val(&m.validation[..]),
        _ => 0,
    }
}

/// The response stream of a session: the worker's commands, followed by the error that ended the session, if
/// any.
#[derive(Debug)]
pub(super) struct SessionStream {
    worker: WorkerId,
    commands: mpsc::Receiver<coordinator_core::Command>,
    /// Receives the error that ends the session. Commands still queued are then discarded.
    ended: Option<oneshot::Receiver<Status>>,
    wire: Arc<MessageContext>,
}

impl Stream for SessionStream {
    type Item = Result<v1::CoordinatorMessage, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if let Some(ended) = &mut self.ended
            && let Poll::Ready(status) = Pin::new(ended).poll(context)
        {
            self.ended = None;
            if let Ok(status) = status {
                self.commands.close();
                while self.commands.try_recv().is_ok() {}
                return Poll::Ready(Some(Err(status)));
            }
        }
        let next = std::task::ready!(self.commands.poll_recv(context));
        Poll::Ready(next.map(|outgoing| Ok(convert::message(self.worker, outgoing, &self.wire))))
    }
}

/// Formats the IP address of `peer` as the host of a `host:port` string, with brackets for IPv6.
fn host_of(peer: SocketAddr) -> String {
    match peer.ip().to_canonical() {
        IpAddr::V4(ip) => ip.to_string(),
        IpAddr::V6(ip) => format!("[{ip}]"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_in_parts_is_put_together_and_stays_bounded() {
        let part = |paths: &[&str], continued| {
            let file = |path: &&str| v1::FileEntry {
                path: (*path).to_owned(),
                ..Default::default()
            };
            let scanned = v1::Scanned {
                files: paths.iter().map(file).collect(),
                continued,
                ..Default::default()
            };
            v1::WorkerMessage {
                message: Some(Up::Scanned(scanned)),
            }
        };
        let lists = FileLists::default();
        let join = |parts: &mut Parts, paths: &[&str], continued| {
            parts.join(part(paths, continued), &lists)
        };
        let (mut files, mut other) = (Parts::default(), Parts::default());
        assert_eq!(join(&mut files, &["a", "b"], true).unwrap(), None);
        assert_eq!(join(&mut files, &["c"], true).unwrap(), None);
        // Another worker shares the part that is equal, and keeps the one that differs.
        assert_eq!(join(&mut other, &["a", "b"], true).unwrap(), None);
        assert_eq!(join(&mut other, &["x"], true).unwrap(), None);
        assert!(Arc::ptr_eq(&files.files[0], &other.files[0]));

        let whole = join(&mut files, &["d"], false).unwrap();
        assert_eq!(whole, Some(part(&["a", "b", "c", "d"], false)));
        let whole = join(&mut other, &[], false).unwrap();
        assert_eq!(whole, Some(part(&["a", "b", "x"], false)));
        let long = "x".repeat(4097);
        assert!(join(&mut files, &[&long], true).is_err());
    }

    #[test]
    fn a_list_of_empty_names_counts_as_the_memory_that_it_takes() {
        let files = vec![v1::FileEntry::default(); 1_000];
        let scanned = v1::Scanned {
            files,
            ..Default::default()
        };
        let wire = scanned.encoded_len();
        let memory = memory_of_elements(&Up::Scanned(scanned));
        assert!(wire < 3_000 && memory >= 32_000, "{wire} {memory}");
    }
}
