//! The loop that conducts a job: it runs the first unfinished stage of the plan until none is left.
//!
//! ```text
//! plain run        training ─▶ test
//! --recipe auto    trials ─▶ comparison ─▶ training ─▶ [ensemble] ─▶ test
//! sweep            comparison ─▶ training ─▶ [ensemble] ─▶ test
//! --corrections    … ─▶ test ─▶ paired-test
//! --pretrained RUN … ─▶ test ─▶ paired-test
//! --teacher        teaching ─▶ training ─▶ test ─▶ export
//! a limit          the stages of --recipe auto in RUN-teacher ─▶ those of --teacher in RUN
//! ```
//!
//! One process runs all stages, so the addresses, the live page and the remote workers last through them. So do the
//! locks of its run directories.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use coordinator_config::{RunConfig, TrainArgs};
use coordinator_core::event::StopReason;
use coordinator_core::plan::{Plan, Subject, Task};
use coordinator_server::observe::stages::Stages;
use mirror::Session;
use rundir::journal::Revision;
use rundir::{ENSEMBLE, Lock, RunStore, StoreError, StoredRun};

use crate::exit::Failure;
use crate::exit_code::ExitCode;
use crate::gate;
use crate::inference::workers::WorkerArgs;
use crate::mlflow::Tracker;
use crate::output::{Output, print};
use crate::plan::{self, Start, teacher_first};
use crate::request::command::Command;
use crate::request::{JobRequest, RunArguments, directory_to_resume};
use crate::resources::Resources;
use crate::run::active::{ActiveRun, Next};
use crate::stages::teaching::Student;
use crate::stages::{ensemble, export, paired, test};
use crate::stored::location::stored_run;
use crate::stored::remote;
use crate::stored::run_change::OwnedRun;

/// How long an interrupted job waits for MLflow.
const TRACKING_GRACE: Duration = Duration::from_secs(3);

/// Starts or resumes the job that `arguments` describe. The job prints its own error, in the log format of its settings.
/// Returns the exit code, and the directory of the last run that the job has opened.
pub fn run(arguments: TrainArgs, output: &Output) -> Result<(ExitCode, Option<PathBuf>), Failure> {
    let start = plan::start(arguments.clone(), output)?;
    let mut conductor = Conductor {
        output: output.clone(),
        stages: Stages::default(),
        command: Command::of(&arguments)?,
        arguments,
        resources: None,
        lease: None,
        work: Work::Nothing,
        training: None,
        teacher: None,
        config: None,
        tracker: None,
    };
    let runtime = tokio::runtime::Runtime::new().map_err(Failure::internal)?;
    let code = runtime.block_on(async {
        let ended = conductor.conduct(start).await;
        conductor.close(ended).await.unwrap_or_else(|failure| {
            conductor.output.fail(&failure);
            failure.code
        })
    });
    Ok((code, conductor.config.map(|config| config.run_dir)))
}

struct Conductor {
    output: Output,
    stages: Stages,
    command: Command,
    /// The arguments of the current run.
    arguments: TrainArgs,
    /// The servers and the console. They start once the job has settings and something to do.
    resources: Option<Resources>,
    /// The lease of the current run, if that is in a bucket and has not ended.
    lease: Option<Session>,
    work: Work,
    /// The lock of the current run, until its training has ended.
    training: Option<Arc<Lock>>,
    /// The teacher that this job has trained, whose candidates the export of its student reads.
    teacher: Option<OwnedRun>,
    /// The settings of the last run that the job has opened.
    config: Option<RunConfig>,
    tracker: Option<Tracker>,
}

/// What the next stage works on.
enum Work {
    Nothing,
    /// A student that has no soft targets and no directory yet.
    Student(Box<Student>),
    /// A run whose directory is open and locked.
    Active(Box<ActiveRun>),
    /// A run that has ended, with its settings.
    Trained(Box<RunConfig>, OwnedRun),
}

impl Conductor {
    async fn conduct(&mut self, start: Start) -> Result<ExitCode, Failure> {
        match start {
            Start::Run(run) => self.open(*run).await?,
            Start::Student(student) => {
                self.stages
                    .change(|plan| plan::add_student(plan, &student.config));
                self.acquire(&student.config, None).await?;
                self.work = Work::Student(student);
            }
        }
        while let Some(stage) = self.stages.change(Plan::start_next) {
            self.store_plan().await?;
            let work = std::mem::replace(&mut self.work, Work::Nothing);
            let code = match (stage.task, work) {
                (Task::Teaching, Work::Student(student)) => {
                    self.teach(|output| student.teach(output)).await?
                }
                (Task::Teaching, Work::Trained(teacher, run)) => {
                    self.teacher = Some(run.clone());
                    self.work = Work::Trained(teacher.clone(), run);
                    let arguments = self.arguments.clone();
                    self.teach(move |output| teacher_first::teach(&teacher, arguments, output))
                        .await?
                }
                (Task::Trials | Task::Comparison | Task::Training, Work::Active(run)) => {
                    self.train(*run).await?
                }
                (task, Work::Trained(config, run)) => self.apply_model(task, config, run).await?,
                _ => {
                    return Err(Failure::internal(format!(
                        "the stage {} has no run",
                        stage.name()
                    )));
                }
            };
            if code != ExitCode::Success {
                return Ok(code);
            }
        }
        self.store_plan().await?;
        Ok(ExitCode::Success)
    }

