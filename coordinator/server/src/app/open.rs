//! Opens a run: creates a new run directory or resumes an existing run. Decides which of the two applies, and
//! whether anything is left to resume.

use std::path::PathBuf;
use std::time::Duration;

use coordinator_config::{Given, Preset, RunConfig, Setting, Sources, TrainArgs};
use coordinator_core::event::{Position, StopReason};
use coordinator_core::run::Scope;
use coordinator_core::warning::{Warning, WarningKind};
use coordinator_core::{Run, RunSpec};
use dataset::manifest::exists;
use rundir::record::{JournalEntry, RunRecord};
use rundir::study::StudyRecord;
use rundir::{
    CONFIG, EARLIER_MODEL, Journal, Lineage, RunHistory, RunState, RunStore, Savepoint, StoreError,
    StoredRun, TEST, claim, exports,
};

use crate::app::continuation::{Continuation, exports_note};
use crate::app::exit::Failure;
use crate::app::exit_code::ExitCode;
use crate::app::find::{self, Needs};
use crate::app::{amend, changed_data, fallback, lineage, load, model_source, remote, spec};
use crate::launcher::worker_program;
use crate::rpc::convert::CacheRegion;

pub(super) enum Startup {
    Run(Box<Request>),
    /// There is nothing to train. The lines say why, and what differs from the run that has ended.
    Nothing(Box<Request>, Vec<String>),
}

#[derive(Debug)]
pub struct Request {
    pub config: RunConfig,
    pub resume: Option<Resume>,
    /// Whether `--listen` was given on the command line.
    pub(super) listen_asked: bool,
    pub notes: Vec<String>,
    /// What casts doubt on the results before any worker has started. [`open`] journals it.
    pub warnings: Vec<Warning>,
    /// Messages about the settings that a resume changes. They are printed only after the run has been
    /// reopened.
    pub changes: Vec<String>,
    pub settings: Vec<Setting>,
    /// The job's study, with the changes of this resume. Until it has a winner, `config` has the settings of the job and
    /// of any one candidate.
    pub(super) study: Option<StudyRecord>,
    /// Where the winner of a study has left its images and features in the workers' caches.
    pub(super) cache_region: CacheRegion,
    /// The value of `--ensemble`, which a study remembers.
    pub(super) ensemble: Option<u32>,
}

/// The saved settings of a resumed run, and how the new settings differ from them.
#[derive(Debug)]
pub struct Resume {
    /// One line for each changed setting that affects the results.
    changed: Vec<String>,
    saved: RunConfig,
    /// Whether the run is a sweep that gets further candidates, and so continues even if it has ended.
    pub(super) widens: bool,
}

impl Resume {
    pub(super) fn new(now: &RunConfig, saved: RunConfig) -> Self {
        let changed = now.changed(&saved);
        Self {
            changed,
            saved,
            widens: false,
        }
    }
}

/// The state of a run whose directory is open, before any worker starts.
#[derive(Debug)]
pub(super) struct OpenedRun {
    pub(super) store: RunStore,
    pub(super) journal: Journal,
    pub(super) run: Run,
    /// The id by which workers recognise the run that their retained training state belongs to.
    pub(super) run_id: String,
    pub(super) history: Option<RunHistory>,
    /// The state to which the run goes back if this resume is refused.
    pub(super) savepoint: Option<Savepoint>,
}

impl OpenedRun {
    /// Returns the data set fingerprint with which a resumed run started, or an empty string if there is none.
    pub(super) fn known_files(&self) -> String {
        let resumed = self
            .history
            .as_ref()
            .and_then(|history| history.resumed.as_ref());
        resumed.map_or_else(String::new, |resumed| resumed.fingerprint.clone())
    }
}

