//! The coordinator's listeners and credentials, which control who can connect and how. This module does not
//! depend on the state of the run.
//!
//! ```text
//!  TCP ──▶ acceptor: certificate, token ─┐
//!                                        ├▶ auth: policy ──▶ service: validate
//!  Unix socket ──▶ acceptor: user ───────┘        │             │ Register within 5 s
//!            │ 5 s to the first admitted call     │             └ typed error
//!            └──── at most 64 of each pending ────┘
//! ```
//!
//! Workers launched by the coordinator connect through a Unix socket in the run directory, which only the
//! coordinator's user can open. They need no token or certificate, because a process of that user could read
//! their memory anyway. All other workers connect over TCP and must present the credentials that [`Policy`]
//! requires.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use common::cache_dirs::own_variable;
use common::keepalive::KeepaliveTimeout;
use common::token::{Token, generated, open_to_others};
use coordinator_config::RunConfig;
use coordinator_config::exposure::{CallPolicy, Policy};
use tokio::net::{TcpListener, UnixListener};
use tokio::sync::{Semaphore, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::service::InterceptorLayer;

use super::auth::TokenAuth;
use super::limits::max_connections;
use super::refusals::Refusals;
use super::transport::acceptor::{Acceptor, Credentials, Listener};
use super::transport::connection::Connection;
use super::transport::tls_reload::TlsReloader;
use super::transport::token_reload::TokenReloader;
use super::transport::uds::WORKER_SOCKET;

/// The capacity of the queue of accepted connections that the server has not taken yet.
const ACCEPT_QUEUE: usize = 16;

/// The stream of accepted connections that [`tonic`] serves.
pub type Incoming = ReceiverStream<io::Result<Connection>>;

#[derive(Debug)]
pub struct Access {
    policy: Policy,
    credentials: Credentials,
    refusals: Arc<Refusals>,
}

impl Access {
    /// Reads the TLS files, reads or generates the join token, and passes warnings about them to `say`.
    pub fn new(config: &RunConfig, say: &mut impl FnMut(&str)) -> anyhow::Result<Self> {
        let policy = Policy::of(config);
        let reloader = config.tls_files().map(TlsReloader::new).transpose()?;
        let token =
            TokenReloader::new(join_token(config, policy, say)?, config.token_file.clone())?;
        policy
            .warning(config.listen)
            .iter()
            .for_each(|line| say(line));
        Ok(Self {
            policy,
            credentials: Credentials {
                certificates: reloader.map(Arc::new),
                token: Arc::new(token),
            },
            refusals: Arc::default(),
        })
    }

    /// Returns the flags that a manually started worker needs in addition to `--coordinator`.
    pub fn worker_flags(&self) -> &'static str {
        match (self.policy.tls, self.policy.token_file) {
            (false, false) => "",
            (true, false) => " --tls-cert FILE --tls-key FILE --tls-ca FILE",
            (false, true) => " --token-file FILE",
            (true, true) => " --tls-cert FILE --tls-key FILE --tls-ca FILE --token-file FILE",
        }
    }

    pub fn scheme(&self) -> &'static str {
        if self.policy.tls { "https" } else { "http" }
    }

    /// Accepts connections on the listeners until the returned stream is dropped. A peer may take `grace` to
    /// answer a ping. Must be called within a tokio runtime.
    pub fn accept(
        &self,
        tcp: Option<TcpListener>,
        unix: Option<UnixListener>,
        grace: Duration,
    ) -> Incoming {
        let (accept_queue, incoming) = mpsc::channel(ACCEPT_QUEUE);
        let open = Arc::new(Semaphore::new(max_connections()));
        let acceptor = |listener, policy| {
            let acceptor = Acceptor {
                listener,
                policy,
                refusals: Arc::clone(&self.refusals),
                open: Arc::clone(&open),
                keepalive: KeepaliveTimeout::new(grace),
            };
            tokio::spawn(acceptor.serve(accept_queue.clone()));
        };
        if let Some(unix) = unix {
            acceptor(Listener::Unix(unix), CallPolicy::Allow);
        }
        if let Some(tcp) = tcp {
            acceptor(
                Listener::Tcp(tcp, self.credentials.clone()),
                self.policy.calls_over_tcp(),
            );
        }
        ReceiverStream::new(incoming)
    }

    /// Returns the authentication layer for the server that serves the connections from [`Self::accept`].
    pub fn auth(&self) -> InterceptorLayer<TokenAuth> {
        let refusals = Arc::clone(&self.refusals);
        InterceptorLayer::new(TokenAuth { refusals })
    }
}

/// Returns the token that admits a worker. A run that takes none gets one that nobody knows, so that a worker
/// which offers a token learns at once that it does not match.
fn join_token(
    config: &RunConfig,
    policy: Policy,
    say: &mut impl FnMut(&str),
) -> anyhow::Result<Token> {
    if let Some(path) = &config.token_file {
        let token = Token::read(path)?;
        if open_to_others(path) {
            let path = path.display();
            say(&format!(
                "other users can read the join token; `chmod 600 {path}` prevents that"
            ));
        }
        return Ok(token);
    }
    if policy.calls_over_tcp() == CallPolicy::RequireGeneratedToken {
        match generated::find_or_create(&generated::places(own_variable)) {
            Ok(token) => return Ok(token),
            Err(error) => say(&format!(
                "{error}; workers can join only at unix:///RUN_DIR/{WORKER_SOCKET}, unless you give \
                 the coordinator and the workers the same --token-file"
            )),
        }
    }
    Ok(Token::random()?)
}
