//! Finds and removes the checkpoints that a study no longer needs once it has a winner. Most of its disk space is in
//! checkpoints, because each has up to four times the size of the weights.
//!
//! Every removal is one atomic rename under the candidate's lock, so a crash leaves each candidate resumable.

use std::collections::HashSet;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use coordinator_core::event::Position;

use crate::checkpoint_files::CHECKPOINTS;
use crate::checksums::declare;
use crate::study::StudyRecord;
use crate::{
    BEST_WEIGHTS, CANDIDATES, Checkpoints, Directory, Lock, RunState, RunStore, StoreError,
    StoredRun, run_directories,
};

/// Some checkpoints of one candidate that its study can do without.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Surplus {
    pub kind: SurplusKind,
    /// The candidate's run directory.
    pub candidate: PathBuf,
    /// The space that a removal frees.
    pub bytes: u64,
    positions: Vec<Position>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SurplusKind {
    /// The candidate resumes from the newer checkpoint `by`.
    Superseded { by: Position },
    /// The job's own directory has the same checkpoint, so that a hard link can replace this copy.
    Duplicate,
    /// The last checkpoints of a candidate that has lost. Only a resume of that candidate needs them.
    OfLoser,
}

impl SurplusKind {
    /// Returns whether every command gives the same result after the removal.
    pub fn is_redundant(self) -> bool {
        self != Self::OfLoser
    }
}

impl Surplus {
    /// Lists the surplus of the job in `root`. There is none unless it has a study with a winner.
    pub fn of_job(root: &Path) -> Result<Vec<Self>, StoreError> {
        match StudyRecord::read(root)?.and_then(|study| study.winner) {
            Some(winner) => Self::of_candidates(root, winner),
            None => Ok(Vec::new()),
        }
    }

    /// `winner` counts from 1. A candidate that cannot be read keeps its files.
    fn of_candidates(root: &Path, winner: usize) -> Result<Vec<Self>, StoreError> {
        let folder = root.join(CANDIDATES);
        let winner = folder.join(winner.to_string());
        let mut found = Vec::new();
        for candidate in run_directories(&folder)? {
            let surplus = Self::of_candidate(root, &candidate, candidate == winner);
            found.extend(surplus.unwrap_or_default());
        }
        Ok(found)
    }

    fn of_candidate(root: &Path, candidate: &Path, has_won: bool) -> Result<Vec<Self>, StoreError> {
        let run = StoredRun::read(candidate)?;
        // The user is training it further. A symbolic link leads to a run that is not the job's to change.
        if matches!(run.state, RunState::Running | RunState::Interrupted) || candidate.is_symlink()
        {
            return Ok(Vec::new());
        }
        let checkpoints = Checkpoints::open(candidate);
        let mut positions = checkpoints.positions()?;
        let mut groups = Vec::new();
        if let Some((by, older)) = take_superseded(&run, &mut positions) {
            groups.push((SurplusKind::Superseded { by }, older));
        }
        if has_won {
            let of_job = Checkpoints::open(root);
            positions.retain(|at| checkpoints.is_copy_of(&of_job, *at));
            groups.push((SurplusKind::Duplicate, positions));
        } else if checkpoints
            .before_refit()
            .is_none_or(|at| !positions.contains(&at))
        {
            groups.push((SurplusKind::OfLoser, positions));
        }
        groups.retain(|(_, positions)| !positions.is_empty());
        let surplus = |(kind, positions): (_, Vec<_>)| Self {
            kind,
            candidate: candidate.to_owned(),
            bytes: positions.iter().map(|at| checkpoints.bytes_at(*at)).sum(),
            positions,
        };
        Ok(groups.into_iter().map(surplus).collect())
    }
}

/// Takes those out of the `positions` of a run's checkpoints that a newer one supersedes, and returns them after that one.
fn take_superseded(
    run: &StoredRun,
    positions: &mut Vec<Position>,
) -> Option<(Position, Vec<Position>)> {
    // A resume goes back to the last epoch with a finite loss if a later one diverges.
    let epochs = run.record.epochs.iter();
    let finite = epochs.take_while(|epoch| epoch.validation_loss.is_finite());
    let validated = Position::start_of(finite.count() as u32 + 1);
    let by = positions.iter().copied().find(|at| *at <= validated)?;
    let of_ensemble = Checkpoints::open(&run.path).before_refit();
    let older = positions.extract_if(.., |at| *at < by && Some(*at) != of_ensemble);
    Some((by, older.collect()))
}