impl Request {
    /// Loads the settings from the command line. Returns `Nothing` if `--resume-if-exists` finds a run that
    /// has ended and cannot continue with these settings.
    pub(super) fn of(cli: TrainArgs) -> Result<Startup, Failure> {
        let mut settings = cli.settings;
        let resume = cli.resume.map(|name| find::run(&name, Needs::Progress));
        let mut resume = resume.transpose()?;
        let if_exists = cli.resume_if_exists && resume.is_none();
        if if_exists {
            let asked = Sources::of_process(cli.config.clone(), settings.clone());
            // Without a configured run directory, the run gets a new name, so there is nothing to resume.
            let run_dir = asked.merged()?.text("run-dir").map(PathBuf::from);
            resume = run_dir.filter(|run| run.join(CONFIG).is_file());
        }
        if let Some(directory) = resume.as_ref().filter(|run| run.join(CONFIG).is_file()) {
            rundir::verify(directory)?;
            fallback::migrate(directory)?;
        }
        let mut study = resume
            .as_deref()
            .map(StudyRecord::read)
            .transpose()?
            .flatten();
        let asked = Sources::of_process(
            cli.config.clone().filter(|_| resume.is_none()),
            settings.clone(),
        );
        let mut widens = false;
        match (&cli.sweep, &resume) {
            // The other points are loaded once there is a console.
            (Some(sweep), None) => settings = sweep.points(asked)?.swap_remove(0).flags,
            (Some(sweep), Some(_)) => widens = amend::has_other_values(sweep, study.as_ref())?,
            (None, _) => {}
        }
        if let Some((study, directory)) = study.as_mut().zip(resume.as_ref()).filter(|_| widens) {
            amend::reopen(study, directory)?;
        }
        let asked = Sources::of_process(None, settings.clone());
        if study.as_ref().is_some_and(|study| study.winner.is_none()) {
            settings = asked.clone().with_all_workers()?;
        }
        let mut request = Self::load_noting_edits(cli.config, resume, settings)?;
        request.ensemble = cli
            .ensemble
            .or(study.as_ref().and_then(|study| study.ensemble));
        if cli.ensemble.is_some() {
            check_ensemble(&request.config, cli.sweep.is_some() || study.is_some())?;
        }
        if let Some(resume) = &mut request.resume {
            let config = &request.config;
            resume.widens = widens;
            if if_exists && !widens {
                let store = RunStore::open(&config.run_dir)?;
                let run = StoredRun::read(store.root())?;
                if let Some(line) = ended(&run.record, config, &resume.saved) {
                    let mut lines = vec![line];
                    if !resume.changed.is_empty() {
                        let changed = resume.changed.join(", ");
                        lines.push(format!(
                            "warning: these settings differ from the run's, and have no effect: {changed}"
                        ));
                    }
                    lines.extend(changed_data::warning(&run, config));
                    return Ok(Startup::Nothing(Box::new(request), lines));
                }
            }
            config.check_continues(&resume.saved)?;
            // A crash may have come between a study and the settings that it needs. The search then writes both again.
            if let Some(mut study) = study.filter(|_| config.selection.is_none()) {
                amend::apply(&mut study, config, &resume.saved, &asked)?;
                study.ensemble = request.ensemble;
                request.study = Some(study);
            }
        }
        Ok(Startup::Run(Box::new(request)))
    }

    /// Like [`Self::load`], but says so if the settings of the run to resume have been edited.
    fn load_noting_edits(
        file: Option<PathBuf>,
        resume: Option<PathBuf>,
        settings: Given,
    ) -> Result<Self, Failure> {
        let edited = resume
            .as_ref()
            .filter(|run| rundir::has_edited_settings(run));
        let edited = edited.map(|run| run.join(CONFIG).display().to_string());
        let edited = edited.map(|file| format!("{file} has been edited"));
        let mut request = Self::load(file, resume, settings).map_err(|mut failure| {
            if let Some(edited) = &edited {
                failure.message += &format!("; {edited}, so fix it or restore it from a backup");
            }
            failure
        })?;
        request.warnings.extend(edited.map(|edited| {
            let cause = format!("{edited}, and a resume has used it");
            Warning::new(
                WarningKind::EditedSettings,
                cause,
                "if that was not meant, restore it before the run trains on",
            )
        }));
        Ok(request)
    }

