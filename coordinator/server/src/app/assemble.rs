//! Connects the state machine of one run to its launcher, its recorder and its observers. The run may be a whole job or
//! a candidate of a study.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use common::trace::Spans;
use coordinator_config::{RunConfig, layer_lr};
use mirror::Watch;
use rundir::record::RunRecord;
use rundir::{Recorder, space::Footprint};
use tokio::sync::{mpsc, watch};

use crate::app::exit::Failure;
use crate::app::job::Job;
use crate::app::open::OpenedRun;
use crate::app::spec;
use crate::launcher::{LaunchSpec, Launcher};
use crate::observe::console::Progress;
use crate::observe::metrics::{Metrics, run_name};
use crate::observe::status::{About, Status};
use crate::observe::{LrFinder, Observers, Setup};
use crate::rpc::convert::MessageContext;
use crate::rpc::dataset::Dataset;
use crate::rpc::run_service::RunService;
use crate::runtime::{Driver, Effects, Inputs, channels};

/// The surroundings of a run.
pub(super) struct Wiring {
    pub(super) wire: MessageContext,
    pub(super) dataset: Arc<Dataset>,
    /// How to start the local workers, or `None` if the run has none.
    pub(super) launch: Option<LaunchSpec>,
    pub(super) interrupts: mpsc::UnboundedReceiver<()>,
    pub(super) about: About,
    pub(super) metrics: Metrics,
    pub(super) progress: Progress,
    pub(super) uploads: Option<Watch>,
    pub(super) unused_gpus: Option<String>,
}

pub(super) struct Running {
    pub(super) driver: Driver,
    pub(super) inputs: Inputs,
    pub(super) traces: Option<Spans>,
}

/// Returns the run, the service for its workers, and its status.
pub(super) fn assemble(
    config: &RunConfig,
    opened: OpenedRun,
    wiring: Wiring,
    job: &Job,
) -> Result<(Running, RunService, watch::Receiver<Arc<Status>>), Failure> {
    let (mailbox, inbox) = channels::mailbox();
    let service = RunService::new(mailbox, wiring.wire, wiring.dataset, &config.run_dir);
    let launch = |mut spec: LaunchSpec| {
        if job.p2p_hangs.load(Ordering::Relaxed) {
            let variable = (proto::P2P_DISABLE_VARIABLE.into(), "1".into());
            spec.environment.push(variable);
        }
        Launcher::with_children(spec, job.children.clone())
    };
    let (launcher, processes) = wiring.launch.map(launch).unzip();

    let setup = setup(config, &opened, wiring.about, wiring.unused_gpus)?;
    let (mut observers, status) = Observers::new(setup, wiring.metrics, wiring.progress);
    observers.uploads = wiring.uploads;
    let endpoint = config.otlp_endpoint.as_deref();
    let traces = endpoint.and_then(|endpoint| observers.begin_traces(endpoint, job.trace));
    if let Some(history) = &opened.history {
        observers.resuming(history);
    }
    // A live page that reconnects must see the full state at once.
    observers.tick(0, 0);

    let footprint = Footprint::new(&config.training, config.preprocessing.input_shape());
    let (recorder, recorded) =
        Recorder::start(opened.store, opened.journal, footprint).map_err(Failure::internal)?;
    let mut effects = Effects::new(launcher, recorder, observers);
    effects.p2p_hangs = Arc::clone(&job.p2p_hangs);
    for corrupt in opened.history.iter().flat_map(|history| &history.corrupt) {
        effects.corrupt_checkpoint(corrupt);
    }
    let running = Running {
        driver: Driver::new(opened.run, effects),
        inputs: Inputs {
            inbox,
            // Without a launcher, the sender is dropped: this run starts no process.
            processes: processes.unwrap_or_else(|| mpsc::unbounded_channel().1),
            recorded,
            interrupts: wiring.interrupts,
        },
        traces,
    };
    Ok((running, service, status))
}

/// Describes the run of `config`, whose workers connect to `url`.
pub(super) fn about(config: &RunConfig, url: String) -> About {
    About {
        run: run_name(config),
        workers_expected: config.wanted_workers(),
        patience: config.patience,
        run_directory: bucket::cache::origin(&config.run_dir).display().to_string(),
        coordinator_url: url,
        candidates: None,
    }
}

fn setup(
    config: &RunConfig,
    opened: &OpenedRun,
    about: About,
    unused_gpus: Option<String>,
) -> Result<Setup, Failure> {
    let epochs = opened
        .history
        .as_ref()
        .map(|history| history.record.epochs.clone());
    Ok(Setup {
        run_dir: config.run_dir.clone(),
        about,
        epochs: config.epochs,
        lower_lrs: config.lower_lrs(),
        unused_gpus,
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
