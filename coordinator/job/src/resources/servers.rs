//! The servers of a job: gRPC for its workers, and HTTP for its metrics and its live page. They start before the
//! weights are downloaded, and last until the job ends. They show whichever run or comparison is active.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use coordinator_config::RunConfig;
use coordinator_server::admin::AdminServer;
use coordinator_server::net::url::local_url;
use coordinator_server::observe::Dashboard;
use coordinator_server::observe::console::Progress;
use coordinator_server::observe::metrics::{Metrics, run_name};
use coordinator_server::observe::stages::Stages;
use coordinator_server::observe::status::{About, Status};
use coordinator_server::rpc::access::{Access, Incoming};
use coordinator_server::rpc::limits;
use coordinator_server::rpc::metrics_layer::Counted;
use coordinator_server::rpc::service::{Route, TrainerService};
use coordinator_server::rpc::transport::uds::WorkerSocket;
use prometheus::Registry;
use report::assessment::Assessment;
use rundir::record::RunRecord;
use rundir::{Directory, StoredRun};
use tokio::net::TcpListener;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::exit::Failure;

/// The time that workers get to exit after the run has ended.
pub(crate) const GRACE: Duration = Duration::from_secs(5);
/// The longest time for which the metrics are served after a run without a message about the wait.
const SILENT_LINGER: Duration = Duration::from_secs(2);

pub(crate) struct Servers {
    pub(crate) endpoint: Arc<Endpoint>,
    /// The socket in the job's directory, once that exists.
    pub(crate) socket: Option<GrpcTask>,
    tcp: GrpcTask,
    admin: AdminServer,
    route: watch::Sender<Option<Route>>,
    dashboard: watch::Sender<Dashboard>,
    /// How long the metrics are served after the job has ended, if `--metrics-linger` sets that.
    linger: Option<Duration>,
    /// Whether a stage has begun. Before that, the metrics have nothing worth waiting for.
    has_begun: bool,
}

/// What all runs of a job need to know of its gRPC server.
pub(crate) struct Endpoint {
    pub(crate) address: SocketAddr,
    /// The counters and histograms of the job, to which each run adds.
    pub(crate) metrics: Metrics,
    access: Access,
}

/// The task that serves the gRPC connections of one listener.
pub(crate) struct GrpcTask {
    task: JoinHandle<Result<(), tonic::transport::Error>>,
    /// Dropping this starts a graceful shutdown of the remaining sessions.
    close: Option<oneshot::Sender<()>>,
    /// The Unix socket for local workers. Dropping it removes the socket file.
    socket: Option<WorkerSocket>,
}

impl Endpoint {
    fn serve(&self, incoming: Incoming, route: watch::Receiver<Option<Route>>) -> GrpcTask {
        let (close, closing) = oneshot::channel::<()>();
        let metrics = self.metrics.clone();
        let counted = move |inner| Counted {
            inner,
            metrics: metrics.clone(),
        };
        let serving = limits::server()
            .layer(tower::layer::layer_fn(counted))
            .layer(self.access.auth())
            .add_service(TrainerService::new(route).into_server())
            .serve_with_incoming_shutdown(incoming, async {
                // Dropping the sender also triggers the shutdown.
                let _ = closing.await;
            });
        GrpcTask {
            task: tokio::spawn(serving),
            close: Some(close),
            socket: None,
        }
    }

    /// Serves a Unix socket in the `directory` of the run with this `config`, which the caller has locked.
    pub(crate) fn serve_socket(
        &self,
        config: &RunConfig,
        directory: &Directory,
        route: watch::Receiver<Option<Route>>,
    ) -> Result<GrpcTask, Failure> {
        let (socket, listener) = WorkerSocket::bind(directory)?;
        let incoming = self.access.accept(None, Some(listener), config.grace);
        Ok(GrpcTask {
            socket: Some(socket),
            ..self.serve(incoming, route)
        })
    }

    /// Describes the run of `config` for the live page.
    pub(crate) fn about(&self, config: &RunConfig) -> About {
        About {
            run: run_name(config),
            workers_expected: config.wanted_workers(),
            patience: config.patience,
            early_stopping_start: config.early_stopping_start,
            patience_start: config.patience_start(),
            run_directory: bucket::cache::origin(&config.run_dir).display().to_string(),
            local_directory: config.run_dir.clone(),
            coordinator_url: local_url(self.access.scheme(), self.address),
            candidates: None,
        }
    }
}

impl GrpcTask {
    pub(crate) fn socket_url(&self) -> Option<&str> {
        self.socket.as_ref().map(WorkerSocket::url)
    }

    /// Gives the workers time to read their last message, and removes the socket. The run directory must still be
    /// locked, because the next coordinator uses the same path.
    pub(crate) async fn stop(&mut self) {
        self.close = None;
        if timeout(GRACE, &mut self.task).await.is_err() {
            self.task.abort();
            let _ = (&mut self.task).await;
        }
        self.socket = None;
    }
}