    pub fn load(
        file: Option<PathBuf>,
        resume: Option<PathBuf>,
        settings: Given,
    ) -> Result<Self, Failure> {
        let saved = resume.as_ref().map(|directory| directory.join(CONFIG));
        // The defaults depend on the data.
        remote::mount_data_sets(&Sources::of_process(
            saved.or(file.clone()),
            settings.clone(),
        ))?;
        let own_file = file.clone().filter(|_| resume.is_none());
        let mut settings = model_source::resolve(Sources::of_process(own_file, settings))?;
        let listen_asked = settings.has("listen");
        let mut changes = Vec::new();
        let (loaded, resume) = match resume {
            None => (load::new(Sources::of_process(file, settings))?, None),
            Some(directory) => {
                let Some(name) = directory.to_str() else {
                    let line = format!("{}: its name is not valid UTF-8", directory.display());
                    return Err(Failure::usage(line));
                };
                settings.set("run-dir", name);
                let file = directory.join(CONFIG);
                if !file.is_file() {
                    let error = StoreError::not_a_run(&directory);
                    return Err(Failure::usage(error.to_string()));
                }
                let (loaded, saved) = load::resumed(file, settings)?;
                let now = &loaded.config;
                let changed = now.changed(&saved);
                changes = Continuation { now, saved: &saved }.notes(&changed);
                changes.extend(exports_note(&exports::list(&now.run_dir)));
                (
                    loaded,
                    Some(Resume {
                        changed,
                        saved,
                        widens: false,
                    }),
                )
            }
        };
        if let Some(source) = loaded.config.source() {
            let checked = source.paths().try_for_each(dataset::storage::check);
            checked.map_err(remote::data_failure)?;
        }
        Ok(Self {
            settings: loaded.listed(),
            config: loaded.config,
            notes: loaded.notes,
            warnings: loaded.warnings,
            resume,
            listen_asked,
            changes,
            study: None,
            ensemble: None,
            cache_region: CacheRegion::default(),
        })
    }

    /// Returns whether the next stage of the job is its study, which needs the split first.
    pub(super) fn is_study_due(&self, opened: &OpenedRun) -> bool {
        let is_split = !opened.known_files().is_empty();
        let is_due = |study: &StudyRecord| study.winner.is_none() && !study.lacks_folds();
        is_split && self.study.as_ref().is_some_and(is_due)
    }

    fn run_spec(&self) -> RunSpec {
        let mut run_spec = spec::run_spec(&self.config);
        if let Some(study) = &self.study {
            run_spec.scope = study.winner.map_or(Scope::Split, |_| Scope::Whole);
            run_spec.budget.time = study
                .seconds_per_candidate
                .map(Duration::from_secs)
                .or(run_spec.budget.time);
        }
        run_spec
    }

    /// Fails early if the data of a new run with local workers is missing. Converts parquet files here, where
    /// the user sees the progress, and mounts the objects that a list names, which the workers inherit.
    pub fn find_data(&self) -> Result<(), Failure> {
        let is_here = self.config.local_workers() > 0;
        let Some(source) = self.config.source().filter(|_| is_here) else {
            return Ok(());
        };
        source.mount_listed();
        if self.resume.is_some() {
            return Ok(());
        }
        let found = match source.paths().all(exists) {
            true => source.prepare(),
            false => source.read().map(drop),
        };
        found.map_err(|error| Failure::new(ExitCode::Data, error))
    }

    pub fn resumed(&self) -> Result<Option<StoredRun>, Failure> {
        let Some(resume) = &self.resume else {
            return Ok(None);
        };
        self.config.check_continues(&resume.saved)?;
        let stored = StoredRun::read(&self.config.run_dir)?;
        if stored.state == RunState::Running {
            return Err(StoreError::Active { path: stored.path }.into());
        }
        refuse_ended(&stored.record, &self.config, &resume.saved)?;
        Ok(Some(stored))
    }
}

/// Refuses `--ensemble` before training if it would fail afterwards.
fn check_ensemble(config: &RunConfig, has_study: bool) -> Result<(), Failure> {
    if !has_study && config.recipe != Preset::Auto {
        return Err(Failure::usage(
            "--ensemble needs the candidates of --recipe auto or of a sweep".to_owned(),
        ));
    }
    match worker_program(config.worker_binary.as_deref()) {
        Ok(_) => Ok(()),
        Err(error) => Err(Failure::new(
            ExitCode::Environment,
            format!(
                "--ensemble needs a worker on this machine, or run `coordinator ensemble` later on another: {error}"
            ),
        )),
    }
}

