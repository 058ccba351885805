//! Starts a job from its command line: takes its lease, resolves its settings, starts its servers and opens its
//! directory. The job's `study` then conducts it.

use std::path::PathBuf;
use std::sync::Arc;

use common::logging::{self, LogTrace, Stderr};
use common::trace::TraceId;
use coordinator_config::{LogFormat, RunConfig, TrainArgs};
use coordinator_server::launcher::{Placement, prepare_libtorch};
use coordinator_server::observe::console::Progress;
use coordinator_server::rpc::convert::WorkerSharing;
use coordinator_server::rpc::dataset::Dataset;
use dataset::machine_cache::MachineCache;
use input::text::printable;
use mirror::Session;
use processes::Children;
use rundir::{CANDIDATES, ENSEMBLE, RunStore};
use tokio::sync::watch;

use crate::conduct::Study;
use crate::exit::Failure;
use crate::exit_code::ExitCode;
use crate::output::Output;
use crate::request::{JobRequest, Startup, foreign_rank, sweep, widen};
use crate::resources::job::Job;
use crate::resources::reserved::Reserved;
use crate::resources::servers::Servers;
use crate::run::ending::undo_if_refused;
use crate::run::open;
use crate::stored::remote;
use crate::weights;
use crate::weights::weight_check::FileHead;

/// What the caller has to do once a job has ended successfully.
#[derive(Debug, Default)]
pub struct FollowUp {
    /// The job's directory or URL.
    pub run: PathBuf,
    /// The size of the ensemble that it is to get.
    pub ensemble: Option<u32>,
    /// Its settings, if it is to be compared with the run that was reviewed for it.
    pub comparison: Option<RunConfig>,
    /// Its settings, if it is a student or has limits, so that its model is to be measured.
    pub small_model: Option<RunConfig>,
}

impl FollowUp {
    fn of(request: &JobRequest) -> Self {
        let config = &request.config;
        let follows_review = config
            .annotations
            .as_ref()
            .is_some_and(|annotations| annotations.reviewed.is_some());
        let is_small = config.teacher.is_some() || config.has_limits();
        Self {
            small_model: (is_small && !config.lr_finder).then(|| config.clone()),
            run: bucket::cache::origin(&config.run_dir),
            ensemble: request.ensemble,
            comparison: (follows_review && !config.lr_finder).then(|| config.clone()),
        }
    }
}

/// Starts or resumes the run that `arguments` describe. `json` selects the log format until the settings are
/// loaded.
pub async fn run(
    mut arguments: TrainArgs,
    output: &Output,
    follow_up: &mut FollowUp,
) -> Result<ExitCode, Failure> {
    let mut mirror = remote::open(&mut arguments, output).await?;
    let patience = arguments.upload_timeout;
    let result = run_locally(arguments, output, &mut mirror, follow_up).await;
    match mirror {
        Some(session) => remote::close(session, result, patience, output).await,
        None => result,
    }
}

/// Performs the run in its local directory. If it gets as far as training, it also finishes the `mirror`.
async fn run_locally(
    arguments: TrainArgs,
    output: &Output,
    mirror: &mut Option<Session>,
    follow_up: &mut FollowUp,
) -> Result<ExitCode, Failure> {
    let mut request = match JobRequest::of(arguments.clone())? {
        Startup::Run(request) => *request,
        Startup::Nothing(request, lines) => {
            // A supervisor repeats the command, which may have been killed before its ensemble was written.
            let has_candidates =
                mirror.is_some() || request.config.run_dir.join(CANDIDATES).exists();
            *follow_up = FollowUp::of(&request);
            follow_up.ensemble = request
                .ensemble
                .filter(|_| has_candidates && !request.config.run_dir.join(ENSEMBLE).exists());
            if output.is_json() {
                logging::init(true, "info", Stderr).map_err(Failure::internal)?;
                lines.iter().for_each(|line| tracing::info!("{line}"));
            } else {
                lines
                    .iter()
                    .for_each(|line| eprintln!("{}", printable(line)));
            }
            return Ok(ExitCode::Success);
        }
    };
    let json = request.config.log_format == LogFormat::Json;
    let progress = Progress::new(json).map_err(Failure::internal)?;
    let progress = progress.verbose(request.config.verbose);
    let level = if json { "info" } else { "warn" };
    let logs = logging::init(json, level, progress.log_writer()).map_err(Failure::internal)?;
    let performed = perform(&mut request, arguments, progress, &logs, mirror).await;
    *follow_up = FollowUp::of(&request);
    match performed {
        // Log the final error as JSON, like the lines before it.
        Err(failure) if json => {
            tracing::error!("{}", failure.message);
            Ok(failure.code)
        }
        result => result,
    }
}