impl Servers {
    pub(crate) fn start(
        config: &RunConfig,
        access: Access,
        grpc: TcpListener,
        http: TcpListener,
        stages: &Stages,
    ) -> Result<Self, Failure> {
        let endpoint = Arc::new(Endpoint {
            address: grpc.local_addr().map_err(Failure::internal)?,
            metrics: Metrics::new(&Registry::new(), config).map_err(Failure::internal)?,
            access,
        });
        let (registry, _) = endpoint
            .metrics
            .of_run(config, true)
            .map_err(Failure::internal)?;
        let idle = Status::idle(
            &endpoint.about(config),
            config.layout.objective(),
            RunRecord::default(),
        );
        let (_, status) = watch::channel(Arc::new(idle));
        let dashboard = watch::Sender::new(Dashboard { status, registry });
        let route = watch::Sender::new(None);
        let incoming = endpoint.access.accept(Some(grpc), None, config.grace);
        let mut secret = [0; 16];
        getrandom::fill(&mut secret).map_err(Failure::internal)?;
        let secret = u128::from_le_bytes(secret);
        Ok(Self {
            socket: None,
            tcp: endpoint.serve(incoming, route.subscribe()),
            admin: AdminServer::start(http, secret, dashboard.subscribe(), stages.subscribe())
                .map_err(Failure::internal)?,
            endpoint,
            route,
            dashboard,
            linger: config.metrics_linger,
            has_begun: false,
        })
    }

    /// Adds the socket in the job's directory. With `--no-spawn` it is optional, so a file system that does not support
    /// sockets is not an error.
    pub(crate) fn add_socket(
        &mut self,
        config: &RunConfig,
        directory: &Directory,
    ) -> Result<(), Failure> {
        match self
            .endpoint
            .serve_socket(config, directory, self.route.subscribe())
        {
            Err(failure) if config.no_spawn => {
                tracing::info!("local workers connect over TCP: {}", failure.message)
            }
            served => self.socket = Some(served?),
        }
        Ok(())
    }

    /// Points the servers to a run or a comparison, and prints their addresses.
    pub(crate) fn switch_to(
        &mut self,
        route: Route,
        dashboard: Dashboard,
        config: &RunConfig,
        console: &mut Progress,
    ) {
        self.route.send_replace(Some(route));
        self.dashboard.send_replace(dashboard);
        if config.no_spawn {
            let Endpoint {
                access, address, ..
            } = &*self.endpoint;
            let hint = connection_hint(access.scheme(), *address, access.worker_flags());
            console.ask_for_workers(config.workers, hint);
        }
        self.announce(console);
    }

    /// Returns what the live page shows.
    pub(crate) fn status(&self) -> Arc<Status> {
        Arc::clone(&self.dashboard.borrow().status.borrow())
    }

    /// Shows the results in the run's directory, which the stages after training may have changed. If they cannot be read,
    /// the page keeps those of the training.
    fn show_stored_results(&self) {
        let status = self.status();
        let run = StoredRun::read(&status.about.local_directory);
        if let Ok(Some(results)) = run.and_then(|run| Assessment::read(&run)) {
            let status = Status::clone(&status).with_results(&results);
            let (_, status) = watch::channel(Arc::new(status));
            self.dashboard.send_modify(|shown| shown.status = status);
        }
    }

    /// Prints the addresses of the HTTP server, unless an earlier stage has.
    pub(crate) fn announce(&mut self, console: &mut Progress) {
        self.has_begun = true;
        let address = self.admin.address();
        // Print the metrics URL first, because scripts take the first address in the output for it.
        console.say_once(format!(
            "metrics: http://{address}/metrics (for Prometheus)"
        ));
        let page = self.admin.page_url();
        console.say_once(format!("page:    {page} (this run, live in a browser)"));
    }

    /// Removes the socket in the directory of a run that has ended. The caller must still hold its lock.
    pub(crate) async fn remove_socket(&mut self) {
        if let Some(mut socket) = self.socket.take() {
            socket.stop().await;
        }
    }

    /// Makes the workers that connect from now on wait for the next run.
    pub(crate) fn hold_workers(&self) {
        self.route.send_replace(None);
    }

    /// Keeps serving the final metrics for Prometheus until the linger time ends or a signal arrives, then shuts down
    /// the servers.
    pub(crate) async fn close(
        &mut self,
        completed: bool,
        interrupt: impl Future<Output = ()>,
        console: &mut Progress,
    ) {
        if completed {
            self.show_stored_results();
        }
        let linger = if self.has_begun {
            self.admin.linger(self.linger, completed)
        } else {
            Duration::ZERO
        };
        if linger > SILENT_LINGER {
            let address = self.admin.address();
            let seconds = linger.as_secs();
            console.say(&format!(
                "serving http://{address}/metrics for {seconds} s more; Ctrl-C ends now"
            ));
        }
        tokio::select! {
            () = tokio::time::sleep(linger) => {}
            () = interrupt => {}
        }
        self.admin.stop().await;
        self.tcp.stop().await;
    }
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