/// Creates the directory of a new run, or reopens the directory of a run that was stopped or whose
/// coordinator died.
pub(super) fn open(request: &mut Request) -> Result<OpenedRun, Failure> {
    let Some(from) = &request.resume else {
        return create(request);
    };
    let opened = resume(&request.config, from, request.run_spec(), &request.warnings)?;
    let has_checkpoint = opened
        .history
        .as_ref()
        .is_some_and(|history| history.checkpoint.is_some());
    match &request.study {
        Some(study) if StudyRecord::read(opened.store.root())?.as_ref() != Some(study) => {
            opened.store.write_study(study)?
        }
        _ => {}
    }
    // With unchanged settings, training reproduces the weights that it replaces.
    if !has_checkpoint && !from.changed.is_empty() && !request.is_study_due(&opened) {
        let kept = exports::keep_best_weights(opened.store.root())?;
        request.changes.extend(kept.map(|path| {
            format!("warning: no checkpoint is left, so training may start over; the best weights so far are kept in {}", path.display())
        }));
    }
    Ok(opened)
}

/// Opens the run in `store` for a later stage of the job, in the same process.
pub(super) fn reopen(request: &mut Request, store: RunStore) -> Result<OpenedRun, Failure> {
    // Keep the previous address, to which remote workers reconnect.
    request.listen_asked = false;
    request.resume = Some(Resume::new(&request.config, request.config.clone()));
    start_from_split(store, request.run_spec())
}

/// Opens a run whose directory has its split, and of which no worker retains a state.
pub(super) fn start_from_split(
    store: RunStore,
    mut run_spec: RunSpec,
) -> Result<OpenedRun, Failure> {
    let history = RunHistory::read(&store)?;
    let (Some(run_id), Some(mut resumed)) = (history.record.run_id(), history.resumed.clone())
    else {
        return Err(Failure::internal("the split is not on record"));
    };
    resumed.former.ended = true;
    run_spec.inherited = StoredRun::read(store.root())?
        .lineage()?
        .unwrap_or_default()
        .used_images();
    Ok(OpenedRun {
        run: Run::resume(run_spec, resumed),
        run_id: run_id.to_owned(),
        journal: Journal::open(store.root())?,
        history: Some(history),
        savepoint: None,
        store,
    })
}

/// Begins the journal of a new run, and stores the architecture of an exported model.
pub(super) fn begin(
    store: &RunStore,
    config: &RunConfig,
    run_id: String,
) -> Result<Journal, Failure> {
    let mut journal = Journal::open(store.root())?;
    journal.append(JournalEntry::Started {
        run_id,
        workers: config.workers,
        version: env!("CARGO_PKG_VERSION").to_owned(),
    })?;
    if let Some(graph) = config.training.model.graph() {
        store.write(rundir::ARCHITECTURE, graph.json.as_bytes())?;
    }
    Ok(journal)
}

fn create(request: &mut Request) -> Result<OpenedRun, Failure> {
    let config = &mut request.config;
    if !config.run_dir_asked {
        config.run_dir = claim(&config.run_dir)?;
    }
    let store = RunStore::create(&config.run_dir)?;
    let run_id = format!("{:016x}", getrandom::u64().map_err(Failure::internal)?);
    let mut journal = begin(&store, config, run_id.clone())?;
    journal.add_warnings(request.warnings.clone())?;
    let lineage = lineage::of(config);
    if lineage != Lineage::default() {
        store.write_lineage(&lineage)?;
    }
    if let Some(study) = &request.study {
        store.write_study(study)?;
    }
    // Write `config.toml` last, because its presence marks a complete run directory.
    store.write(CONFIG, config.to_toml().as_bytes())?;
    Ok(OpenedRun {
        run: Run::new(RunSpec {
            inherited: lineage.used_images(),
            ..request.run_spec()
        }),
        store,
        journal,
        run_id,
        history: None,
        savepoint: None,
    })
}

