//! Every job is a study: it trains one candidate or several, and leaves the best in the job's directory.
//!
//! ```text
//! plain run                                                          own run: train, test
//! --model auto, --recipe auto    own run: trials ─▶ [comparison] ─▶  own run: train or resume, test
//! --recipe auto without trials   own run: timing ─────────────────▶  own run: train, test
//! sweep                          own run: split  ─▶  comparison  ─▶  own run: resume the winner, test
//! ```
//!
//! An *own run* has the job's directory and all its workers. A *comparison* trains several candidates, each in a directory
//! of its own. What comes next follows from the directory alone, so a resume enters the same loop. The servers, the
//! caches and the lock of the directory last through all phases.

use std::sync::Arc;

use coordinator_config::Given;
use coordinator_core::event::StopReason;
use coordinator_core::run::{NetworkTiming, Scope};
use coordinator_server::launcher::Placement;
use coordinator_server::observe::console::Progress;
use coordinator_server::rpc::convert::WorkerSharing;
use coordinator_server::rpc::service::Route;
use dataset::machine_cache::MachineCache;
use mirror::Session;
use rundir::{CONFIG, RunStore};

use crate::exit::Failure;
use crate::exit_code::ExitCode;
use crate::request::JobRequest;
use crate::resources::job::Job;
use crate::resources::servers::{GrpcTask, Servers};
use crate::run::assemble::{Running, Wiring, assemble};
use crate::run::ending::undo_if_refused;
use crate::run::open::{self, OpenedRun};
use crate::stages::comparison::Comparison;
use crate::stages::trials;
use crate::weights;
use crate::weights::weight_check::FileHead;

pub(super) struct Study<'a> {
    pub(super) request: &'a mut JobRequest,
    /// The settings on the command line.
    pub(super) flags: Given,
    pub(super) job: Arc<Job>,
    pub(super) servers: Servers,
    /// The lease of a job in a bucket. The phase that ends the job finishes it.
    pub(super) mirror: &'a mut Option<Session>,
    /// The caches of the local workers, which each opens through this process.
    pub(super) cache: Option<MachineCache>,
    /// Where the winner of a comparison has left its images and features in the workers' caches.
    pub(super) sharing: WorkerSharing,
    /// The images per second of one worker, if an earlier run of this job has measured them while timing the network.
    pub(super) one_worker: Option<f64>,
    /// The classifier layer in the pretrained weights file. A new run without trials prints whether it reuses that layer.
    pub(super) head: Option<FileHead>,
}

/// How a phase has ended.
enum Next {
    /// The job goes on in this directory, with this console.
    Phase(RunStore, Box<Progress>),
    Exit(ExitCode),
}

impl Study<'_> {
    pub(super) async fn conduct(
        mut self,
        mut opened: OpenedRun,
        mut console: Progress,
    ) -> Result<ExitCode, Failure> {
        loop {
            let next = match self.request.is_comparison_due(opened.is_split()) {
                true => self.compare(opened, console).await?,
                false => self.perform_own_run(opened, console).await?,
            };
            match next {
                Next::Exit(code) => return Ok(code),
                Next::Phase(store, next_console) => {
                    let mut run_spec = self.request.run_spec();
                    if let one_worker @ Some(_) = self.one_worker {
                        run_spec.network = NetworkTiming::Done { one_worker };
                    }
                    opened = open::start_from_split(store, run_spec)?;
                    console = *next_console;
                }
            }
        }
    }

    async fn perform_own_run(
        &mut self,
        mut opened: OpenedRun,
        console: Progress,
    ) -> Result<Next, Failure> {
        let config = &self.request.config;
        let savepoint = opened.savepoint.take();
        let wiring = Wiring {
            study: self.request.study.as_ref(),
            sharing: self.sharing.clone(),
            socket_url: self.servers.socket.as_ref().and_then(GrpcTask::socket_url),
            placement: Placement::choose(config.device, config.local_workers())?.0,
            interrupts: self.job.interrupts(),
            console,
            uploads: self.job.uploads.clone(),
        };
        let (mut running, service, dashboard) = assemble(&self.job, config, opened, wiring)
            .inspect_err(|_| {
                if let Ok(_locked) = RunStore::open(&config.run_dir) {
                    undo_if_refused(savepoint.as_ref());
                }
            })?;
        let observers = running.driver.observers();
        self.servers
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
            return self.adopt_choice(running).await;
        }
        running.release_workers(&outcome).await;
        self.cache = None;
        let ended = running
            .store(&outcome, savepoint, self.mirror, self.job.upload_timeout)
            .await;
        let is_complete = ended.is_ok()
            && self.request.ensemble.is_none()
            && outcome.is_ok_and(|reason| reason.is_complete());
        let console = running.driver.observers().console();
        self.servers
            .close(config, is_complete, &mut running.inputs.interrupts, console)
            .await;
        ended.map(Next::Exit)
    }

    /// Turns what an own run has found out into the job's candidates.
    async fn adopt_choice(&mut self, mut running: Running) -> Result<Next, Failure> {
        self.servers.hold_workers();
        let console = running.driver.observers().console().successor();
        let mut console = console.map_err(Failure::internal)?;
        let (run, store) = running.hand_over().await?;
        match run.scope() {
            Scope::Split => trials::divide_sweep(self.request, &store, &run)?,
            _ if self.request.config.selection.is_some() => {
                trials::adopt_trials(self.request, &store, &self.flags)?
            }
            _ => {
                self.request.config.set_exchange(run.exchange());
                store.write(CONFIG, self.request.config.to_toml().as_bytes())?;
                self.one_worker = run.one_worker();
            }
        }
        for note in &self.request.notes {
            console.setting_note(note);
        }
        // A single candidate may use another image size than the trials, so the image cache is emptied. The feature cache
        // stays, because a linear probe can reuse the backbone's outputs from its trial.
        if let (Some(cache), None) = (&self.cache, &self.request.study) {
            cache.clear_images().map_err(Failure::internal)?;
        }
        Ok(Next::Phase(store, Box::new(console)))
    }

    async fn compare(&mut self, opened: OpenedRun, console: Progress) -> Result<Next, Failure> {
        let comparison =
            Comparison::start(self.request, &self.job, &self.servers, opened, console).await?;
        let mut interrupts = self.job.interrupts();
        let (mut comparison, found) = comparison.find_winner(&mut interrupts).await;
        let failure = match found {
            Ok(Some(winner)) => match comparison.publish(winner, self.request).await {
                Ok(region) => {
                    self.sharing.region = region;
                    let (store, console) = comparison.hand_over(&self.servers).await?;
                    return Ok(Next::Phase(store, Box::new(console)));
                }
                Err(failure) => Some(failure),
            },
            ended => ended.err(),
        };
        let stored = comparison.suspend(failure.as_ref(), self.mirror).await;
        self.servers
            .close(
                &self.request.config,
                false,
                &mut interrupts,
                comparison.console(),
            )
            .await;
        failure
            .map_or(stored, Err)
            .map(|()| Next::Exit(ExitCode::Interrupted))
    }
}
