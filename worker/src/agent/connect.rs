//! Opens a gRPC connection to the coordinator, with TLS and the join token. Retries and messages are handled
//! in `session`.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use common::cache_dirs::own_variable;
use common::keepalive::{KeepaliveStream, KeepaliveTimeout, NO_PING_TIMEOUT, PING_INTERVAL};
use common::socket::{self, ShortPath};
use common::tls::TlsFiles;
use common::token::{self, Token, generated};
use hyper_util::rt::TokioIo;
use proto::v1::trainer_client::TrainerClient;
use proto::{MAX_MESSAGE_BYTES, RUN_HEADER};
use tokio::io::{AsyncRead, AsyncWrite, BufReader};
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::ServerName;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint, Uri};
use tonic::{Request, Status};

use crate::cli::Cli;
use crate::error::AgentError;

/// The timeout of one connection attempt, including the TLS handshake.
const ATTEMPT: Duration = Duration::from_secs(5);
/// HTTP/2 requires an authority, and a Unix socket has none.
const ANY_AUTHORITY: &str = "http://localhost";

/// A gRPC client that sends the [`Headers`] with each call.
pub(crate) type Client = TrainerClient<InterceptedService<Channel, Headers>>;

/// A gRPC interceptor that adds the id of the worker's run to each call, if it has one.
#[derive(Debug, Clone)]
pub(crate) struct Headers {
    run: Option<MetadataValue<Ascii>>,
}

impl Interceptor for Headers {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(run) = &self.run {
            request.metadata_mut().insert(RUN_HEADER, run.clone());
        }
        Ok(request)
    }
}

/// An open connection to the coordinator.
pub(crate) struct Connection {
    channel: Channel,
}

impl Connection {
    /// Returns a client whose calls name the run with the id `run`.
    pub(crate) fn client(&self, run: Option<&str>) -> Client {
        let headers = Headers {
            run: run.and_then(|id| id.parse().ok()),
        };
        TrainerClient::with_interceptor(self.channel.clone(), headers)
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES)
    }
}

trait Wire: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Wire for T {}

/// The coordinator's endpoint, with the TLS settings for it.
#[derive(Debug)]
enum Target {
    Tcp {
        host: String,
        port: u16,
        tls: Option<(TlsFiles, ServerName<'static>)>,
    },
    Unix(PathBuf),
}

/// Where the join token comes from. It is read again for each connection.
#[derive(Debug)]
enum TokenSource {
    File(PathBuf),
    /// The token that a coordinator of this user has generated, which is for loopback only.
    Generated {
        places: Vec<PathBuf>,
        /// Whether a coordinator has proved the token. From then on, the worker connects to none that cannot.
        is_required: AtomicBool,
    },
}

#[derive(Debug, thiserror::Error)]
#[error(
    "the coordinator has another join token than this worker, or none; give both the same \
     --token-file"
)]
struct OtherToken;

/// The address and credentials for connecting, and reconnecting, to the coordinator.
#[derive(Debug)]
pub(crate) struct Coordinator {
    /// The coordinator's address as the user gave it.
    pub(crate) url: String,
    target: Arc<Target>,
    token: Arc<TokenSource>,
    /// `None` if the coordinator started this worker. Its exit closes their Unix socket, so silence only means that
    /// it is paused, and the worker waits.
    keepalive: Option<KeepaliveTimeout>,
}

impl Coordinator {
    /// Reads the coordinator's address from the flags, and checks that the TLS and token files can be loaded.
    /// `launched` says whether the coordinator started this worker.
    pub(crate) fn of(cli: &Cli, launched: bool) -> Result<Self, AgentError> {
        let until_registered = Duration::from_secs(cli.connect_timeout.into());
        let coordinator = Self {
            url: cli.coordinator.clone(),
            target: Arc::new(Target::of(cli)?),
            token: Arc::new(match &cli.token_file {
                Some(path) => TokenSource::File(path.clone()),
                None => TokenSource::Generated {
                    places: generated::places(own_variable),
                    is_required: AtomicBool::new(false),
                },
            }),
            keepalive: (!launched).then(|| KeepaliveTimeout::new(until_registered)),
        };
        if let Some(files) = tls_files(cli)? {
            files.load().map_err(refuse)?;
        }
        if let Some(path) = &cli.token_file {
            Token::read(path).map_err(refuse)?;
        }
        Ok(coordinator)
    }

