//! Accepts connections and performs their TLS handshakes. Each connection gets its own task, so a slow handshake
//! delays no other. `auth` refuses the RPCs of a connection that has not proved what the run requires.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use common::keepalive::{self, KeepaliveStream, KeepaliveTimeout};
use common::token;
use coordinator_config::exposure::CallPolicy;
use socket2::SockRef;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio::sync::{Semaphore, mpsc};
use tokio::time::Instant;
use tokio_rustls::TlsAcceptor;

use super::connection::{ByteStream, Caller, Connection, Remote};
use super::tls_reload::TlsReloader;
use super::token_reload::TokenReloader;
use crate::rpc::auth;
use crate::rpc::limits::{ADMISSION_TIMEOUT, MAX_PENDING};
use crate::rpc::refusals::{Reason, Refusals};

/// How long the peer may take to read the TLS alert after a failed handshake.
const ALERT_TIMEOUT: Duration = Duration::from_millis(500);
/// The delay before retrying a failed `accept`, for example when no file descriptor is left.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
/// The first byte of a TLS handshake (RFC 8446, section 5.1). HTTP/2 begins with a letter.
const TLS_HANDSHAKE: u8 = 22;

/// What the coordinator proves to its TCP clients, and checks them against.
#[derive(Debug, Clone)]
pub(in crate::rpc) struct Credentials {
    pub(in crate::rpc) certificates: Option<Arc<TlsReloader>>,
    pub(in crate::rpc) token: Arc<TokenReloader>,
}

#[derive(Debug)]
pub(in crate::rpc) enum Listener {
    Tcp(TcpListener, Credentials),
    Unix(UnixListener),
}

/// An accepted connection before its handshake.
enum Accepted {
    Tcp(TcpStream, Credentials),
    Unix(UnixStream),
}

/// A listener with the authentication policy for its RPCs.
pub(in crate::rpc) struct Acceptor {
    pub(in crate::rpc) listener: Listener,
    pub(in crate::rpc) policy: CallPolicy,
    pub(in crate::rpc) refusals: Arc<Refusals>,
    /// The permits for open connections, shared by all listeners.
    pub(in crate::rpc) open: Arc<Semaphore>,
    pub(in crate::rpc) keepalive: KeepaliveTimeout,
}

impl Listener {
    async fn accept(&self) -> io::Result<(Accepted, Remote)> {
        match self {
            Self::Tcp(listener, credentials) => {
                let (stream, remote) = listener.accept().await?;
                Ok((
                    Accepted::Tcp(stream, credentials.clone()),
                    Remote::Tcp(remote),
                ))
            }
            Self::Unix(listener) => {
                let (stream, _) = listener.accept().await?;
                Ok((Accepted::Unix(stream), Remote::Unix))
            }
        }
    }
}

impl Acceptor {
    /// Accepts connections and sends them to `accept_queue` until its receiver is dropped.
    pub(in crate::rpc) async fn serve(self, accept_queue: mpsc::Sender<io::Result<Connection>>) {
        let pending = Arc::new(Semaphore::new(MAX_PENDING));
        loop {
            let accepted = tokio::select! {
                accepted = self.listener.accept() => accepted,
                () = accept_queue.closed() => return,
            };
            let (stream, remote) = match accepted {
                Ok(accepted) => accepted,
                Err(error) => {
                    let why = format!("it cannot be accepted: {error}");
                    let next = "the next connection";
                    self.refusals.say(Reason::Overload, next, &why);
                    tokio::time::sleep(ACCEPT_BACKOFF).await;
                    continue;
                }
            };
            // `pending` is held until the connection authenticates, and `open` until it closes.
            let permit = |semaphore: &Arc<Semaphore>| Arc::clone(semaphore).try_acquire_owned();
            let (Ok(pending), Ok(open)) = (permit(&pending), permit(&self.open)) else {
                let why = "too many connections; try again";
                self.refusals.say(Reason::Overload, remote, why);
                continue;
            };
            let (refusals, accept_queue) = (Arc::clone(&self.refusals), accept_queue.clone());
            let (keepalive, policy) = (self.keepalive.clone(), self.policy);
            tokio::spawn(async move {
                let deadline = Instant::now() + ADMISSION_TIMEOUT;
                match tokio::time::timeout_at(deadline, handshake(stream, policy)).await {
                    Ok(Ok((wire, policy))) => {
                        let caller = Caller::new(remote, policy, pending);
                        let wire = Box::new(KeepaliveStream::new(wire, keepalive));
                        let connection = Connection::new(wire, caller, refusals, deadline, open);
                        // Sending fails only if the server has shut down.
                        let _ = accept_queue.send(Ok(connection)).await;
                    }
                    Ok(Err((reason, why))) => refusals.say(reason, remote, &why),
                    Err(_) => {
                        let why = format!("no handshake within {ADMISSION_TIMEOUT:?}");
                        refusals.say(Reason::Handshake, remote, &why);
                    }
                }
            });
        }
    }
}

fn configure(stream: &TcpStream) -> io::Result<()> {
    // Disable Nagle's algorithm: step reports are small, and step grants wait for them.
    stream.set_nodelay(true)?;
    // The operating system acknowledges TCP segments even while a worker process is paused. If none are
    // acknowledged, the host is unreachable, so the connection closes without waiting for `--grace`.
    SockRef::from(stream).set_tcp_user_timeout(Some(keepalive::MIN_TIMEOUT))
}