    /// Creates or resumes a run, and brings the plan up to date with it.
    async fn open(&mut self, mut run: RunArguments) -> Result<(), Failure> {
        self.lease = remote::open(&mut run.arguments, &self.output).await?;
        let resumed = directory_to_resume(&run.arguments)?;
        let revision = resumed.as_deref().map(Revision::of).transpose()?;
        let (mut plan, subject) = plan::stored(&run, self.stages.plan())?;
        if resumed.is_some() {
            self.command.apply_file(&mut run.arguments, &plan.asked);
        }
        if subject == Subject::Teacher || plan.trains_teacher() {
            teacher_first::halve_time(&mut run.arguments);
        }
        self.arguments = run.arguments.clone();
        let mut request = JobRequest::of(run.arguments.clone())?;
        self.command.settle(&request, &mut plan.asked)?;
        request.ensemble = (run.arguments.ensemble)
            .or(plan.ensemble_size)
            .or(request.ensemble);
        let former = request.former_address()?;
        if request.ended.is_some() {
            return self
                .open_trained(request, revision, former, plan, subject)
                .await;
        }
        let store = reopen(&request, revision)?;
        let uploads = self.lease.as_ref().map(Session::watch);
        let resources = self.acquire(&request.config, former).await?;
        let active = ActiveRun::open(request, store, run, plan, subject, uploads, resources)?;
        self.follow(active.config())?;
        self.training = Some(active.store().lock());
        self.work = Work::Active(Box::new(active));
        Ok(())
    }

    /// Takes up a run that has ended, of which only the stages after training can be left.
    async fn open_trained(
        &mut self,
        request: JobRequest,
        revision: Option<Revision>,
        former: Option<SocketAddr>,
        mut plan: Plan,
        subject: Subject,
    ) -> Result<(), Failure> {
        let store = reopen(&request, revision)?;
        let store = store.ok_or_else(|| Failure::internal("a new run has ended"))?;
        let was_open = plan.current().is_some();
        plan::complete(&mut plan, subject, &request)?;
        let end = StoredRun::read(&request.config.run_dir)?.record.end();
        let has_diverged = end == Some(StopReason::NonFiniteLoss);
        let is_over = has_diverged || plan.current().is_none();
        let run = OwnedRun::keep(store.lock())?;
        if was_open && plan.current().is_none() {
            // A crash has come between the work of the last stage and its report.
            store.write_plan(&plan)?;
        }
        if self.arguments.resume_if_exists && !store.root().join(rundir::REPORT).exists() {
            // A crash has come between the end of the run and its report.
            crate::stored::run_change::update_documents(&store);
        }
        drop(store);
        if is_over
            && !self.arguments.resume_if_exists
            && (has_diverged || !request.config.has_limits())
        {
            // The user expects more training, and is told which setting would allow it.
            request.resumed()?;
        }
        if !self.arguments.resume_if_exists {
            request.refuse_changes()?;
        }
        self.follow(&request.config)?;
        if let Some(lease) = self.lease.take() {
            let patience = self.arguments.upload_timeout;
            remote::close(lease, Ok(ExitCode::Success), patience, &self.output).await?;
        }
        if is_over {
            self.output = Output::new(request.config.log_format);
            self.output.start_log()?;
        } else {
            self.stages.change(|current| *current = plan);
            self.acquire(&request.config, former).await?;
            self.work = Work::Trained(Box::new(request.config), run);
        }
        // The first line says how to continue training, which does not concern a job with stages left.
        let lines = request.ended.iter().flatten().skip(usize::from(!is_over));
        lines.for_each(|line| self.output.note(line));
        Ok(())
    }

    /// Makes the run with this `config` the one that the job reports on.
    fn follow(&mut self, config: &RunConfig) -> Result<(), Failure> {
        if let (Some(server), None) = (&config.mlflow_uri, &self.tracker) {
            let is_named = self.arguments.settings.mlflow_uri.is_some();
            self.tracker = Some(Tracker::start(server, is_named)?);
        }
        if let Some(tracker) = &mut self.tracker {
            tracker.add(config.run_dir.clone());
        }
        self.config = Some(config.clone());
        Ok(())
    }