    /// Makes the run's `--grace` the time that the coordinator gets to answer a ping.
    pub(crate) fn set_grace(&self, grace: Duration) {
        if let Some(timeout) = &self.keepalive {
            timeout.set(grace);
        }
    }

    /// Makes one connection attempt. The token and the TLS files are read again for each connection, including the
    /// client's automatic reconnections.
    ///
    /// # Errors
    /// Only [`AgentError::Broken`] is worth a retry.
    pub(crate) async fn connect(&self) -> Result<Connection, AgentError> {
        let url = match *self.target {
            Target::Tcp { .. } => self.url.as_str(),
            Target::Unix(_) => ANY_AUTHORITY,
        };
        let endpoint = Endpoint::from_shared(url.to_owned())
            .map_err(|error| failed_attempt(&error))?
            .http2_keep_alive_interval(PING_INTERVAL)
            .keep_alive_timeout(NO_PING_TIMEOUT)
            .keep_alive_while_idle(true);
        let (target, token) = (Arc::clone(&self.target), Arc::clone(&self.token));
        let keepalive = self.keepalive.clone();
        let connector = tower::service_fn(move |_: Uri| {
            let (target, token) = (Arc::clone(&target), Arc::clone(&token));
            let keepalive = keepalive.clone();
            async move { target.dial(&token, keepalive).await.map(TokioIo::new) }
        });
        let channel = endpoint
            .connect_with_connector(connector)
            .await
            .map_err(|error| failed_attempt(&error))?;
        Ok(Connection { channel })
    }

    /// Resolves the coordinator's host to its first address. Returns `None` for a Unix socket or if the
    /// lookup fails.
    pub(crate) async fn address(&self) -> Option<SocketAddr> {
        let Target::Tcp { host, port, .. } = &*self.target else {
            return None;
        };
        let target = (host.as_str(), *port);
        tokio::net::lookup_host(target).await.ok()?.next()
    }
}

