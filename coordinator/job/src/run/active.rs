//! A run whose directory is open: its trials, its comparison and its training.
//!
//! An *own run* has the directory and all workers. It performs the trials, or trains and tests. It also draws the split
//! of a sweep, and times the network for a choice that depends on it; its stage then goes on with the next run. A
//! *comparison* trains several candidates, each in a directory of its own. The caches last through all of them.

use std::sync::Arc;

use common::trace::TraceId;
use coordinator_config::{Asked, LogFormat, RunConfig};
use coordinator_core::event::StopReason;
use coordinator_core::plan::{Plan, Subject, Task};
use coordinator_core::run::{NetworkTiming, Scope};
use coordinator_server::launcher::{Placement, prepare_libtorch, worker_program};
use coordinator_server::observe::console::Progress;
use coordinator_server::rpc::convert::WorkerSharing;
use coordinator_server::rpc::dataset::Dataset;
use coordinator_server::rpc::service::Route;
use dataset::machine_cache::MachineCache;
use mirror::{Session, Watch};
use rundir::{CONFIG, RunStore};

use super::assemble::{Running, Wiring, assemble};
use super::ending::undo_if_refused;
use super::open::{self, OpenedRun};
use crate::exit::Failure;
use crate::exit_code::ExitCode;
use crate::request::{JobRequest, RunArguments, sweep, widen};
use crate::resources::Resources;
use crate::resources::job::Job;
use crate::resources::servers::GrpcTask;
use crate::stages::comparison::Comparison;
use crate::stages::trials;
use crate::weights::weight_check::FileHead;
use crate::{plan, weights};

pub(crate) struct ActiveRun {
    opened: OpenedRun,
    context: Context,
}

/// What lasts from one own run or comparison to the next.
struct Context {
    request: JobRequest,
    /// The settings on the command line.
    flags: Asked,
    job: Arc<Job>,
    /// The caches of the local workers, which each opens through this process.
    cache: Option<MachineCache>,
    /// Where the winner of a comparison has left its images and features in the workers' caches.
    sharing: WorkerSharing,
    /// The images per second of one worker, if an earlier run of this job has measured them while timing the network.
    one_worker: Option<f64>,
    /// The classifier layer in the pretrained weights file. A new run without trials prints whether it reuses that layer.
    head: Option<FileHead>,
}

/// What is left after an own run or a comparison.
pub(crate) enum Next {
    Active(Box<ActiveRun>),
    /// Training has ended with these settings.
    Trained(Box<RunConfig>),
    Stopped(ExitCode),
}

impl ActiveRun {
    /// Prepares the weights, completes the job's `plan`, and creates the directory of `subject` or resumes it in its `store`.
    pub(crate) fn open(
        mut request: JobRequest,
        store: Option<RunStore>,
        run: RunArguments,
        mut plan: Plan,
        subject: Subject,
        uploads: Option<Watch>,
        resources: &mut Resources,
    ) -> Result<Self, Failure> {
        let console = &mut resources.console;
        let head = resolve_candidates(&mut request, &run, console)?;
        let config = &request.config;
        let cache = (!config.no_spawn).then(|| MachineCache::create(config.cache_size));
        let cache = cache.transpose().map_err(Failure::internal)?;
        let program = (!config.no_spawn).then(|| worker_program(config.worker_binary.as_deref()));
        let program = program.transpose()?;
        if let Some(program) = &program {
            let placement = Placement::choose(config.device, config.local_workers())?;
            let quiet = config.log_format == LogFormat::Json;
            prepare_libtorch(program, &placement, quiet, &mut |line| console.say(line))?;
        }
        plan::complete(&mut plan, subject, &request)?;
        let opened = open::open(&mut request, store, &plan, run.student.as_deref())?;
        resources.stages.change(|current| *current = plan);
        request.changes.iter().for_each(|note| console.say(note));
        let trace = TraceId::of_run(&opened.run_id);
        resources.logs.set(trace);
        tracing::info!("run {}, trace {trace}", opened.run_id);
        let servers = &mut resources.servers;
        opened.store.write_address(servers.endpoint.address)?;
        if let Err(failure) = servers.add_socket(&request.config, opened.store.directory()) {
            undo_if_refused(opened.savepoint.as_ref());
            return Err(failure);
        }

        resources.signals.obey()?;
        if let Some(uploads) = &uploads {
            resources.signals.watch_lease(uploads.clone());
        }
        let metrics = servers.endpoint.metrics.clone();
        let job = Job {
            directory: opened.store.directory().clone(),
            trace,
            endpoint: Arc::clone(&servers.endpoint),
            dataset: Arc::new(Dataset::new(&request.config, opened.known_files(), metrics)),
            uploads,
            upload_timeout: run.arguments.upload_timeout,
            worker_program: program,
            cache_variable: cache.as_ref().map(MachineCache::variable),
            given_up: resources.given_up.clone(),
            signals: resources.signals.clone(),
            stages: resources.stages.clone(),
        };
        let context = Context {
            request,
            flags: run.arguments.settings,
            job: Arc::new(job),
            cache,
            sharing: WorkerSharing {
                job_continues: subject == Subject::Teacher,
                ..WorkerSharing::default()
            },
            one_worker: None,
            head,
        };
        Ok(Self { opened, context })
    }

