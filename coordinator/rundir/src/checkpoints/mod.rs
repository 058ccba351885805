//! Checkpoint storage. Each checkpoint is a directory in `RUN_DIR/checkpoints`, named after its [`Position`].
//! It holds the training state (opaque bytes) and a manifest with the state's length and checksum. The file
//! `latest` names the last checkpoint written.
//!
//! A checkpoint is written to a temporary directory and renamed once it is durable. Then `latest` is updated,
//! and only then are older checkpoints removed, so a crash always leaves a valid checkpoint. This module does
//! not decide when to save a checkpoint or which state a run resumes from.

mod commit;
mod folder;
mod manifest;
mod newest;
mod reclaim;
mod sound;
mod staged;

use std::path::{Path, PathBuf};

use coordinator_core::event::Position;
use manifest::CheckpointError;
pub use newest::Newest;
pub use staged::StagedState;

use super::StoreError;

pub const CHECKPOINTS: &str = "checkpoints";
pub const STATE: &str = "state.safetensors";
pub const MANIFEST: &str = "manifest.json";
pub const LATEST: &str = "latest";
pub const KEEP: usize = 2;

/// The checkpoints of a run. Cheap to clone; only the recorder modifies them.
#[derive(Debug, Clone)]
pub struct Checkpoints {
    root: PathBuf,
    folder: PathBuf,
}

impl Checkpoints {
    /// Returns a handle to the checkpoints in `run_dir`, without any I/O. The first commit creates the
    /// directory.
    pub fn open(run_dir: &Path) -> Self {
        Self {
            root: run_dir.to_owned(),
            folder: run_dir.join(CHECKPOINTS),
        }
    }

    /// Removes the checkpoints after `position` when a run rolls back to it, and returns their positions.
    pub fn discard_after(&self, position: Position) -> Result<Vec<Position>, StoreError> {
        let (later, rest): (Vec<_>, Vec<_>) =
            self.positions()?.into_iter().partition(|at| *at > position);
        // Update `latest` first, so that it never names a deleted checkpoint.
        let is_stale = |name: String| rest.iter().all(|at| folder_name(*at) != name);
        if self.latest()?.is_some_and(is_stale) {
            self.point_to(rest.first().copied())?;
        }
        self.remove(|at| at > position)?;
        if !later.is_empty() {
            atomic_file::sync(&self.folder).map_err(StoreError::write(&self.folder))?;
        }
        Ok(later)
    }

    pub fn bytes(&self) -> u64 {
        let positions = self.positions().unwrap_or_default().into_iter();
        positions.map(|at| self.bytes_at(at)).sum()
    }

    pub(crate) fn bytes_at(&self, position: Position) -> u64 {
        std::fs::metadata(self.state_path(position)).map_or(0, |file| file.len())
    }

    pub fn state_path(&self, position: Position) -> PathBuf {
        self.path(position).join(STATE)
    }

    fn path(&self, position: Position) -> PathBuf {
        self.folder.join(folder_name(position))
    }
}

/// Returns the directory name of the checkpoint at `position`.
fn folder_name(position: Position) -> String {
    format!("epoch-{:04}-step-{:05}", position.epoch, position.completed)
}

/// Returns the path below the run directory of a file of the checkpoint at `position`.
fn file_name(position: Position, file: &str) -> String {
    format!("{CHECKPOINTS}/{}/{file}", folder_name(position))
}

/// Returns the position of the checkpoint to which the file with this path below the run directory belongs.
pub fn position_of(name: &str) -> Option<Position> {
    let below = name.strip_prefix(CHECKPOINTS)?.strip_prefix('/')?;
    parse(below.split_once('/')?.0)
}

/// Parses a checkpoint's directory name. Accepts only the exact format of [`folder_name`].
fn parse(text: &str) -> Option<Position> {
    let (epoch, completed) = text.strip_prefix("epoch-")?.split_once("-step-")?;
    let position = Position {
        epoch: epoch.parse().ok()?,
        completed: completed.parse().ok()?,
    };
    (folder_name(position) == text).then_some(position)
}

#[cfg(test)]
pub(crate) use folder::kept;
#[cfg(test)]
pub(crate) use sound::tests::state as sound_state;
#[cfg(test)]
mod tests;
