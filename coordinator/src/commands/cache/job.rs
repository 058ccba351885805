//! `coordinator cache --run`: lists or removes the checkpoints that a finished study can do without.

use std::path::{Path, PathBuf};

use coordinator_config::DEFAULT_RUNS;
use coordinator_job::exit::Failure;
use coordinator_job::stored::find::{self, Needs};
use coordinator_job::stored::stages_left::StagesLeft;
use rundir::checkpoints::CHECKPOINTS;
use rundir::surplus::{JobSize, Surplus, SurplusKind, TrainingFiles};
use rundir::{RunState, RunStore, StoredRun, run_directories};

use super::decision::{Action, Disposition, Reason, Section};
use super::text::Row;

/// Returns the directory of the run with this `name`.
pub(super) fn find(name: &Path) -> Result<PathBuf, Failure> {
    if coordinator_job::stored::remote::url(name)?.is_some() {
        return Err(Failure::usage(
            "--run needs a local directory, because `coordinator cache` removes nothing from a bucket"
                .to_owned(),
        ));
    }
    Ok(StoredRun::read(&find::existing(name, Needs::Nothing)?)?.path)
}

/// Applies `action` to the job in `root`, and returns a row for each part of its surplus.
pub(super) fn treat(root: &Path, action: Action, is_dry_run: bool) -> Result<Vec<Row>, Failure> {
    let removes = action != Action::List && !is_dry_run;
    // The lock keeps a sweep from growing meanwhile.
    let store = removes.then(|| RunStore::open(root)).transpose()?;
    let row = |surplus: Surplus| {
        let applies = match action {
            Action::List => false,
            Action::Prune => surplus.kind.is_redundant(),
            Action::Clean => true,
        };
        let disposition = match &store {
            _ if !applies => Disposition::Listed,
            Some(store) => match store.remove_surplus(&surplus) {
                Ok(()) => Disposition::Remove,
                Err(error) => Disposition::Keep(Reason::Unremovable(error.to_string())),
            },
            None => Disposition::Remove,
        };
        Row {
            section: match surplus.kind {
                SurplusKind::Superseded { .. } => Section::OlderCheckpoints,
                SurplusKind::Duplicate => Section::CopiedCheckpoints,
                SurplusKind::OfLoser => Section::CheckpointsOfLosers,
            },
            name: surplus.candidate.join(CHECKPOINTS).display().to_string(),
            bytes: surplus.bytes,
            disposition,
        }
    };
    Ok(Surplus::of_job(root)?.into_iter().map(row).collect())
}

/// Removes all that the finished job in `root` needs only to train on, and returns a row for each of its runs.
pub(super) fn shrink(root: &Path, is_dry_run: bool) -> Result<Vec<Row>, Failure> {
    let store = (!is_dry_run).then(|| RunStore::open(root)).transpose()?;
    let run = StoredRun::read(root)?;
    if !matches!(StagesLeft::of(&run).state, RunState::Ended(_)) || !run.single_model().is_file() {
        return Err(Failure::usage(
            "--model-only needs a finished run with a model: resume it first".to_owned(),
        ));
    }
    // The files to remove may hold the only sound copy of the model.
    rundir::verify(root)?;
    let row = |files: TrainingFiles| Row {
        section: Section::TrainingFiles,
        name: files.run.display().to_string(),
        bytes: files.bytes,
        disposition: match store
            .as_ref()
            .map(|store| store.remove_training_files(&files))
        {
            Some(Err(error)) => Disposition::Keep(Reason::Unremovable(error.to_string())),
            _ => Disposition::Remove,
        },
    };
    Ok(TrainingFiles::of_job(root)?.into_iter().map(row).collect())
}

/// Returns the jobs in the default folder of runs that have a surplus, each with its size.
pub(super) fn with_surplus() -> Vec<(PathBuf, JobSize)> {
    let mut jobs = run_directories(Path::new(DEFAULT_RUNS)).unwrap_or_default();
    jobs.retain(|root| Surplus::of_job(root).is_ok_and(|found| !found.is_empty()));
    let measure = |root: PathBuf| {
        let size = JobSize::of(&root);
        (root, size)
    };
    jobs.into_iter().map(measure).collect()
}