    /// Waits until MLflow has the results, but not beyond `--upload-timeout` or for long after an interrupt.
    async fn finish_tracking(&mut self) -> ExitCode {
        let Some(tracker) = self.tracker.take() else {
            return ExitCode::Success;
        };
        let interrupts = self
            .resources
            .as_ref()
            .map(|resources| resources.signals.interrupts());
        let interrupted = async {
            match interrupts {
                Some(mut interrupts) => drop(interrupts.recv().await),
                None => std::future::pending().await,
            }
            tokio::time::sleep(TRACKING_GRACE).await;
        };
        let patience = self.arguments.upload_timeout.max(TRACKING_GRACE);
        let give_up = async { drop(tokio::time::timeout(patience, interrupted).await) };
        tracker.finish(give_up, &self.output).await
    }

    /// Returns the job's resources. The first run's `config` and its `former` address decide what they are.
    async fn acquire(
        &mut self,
        config: &RunConfig,
        former: Option<SocketAddr>,
    ) -> Result<&mut Resources, Failure> {
        let resources = match self.resources.take() {
            Some(resources) => resources,
            None => {
                self.output = Output::new(config.log_format);
                Resources::start(config, former, self.stages.clone()).await?
            }
        };
        Ok(self.resources.insert(resources))
    }

    fn resources(&mut self) -> Result<&mut Resources, Failure> {
        self.resources
            .as_mut()
            .ok_or_else(|| Failure::internal("the job has no servers"))
    }

    /// Has the teacher compute the soft targets, and opens the student's run.
    async fn teach(
        &mut self,
        teach: impl FnOnce(&Output) -> Result<(RunArguments, String), Failure> + Send + 'static,
    ) -> Result<ExitCode, Failure> {
        let teach = |output: &Output| {
            let (mut student, result) = teach(output)?;
            // A run that has appeared under the name of a new student belongs to another job. A working copy that has not
            // reached its bucket is not such a run, but what a kill has left of this job.
            if let (Some(_), Some(name)) = (&student.taught, &student.arguments.settings.run_dir) {
                student.arguments.resume_if_exists &= stored_run(name)?.is_none();
            }
            Ok((student, result))
        };
        let Some((student, result)) = self.in_background(teach).await? else {
            return Ok(ExitCode::Interrupted);
        };
        self.stages.change(|plan| plan.finish(result));
        self.work = Work::Nothing;
        self.open(student).await?;
        Ok(ExitCode::Success)
    }

    /// Runs the trials, the comparison or the training. These report their results themselves.
    async fn train(&mut self, run: ActiveRun) -> Result<ExitCode, Failure> {
        let resources = self.resources.as_mut();
        let resources = resources.ok_or_else(|| Failure::internal("the job has no servers"))?;
        match run.advance(resources, &mut self.lease).await? {
            Next::Active(run) => self.work = Work::Active(run),
            Next::Trained(config) => {
                let lock = self.training.take();
                let lock = lock.ok_or_else(|| Failure::internal("the run has no lock"))?;
                self.work = Work::Trained(config, OwnedRun::keep(lock)?);
            }
            Next::Stopped(code) => return Ok(code),
        }
        Ok(ExitCode::Success)
    }

    /// Runs a stage that applies the model of a trained run.
    async fn apply_model(
        &mut self,
        task: Task,
        config: Box<RunConfig>,
        run: OwnedRun,
    ) -> Result<ExitCode, Failure> {
        self.work = Work::Trained(config.clone(), run.clone());
        let plan = self.stages.plan();
        let ensemble_file = config.run_dir.join(ENSEMBLE);
        let work = move |output: &Output| {
            let workers = WorkerArgs::of_job(&config);
            let result = match (task, plan.ensemble_size) {
                (Task::Ensemble, size @ Some(_)) => {
                    Some(ensemble::run(&run, size, &workers, output)?)
                }
                (Task::Test, _) => match test::run(&run, &workers, output)? {
                    // No ensemble has replaced the best weights, whose test the summary has shown.
                    None => return test::of_best_weights(&run.location()),
                    scored => scored,
                },
                (Task::Export, _) => {
                    Some(export::run(&run, &config, plan.trains_teacher(), output)?)
                }
                // This stage prints a longer description in place of its result.
                (Task::PairedTest, _) => {
                    return Ok(paired::after_training(&run, &config, output));
                }
                (Task::Ensemble, None) => None,
                (Task::Teaching | Task::Trials | Task::Comparison | Task::Training, _) => {
                    return Err(Failure::internal("the stage needs a run that is open"));
                }
            };
            if let Some(line) = &result {
                print(&format!("{line}\n"))?;
            }
            Ok(result)
        };
        match self.in_background(work).await? {
            Some(Some(reason)) if task == Task::Ensemble && !ensemble_file.exists() => {
                self.stages.change(|plan| plan.skip(&reason));
            }
            Some(Some(result)) => self.stages.change(|plan| plan.finish(result)),
            Some(None) if task == Task::PairedTest => {
                self.stages.change(|plan| plan.skip("nothing to compare"))
            }
            Some(None) => self.stages.change(|plan| plan.skip("no test set")),
            None => return Ok(ExitCode::Interrupted),
        }
        Ok(ExitCode::Success)
    }