/// Returns a line that says why the run cannot continue with the settings `now`, if it has ended.
pub(super) fn ended(record: &RunRecord, now: &RunConfig, saved: &RunConfig) -> Option<String> {
    let reason = record.end()?;
    let epochs: Vec<_> = record.epochs.iter().map(Into::into).collect();
    let missing = Continuation { now, saved }.missing(reason, &epochs)?;
    let (directory, reason) = (bucket::cache::origin(&now.run_dir), reason.label());
    let directory = directory.display();
    Some(format!(
        "the run in {directory} has ended ({reason}): {missing}"
    ))
}

fn refuse_ended(record: &RunRecord, now: &RunConfig, saved: &RunConfig) -> Result<(), Failure> {
    let refuse = |line| Failure::usage(format!("there is nothing to resume: {line}"));
    ended(record, now, saved).map_or(Ok(()), |line| Err(refuse(line)))
}

pub(super) fn resume(
    config: &RunConfig,
    from: &Resume,
    mut run_spec: RunSpec,
    warnings: &[Warning],
) -> Result<OpenedRun, Failure> {
    let mut store = RunStore::open(&config.run_dir)?;
    let stored = StoredRun::read(store.root())?;
    let record = &stored.record;
    if !from.widens {
        refuse_ended(record, config, &from.saved)?;
    }
    // Opening the journal removes a partial last line left by a crash.
    let mut journal = Journal::open(store.root())?;
    exports::set_aside_if_stale(store.root())?;
    if record.end() == Some(StopReason::NonFiniteLoss) {
        forget_diverged(&mut store)?;
    }
    let history = RunHistory::read(&store)?;
    let directory = store.root().display();
    let run_id = history.record.run_id().map(str::to_owned).ok_or_else(|| {
        Failure::usage(format!(
            "{directory} does not name its run (events.jsonl has no `started` line); start a new run"
        ))
    })?;
    run_spec.inherited = stored.lineage()?.unwrap_or_default().used_images();
    let run = match history.resumed.clone() {
        Some(mut resumed) => {
            if !from.changed.is_empty() {
                // The recorded trials ran with the former settings.
                resumed.search_state.results.clear();
            }
            Run::resume(run_spec, resumed)
        }
        // The data set was never split, so no training took place.
        None => {
            store.truncate_epochs(0)?;
            Run::inherit(run_spec, history.record.former())
        }
    };
    // On a busy machine, an epoch's last checkpoint may be written before the epoch is validated.
    let position = run.normal(history.position());
    if rundir::has_edited_settings(store.root()) {
        store.write(CONFIG, stored.settings.as_bytes())?;
    }
    // A run without progress has nothing to lose, and a failure frees its directory instead.
    let savepoint = record.has_progress().then(|| Savepoint::take(store.root()));
    let savepoint = savepoint.transpose()?;
    journal.add_warnings(warnings.to_vec())?;
    journal.append(JournalEntry::Resumed {
        position,
        changed: from.changed.clone(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
    })?;
    if from.widens {
        // Another candidate may win.
        store.remove(TEST)?;
        store.remove(EARLIER_MODEL)?;
    }
    if !from.changed.is_empty() {
        let mut carried = config.carried_over(&from.saved);
        carried.run_dir.clone_from(&config.run_dir);
        store.write(CONFIG, carried.to_toml().as_bytes())?;
    }
    Ok(OpenedRun {
        history: Some(history),
        savepoint,
        store,
        journal,
        run,
        run_id,
    })
}

/// Discards the checkpoints and epochs after the last epoch with a finite validation loss. Later weights may
/// have diverged even if they are still finite.
fn forget_diverged(store: &mut RunStore) -> Result<(), Failure> {
    let epochs = store.epochs().iter();
    let last = epochs
        .take_while(|epoch| epoch.validation_loss.is_finite())
        .count() as u32;
    let checkpoints = store.checkpoints();
    checkpoints.discard_after(Position::start_of(last + 1))?;
    Ok(store.truncate_epochs(last)?)
}
