//! The servers of a job: gRPC for its workers, and HTTP for its metrics and its live page. Each stage of the job starts
//! them anew at the same addresses, which remote workers see as a restart of the coordinator.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use coordinator_config::RunConfig;
use coordinator_core::words::count;
use prometheus::Registry;
use tokio::net::{TcpListener, UnixListener};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::admin::AdminServer;
use crate::app::exit::Failure;
use crate::app::job::Job;
use crate::app::open::{OpenedRun, Request};
use crate::net::bind;
use crate::net::url::local_url;
use crate::observe::console::Progress;
use crate::observe::metrics::{Metrics, Process};
use crate::observe::status::Status;
use crate::rpc::access::{Access, Incoming};
use crate::rpc::service::TrainerService;
use crate::rpc::transport::uds::WorkerSocket;
use crate::rpc::{limits, metrics_layer::Counted};

/// The time that workers get to exit after the run has ended.
pub(super) const GRACE: Duration = Duration::from_secs(5);
/// The longest time for which the metrics are served after a run without a message about the wait.
const SILENT_LINGER: Duration = Duration::from_secs(2);

pub(super) struct Services {
    pub(super) server: Server,
    pub(super) admin: AdminServer,
}

/// A gRPC server.
pub(super) struct Server {
    task: JoinHandle<Result<(), tonic::transport::Error>>,
    /// Dropping this starts a graceful shutdown of the remaining sessions.
    close: Option<oneshot::Sender<()>>,
    /// The Unix socket for local workers. Dropping it removes the socket file.
    _socket: Option<WorkerSocket>,
}

impl Server {
    pub(super) fn start(
        service: TrainerService,
        incoming: Incoming,
        socket: Option<WorkerSocket>,
        access: &Access,
        metrics: Metrics,
    ) -> Self {
        let (close, closing) = oneshot::channel::<()>();
        let counted = move |inner| Counted {
            inner,
            metrics: metrics.clone(),
        };
        let serving = limits::server()
            .layer(tower::layer::layer_fn(counted))
            .layer(access.auth())
            .add_service(service.into_server())
            .serve_with_incoming_shutdown(incoming, async {
                // Dropping the sender also triggers the shutdown.
                let _ = closing.await;
            });
        Self {
            task: tokio::spawn(serving),
            close: Some(close),
            _socket: socket,
        }
    }

    pub(super) fn stop_accepting(&mut self) {
        self.close = None;
    }

    /// Gives the workers time to read their last message, and removes the socket. The run directory must still be
    /// locked, because the next coordinator uses the same path.
    pub(super) async fn stop(mut self) {
        self.stop_accepting();
        if timeout(GRACE, &mut self.task).await.is_err() {
            self.task.abort();
            let _ = self.task.await;
        }
    }
}

impl Services {
    /// Keeps serving the final metrics for Prometheus until the linger time ends or a signal arrives, then shuts down
    /// the servers.
    pub(super) async fn close(
        self,
        config: &RunConfig,
        completed: bool,
        interrupts: &mut mpsc::UnboundedReceiver<()>,
        mut say: impl FnMut(&str),
    ) {
        let linger = self.admin.linger(config.metrics_linger, completed);
        if linger > SILENT_LINGER {
            let (address, seconds) = (self.admin.address(), linger.as_secs());
            say(&format!(
                "serving http://{address}/metrics for {seconds} s more; Ctrl-C ends now"
            ));
        }
        tokio::select! {
            () = tokio::time::sleep(linger) => {}
            _ = interrupts.recv() => {}
        }
        self.admin.stop().await;
        self.server.stop().await;
    }
}

/// Starts the HTTP server, and gives `say` the lines with its addresses.
pub(super) fn start_admin(
    config: &RunConfig,
    listener: TcpListener,
    registry: Registry,
    status: watch::Receiver<Arc<Status>>,
    mut say: impl FnMut(String),
) -> Result<AdminServer, Failure> {
    let predictions = config.run_dir.join(rundir::PREDICTIONS);
    let admin =
        AdminServer::start(listener, registry, status, predictions).map_err(Failure::internal)?;
    let address = admin.address();
    // Print the metrics URL first, because scripts take the first address in the output for it.
    say(format!(
        "metrics: http://{address}/metrics (for Prometheus)"
    ));
    say(format!(
        "page:    http://{address}/ (this run, live in a browser)"
    ));
    Ok(admin)
}

