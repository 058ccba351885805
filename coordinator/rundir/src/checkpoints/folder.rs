//! The checkpoint directory: listing, pruning, the `latest` pointer, and recovery from an interrupted commit.

use std::fs::File;
use std::io::{self, Read};

use super::{Checkpoints, KEEP, LATEST, Position, folder_name, manifest, parse};
use crate::{StoreError, atomic, if_there};

/// The name prefix of a checkpoint that is being replaced by another at the same position.
const REPLACED: &str = ".replaced-";
/// The maximum number of bytes read from the `latest` file.
const MAX_BYTES: u64 = 256;

/// Returns the [`KEEP`] checkpoints to retain, newest first. They include one at an epoch boundary, if there
/// is any, so that a run whose loss later becomes non-finite can resume from a validated epoch.
pub(crate) fn kept(newest_first: Vec<Position>) -> Vec<Position> {
    let mut kept = newest_first;
    if let Some(at @ 1..) = kept.iter().position(|position| position.completed == 0) {
        kept.drain(1..at);
    }
    kept.truncate(KEEP);
    kept
}

impl Checkpoints {
    /// Returns the positions of all checkpoints, valid or corrupt, newest first.
    pub(super) fn positions(&self) -> Result<Vec<Position>, StoreError> {
        let mut positions = Vec::from_iter(self.names("")?.iter().filter_map(|name| parse(name)));
        positions.sort_unstable_by(|a, b| b.cmp(a));
        Ok(positions)
    }

    pub(super) fn latest(&self) -> Result<Option<String>, StoreError> {
        let path = self.folder.join(LATEST);
        let mut bytes = Vec::new();
        let read = File::open(&path).and_then(|file| file.take(MAX_BYTES).read_to_end(&mut bytes));
        let read = if_there(read).map_err(StoreError::read(&path))?;
        Ok(read.map(|_| String::from_utf8_lossy(&bytes).into_owned()))
    }

    pub(super) fn point_to(&self, position: Option<Position>) -> Result<(), StoreError> {
        let path = self.folder.join(LATEST);
        match position {
            Some(position) => atomic::write(&path, folder_name(position).as_bytes()),
            None => std::fs::remove_file(&path).and_then(|()| atomic::sync(&self.folder)),
        }
        .map_err(StoreError::write(&path))
    }

    /// Renames the checkpoint at `position` to make room for a new one, and returns whether it existed. Until
    /// the new checkpoint is in place, [`Checkpoints::put_back`] restores the old one.
    pub(super) fn set_aside(&self, position: Position) -> io::Result<bool> {
        let aside = self
            .folder
            .join(format!("{REPLACED}{}", folder_name(position)));
        // An earlier crash left this copy, which the checkpoint at `position` has since superseded.
        if aside.exists() && self.path(position).exists() {
            atomic::remove_directory(&aside)?;
        }
        Ok(if_there(std::fs::rename(self.path(position), aside))?.is_some())
    }

    /// Restores each checkpoint renamed by [`Checkpoints::set_aside`], or deletes it if its replacement
    /// exists.
    pub(super) fn put_back(&self) -> Result<(), StoreError> {
        for name in self.names(REPLACED)? {
            let aside = self.folder.join(&name);
            let place = self.folder.join(&name[REPLACED.len()..]);
            let done = if place.exists() {
                atomic::remove_directory(&aside)
            } else {
                std::fs::rename(&aside, &place).and_then(|()| atomic::sync(&self.folder))
            };
            done.map_err(StoreError::write(&aside))?;
        }
        Ok(())
    }

    /// Removes all checkpoints except those that [`kept`] selects and the one that `latest` names. A
    /// checkpoint with a bad manifest or length is never selected.
    pub(super) fn prune(&self) -> Result<(), StoreError> {
        let latest = self.latest()?;
        let positions = self.positions()?;
        let sound = |at: &Position| manifest::open(&self.path(*at), *at).is_ok();
        let kept = kept(positions.iter().copied().filter(sound).collect());
        for position in positions {
            let latest = latest.as_deref() == Some(&folder_name(position));
            if !latest && !kept.contains(&position) {
                self.remove(position)?;
            }
        }
        Ok(())
    }

    pub(super) fn remove(&self, position: Position) -> Result<(), StoreError> {
        let path = self.path(position);
        atomic::remove_directory(&path).map_err(StoreError::write(&path))
    }

    /// Returns the names in the checkpoint directory that start with `prefix`, or none if it does not exist
    /// yet.
    fn names(&self, prefix: &str) -> Result<Vec<String>, StoreError> {
        let failed = &StoreError::read(&self.folder);
        let entries = if_there(std::fs::read_dir(&self.folder)).map_err(failed)?;
        let mut names = Vec::new();
        for entry in entries.into_iter().flatten() {
            let name = entry.map_err(failed)?.file_name().into_string().ok();
            names.extend(name.filter(|name| name.starts_with(prefix)));
        }
        Ok(names)
    }
}
