//! Starts a stage of a job that is one run: its driver, and the servers around it.

use std::sync::Arc;

use coordinator_core::run::Scope;
use dataset::machine_cache::MachineCache;
use report::leaderboard::Leaderboard;

use crate::app::assemble::{Running, Wiring, about, assemble};
use crate::app::exit::Failure;
use crate::app::job::Job;
use crate::app::open::{OpenedRun, Request};
use crate::app::reserved::Reserved;
use crate::app::services::{self, Server, Services};
use crate::launcher::{self, LaunchSpec, Placement};
use crate::net::url::local_url;
use crate::observe::console::Progress;
use crate::observe::status;
use crate::rpc::convert::MessageContext;
use crate::rpc::dataset::Dataset;
use crate::rpc::service::TrainerService;
use crate::rpc::transport::uds::WorkerSocket;

pub(super) struct Stage {
    pub(super) running: Running,
    pub(super) services: Services,
    /// The caches of the local workers, which a restarted worker opens through this process.
    pub(super) cache: Option<MachineCache>,
}

pub(super) async fn build(
    request: &Request,
    reserved: Reserved,
    opened: OpenedRun,
    job: &Job,
    mut progress: Progress,
) -> Result<Stage, Failure> {
    let (config, access) = (&request.config, reserved.access);
    let (listener, address) =
        services::listen(request, reserved.listener, &opened, &mut progress).await?;
    let (socket, unix) = services::worker_socket(config)?.unzip();
    let launch = reserved.worker_program.map(|binary| LaunchSpec {
        binary,
        coordinator_url: socket.as_ref().map_or("", WorkerSocket::url).to_owned(),
        advertise: launcher::advertised(address),
        logs: opened.store.root().join(rundir::LOGS),
        placement: reserved.placement,
        log_format: config.log_format,
        environment: reserved.cache.iter().map(MachineCache::variable).collect(),
    });
    if launch.is_none() {
        progress.say_once(services::waiting_line(config, &access, address));
    }

    let (registry, metrics) = services::metrics(config, job)?;
    let mut about = about(config, local_url(access.scheme(), address));
    if let Some(study) = &request.study {
        metrics.show_candidates(study, |_| None);
        let board = Leaderboard::new(study, config.layout.objective(), |_| None);
        about.candidates = Some(status::leaderboard(
            &board,
            study.winner.map(|number| number - 1),
        ));
    }
    let wire = MessageContext::new(config, opened.run_id.clone(), opened.known_files());
    let unused_gpus = Placement::unused_gpus(config.device, config.local_workers());
    let wiring = Wiring {
        wire: match opened.run.scope() {
            Scope::Split => wire.without_model(),
            _ => wire.in_region(request.cache_region.clone()),
        },
        dataset: Arc::new(Dataset::new(config, opened.known_files(), metrics.clone())),
        launch,
        interrupts: job.interrupts(),
        about,
        metrics: metrics.clone(),
        progress,
        uploads: job.uploads.clone(),
        unused_gpus: unused_gpus.filter(|_| request.study.is_none()),
    };
    let (mut running, service, status) = assemble(config, opened, wiring, job)?;
    let incoming = access.accept(Some(listener), unix, config.grace);
    let server = Server::start(
        TrainerService::Run(service),
        incoming,
        socket,
        &access,
        metrics,
    );
    let say = |line| running.driver.observers().say_once(line);
    let admin = services::start_admin(config, reserved.metrics, registry, status, say)?;
    Ok(Stage {
        running,
        services: Services { server, admin },
        cache: reserved.cache,
    })
}
