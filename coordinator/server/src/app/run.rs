//! The stages of a job, from the command line to the exit code. The other files of this module implement them.
//!
//! ```text
//! Request ─▶ Reserved ─▶ OpenedRun ─▶ Stage ─▶ exit code
//! settings   addresses,  run          server,  the processes are reaped,
//!            devices     directory    driver   the files written
//! ```
//!
//! Most jobs have one stage. The others have up to three, each of which opens the run directory anew:
//!
//! 1. A run chooses by trials, for `--model auto` and `--recipe auto`, or only splits the images, for a sweep.
//! 2. If that leaves several candidates, a `study` trains them, and copies the winner into the run directory.
//! 3. A run trains the choice, or resumes the winner in order to evaluate the test set.

use std::net::SocketAddr;
use std::path::PathBuf;

use common::logging::{self, LogTrace, Stderr};
use common::trace::TraceId;
use coordinator_config::{Given, LogFormat, TrainArgs};
use coordinator_core::event::StopReason;
use coordinator_core::run::Scope;
use dataset::machine_cache::MachineCache;
use input::text::printable;
use mirror::Session;
use rundir::{CANDIDATES, ENSEMBLE, RunStore};

use crate::app::build::{self, Stage};
use crate::app::ending::undo_if_refused;
use crate::app::exit::Failure;
use crate::app::exit_code::ExitCode;
use crate::app::job::Job;
use crate::app::open::{self, OpenedRun, Request, Startup};
use crate::app::reserved::Reserved;
use crate::app::services::Services;
use crate::app::study::{self, Conclusion};
use crate::app::weight_check::FileHead;
use crate::app::{chosen, foreign_rank, remote, weights, widen};
use crate::launcher::prepare_libtorch;
use crate::observe::console::Progress;

/// Starts or resumes the run that `arguments` describe. `json` selects the log format until the settings are
/// loaded. `ensemble` receives the run's directory or URL and the size of its ensemble, if it is to get one.
pub async fn run(
    mut arguments: TrainArgs,
    json: bool,
    ensemble: &mut Option<(PathBuf, u32)>,
) -> Result<ExitCode, Failure> {
    let mut mirror = remote::open(&mut arguments, json).await?;
    let patience = arguments.upload_timeout;
    let result = run_locally(arguments, json, &mut mirror, ensemble).await;
    match mirror {
        Some(session) => remote::close(session, result, patience, json).await,
        None => result,
    }
}