    /// Runs blocking `work` on a thread while the servers answer. Returns `None` if the job is interrupted first. The
    /// thread then ends with the process, which is safe because each stage can be repeated.
    async fn in_background<T: Send + 'static>(
        &mut self,
        work: impl FnOnce(&Output) -> Result<T, Failure> + Send + 'static,
    ) -> Result<Option<T>, Failure> {
        let output = self.output.reporting_to(self.stages.clone());
        let mut interrupts = self.resources()?.begin_without_run()?;
        let (done, ended) = tokio::sync::oneshot::channel();
        std::thread::spawn(move || done.send(work(&output)));
        tokio::select! {
            result = ended => result.map_err(Failure::internal)?.map(Some),
            _ = interrupts.recv() => Ok(None),
        }
    }

    /// Writes the plan into the directory of the current run, if there is one.
    async fn store_plan(&self) -> Result<(), Failure> {
        let plan = self.stages.plan();
        match &self.work {
            Work::Active(run) => Ok(run.store().write_plan(&plan)?),
            // A run in a bucket takes its lease only for a change.
            Work::Trained(config, run)
                if rundir::plan::read(&config.run_dir)?.as_ref() != Some(&plan) =>
            {
                let run = run.clone();
                let write = move || run.change(|store| Ok(store.write_plan(&plan)?));
                tokio::task::spawn_blocking(write)
                    .await
                    .map_err(Failure::internal)?
            }
            Work::Trained(_, run) => run.check(),
            _ => Ok(()),
        }
    }

    /// Fails if the directory of the current run has been removed or renamed.
    fn check_directory(&self) -> Result<(), Failure> {
        match (&self.work, &self.training) {
            (Work::Trained(_, run), _) => run.check(),
            (_, Some(lock)) => Ok(lock.directory().checked().map(drop)?),
            _ => Ok(()),
        }
    }

    /// Releases the locks and the lease, and stops the servers of a job that has `ended`.
    async fn close(&mut self, mut ended: Result<ExitCode, Failure>) -> Result<ExitCode, Failure> {
        self.stages.change(Plan::stop);
        if !matches!(ended, Ok(ExitCode::Success)) {
            // Any other error is only a consequence.
            ended = self.check_directory().and(ended);
        }
        if let Work::Trained(config, run) = &self.work {
            let is_interrupted = matches!(ended, Ok(ExitCode::Interrupted));
            if is_interrupted {
                self.output.note(&format!(
                    "interrupted: `{}` continues the job",
                    config.resume_command()
                ));
            }
            // In a bucket, an interrupted stage may still hold the lease.
            if ended.is_err() || is_interrupted && !bucket::is_url(run.location()) {
                // How the job has ended matters more than an error here.
                let _ = self.store_plan().await;
            }
        }
        (self.work, self.training, self.teacher) = (Work::Nothing, None, None);
        if let Some(lease) = self.lease.take() {
            ended = remote::close(lease, ended, self.arguments.upload_timeout, &self.output).await;
        }
        let is_complete = matches!(ended, Ok(ExitCode::Success));
        if let Some(config) = self.config.clone().filter(|_| is_complete) {
            let judged = tokio::task::spawn_blocking(move || gate::check(&config)).await;
            ended = judged.map_err(Failure::internal).flatten().and(ended);
        }
        let sent = self.finish_tracking().await;
        // If the job has started no servers, its run had ended before, and the upload to MLflow decides the exit code.
        if self.resources.is_none() && matches!(ended, Ok(ExitCode::Success)) {
            ended = Ok(sent);
        }
        if let Some(resources) = self.resources.take() {
            resources.close(is_complete).await;
        }
        ended
    }
}

/// Locks the run that the `request` resumes, if it does. The request has been resolved without the lock, from the files
/// of this `revision`.
fn reopen(request: &JobRequest, revision: Option<Revision>) -> Result<Option<RunStore>, Failure> {
    if request.resume.is_none() {
        return Ok(None);
    }
    let store = RunStore::open(&request.config.run_dir)?;
    let name = bucket::cache::origin(store.root());
    match revision {
        Some(revision) => revision.check(store.root(), &name)?,
        None => return Err(StoreError::NotEmpty { path: name }.into()),
    }
    Ok(Some(store))
}
