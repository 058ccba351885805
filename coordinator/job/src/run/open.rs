//! Opens a run: creates a new run directory, or resumes an existing run.

use coordinator_config::RunConfig;
use coordinator_core::event::{Position, StopReason};
use coordinator_core::plan::Plan;
use coordinator_core::warning::Warning;
use coordinator_core::{Run, RunSpec};
use rundir::record::JournalEntry;
use rundir::study::StudyRecord;
use rundir::{
    CONFIG, Destination, Journal, Lineage, RunHistory, RunStore, SPLIT, Savepoint, StoredRun, TEST,
    claim, exports,
};

use crate::exit::Failure;
use crate::request::continuation::refuse_ended;
use crate::request::{JobRequest, Resume, lineage};

/// The state of a run whose directory is open, before any worker starts.
#[derive(Debug)]
pub(crate) struct OpenedRun {
    pub(crate) store: RunStore,
    pub(crate) journal: Journal,
    pub(crate) run: Run,
    /// The id by which workers recognise the run that their retained training state belongs to.
    pub(crate) run_id: String,
    pub(crate) history: Option<RunHistory>,
    /// The state to which the run goes back if this resume is refused.
    pub(crate) savepoint: Option<Savepoint>,
}

impl OpenedRun {
    pub(crate) fn is_split(&self) -> bool {
        !self.known_files().is_empty()
    }

    /// Returns the data set fingerprint with which a resumed run started, or an empty string if there is none.
    pub(crate) fn known_files(&self) -> String {
        let resumed = self
            .history
            .as_ref()
            .and_then(|history| history.resumed.as_ref());
        resumed.map_or_else(String::new, |resumed| resumed.fingerprint.clone())
    }
}

/// Creates the directory of a new run, or continues in the `store` of a run that was stopped or whose
/// coordinator died. A new run stores the job's `plan`, and a new teacher also the settings of its `student`.
pub(crate) fn open(
    request: &mut JobRequest,
    store: Option<RunStore>,
    plan: &Plan,
    student: Option<&str>,
) -> Result<OpenedRun, Failure> {
    protect_data(&request.config);
    let (Some(from), Some(store)) = (&request.resume, store) else {
        return create(request, plan, student);
    };
    let opened = resume(
        store,
        &request.config,
        from,
        request.run_spec(),
        &request.warnings,
    )?;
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
    if !has_checkpoint && !from.changed.is_empty() && !request.is_comparison_due(opened.is_split())
    {
        let kept = exports::keep_best_weights(opened.store.directory())?;
        request.changes.extend(kept.map(|path| {
            format!("warning: no checkpoint is left, so training may start over; the best weights so far are kept in {}", path.display())
        }));
    }
    Ok(opened)
}

/// Makes the files of the run no more readable than its data, or than the run whose images it inherits the names of.
fn protect_data(config: &RunConfig) {
    let destination = Destination::at(&config.run_dir);
    if let Some(source) = config.source() {
        destination.protect_source(&source);
    }
    let first = config
        .selection
        .as_ref()
        .and_then(|selection| selection.candidates.first());
    let weights = first.unwrap_or(config).pretrained.as_ref();
    let earlier = weights.map(|weights| weights.with_file_name(SPLIT));
    if let Some(split) = earlier.filter(|split| split.exists()) {
        destination.protect(&split);
    }
}

/// Opens a run whose directory has its split, and of which no worker retains a state.
pub(crate) fn start_from_split(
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
        journal: Journal::open(store.directory())?,
        history: Some(history),
        savepoint: None,
        store,
    })
}

/// Begins the journal of a new run, and stores its annotations and the architecture of an exported model.
pub(crate) fn begin(
    store: &RunStore,
    config: &RunConfig,
    run_id: String,
) -> Result<Journal, Failure> {
    let mut journal = Journal::open(store.directory())?;
    journal.append(JournalEntry::Started {
        run_id,
        workers: config.workers,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        format: Some(rundir::FORMAT),
    })?;
    if let Some(graph) = config.training.model.graph() {
        store.write(rundir::ARCHITECTURE, graph.json.as_bytes())?;
    }
    if let Some(annotations) = &config.annotations {
        store.write(rundir::ANNOTATIONS, annotations.to_json().as_bytes())?;
    }
    Ok(journal)
}

fn create(
    request: &mut JobRequest,
    plan: &Plan,
    student: Option<&str>,
) -> Result<OpenedRun, Failure> {
    let config = &mut request.config;
    if !config.run_dir_asked {
        config.run_dir = claim(&config.run_dir)?;
    }
    let store = RunStore::create(&config.run_dir)?;
    let run_id = format!("{:016x}", getrandom::u64().map_err(Failure::internal)?);
    let mut journal = begin(&store, config, run_id.clone())?;
    journal.add_warnings(request.warnings.clone())?;
    let lineage = match request.study {
        Some(_) => lineage::of_study(config),
        None => lineage::of(config),
    };
    if lineage != Lineage::default() {
        store.write_lineage(&lineage)?;
    }
    if let Some(study) = &request.study {
        store.write_study(study)?;
    }
    if let Some(student) = student {
        store.write(rundir::STUDENT, student.as_bytes())?;
    }
    store.write_plan(plan)?;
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

pub(crate) fn resume(
    mut store: RunStore,
    config: &RunConfig,
    from: &Resume,
    mut run_spec: RunSpec,
    warnings: &[Warning],
) -> Result<OpenedRun, Failure> {
    let stored = StoredRun::read(store.root())?;
    let record = &stored.record;
    if !from.widens {
        refuse_ended(&stored, config, &from.saved)?;
    }
    // Opening the journal removes a partial last line left by a crash.
    let mut journal = Journal::open(store.directory())?;
    exports::set_aside_if_stale(store.directory().checked()?)?;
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
    let savepoint = record
        .has_progress()
        .then(|| Savepoint::take(store.directory()));
    let savepoint = savepoint.transpose()?;
    journal.add_warnings(warnings.to_vec())?;
    journal.append(JournalEntry::Resumed {
        position,
        changed: from.changed.clone(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        format: Some(rundir::FORMAT),
    })?;
    if from.widens {
        // Another candidate may win.
        store.remove(TEST)?;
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
pub(crate) fn forget_diverged(store: &mut RunStore) -> Result<(), Failure> {
    let epochs = store.epochs().iter();
    let last = epochs
        .take_while(|epoch| epoch.validation_loss.is_finite())
        .count() as u32;
    let checkpoints = store.checkpoints();
    checkpoints.discard_after(Position::start_of(last + 1))?;
    Ok(store.truncate_epochs(last)?)
}