/// Removes the superseded checkpoints of a candidate that has just finished, and whose lock the caller holds. In a bucket,
/// this must precede its last upload, because the study does not write to its folder afterwards.
pub fn remove_superseded(candidate: &Directory) -> Result<(), StoreError> {
    let candidate = candidate.checked()?;
    let checkpoints = Checkpoints::open(candidate);
    match take_superseded(&StoredRun::read(candidate)?, &mut checkpoints.positions()?) {
        Some((by, older)) if !older.is_empty() => checkpoints.remove_for(&older, by),
        _ => Ok(()),
    }
}

impl RunStore {
    /// Removes the [redundant](SurplusKind::is_redundant) checkpoints of this job's candidates, once the job has the
    /// results and the checkpoint of the one with the index `winner`. A failure only wastes space, and is logged.
    pub fn compact(&self, winner: usize) {
        let found = Surplus::of_candidates(self.root(), winner + 1).unwrap_or_default();
        for surplus in found.iter().filter(|each| each.kind.is_redundant()) {
            if let Err(error) = self.remove_surplus(surplus) {
                tracing::info!("a redundant checkpoint is kept: {error}");
            }
        }
    }

    /// Removes `surplus` of this job. Fails if the checkpoint that would replace it is damaged.
    pub fn remove_surplus(&self, surplus: &Surplus) -> Result<(), StoreError> {
        let path = self.directory().resolve(&surplus.candidate)?;
        let lock = Lock::take(Directory::open_at(&surplus.candidate, &path)?)?;
        let checkpoints = Checkpoints::open(lock.directory().path());
        let mut positions = surplus.positions.iter();
        match surplus.kind {
            SurplusKind::Superseded { by } => checkpoints.remove_for(&surplus.positions, by),
            SurplusKind::Duplicate => {
                positions.try_for_each(|at| checkpoints.link_to(&self.checkpoints(), *at))
            }
            SurplusKind::OfLoser => checkpoints.give_up(),
        }
    }
}

/// The files of a finished job that prediction does not need: all checkpoints, and the weights of its candidates.
#[derive(Debug)]
pub struct TrainingFiles {
    /// The job's own directory, or that of a candidate.
    pub run: PathBuf,
    /// The space that a removal frees.
    pub bytes: u64,
}

impl TrainingFiles {
    /// Lists them for the job in `root` and for each of its candidates, except one that the user is training further.
    pub fn of_job(root: &Path) -> Result<Vec<Self>, StoreError> {
        let mut counted = HashSet::new();
        let mut found = vec![Self {
            run: root.to_owned(),
            bytes: bytes_below(&root.join(CHECKPOINTS), &mut counted),
        }];
        for run in run_directories(&root.join(CANDIDATES))? {
            let is_over =
                |own: StoredRun| matches!(own.state, RunState::Ended(_) | RunState::Failed(_));
            if StoredRun::read(&run).is_ok_and(is_over) && !run.is_symlink() {
                let weights = run
                    .join(BEST_WEIGHTS)
                    .metadata()
                    .map_or(0, |file| file.len());
                let bytes = weights + bytes_below(&run.join(CHECKPOINTS), &mut counted);
                found.push(Self { run, bytes });
            }
        }
        Ok(found)
    }
}

impl RunStore {
    /// Removes training `files` of this job.
    pub fn remove_training_files(&self, files: &TrainingFiles) -> Result<(), StoreError> {
        if files.run == self.root() {
            return self.checkpoints().give_up();
        }
        let path = self.directory().resolve(&files.run)?;
        let lock = Lock::take(Directory::open_at(&files.run, &path)?)?;
        Checkpoints::open(lock.directory().path()).give_up()?;
        declare::remove_files(lock.directory().path(), &[BEST_WEIGHTS])
    }
}

/// The disk space of a job, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct JobSize {
    pub total: u64,
    /// The part that is [`Surplus`].
    pub surplus: u64,
}

impl JobSize {
    /// Measures the job in `root`, as far as it can be read.
    pub fn of(root: &Path) -> Self {
        let surplus = Surplus::of_job(root).unwrap_or_default();
        Self {
            total: bytes_below(root, &mut HashSet::new()),
            surplus: surplus.iter().map(|each| each.bytes).sum(),
        }
    }
}

/// Adds up the sizes of the files below `folder`, except those whose device and inode are already `counted`.
fn bytes_below(folder: &Path, counted: &mut HashSet<(u64, u64)>) -> u64 {
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
    let bytes = entries.map(|entry| match entry.metadata() {
        Ok(found) if found.is_dir() => bytes_below(&entry.path(), counted),
        Ok(found) if counted.insert((found.dev(), found.ino())) => found.len(),
        _ => 0,
    });
    bytes.sum()
}

#[cfg(test)]
mod tests;