/// Performs the run in its local directory. If it gets as far as training, it also finishes the `mirror`.
async fn run_locally(
    arguments: TrainArgs,
    json: bool,
    mirror: &mut Option<Session>,
    ensemble: &mut Option<(PathBuf, u32)>,
) -> Result<ExitCode, Failure> {
    let mut request = match Request::of(arguments.clone())? {
        Startup::Run(request) => *request,
        Startup::Nothing(request, lines) => {
            // A supervisor repeats the command, which may have been killed before its ensemble was written.
            let has_candidates =
                mirror.is_some() || request.config.run_dir.join(CANDIDATES).exists();
            *ensemble = wanted_ensemble(&request)
                .filter(|_| has_candidates && !request.config.run_dir.join(ENSEMBLE).exists());
            if json {
                logging::init(json, "info", Stderr).map_err(Failure::internal)?;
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
    let level = if json { "info" } else { "warn" };
    let logs = logging::init(json, level, progress.log_writer()).map_err(Failure::internal)?;
    let performed = perform(&mut request, arguments, progress, &logs, mirror).await;
    *ensemble = wanted_ensemble(&request);
    match performed {
        // Log the final error as JSON, like the lines before it.
        Err(failure) if json => {
            tracing::error!("{}", failure.message);
            Ok(failure.code)
        }
        result => result,
    }
}

fn wanted_ensemble(request: &Request) -> Option<(PathBuf, u32)> {
    Some((
        bucket::cache::origin(&request.config.run_dir),
        request.ensemble?,
    ))
}

async fn perform(
    request: &mut Request,
    arguments: TrainArgs,
    mut progress: Progress,
    logs: &LogTrace,
    mirror: &mut Option<Session>,
) -> Result<ExitCode, Failure> {
    if let Some(warning) = foreign_rank::warning(|name| std::env::var(name).ok()) {
        progress.say(&warning);
    }
    request.find_data()?;
    let (flags, patience) = (arguments.settings.clone(), arguments.upload_timeout);
    let uploads = mirror.as_ref().map(Session::watch);
    if uploads.is_some() && request.resume.is_some() {
        weights::replace_missing(&request.config, &mut progress);
    }
    let head = match (&arguments.sweep, &request.resume) {
        (Some(sweep), None) => {
            *request = study::sweep::plan(sweep, &arguments, &mut progress)?;
            None
        }
        (Some(sweep), Some(resume)) if resume.widens => {
            widen::add_candidates(request, sweep, &arguments, &mut progress)?;
            None
        }
        _ => weights::prepare(request, arguments, &mut progress)?,
    };
    request
        .notes
        .iter()
        .for_each(|note| progress.say_once(note.clone()));
    request
        .warnings
        .iter()
        .for_each(|warning| progress.warn(warning));
    // Reserve before creating the run directory, so that a run that cannot start leaves none behind.
    let reserved = Reserved::take(request, &mut |line| progress.say(line)).await?;
    if let Some(program) = &reserved.worker_program {
        let quiet = request.config.log_format == LogFormat::Json;
        let say = &mut |line: &str| progress.say(line);
        prepare_libtorch(program, &reserved.placement, quiet, say)?;
    }
    let opened = open::open(request)?;
    request.changes.iter().for_each(|note| progress.say(note));
    let trace = TraceId::of_run(&opened.run_id);
    logs.set(trace);
    tracing::info!("run {}, trace {trace}", opened.run_id);
    let job = Job::start(trace, uploads, patience)?;
    let mut next = Next::Stage(Box::new(Start {
        reserved,
        opened,
        progress,
        head,
    }));
    loop {
        next = match next {
            Next::Exit(code) => return Ok(code),
            Next::Stage(start) if request.is_study_due(&start.opened) => {
                conduct(request, *start, &job, mirror).await?
            }
            Next::Stage(start) => train(request, *start, &flags, &job, mirror).await?,
        };
    }
}

enum Next {
    Stage(Box<Start>),
    Exit(ExitCode),
}

/// What a stage starts with.
struct Start {
    reserved: Reserved,
    opened: OpenedRun,
    progress: Progress,
    /// The head of the initial weights of a new run.
    head: Option<FileHead>,
}

/// Performs a stage that is one run.
async fn train(
    request: &mut Request,
    Start {
        reserved,
        mut opened,
        progress,
        head,
    }: Start,
    flags: &Given,
    job: &Job,
    mirror: &mut Option<Session>,
) -> Result<Next, Failure> {
    let savepoint = opened.savepoint.take();
    let built = build::build(request, reserved, opened, job, progress).await;
    let Stage {
        mut running,
        services,
        cache,
    } = built.inspect_err(|_| {
        if let Ok(_locked) = RunStore::open(&request.config.run_dir) {
            undo_if_refused(savepoint.as_ref());
        }
    })?;
    if let Some(head) = head {
        let kind = request.config.training.head;
        let [_, noun] = request.config.layout.objective().output_nouns();
        let note = move |classes: &[String]| weights::head::describe(&head, kind, classes, noun);
        running.driver.observers().say_with_classes(Box::new(note));
    }
    let outcome = running.driver.drive(&mut running.inputs).await;
    if outcome == Ok(StopReason::ModelSelected) {
        return hand_over(
            request,
            Stage {
                running,
                services,
                cache,
            },
            flags,
            job,
        )
        .await;
    }
    running.release_workers(&outcome).await;
    drop(cache);
    let ended = running
        .store(&outcome, savepoint, mirror, job.upload_timeout)
        .await;
    let completed = ended.is_ok()
        && request.ensemble.is_none()
        && outcome.is_ok_and(|reason| reason.is_complete());
    let say = |line: &str| running.driver.observers().say(line);
    services
        .close(
            &request.config,
            completed,
            &mut running.inputs.interrupts,
            say,
        )
        .await;
    ended.map(Next::Exit)
}

/// Ends the first stage of a job without ending the job, and opens the next.
async fn hand_over(
    request: &mut Request,
    stage: Stage,
    flags: &Given,
    job: &Job,
) -> Result<Next, Failure> {
    let Stage {
        mut running,
        services: Services { mut server, admin },
        cache,
    } = stage;
    let mut progress = running
        .driver
        .observers()
        .next_console()
        .map_err(Failure::internal)?;
    running.stop_processes().await;
    let flushed = running
        .driver
        .flush(&Ok(StopReason::ModelSelected), &mut running.inputs.recorded)
        .await;
    flushed.map_err(|message| Failure::new(ExitCode::RunDirectory, message))?;
    // Stop accepting before the sessions end, or the server would tell reconnecting workers that the run is over.
    server.stop_accepting();
    let page = admin.address();
    admin.stop().await;
    let run = running.driver.into_run();
    server.stop().await;
    if let Some(traces) = running.traces {
        traces.finish().await;
    }
    let opened = match run.scope() {
        Scope::Split => chosen::open_sweep(request, &run)?,
        _ => chosen::open(request, flags)?,
    };
    if job.uploads.is_some() {
        weights::replace_missing(&request.config, &mut progress);
    }
    // The features of the trials serve a chosen probe. Without a study, the images are decoded again at the chosen size.
    let cache = cache.filter(|cache| request.study.is_some() || cache.clear_images().is_ok());
    next_stage(request, opened, progress, page, cache).await
}

async fn conduct(
    request: &mut Request,
    start: Start,
    job: &Job,
    mirror: &mut Option<Session>,
) -> Result<Next, Failure> {
    match study::conduct(
        request,
        start.reserved,
        start.opened,
        job,
        start.progress,
        mirror,
    )
    .await?
    {
        Conclusion::Interrupted => Ok(Next::Exit(ExitCode::Interrupted)),
        Conclusion::Won {
            progress,
            page,
            cache,
        } => {
            let opened = open::reopen(request, RunStore::open(&request.config.run_dir)?)?;
            next_stage(request, opened, *progress, page, cache).await
        }
    }
}

/// Reserves the addresses again, with the same `page`, and keeps the local workers' `cache`.
async fn next_stage(
    request: &mut Request,
    opened: OpenedRun,
    mut progress: Progress,
    page: SocketAddr,
    cache: Option<MachineCache>,
) -> Result<Next, Failure> {
    request.config.metrics_listen = page;
    request
        .notes
        .iter()
        .for_each(|note| progress.say_once(note.clone()));
    let mut reserved = Reserved::take(request, &mut |_| {}).await?;
    reserved.cache = cache.or(reserved.cache);
    let head = None;
    Ok(Next::Stage(Box::new(Start {
        reserved,
        opened,
        progress,
        head,
    })))
}