fn failed_attempt(error: &(dyn std::error::Error + 'static)) -> AgentError {
    let is_other_token = std::iter::successors(Some(error), |error| error.source())
        .filter_map(|error| error.downcast_ref::<io::Error>()?.get_ref())
        .any(|inner| inner.is::<OtherToken>());
    if is_other_token {
        AgentError::OtherToken(OtherToken.to_string())
    } else {
        AgentError::Broken(root_cause(error))
    }
}

/// Describes the transport error behind a gRPC status, or returns `None` if the coordinator itself sent the
/// status. Only a transport error has a source error.
pub(crate) fn broken(status: &Status) -> Option<String> {
    let source = std::error::Error::source(status)?;
    Some(closed(source))
}

fn closed(error: &dyn std::error::Error) -> String {
    format!(
        "the connection was closed: {}; if that repeats, check that the address has the scheme \
         that the coordinator prints, http:// or https://, and that the --tls-ca of each side \
         signed the certificate of the other",
        root_cause(error)
    )
}

fn refuse(reason: impl ToString) -> AgentError {
    AgentError::Usage(reason.to_string())
}

fn root_cause(mut error: &dyn std::error::Error) -> String {
    while let Some(source) = error.source() {
        error = source;
    }
    error.to_string()
}

impl Target {
    fn of(cli: &Cli) -> Result<Self, AgentError> {
        let url = &cli.coordinator;
        let tls = tls_files(cli)?;
        if let Some(path) = socket::path_of(url) {
            return match tls {
                None => Ok(Self::Unix(path.to_owned())),
                Some(_) => Err(refuse(format!(
                    "--tls-cert is given, but {url} is a Unix socket, which needs no certificate"
                ))),
            };
        }
        let no_address = || {
            refuse(format!(
                "`{url}` is not a valid address: it must be http://HOST:PORT, https://HOST:PORT or \
                 unix:///PATH"
            ))
        };
        let uri: Uri = url.parse().map_err(|_| no_address())?;
        let (Some(host), Some(scheme @ ("http" | "https"))) = (uri.host(), uri.scheme_str()) else {
            return Err(no_address());
        };
        let host = host.trim_matches(['[', ']']).to_owned();
        let tls = match (scheme, tls) {
            ("https", Some(files)) => {
                let name = cli.tls_server_name.clone().unwrap_or_else(|| host.clone());
                let name = ServerName::try_from(name.clone()).map_err(|_| {
                    refuse(format!(
                        "`{name}` is not a valid TLS server name; set one with \
                         --tls-server-name"
                    ))
                })?;
                Some((files, name))
            }
            ("https", None) => {
                return Err(refuse(format!(
                    "{url} requires a certificate: give --tls-cert, --tls-key and --tls-ca"
                )));
            }
            (_, Some(_)) => {
                return Err(refuse(format!(
                    "--tls-cert is given, but {url} does not begin with https://"
                )));
            }
            (_, None) => None,
        };
        let default = if scheme == "https" { 443 } else { 80 };
        let port = uri.port_u16().unwrap_or(default);
        Ok(Self::Tcp { host, port, tls })
    }

    async fn dial(
        &self,
        token: &TokenSource,
        keepalive: Option<KeepaliveTimeout>,
    ) -> io::Result<Box<dyn Wire>> {
        let wire = tokio::time::timeout(ATTEMPT, self.connect(token))
            .await
            .unwrap_or_else(|_| {
                let message = format!("no answer within {ATTEMPT:?}");
                Err(io::Error::new(io::ErrorKind::TimedOut, message))
            })?;
        Ok(match keepalive {
            Some(timeout) => Box::new(KeepaliveStream::new(wire, timeout)),
            None => wire,
        })
    }

    async fn connect(&self, token: &TokenSource) -> io::Result<Box<dyn Wire>> {
        let (host, port, tls) = match self {
            Self::Tcp { host, port, tls } => (host.as_str(), *port, tls),
            Self::Unix(path) => {
                let short = ShortPath::of(path)?;
                return Ok(Box::new(UnixStream::connect(short.as_path()).await?));
            }
        };
        let stream = connect_tcp(host, port).await?;
        let is_local = stream.peer_addr()?.ip().to_canonical().is_loopback();
        let wire: Box<dyn Wire> = match tls {
            Some((files, name)) => show_certificate(stream, files, name).await?,
            None => Box::new(stream),
        };
        let (places, is_required) = match token {
            TokenSource::File(path) => {
                return prove(&Token::read(path).map_err(io::Error::other)?, wire).await;
            }
            TokenSource::Generated { .. } if !is_local || tls.is_some() => return Ok(wire),
            TokenSource::Generated {
                places,
                is_required,
            } => (places, is_required),
        };
        // A coordinator generates the token before it listens, so the file is complete by now.
        match (generated::find(places), is_required.load(Ordering::Relaxed)) {
            (None, false) => Ok(wire),
            (None, true) => Err(io::Error::other("the generated join token was removed")),
            (Some(token), true) => prove(&token, wire).await,
            (Some(token), false) => match prove(&token, wire).await {
                Ok(wire) => {
                    is_required.store(true, Ordering::Relaxed);
                    Ok(wire)
                }
                // A run with --insecure admits the worker without a token, and any other says what it needs.
                Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                    Ok(Box::new(connect_tcp(host, port).await?))
                }
                Err(error) => Err(error),
            },
        }
    }
}

