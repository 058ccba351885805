//! A gRPC client that violates the protocol.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};
use std::thread::JoinHandle;

use common::token::Token;
use hyper_util::rt::TokioIo;
use integration_tests::{TIMEOUT, binary, printed};
use proto::v1;
use proto::v1::trainer_client::TrainerClient;
use proto::v1::worker_message::Message as Up;
use tokio::runtime::Runtime;
use tokio::sync::mpsc;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use tonic::transport::{Channel, Endpoint, Uri};

/// A misbehaving gRPC client. Each call opens a new connection and returns the status that ended it.
pub(crate) struct RogueClient {
    runtime: Runtime,
    url: String,
    token: Option<Token>,
}

/// The build that `worker --version` names.
pub(crate) static BUILD: LazyLock<String> = LazyLock::new(|| {
    let [version, _] = printed(Command::new(binary("worker")).arg("--version"), 0);
    version.split_whitespace().last().unwrap().to_owned()
});

fn register_message() -> v1::Register {
    v1::Register {
        build: BUILD.clone(),
        protocol_version: proto::PROTOCOL_VERSION,
        host: "rogue".to_owned(),
        instance: fastrand::u64(1..),
        ..Default::default()
    }
}

fn up(message: Up) -> v1::WorkerMessage {
    v1::WorkerMessage {
        message: Some(message),
    }
}

impl RogueClient {
    pub(crate) fn at(url: &str, token: Option<&str>) -> Self {
        Self {
            runtime: Runtime::new().unwrap(),
            url: url.to_owned(),
            token: token.map(|text| Token::parse(text).unwrap()),
        }
    }

    async fn client(&self) -> TrainerClient<Channel> {
        let endpoint = Endpoint::from_shared(self.url.clone()).unwrap();
        let Some(token) = self.token.clone() else {
            return TrainerClient::new(endpoint.connect().await.expect("a connection"));
        };
        let connector = tower::service_fn(move |url: Uri| {
            let token = token.clone();
            async move {
                let address = url.authority().unwrap().as_str();
                let stream = tokio::net::TcpStream::connect(address).await?;
                token.connect(stream).await.map(TokioIo::new)
            }
        });
        let channel = endpoint.connect_with_connector(connector).await;
        TrainerClient::new(channel.expect("a connection"))
    }

    /// Sends `messages`, and waits for the session's end.
    fn session(&self, messages: Vec<v1::WorkerMessage>) -> Status {
        let session = async {
            // The session stays open after the last message.
            let outgoing = tokio_stream::iter(messages).chain(tokio_stream::pending());
            let mut client = self.client().await;
            let mut inbound = client.session(outgoing).await?.into_inner();
            while inbound.message().await?.is_some() {}
            Ok(())
        };
        self.status_of(session)
    }

    fn status_of<T>(&self, call: impl Future<Output = Result<T, Status>>) -> Status {
        let limited = async { tokio::time::timeout(TIMEOUT, call).await };
        let answer = self.runtime.block_on(limited).expect("an end in time");
        answer.err().unwrap_or_else(|| Status::ok("accepted"))
    }

    pub(crate) fn register(&self, change: impl FnOnce(&mut v1::Register)) -> Status {
        let mut message = register_message();
        change(&mut message);
        self.session(vec![up(Up::Register(message))])
    }

    pub(crate) fn register_twice(&self) -> Status {
        self.session(vec![up(Up::Register(register_message())); 2])
    }

    pub(crate) fn without_register(&self) -> Status {
        let message = up(Up::Preparing(v1::Preparing { done: 1 }));
        self.session(vec![message])
    }

    pub(crate) fn silent(&self) -> Status {
        self.session(Vec::new())
    }

    /// Sends messages as fast as the coordinator accepts them, until the flood is stopped.
    pub(crate) fn flood(self) -> Flood {
        let (enough, sent) = (Arc::default(), Arc::default());
        let (until, count) = (Arc::clone(&enough), Arc::clone(&sent));
        let thread = std::thread::spawn(move || self.send_until(&until, &count));
        Flood {
            enough,
            sent,
            thread,
        }
    }

    fn send_until(&self, enough: &AtomicBool, sent: &AtomicU64) {
        let (sender, outgoing) = mpsc::channel(1);
        let talk = async {
            let mut next = up(Up::Register(register_message()));
            while !enough.load(Ordering::Relaxed) && sender.send(next).await.is_ok() {
                sent.fetch_add(1, Ordering::Relaxed);
                next = up(Up::StepReport(v1::StepReport::default()));
            }
            drop(sender);
        };
        let read = async {
            let outgoing = ReceiverStream::new(outgoing);
            let answer = self.client().await.session(outgoing).await;
            let mut inbound = answer.expect("a session").into_inner();
            // Read the commands, so that the client is not evicted for ignoring them.
            while let Ok(Some(_)) = inbound.message().await {}
        };
        self.runtime.block_on(async { tokio::join!(talk, read) });
    }

    /// Tries to download the best weights under the id `worker`.
    pub(crate) fn download(&self, worker: u64) -> Status {
        let request = v1::DownloadRequest {
            worker_id: worker,
            kind: v1::BlobKind::BestState.into(),
            ..Default::default()
        };
        self.status_of(async { self.client().await.download(request).await })
    }

    /// Tries to upload a valid blob under the id `worker`.
    pub(crate) fn upload(&self, worker: u64) -> Status {
        let header = v1::BlobHeader {
            worker_id: worker,
            kind: v1::BlobKind::BestState.into(),
            ..Default::default()
        };
        let chunks = common::blob::chunks(header, vec![1; 10]);
        let chunks = tokio_stream::iter(chunks);
        self.status_of(async { self.client().await.upload(chunks).await })
    }
}

/// Sends raw bytes to the coordinator at `host`, and reads until it closes the connection.
pub(crate) fn until_closed(host: &str, words: &[u8]) {
    let mut stream = TcpStream::connect(host).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.write_all(words).unwrap();
    // An HTTP/2 server first sends its settings and the reason for closing.
    let closed = stream.read_to_end(&mut Vec::new());
    if let Err(error) = closed {
        let waited = [ErrorKind::WouldBlock, ErrorKind::TimedOut].contains(&error.kind());
        assert!(!waited, "still open after {words:?}");
    }
}

/// A running flood of messages.
pub(crate) struct Flood {
    enough: Arc<AtomicBool>,
    sent: Arc<AtomicU64>,
    thread: JoinHandle<()>,
}

impl Flood {
    /// Returns the number of messages that were accepted so far.
    pub(crate) fn sent(&self) -> u64 {
        self.sent.load(Ordering::Relaxed)
    }

    pub(crate) fn stop(self) {
        self.enough.store(true, Ordering::Relaxed);
        self.thread.join().expect("the flood ends");
    }
}
