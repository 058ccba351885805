//! Frees the space of the checkpoints of a run that has ended. The caller holds the run's lock, and chooses them.

use std::os::unix::fs::MetadataExt;

use super::{Checkpoints, MANIFEST, Position, STATE, manifest};
use crate::StoreError;

/// The file that tells checkpoints which were removed on request from lost ones, after which a resume starts over.
const REMOVED: &str = "removed";
const REMOVED_TEXT: &str = "`coordinator cache` has removed the checkpoints of this run.\n";

impl Checkpoints {
    /// Removes the checkpoints at the `older` positions, if the one at `newer` is valid.
    pub(crate) fn remove_for(&self, older: &[Position], newer: Position) -> Result<(), StoreError> {
        let path = self.path(newer);
        manifest::verify(&path, newer).map_err(|why| StoreError::damaged(&path, why))?;
        let names_older = |name: String| super::parse(&name).is_some_and(|at| older.contains(&at));
        if self.latest()?.is_some_and(names_older) {
            self.point_to(Some(newer))?;
        }
        self.sweep()?;
        self.remove(|at| older.contains(&at))
    }

    /// Returns whether the checkpoints at `position` here and in `other` have the same manifest, but separate files.
    pub(crate) fn is_copy_of(&self, other: &Self, position: Position) -> bool {
        let describe = |checkpoints: &Self| {
            let (state, sha256) = manifest::open(&checkpoints.path(position), position).ok()?;
            Some((sha256, state.metadata().ok()?))
        };
        let both = describe(self).zip(describe(other));
        both.is_some_and(|((own_sum, own), (other_sum, other))| {
            own_sum == other_sum && own.dev() == other.dev() && own.ino() != other.ino()
        })
    }

    /// Replaces the state at `position` with a hard link to that in `other`, if that matches this manifest. The two
    /// runs stay independent, because a run replaces or removes a state, and never writes into it.
    pub(crate) fn link_to(&self, other: &Self, position: Position) -> Result<(), StoreError> {
        self.sweep()?;
        let path = self.path(position);
        let failed = &StoreError::write(&path);
        let staged = atomic_file::temporary_directory(&self.folder).map_err(failed)?;
        let link = staged.path().join(STATE);
        std::fs::hard_link(other.state_path(position), &link).map_err(failed)?;
        std::fs::copy(path.join(MANIFEST), staged.path().join(MANIFEST)).map_err(failed)?;
        manifest::verify(staged.path(), position)
            .map_err(|why| StoreError::damaged(&other.path(position), why))?;
        std::fs::rename(link, self.state_path(position)).map_err(failed)?;
        atomic_file::sync(&path).map_err(failed)
    }

    /// Removes all checkpoints, and records that this was meant.
    pub(crate) fn give_up(&self) -> Result<(), StoreError> {
        let note = self.folder.join(REMOVED);
        // An empty file fits on a full disk. If even that does not, the removal makes room for the note.
        let _ = std::fs::File::create_new(&note).and_then(|_| atomic_file::sync(&self.folder));
        self.sweep()?;
        self.discard_after(Position::start_of(0))?;
        atomic_file::write(&note, REMOVED_TEXT.as_bytes()).map_err(StoreError::write(&note))
    }

    /// Fails if all checkpoints have been removed on request, so that the run cannot continue.
    pub fn check_not_removed(&self) -> Result<(), StoreError> {
        if self.folder.join(REMOVED).exists() && self.positions()?.is_empty() {
            let path = self.root.clone();
            return Err(StoreError::CheckpointsRemoved { path });
        }
        Ok(())
    }

    fn sweep(&self) -> Result<(), StoreError> {
        atomic_file::sweep(&self.folder).map_err(StoreError::write(&self.folder))
    }
}