    pub(crate) fn config(&self) -> &RunConfig {
        &self.context.request.config
    }

    pub(crate) fn store(&self) -> &RunStore {
        &self.opened.store
    }

    /// Performs the comparison if that is due, and otherwise the next own run. Whichever ends the run finishes its `lease`.
    pub(crate) async fn advance(
        self,
        resources: &mut Resources,
        lease: &mut Option<Session>,
    ) -> Result<Next, Failure> {
        let Self { opened, context } = self;
        if context.request.is_comparison_due(opened.is_split()) {
            context.compare(opened, resources, lease).await
        } else {
            context.perform_own_run(opened, resources, lease).await
        }
    }
}

impl Context {
    async fn perform_own_run(
        mut self,
        mut opened: OpenedRun,
        resources: &mut Resources,
        lease: &mut Option<Session>,
    ) -> Result<Next, Failure> {
        let config = &self.request.config;
        let savepoint = opened.savepoint.take();
        let wiring = Wiring {
            study: self.request.study.as_ref(),
            sharing: self.sharing.clone(),
            placement: Placement::choose(config.device, config.local_workers())?,
            interrupts: self.job.signals.interrupts(),
            console: resources.lend_console()?,
            socket_url: resources
                .servers
                .socket
                .as_ref()
                .and_then(GrpcTask::socket_url),
            uploads: self.job.uploads.clone(),
        };
        let (mut running, service, dashboard) = assemble(&self.job, config, opened, wiring)
            .inspect_err(|_| {
                undo_if_refused(savepoint.as_ref());
            })?;
        let observers = running.driver.observers();
        observers.stages = Some(self.job.stages.clone());
        resources
            .servers
            .switch_to(Route::Run(service), dashboard, config, observers.console());
        if let Some(head) = self.head.take() {
            let kind = config.training.head;
            let [_, noun] = config.layout.objective().output_nouns();
            observers.say_with_classes(Box::new(move |classes| {
                weights::head::describe(&head, kind, classes, noun)
            }));
        }
        let outcome = running.driver.drive(&mut running.inputs).await;
        if outcome == Ok(StopReason::ModelSelected) {
            return self.adopt_choice(running, resources).await;
        }
        if self.sharing.job_continues && outcome.as_ref().is_ok_and(|reason| reason.is_complete()) {
            resources.servers.hold_workers();
        }
        running.release_workers(&outcome).await;
        self.cache = None;
        let ended = running
            .store(&outcome, savepoint, lease, self.job.upload_timeout)
            .await;
        resources.servers.remove_socket().await;
        resources.take_back_console(running.driver.observers().console())?;
        Ok(match ended? {
            ExitCode::Success => Next::Trained(Box::new(self.request.config)),
            code => Next::Stopped(code),
        })
    }

