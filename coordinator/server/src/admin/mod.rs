//! The read-only HTTP server for operators: `/metrics`, `/healthz`, `/readyz`, `/status`, and the live page
//! at `/`. Each is also served below `/SECRET/`, where it shows pictures and names of the data. The caller binds the listener first, so that the address is known, and a port conflict is
//! reported, before a run starts.

mod audience;
mod guard;
pub(crate) mod page;
mod stream;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use audience::Audience;
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Extension, Json, Router, middleware};
use coordinator_core::plan::Plan;
use prometheus::{TEXT_FORMAT, TextEncoder};
use stream::MAX_STREAMS;
use tokio::net::TcpListener;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinHandle;

use crate::observe::Dashboard;
use crate::observe::metrics::stage_families;
use crate::observe::status::{Snapshot, Status};

/// How long the server stays up after a run if `/metrics` was ever scraped. This is the usual scrape
/// interval, so every Prometheus server gets the final values.
pub const DEFAULT_LINGER: Duration = Duration::from_secs(15);
/// How long the server stays up after a run so that an open live page can fetch the predictions image.
const PAGE_LINGER: Duration = Duration::from_secs(2);
/// The timeout for in-flight responses when the server shuts down.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);

/// A handle to the running HTTP server. Dropping the handle stops the server.
#[derive(Debug)]
pub struct AdminServer {
    address: SocketAddr,
    secret: Arc<str>,
    shared: Shared,
    close: watch::Sender<bool>,
    task: JoinHandle<()>,
}

#[derive(Debug, Clone)]
struct Shared {
    dashboard: watch::Receiver<Dashboard>,
    plan: watch::Receiver<Plan>,
    /// The permits of the status streams.
    places: Arc<Semaphore>,
    closed: watch::Receiver<bool>,
    scraped: Arc<AtomicBool>,
}

impl AdminServer {
    /// Serves the latest `dashboard` and `plan` on `listener` until [`AdminServer::stop`] is called. Must be called within a tokio runtime.
    /// The `secret` must be random.
    pub fn start(
        listener: TcpListener,
        secret: u128,
        dashboard: watch::Receiver<Dashboard>,
        plan: watch::Receiver<Plan>,
    ) -> std::io::Result<Self> {
        let address = listener.local_addr()?;
        let (close, mut closed) = watch::channel(false);
        let shared = Shared {
            dashboard,
            plan,
            places: Semaphore::new(MAX_STREAMS).into(),
            closed: closed.clone(),
            scraped: Arc::default(),
        };
        let secret: Arc<str> = format!("{secret:032x}").into();
        let guard = guard::Guard {
            is_local: address.ip().is_loopback(),
            secret: Arc::clone(&secret),
        };
        let router = routes("")
            .merge(routes("/{secret}"))
            .route("/{secret}", get(page::add_slash))
            .layer(middleware::from_fn_with_state(guard, guard::guard))
            .with_state(shared.clone());
        let task = tokio::spawn(async move {
            let until = async move {
                // Dropping the sender also shuts the server down.
                let _ = closed.wait_for(|closed| *closed).await;
            };
            let serving = axum::serve(listener, router).with_graceful_shutdown(until);
            if let Err(error) = serving.await {
                tracing::error!(target: "coordinator::admin", %error, "the admin endpoint failed");
            }
        });
        Ok(Self {
            address,
            secret,
            shared,
            close,
            task,
        })
    }

    /// Returns the bound address, with the actual port if port 0 was requested.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the address of the live page, with its secret.
    pub fn page_url(&self) -> String {
        format!("http://{}/{}/", self.address, self.secret)
    }

    /// Returns how long to keep serving after a run ends: `asked` if given, otherwise [`DEFAULT_LINGER`] if
    /// `/metrics` was ever scraped, or a short time if a live page is open. A run that is not `completed`
    /// lingers no longer than the default, so that resuming it is not delayed.
    pub fn linger(&self, asked: Option<Duration>, completed: bool) -> Duration {
        match asked {
            Some(asked) if completed => asked,
            Some(asked) => asked.min(DEFAULT_LINGER),
            None if self.shared.scraped.load(Ordering::Relaxed) => DEFAULT_LINGER,
            None if self.has_viewers() => PAGE_LINGER,
            None => Duration::ZERO,
        }
    }

    fn has_viewers(&self) -> bool {
        self.shared.places.available_permits() < MAX_STREAMS
    }

    pub async fn stop(&mut self) {
        // The server may have failed already.
        let _ = self.close.send(true);
        let _ = tokio::time::timeout(SHUTDOWN_TIMEOUT, &mut self.task).await;
        self.task.abort();
    }
}

/// Returns all routes, each below `prefix`.
fn routes(prefix: &str) -> Router<Shared> {
    let path = |path: &str| format!("{prefix}{path}");
    page::routes(prefix)
        .route(&path("/metrics"), get(metrics))
        .route(&path("/healthz"), get(|| async { "ok\n" }))
        .route(&path("/readyz"), get(readyz))
        .route(&path("/status"), get(snapshot))
        .route(&path("/status/stream"), get(stream::stream))
}

async fn metrics(State(shared): State<Shared>) -> Response {
    // With 1,000 workers the text has several MB, and encoding it would block the async runtime.
    let registry = shared.dashboard.borrow().registry.clone();
    let plan = shared.plan.borrow().clone();
    let encode = move || {
        let mut families = registry.gather();
        families.extend(stage_families(&plan)?);
        TextEncoder::new().encode_to_string(&families)
    };
    let encoded = tokio::task::spawn_blocking(move || encode().map_err(|error| error.to_string()));
    match encoded.await.unwrap_or_else(|error| Err(error.to_string())) {
        Ok(text) => {
            shared.scraped.store(true, Ordering::Relaxed);
            ([(header::CONTENT_TYPE, TEXT_FORMAT)], text).into_response()
        }
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")).into_response(),
    }
}

/// Returns the latest status. The lock is held only to clone the `Arc`, so a slow reader blocks nobody.
fn latest(shared: &Shared) -> Arc<Status> {
    Arc::clone(&shared.dashboard.borrow().status.borrow())
}

async fn snapshot(
    State(shared): State<Shared>,
    Extension(audience): Extension<Audience>,
) -> Response {
    let status = latest(&shared);
    let snapshot = Snapshot::of(&status, &shared.plan.borrow());
    Json(audience.status(&snapshot)).into_response()
}

async fn readyz(State(shared): State<Shared>) -> Response {
    match &latest(&shared).waiting_for {
        None => "ready\n".into_response(),
        Some(reason) => (
            StatusCode::SERVICE_UNAVAILABLE,
            format!("waiting for {reason}\n"),
        )
            .into_response(),
    }
}

#[cfg(test)]
mod tests;
