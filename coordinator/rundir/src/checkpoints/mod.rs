//! Checkpoints: the state of a run at a position, durable. One directory each under
//! `RUN_DIR/checkpoints`, named by its [`Position`], with the state (opaque bytes) and a manifest
//! with its length and checksum; and the file `latest`, which names the last one.
//!
//! A checkpoint is written in a temporary directory and gets its name when all of it is on the
//! disk; then the pointer moves; then older ones are removed. So a crash at any moment leaves a
//! valid one. This module never decides when a checkpoint is due or which one a run continues from.

mod commit;
mod folder;
mod manifest;
mod newest;
mod sound;

use std::path::{Path, PathBuf};

pub use manifest::Flaw;
pub use newest::{CorruptCheckpoint, Newest};

use coordinator_core::event::Position;

use super::{StoreError, atomic};

pub const CHECKPOINTS: &str = "checkpoints";
pub const STATE: &str = "state.safetensors";
pub const MANIFEST: &str = "manifest.json";
pub const LATEST: &str = "latest";
pub const KEEP: usize = 2;

/// The checkpoints of a run. Cheap to clone; only the recorder changes them.
#[derive(Debug, Clone)]
pub struct Checkpoints {
    folder: PathBuf,
}

impl Checkpoints {
    /// The checkpoints of the run in `run_dir`. Touches nothing: the folder comes with the first
    /// checkpoint.
    pub fn open(run_dir: &Path) -> Self {
        Self {
            folder: run_dir.join(CHECKPOINTS),
        }
    }

    /// Removes the checkpoints after `position`, of a run that rolled back to it; returns which.
    pub fn discard_after(&self, position: Position) -> Result<Vec<Position>, StoreError> {
        let (later, rest): (Vec<_>, Vec<_>) =
            self.positions()?.into_iter().partition(|at| *at > position);
        // The pointer first: it never names what is gone.
        let names_the_rest = match self.latest()? {
            None => true,
            Some(name) => rest.iter().any(|at| folder_name(*at) == name),
        };
        if !names_the_rest {
            self.point_to(rest.first().copied())?;
        }
        for at in &later {
            self.remove(*at)?;
        }
        if !later.is_empty() {
            atomic::sync(&self.folder).map_err(StoreError::write(&self.folder))?;
        }
        Ok(later)
    }

    pub fn bytes(&self) -> u64 {
        let positions = self.positions().unwrap_or_default().into_iter();
        let bytes = |at| std::fs::metadata(self.state_path(at)).map_or(0, |file| file.len());
        positions.map(bytes).sum()
    }

    /// The first tensor of `state` because of which no run could continue from it: it has elements
    /// that are not finite.
    pub fn unsound(state: &super::Blob) -> Option<String> {
        sound::not_finite(state.bytes())
    }

    pub fn state_path(&self, position: Position) -> PathBuf {
        self.path(position).join(STATE)
    }

    fn path(&self, position: Position) -> PathBuf {
        self.folder.join(folder_name(position))
    }
}

/// The directory of a checkpoint.
fn folder_name(position: Position) -> String {
    format!("epoch-{:04}-step-{:05}", position.epoch, position.completed)
}

/// The position whose name is `text`, exactly as [`folder_name`] writes it.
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