async fn perform(
    request: &mut JobRequest,
    arguments: TrainArgs,
    mut console: Progress,
    logs: &LogTrace,
    mirror: &mut Option<Session>,
) -> Result<ExitCode, Failure> {
    if let Some(warning) = foreign_rank::warning(|name| std::env::var(name).ok()) {
        console.say(&warning);
    }
    let is_resumed = request.resume.is_some();
    let store = is_resumed
        .then(|| RunStore::open(&request.config.run_dir))
        .transpose()?;
    let former = store
        .as_ref()
        .filter(|_| !request.listen_asked)
        .and_then(RunStore::read_address);
    let reserved = Reserved::take(&request.config, former, &mut |line| console.say(line)).await?;
    let mut servers = Servers::start(
        &request.config,
        reserved.access,
        reserved.grpc,
        reserved.http,
    )?;

    let head = resolve_candidates(request, &arguments, &mut console)?;
    if let Some(program) = &reserved.worker_program {
        let (placement, _) =
            Placement::choose(request.config.device, request.config.local_workers())?;
        let quiet = request.config.log_format == LogFormat::Json;
        prepare_libtorch(program, &placement, quiet, &mut |line: &str| {
            console.say(line)
        })?;
    }
    let opened = open::open(request, store, arguments.student_plan.as_deref())?;
    request.changes.iter().for_each(|note| console.say(note));
    let trace = TraceId::of_run(&opened.run_id);
    logs.set(trace);
    tracing::info!("run {}, trace {trace}", opened.run_id);
    opened.store.write_address(servers.endpoint.address)?;
    if let Err(failure) = servers.add_socket(&request.config) {
        undo_if_refused(opened.savepoint.as_ref());
        return Err(failure);
    }

    let metrics = servers.endpoint.metrics.clone();
    let job = Arc::new(Job {
        trace,
        endpoint: Arc::clone(&servers.endpoint),
        dataset: Arc::new(Dataset::new(&request.config, opened.known_files(), metrics)),
        uploads: mirror.as_ref().map(Session::watch),
        upload_timeout: arguments.upload_timeout,
        worker_program: reserved.worker_program,
        cache_variable: reserved.cache.as_ref().map(MachineCache::variable),
        children: Children::default(),
        p2p_hangs: Arc::default(),
        is_interrupted: watch::Sender::new(false),
    });
    job.obey_signals()?;
    let study = Study {
        request,
        flags: arguments.settings,
        job,
        servers,
        mirror,
        cache: reserved.cache,
        sharing: WorkerSharing::default(),
        one_worker: None,
        head,
    };
    study.conduct(opened, console).await
}

/// Finds the data, resolves the settings of every candidate that is known before any trial, and downloads their
/// weights. For a new run without trials, it returns the classifier layer in the pretrained weights file.
fn resolve_candidates(
    request: &mut JobRequest,
    arguments: &TrainArgs,
    console: &mut Progress,
) -> Result<Option<FileHead>, Failure> {
    request.find_data()?;
    let mut head = None;
    match (&arguments.sweep, &request.resume) {
        (Some(sweep), None) => *request = sweep::plan(sweep, arguments, console)?,
        (Some(sweep), Some(resume)) if resume.widens => {
            widen::add_candidates(request, sweep, arguments, console)?
        }
        _ => head = weights::prepare(request, arguments.clone(), console)?,
    }
    if let (Some(annotations), None) = (&arguments.taught, &request.resume) {
        request.config.annotations = Some(Arc::clone(annotations));
    }
    request.warnings.extend_from_slice(&arguments.warnings);
    for note in &request.notes {
        console.setting_note(note);
    }
    for warning in &request.warnings {
        console.warn(warning);
    }
    Ok(head)
}
