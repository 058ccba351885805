//! Assembles a run: starts the gRPC server, the HTTP server, the launcher and the driver. This module makes
//! no training decisions.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use common::trace::{Spans, TraceId};
use coordinator_config::{RunConfig, layer_lr};
use coordinator_core::words::count;
use dataset::machine_cache::MachineCache;
use mirror::Watch;
use rundir::record::RunRecord;
use rundir::{Recorder, space::Footprint};
use tokio::net::{TcpListener, UnixListener};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinHandle;

use crate::admin::AdminServer;
use crate::app::exit::Failure;
use crate::app::open::{OpenedRun, Request};
use crate::app::reserved::Reserved;
use crate::app::signals::watch_signals;
use crate::app::spec;
use crate::launcher::{self, LaunchSpec, Launcher, Placement};
use crate::net::bind;
use crate::net::url::local_url;
use crate::observe::console::Progress;
use crate::observe::metrics::{Metrics, Process, run_name};
use crate::observe::status::{About, Status};
use crate::observe::{LrFinder, Observers, Setup};
use crate::rpc::access::{Access, Incoming};
use crate::rpc::convert::MessageContext;
use crate::rpc::dataset::Dataset;
use crate::rpc::service::TrainerService;
use crate::rpc::transport::uds::WorkerSocket;
use crate::rpc::{limits, metrics_layer::Counted};
use crate::runtime::{Driver, Effects, Inputs, channels};

pub(super) struct Running {
    pub(super) driver: Driver,
    pub(super) inputs: Inputs,
    pub(super) services: Services,
}

pub(super) struct Services {
    pub(super) server: Server,
    /// The Unix socket for local workers. Dropping it removes the socket file.
    pub(super) socket: Option<WorkerSocket>,
    /// The caches of the local workers, which a restarted worker opens through this process.
    pub(super) cache: Option<MachineCache>,
    pub(super) admin: AdminServer,
    pub(super) traces: Option<Spans>,
    pub(super) metrics_linger: Option<Duration>,
}

/// The gRPC server of a run. Dropping `close` starts a graceful shutdown of the remaining sessions.
pub(super) struct Server {
    pub(super) task: JoinHandle<Result<(), tonic::transport::Error>>,
    pub(super) close: oneshot::Sender<()>,
}

pub(super) async fn build(
    request: &Request,
    reserved: Reserved,
    opened: OpenedRun,
    trace: TraceId,
    mut progress: Progress,
    uploads: Option<Watch>,
) -> Result<Running, Failure> {
    let config = &request.config;
    let access = reserved.access;
    let listener = match reserved.listener {
        Some(listener) => listener,
        None => rebind(request, &opened, &mut progress).await?,
    };
    let address = listener.local_addr().map_err(Failure::internal)?;
    opened.store.write_address(address)?;

    let (registry, metrics) = metrics(config)?;
    let (mailbox, inbox) = channels::mailbox();
    let wire = MessageContext::new(config, opened.run_id.clone(), known_files(&opened));
    let wire = wire.with_fallback(opened.run.has_fallback());
    let dataset = Dataset::new(config, known_files(&opened), metrics.clone());
    let service = TrainerService::new(mailbox, wire, dataset, &config.run_dir);
    let (socket, unix) = worker_socket(config)?.unzip();
    let incoming = access.accept(listener, unix, config.grace);
    let server = serve(service, incoming, &access, metrics.clone());

    let spec = reserved.worker_program.map(|binary| LaunchSpec {
        binary,
        coordinator_url: socket.as_ref().map_or("", WorkerSocket::url).to_owned(),
        advertise: launcher::advertised(address),
        logs: opened.store.root().join(rundir::LOGS),
        placement: reserved.placement,
        log_format: config.log_format,
        environment: reserved.cache.iter().map(MachineCache::variable).collect(),
    });
    let (launcher, processes) = spec.map(Launcher::new).unzip();
    if launcher.is_none() {
        progress.say(&waiting_line(config, &access, address));
    }
    // Without a launcher, the sender is dropped: this coordinator starts no process.
    let processes = processes.unwrap_or_else(|| mpsc::unbounded_channel().1);
    let (interrupts, from_signals) = mpsc::unbounded_channel();
    stop_if_replaced(uploads.clone(), interrupts.clone());
    watch_signals(interrupts, launcher.as_ref().map(Launcher::children))?;

    let setup = setup(config, &opened, local_url(access.scheme(), address))?;
    let (mut observers, status) = Observers::new(setup, metrics, progress);
    observers.uploads = uploads;
    let endpoint = config.otlp_endpoint.as_deref();
    let traces = endpoint.and_then(|endpoint| observers.begin_traces(endpoint, trace));
    if let Some(history) = &opened.history {
        observers.resuming(history);
    }
    let admin = start_admin(config, reserved.metrics, registry, status, &mut observers)?;
    let footprint = Footprint::new(&config.training, config.image_size);
    let (recorder, recorded) =
        Recorder::start(opened.store, opened.journal, footprint).map_err(Failure::internal)?;
    let mut effects = Effects::new(launcher, recorder, observers);
    for corrupt in opened.history.iter().flat_map(|history| &history.corrupt) {
        effects.corrupt_checkpoint(corrupt);
    }
    Ok(Running {
        driver: Driver::new(opened.run, effects),
        inputs: Inputs {
            inbox,
            processes,
            recorded,
            interrupts: from_signals,
        },
        services: Services {
            server,
            socket,
            cache: reserved.cache,
            admin,
            traces,
            metrics_linger: config.metrics_linger,
        },
    })
}