/// Why a connection was closed before its first RPC.
type Refusal = (Reason, String);

/// Returns the stream that carries gRPC, and the policy for its calls. With both certificates and a token, the
/// token's TLS session runs inside that of the certificates.
async fn handshake(
    accepted: Accepted,
    policy: CallPolicy,
) -> Result<(Box<dyn ByteStream>, CallPolicy), Refusal> {
    let (stream, credentials) = match accepted {
        Accepted::Tcp(stream, credentials) => (stream, credentials),
        Accepted::Unix(stream) => {
            same_user(&stream)?;
            return Ok((Box::new(stream), policy));
        }
    };
    configure(&stream).map_err(|error| (Reason::Protocol, error.to_string()))?;
    let wire: Box<dyn ByteStream> = match credentials.certificates {
        Some(reloader) => check_certificate(stream, reloader).await?,
        None => Box::new(stream),
    };
    let mut wire = BufReader::with_capacity(token::READ_BUFFER_BYTES, wire);
    if !matches!(wire.fill_buf().await, Ok([TLS_HANDSHAKE, ..])) {
        // The client has no token. If it needs one, the answer to its first call says so.
        return Ok((Box::new(wire), policy));
    }
    match credentials.token.current().accept(wire).await {
        Ok(stream) => Ok((Box::new(stream), CallPolicy::Allow)),
        Err((error, mut wire)) => {
            hang_up(&mut wire).await;
            Err(token_refusal(&error, policy))
        }
    }
}

fn token_refusal(error: &io::Error, policy: CallPolicy) -> Refusal {
    if !token::is_mismatch(error) {
        let why = format!("the TLS handshake for the join token failed: {error}");
        return (Reason::Handshake, why);
    }
    match auth::refusal(policy) {
        None => {
            let why = "it offered a join token, but this run has none";
            (Reason::UnusedToken, why.to_owned())
        }
        Some(why) => (
            Reason::Credentials,
            format!("its join token does not match; {why}"),
        ),
    }
}

async fn check_certificate(
    stream: TcpStream,
    reloader: Arc<TlsReloader>,
) -> Result<Box<dyn ByteStream>, Refusal> {
    let refuse = |error: &dyn std::fmt::Display| {
        let why = format!("the TLS handshake failed: {error}");
        (Reason::Handshake, why)
    };
    let config = tokio::task::spawn_blocking(move || reloader.current())
        .await
        .map_err(|error| refuse(&error))?;
    let accepting = TlsAcceptor::from(config).accept(stream);
    match accepting.into_fallible().await {
        Ok(stream) => Ok(Box::new(stream)),
        Err((error, mut stream)) => {
            hang_up(&mut stream).await;
            Err(refuse(&error))
        }
    }
}

/// Checks that the peer runs as the coordinator's user or as root. The socket's mode also keeps other users
/// out, but only on file systems that enforce it.
fn same_user(stream: &UnixStream) -> Result<(), Refusal> {
    let refuse = |why: String| (Reason::Credentials, why);
    let peer = stream
        .peer_cred()
        .map_err(|error| refuse(format!("the user of the process is not known: {error}")))?;
    let own = rustix::process::geteuid().as_raw();
    if [own, 0].contains(&peer.uid()) {
        return Ok(());
    }
    Err(refuse(format!(
        "it runs as user {}, but this coordinator runs as user {own}",
        peer.uid()
    )))
}

/// Shuts the connection down and drains it, so that the peer can read the TLS alert. Closing a socket with
/// unread data would reset the connection and discard the alert.
async fn hang_up(wire: &mut (impl AsyncRead + AsyncWrite + Unpin)) {
    let mut rest = [0; 1024];
    let drain = async {
        let _ = wire.shutdown().await;
        while wire.read(&mut rest).await.is_ok_and(|read| read > 0) {}
    };
    let _ = tokio::time::timeout(ALERT_TIMEOUT, drain).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn both_listeners_share_one_budget_of_connections() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("workers.sock");
        let tcp = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = tcp.local_addr().unwrap();
        let credentials = Credentials {
            certificates: None,
            token: Arc::new(TokenReloader::new(token::Token::random().unwrap(), None).unwrap()),
        };
        let tcp = Listener::Tcp(tcp, credentials);
        let unix = Listener::Unix(UnixListener::bind(&path).unwrap());
        let open = Arc::new(Semaphore::new(1));
        let (accept_queue, mut accepted) = mpsc::channel(1);
        for listener in [tcp, unix] {
            let acceptor = Acceptor {
                keepalive: KeepaliveTimeout::new(Duration::ZERO),
                listener,
                policy: CallPolicy::Allow,
                refusals: Arc::default(),
                open: Arc::clone(&open),
            };
            tokio::spawn(acceptor.serve(accept_queue.clone()));
        }
        let mut client = TcpStream::connect(address).await.unwrap();
        client.write_all(b"PRI").await.unwrap();
        let first = accepted.recv().await.unwrap().unwrap();
        let mut refused = UnixStream::connect(&path).await.unwrap();
        assert_eq!(refused.read(&mut [0]).await.unwrap(), 0, "it is closed");
        drop(first);
        let _client = UnixStream::connect(&path).await.unwrap();
        assert!(accepted.recv().await.unwrap().is_ok());
    }
}