/// Returns the gRPC listener, which is `reserved` for a new run, and its address. Stores that for a resume.
pub(super) async fn listen(
    request: &Request,
    reserved: Option<TcpListener>,
    opened: &OpenedRun,
    progress: &mut Progress,
) -> Result<(TcpListener, SocketAddr), Failure> {
    let listener = match reserved {
        Some(listener) => listener,
        None => rebind(request, opened, progress).await?,
    };
    let address = listener.local_addr().map_err(Failure::internal)?;
    opened.store.write_address(address)?;
    Ok((listener, address))
}

/// Binds the gRPC listener of a resumed run. It reuses the previous coordinator's address so that workers can
/// reconnect, unless `--listen` was given or that address is unavailable.
async fn rebind(
    request: &Request,
    opened: &OpenedRun,
    progress: &mut Progress,
) -> Result<TcpListener, Failure> {
    let former = opened.history.as_ref().and_then(|history| history.address);
    if let Some(former) = former.filter(|_| !request.listen_asked) {
        match bind::bind(former, "--listen").await {
            Ok(listener) => return Ok(listener),
            Err(error) => progress.say(&format!("earlier workers cannot reconnect: {error}")),
        }
    }
    Ok(bind::bind(request.config.listen, "--listen").await?)
}

pub(super) fn metrics(config: &RunConfig, job: &Job) -> Result<(Registry, Metrics), Failure> {
    let registry = Registry::new();
    let registered = Process::new().and_then(|process| registry.register(Box::new(process)));
    let metrics = registered.and_then(|()| match job.metrics.get() {
        Some(first) => first.of_next_stage(&registry, config),
        None => Metrics::new(&registry, config),
    });
    let metrics = metrics.map_err(Failure::internal)?;
    job.metrics.get_or_init(|| metrics.clone());
    Ok((registry, metrics))
}

/// Binds the Unix socket for local workers. With `--no-spawn` the socket is optional, so a file system that
/// does not support sockets is not an error.
pub(super) fn worker_socket(
    config: &RunConfig,
) -> Result<Option<(WorkerSocket, UnixListener)>, Failure> {
    match WorkerSocket::bind(&config.run_dir) {
        Err(error) if config.no_spawn => {
            tracing::info!("local workers connect over TCP: {error}");
            Ok(None)
        }
        bound => Ok(Some(bound?)),
    }
}

pub(super) fn waiting_line(config: &RunConfig, access: &Access, address: SocketAddr) -> String {
    let workers = count(config.workers, "worker");
    let hint = connection_hint(access.scheme(), address, access.worker_flags());
    format!("waiting for {workers}{hint}")
}

/// Returns the hint on how to connect workers to a `--no-spawn` coordinator. For a wildcard address it has a
/// placeholder, because only the user knows under which name other machines reach this host, and an
/// orchestrator may start the workers anyway.
fn connection_hint(scheme: &str, address: SocketAddr, flags: &str) -> String {
    if !address.ip().is_unspecified() {
        let url = local_url(scheme, address);
        return format!(": start each with `worker --coordinator {url}{flags}`");
    }
    let port = address.port();
    format!(
        " on port {port} of all addresses; one started by hand needs `worker --coordinator \
         {scheme}://ADDRESS:{port}{flags}`"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn workers_of_other_machines_are_not_sent_to_loopback() {
        let said = |listening: &str| {
            connection_hint("http", listening.parse().unwrap(), " --token-file FILE")
        };
        let alone =
            ": start each with `worker --coordinator http://127.0.0.1:70 --token-file FILE`";
        assert_eq!(said("127.0.0.1:70"), alone);
        assert_eq!(said("10.0.0.1:70"), alone.replace("127.0.0.1", "10.0.0.1"));
        for all in ["0.0.0.0:70", "[::]:70"].map(said) {
            assert!(all.starts_with(" on port 70 of all addresses; "), "{all}");
            assert!(all.contains("http://ADDRESS:70 --token-file FILE"), "{all}");
        }
    }
}
