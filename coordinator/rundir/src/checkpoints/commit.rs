//! Crash-safe writing of a checkpoint.
//!
//! Each of these stages is durable before the next one begins:
//!
//! ```text
//! .partial-X/state.safetensors     written, synced, renamed within the directory
//! .partial-X/manifest.json         likewise, with the checksum of the state
//! epoch-E-step-S → .replaced-…     only if that checkpoint already exists
//! .partial-X → epoch-E-step-S      the checkpoint is now valid
//! latest                           updated to name the new checkpoint
//! .replaced-…, older checkpoints   removed
//! ```

use std::io;
use std::path::Path;

use tempfile::{NamedTempFile, TempDir};

use super::{Checkpoints, Position, STATE, manifest};
use crate::{Blob, StoreError, atomic};

/// The stages of a checkpoint commit, in the order of the table in the module documentation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    State,
    Manifest,
    SetAside,
    Renamed,
    Durable,
    Pointer,
}

/// An uncommitted checkpoint in its temporary directory, which is deleted on drop.
#[derive(Debug)]
pub(super) struct Partial {
    checkpoints: Checkpoints,
    position: Position,
    // Declared before `directory`, which contains this file: fields are dropped in declaration order.
    pub(super) state: NamedTempFile,
    pub(super) directory: TempDir,
}

impl Checkpoints {
    /// Durably writes `state` as the checkpoint at `position`. An existing checkpoint at that position stays
    /// valid until it is replaced. Returns `Ok(Some(error))` if an older checkpoint could not be removed,
    /// which only wastes space.
    ///
    /// # Errors
    /// [`StoreError::Write`] if a write fails, for example on a full disk. The checkpoints are then
    /// unchanged, except that the new checkpoint is valid if only `latest` could not be written.
    pub fn commit(
        &self,
        position: Position,
        state: &Blob,
    ) -> Result<Option<StoreError>, StoreError> {
        let mut partial = Partial::begin(self.clone(), position)?;
        partial.write(state)?;
        partial.commit_by_stages(state, &mut |_| Ok(()))
    }
}

impl Partial {
    pub(super) fn begin(checkpoints: Checkpoints, position: Position) -> Result<Self, StoreError> {
        let folder = &checkpoints.folder;
        let directory = std::fs::create_dir_all(folder)
            .and_then(|()| atomic::temporary_directory(folder))
            .map_err(StoreError::write(folder))?;
        let state = atomic::temporary(&directory.path().join(STATE));
        Ok(Self {
            state: state.map_err(StoreError::write(&checkpoints.state_path(position)))?,
            checkpoints,
            position,
            directory,
        })
    }

    pub(super) fn write(&mut self, state: &Blob) -> Result<(), StoreError> {
        let written = atomic::write_in_pieces(self.state.as_file_mut(), state.bytes());
        written.map_err(StoreError::write(
            &self.checkpoints.state_path(self.position),
        ))
    }

    /// Commits the checkpoint, calling `reached` after each stage. An error from `reached` aborts the commit.
    pub(super) fn commit_by_stages(
        self,
        of: &Blob,
        reached: &mut dyn FnMut(Stage) -> io::Result<()>,
    ) -> Result<Option<StoreError>, StoreError> {
        let Self {
            checkpoints,
            position,
            state,
            directory,
        } = self;
        let path = checkpoints.path(position);
        let mut reached = |stage| reached(stage).map_err(StoreError::write(&path));

        keep(state, directory.path())
            .map_err(StoreError::write(&checkpoints.state_path(position)))?;
        reached(Stage::State)?;
        manifest::write(directory.path(), position, of).map_err(StoreError::write(&path))?;
        reached(Stage::Manifest)?;
        if checkpoints
            .set_aside(position)
            .map_err(StoreError::write(&path))?
        {
            reached(Stage::SetAside)?;
        }
        if let Err(error) = std::fs::rename(directory.path(), &path) {
            checkpoints.put_back()?;
            return Err(StoreError::write(&path)(error));
        }
        // The temporary directory has been renamed, so there is nothing to clean up.
        let _ = directory.keep();
        reached(Stage::Renamed)?;
        atomic::sync(&checkpoints.folder).map_err(StoreError::write(&path))?;
        reached(Stage::Durable)?;
        checkpoints.point_to(Some(position))?;
        reached(Stage::Pointer)?;
        let pruned = checkpoints.put_back().and_then(|()| checkpoints.prune());
        Ok(pruned.err())
    }
}

fn keep(state: NamedTempFile, directory: &Path) -> io::Result<()> {
    atomic::replace(state, &directory.join(STATE))
}
