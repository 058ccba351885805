//! The folder of the checkpoints: what lies there, the pointer, and what a crash left behind.

use std::fs::File;
use std::io::{self, ErrorKind, Read, Write};

use super::{Checkpoints, KEEP, LATEST, Position, folder_name, manifest, parse};
use crate::{StoreError, atomic};

/// The prefix of the name of a checkpoint while one of the same position replaces it.
const REPLACED: &str = ".replaced-";
/// More of the pointer is not read.
const LONGEST: u64 = 256;

/// Which [`KEEP`] of these are kept, newest first: one of them follows a validated epoch, if any does.
/// From that one, a run can continue whose loss was not finite afterwards.
pub(crate) fn kept(newest_first: Vec<Position>) -> Vec<Position> {
    let mut kept = newest_first;
    if let Some(at @ 1..) = kept.iter().position(|position| position.completed == 0) {
        kept.drain(1..at);
    }
    kept.truncate(KEEP);
    kept
}

impl Checkpoints {
    /// Positions of all checkpoints, valid or corrupt, newest first.
    pub(super) fn positions(&self) -> Result<Vec<Position>, StoreError> {
        let mut positions: Vec<_> = self
            .names("")?
            .iter()
            .filter_map(|name| parse(name))
            .collect();
        positions.sort_unstable_by(|a, b| b.cmp(a));
        Ok(positions)
    }

    pub(super) fn latest(&self) -> Result<Option<String>, StoreError> {
        let path = self.folder.join(LATEST);
        let mut bytes = Vec::new();
        match File::open(&path).and_then(|file| file.take(LONGEST).read_to_end(&mut bytes)) {
            Ok(_) => Ok(Some(String::from_utf8_lossy(&bytes).into_owned())),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(StoreError::read(&path)(error)),
        }
    }

    pub(super) fn point_to(&self, position: Option<Position>) -> Result<(), StoreError> {
        let path = self.folder.join(LATEST);
        match position {
            Some(position) => atomic::write(&path, |file| {
                file.write_all(folder_name(position).as_bytes())
            }),
            None => std::fs::remove_file(&path).and_then(|()| atomic::sync(&self.folder)),
        }
        .map_err(StoreError::write(&path))
    }

    /// Gives way to a new checkpoint at `position`; whether there was one. Until the new one is
    /// there, [`Checkpoints::put_back`] undoes it.
    pub(super) fn set_aside(&self, position: Position) -> io::Result<bool> {
        let aside = self
            .folder
            .join(format!("{REPLACED}{}", folder_name(position)));
        // One that an earlier crash left: `position` has been valid since.
        if aside.exists() && self.path(position).exists() {
            atomic::remove_directory(&aside)?;
        }
        match std::fs::rename(self.path(position), aside) {
            Ok(()) => Ok(true),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Undoes [`Checkpoints::set_aside`] where no new checkpoint came, else finishes it.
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

    /// Removes all but [`kept`] and the one that the pointer names. One that is obviously corrupt
    /// does not count.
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

    /// Names in the folder that begin with `prefix`; none when there is no folder yet.
    fn names(&self, prefix: &str) -> Result<Vec<String>, StoreError> {
        let entries = match std::fs::read_dir(&self.folder) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries.map_err(StoreError::read(&self.folder))?,
        };
        let mut names = Vec::new();
        for entry in entries {
            let entry = entry.map_err(StoreError::read(&self.folder))?;
            let name = entry.file_name().into_string().ok();
            names.extend(name.filter(|name| name.starts_with(prefix)));
        }
        Ok(names)
    }
}