    /// Turns what an own run has found out into the job's candidates.
    async fn adopt_choice(
        mut self,
        mut running: Running,
        resources: &mut Resources,
    ) -> Result<Next, Failure> {
        resources.servers.hold_workers();
        resources.take_back_console(running.driver.observers().console())?;
        let (run, store) = running.hand_over().await?;
        let request = &mut self.request;
        if run.scope() == Scope::Split {
            trials::divide_sweep(request, &store, &run)?;
        } else if request.config.selection.is_some() {
            let result = trials::adopt_trials(request, &store, &self.flags)?;
            self.job.stages.change(|plan| {
                plan.finish(result);
                if request.study.is_none() && plan.is_at(Task::Comparison) {
                    plan.skip("the trials have left one candidate");
                }
            });
        } else {
            request.config.set_exchange(run.exchange());
            store.write(CONFIG, request.config.to_toml().as_bytes())?;
            self.one_worker = run.one_worker();
        }
        for note in &request.notes {
            resources.console.setting_note(note);
        }
        // A single candidate may use another image size than the trials, so the image cache is emptied. The feature cache
        // stays, because a linear probe can reuse the backbone's outputs from its trial.
        if let (Some(cache), None) = (&self.cache, &request.study) {
            cache.clear_images().map_err(Failure::internal)?;
        }
        self.continue_in(store)
    }

    async fn compare(
        mut self,
        opened: OpenedRun,
        resources: &mut Resources,
        lease: &mut Option<Session>,
    ) -> Result<Next, Failure> {
        let console = resources.lend_console()?;
        let comparison = Comparison::start(
            &self.request,
            &self.job,
            &mut resources.servers,
            opened,
            console,
        )
        .await?;
        let (mut comparison, found) = comparison
            .find_winner(&mut self.job.signals.interrupts())
            .await;
        let failure = match found {
            Ok(Some(winner)) => match comparison.publish(winner, &mut self.request).await {
                Ok(region) => {
                    self.sharing.region = region;
                    resources.take_back_console(comparison.console())?;
                    return self.continue_in(comparison.hand_over(&resources.servers).await);
                }
                Err(failure) => Some(failure),
            },
            ended => ended.err(),
        };
        let stored = comparison.suspend(failure.as_ref(), lease).await;
        resources.servers.remove_socket().await;
        resources.take_back_console(comparison.console())?;
        failure.map_or(stored, Err)?;
        Ok(Next::Stopped(ExitCode::Interrupted))
    }

    /// Opens the next run in a directory that has its split.
    fn continue_in(self, store: RunStore) -> Result<Next, Failure> {
        let mut run_spec = self.request.run_spec();
        if let one_worker @ Some(_) = self.one_worker {
            run_spec.network = NetworkTiming::Done { one_worker };
        }
        let opened = open::start_from_split(store, run_spec)?;
        Ok(Next::Active(Box::new(ActiveRun {
            opened,
            context: self,
        })))
    }
}

/// Finds the data, resolves the settings of every candidate that is known before any trial, and downloads their
/// weights. For a new run without trials, it returns the classifier layer in the pretrained weights file.
fn resolve_candidates(
    request: &mut JobRequest,
    run: &RunArguments,
    console: &mut Progress,
) -> Result<Option<FileHead>, Failure> {
    let arguments = &run.arguments;
    request.find_data()?;
    let mut head = None;
    match (&arguments.sweep, &request.resume) {
        (Some(sweep), None) => *request = sweep::plan(sweep, arguments, console)?,
        (Some(sweep), Some(resume)) if resume.widens => {
            widen::add_candidates(request, sweep, arguments, console)?
        }
        _ => head = weights::prepare(request, arguments.clone(), console)?,
    }
    if let (Some(taught), None) = (&run.taught, &request.resume) {
        request.config.annotations = Some(Arc::clone(taught));
    }
    request.warnings.extend_from_slice(&run.warnings);
    for note in &request.notes {
        console.setting_note(note);
    }
    for warning in &request.warnings {
        console.warn(warning);
    }
    Ok(head)
}