async fn connect_tcp(host: &str, port: u16) -> io::Result<TcpStream> {
    let stream = TcpStream::connect((host, port)).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

async fn show_certificate(
    stream: TcpStream,
    files: &TlsFiles,
    name: &ServerName<'static>,
) -> io::Result<Box<dyn Wire>> {
    // Read for each connection, so that a renewed certificate is used from then on.
    let files = files.clone();
    let config = tokio::task::spawn_blocking(move || {
        let identity = files.load().map_err(|error| error.to_string())?;
        identity.client()
    })
    .await?
    .map_err(io::Error::other)?;
    let connecting = TlsConnector::from(config).connect(name.clone(), stream);
    Ok(Box::new(connecting.await?))
}

/// Encrypts `wire` with the token. If the peer answers, but does not prove it, the error's kind is `InvalidData`.
async fn prove(token: &Token, wire: Box<dyn Wire>) -> io::Result<Box<dyn Wire>> {
    let wire = BufReader::with_capacity(token::READ_BUFFER_BYTES, wire);
    match token.connect(wire).await {
        Ok(stream) => Ok(Box::new(stream)),
        Err(error) if token::is_mismatch(&error) => Err(io::Error::new(error.kind(), OtherToken)),
        Err(error) => Err(io::Error::new(error.kind(), closed(&error))),
    }
}

fn tls_files(cli: &Cli) -> Result<Option<TlsFiles>, AgentError> {
    match [&cli.tls_cert, &cli.tls_key, &cli.tls_ca].map(Option::clone) {
        [Some(cert), Some(key), Some(ca)] => Ok(Some(TlsFiles { cert, key, ca })),
        [None, None, None] => Ok(None),
        _ => Err(AgentError::Usage(
            "--tls-cert, --tls-key and --tls-ca belong together: give all three".to_owned(),
        )),
    }
}

/// Waits until the coordinator that launched this worker has exited. It holds the other end of the standard input
/// open, which nothing else may read. If it has exited already, the first poll says so.
pub(crate) async fn parent_exited() {
    use rustix::io::{Errno, ioctl_fionbio, read};
    let pipe = std::io::stdin();
    let read = || ioctl_fionbio(&pipe, true).and_then(|()| read(&pipe, &mut [0; 64]));
    while matches!(read(), Ok(1..) | Err(Errno::AGAIN)) {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use clap::Parser;

    use super::*;

    fn target(arguments: &[&str]) -> Result<Target, String> {
        let cli = Cli::try_parse_from([&["worker", "--coordinator"], arguments].concat()).unwrap();
        Target::of(&cli).map_err(|error| error.to_string())
    }

    #[test]
    fn address_and_certificates_have_to_fit_together() {
        let Ok(Target::Tcp { host, port, tls }) = target(&["http://[::1]:70"]) else {
            panic!("no TCP address");
        };
        assert_eq!((host.as_str(), port, tls), ("::1", 70, None));
        let socket = target(&["unix:///run/x.sock"]).unwrap();
        assert!(matches!(socket, Target::Unix(path) if path == Path::new("/run/x.sock")));
        let files = ["--tls-cert=c", "--tls-key=k", "--tls-ca=a"];
        let with = |url, more: &[&'static str]| [&[url], &files[..], more].concat();
        let name = |arguments: &[&str]| match target(arguments) {
            Ok(Target::Tcp {
                tls: Some((_, name)),
                ..
            }) => name.to_str().into_owned(),
            other => panic!("no TLS: {other:?}"),
        };
        assert_eq!(name(&with("https://10.0.0.1:7", &[])), "10.0.0.1");
        let other = ["--tls-server-name=trainer.example"];
        assert_eq!(name(&with("https://10.0.0.1", &other)), "trainer.example");
        for (arguments, expected) in [
            (&["https://host:1"][..], "give --tls-cert, --tls-key and"),
            (&with("http://host:1", &[]), "does not begin with https://"),
            (&["https://host:1", "--tls-cert=c"], "give all three"),
            (&with("https://host:1", &["--tls-server-name=a b"]), "`a b`"),
            (&["host:1"], "must be http://HOST:PORT"),
            (&["ftp://host:1"], "must be http://HOST:PORT"),
            (&["unix:run/x.sock"], "unix:///PATH"),
            (&with("unix:///x", &[]), "needs no certificate"),
        ] {
            let message = target(arguments).unwrap_err();
            assert!(message.contains(expected), "{arguments:?}: {message}");
        }
    }
}