/// Interrupts the run when another coordinator takes it over in its bucket.
fn stop_if_replaced(uploads: Option<Watch>, interrupts: mpsc::UnboundedSender<()>) {
    if let Some(uploads) = uploads {
        tokio::spawn(async move {
            uploads.lost().await;
            // Sending fails only if the run has already ended.
            let _ = interrupts.send(());
        });
    }
}

/// Returns the data set fingerprint with which a resumed run started, or an empty string if there is none.
fn known_files(opened: &OpenedRun) -> String {
    let resumed = opened
        .history
        .as_ref()
        .and_then(|history| history.resumed.as_ref());
    resumed.map_or_else(String::new, |resumed| resumed.fingerprint.clone())
}

/// Starts the HTTP server. The status is published first, so that a live page that reconnects sees the full
/// state.
fn start_admin(
    config: &RunConfig,
    listener: TcpListener,
    registry: prometheus::Registry,
    status: watch::Receiver<Arc<Status>>,
    observers: &mut Observers,
) -> Result<AdminServer, Failure> {
    observers.tick(0, 0);
    let predictions = config.run_dir.join(rundir::PREDICTIONS);
    let admin =
        AdminServer::start(listener, registry, status, predictions).map_err(Failure::internal)?;
    let address = admin.address();
    // Print the metrics URL first, because scripts take the first address in the output for it.
    let metrics = format!("metrics: http://{address}/metrics (for Prometheus)");
    let page = format!("page:    http://{address}/ (this run, live in a browser)");
    observers.say_once(metrics);
    observers.say_once(page);
    Ok(admin)
}

fn setup(config: &RunConfig, opened: &OpenedRun, url: String) -> Result<Setup, Failure> {
    let epochs = opened
        .history
        .as_ref()
        .map(|history| history.record.epochs.clone());
    Ok(Setup {
        run_dir: config.run_dir.clone(),
        about: About {
            run: run_name(config),
            workers_expected: config.wanted_workers(),
            patience: config.patience,
            run_directory: bucket::cache::origin(&config.run_dir).display().to_string(),
            coordinator_url: url,
        },
        epochs: config.epochs,
        lower_lrs: config.lower_lrs(),
        unused_gpus: Placement::unused_gpus(config.device, config.local_workers()),
        card: spec::about(config),
        tensorboard: (!config.no_tensorboard).then(|| spec::shown(config)),
        lr_finder: (config.lr_finder)
            .then(|| LrFinder::new(spec::schedule(config), layer_lr::shortest)),
        record: RunRecord {
            events: opened.journal.lines()?,
            epochs: epochs.unwrap_or_default(),
            stopping: opened.run.early_stopping(),
        },
    })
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

fn metrics(config: &RunConfig) -> Result<(prometheus::Registry, Metrics), Failure> {
    let registry = prometheus::Registry::new();
    let registered = Process::new().and_then(|process| registry.register(Box::new(process)));
    let metrics = registered.and_then(|()| Metrics::new(&registry, config));
    Ok((registry, metrics.map_err(Failure::internal)?))
}

fn serve(service: TrainerService, incoming: Incoming, access: &Access, metrics: Metrics) -> Server {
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
    let task = tokio::spawn(serving);
    Server { task, close }
}

/// Binds the Unix socket for local workers. With `--no-spawn` the socket is optional, so a file system that
/// does not support sockets is not an error.
fn worker_socket(config: &RunConfig) -> Result<Option<(WorkerSocket, UnixListener)>, Failure> {
    match WorkerSocket::bind(&config.run_dir) {
        Err(error) if config.no_spawn => {
            tracing::info!("local workers connect over TCP: {error}");
            Ok(None)
        }
        bound => Ok(Some(bound?)),
    }
}

fn waiting_line(config: &RunConfig, access: &Access, address: SocketAddr) -> String {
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
