//! `checksums.json`, in which a run declares every file that it writes or removes. Any other difference on the disk
//! is a mishap, such as the work of a cleaner of old files or an interrupted copy.
//!
//! This module is the data and its rules. `declare` keeps the file up to date, and `verify` compares a directory with it.
//! The file itself is optional: if it is missing or damaged, the next change takes the files as they are.

pub(crate) mod declare;
mod verify;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::hash::Hasher;
use std::io::{self, Read};
use std::path::Path;

pub use declare::adopt;
use serde::{Deserialize, Serialize};
use twox_hash::XxHash3_64;
pub use verify::{has_edited_settings, is_edited, verify, verify_weights};

use crate::Role;
use crate::checkpoint_files::CHECKPOINTS;

pub const CHECKSUMS: &str = "checksums.json";

/// Identifies the contents of a file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checksum {
    pub bytes: u64,
    /// The XXH3 hash in hexadecimal.
    pub xxh3: String,
}

impl Checksum {
    pub(crate) fn new(bytes: u64, xxh3: u64) -> Self {
        let xxh3 = format!("{xxh3:016x}");
        Self { bytes, xxh3 }
    }

    pub fn of(contents: &[u8]) -> Self {
        Self::new(contents.len() as u64, XxHash3_64::oneshot(contents))
    }

    /// Returns the checksum of a file, or of its first `limit` bytes if it has more.
    pub fn of_file(path: &Path, limit: u64) -> io::Result<Self> {
        Self::read(&mut File::open(path)?.take(limit))
    }

    /// Returns the checksum of the rest of `file`.
    pub(crate) fn read(file: &mut dyn Read) -> io::Result<Self> {
        let (mut hasher, mut piece, mut bytes) = (XxHash3_64::new(), vec![0; 1 << 20], 0);
        while let count @ 1.. = file.read(&mut piece)? {
            hasher.write(&piece[..count]);
            bytes += count as u64;
        }
        Ok(Self::new(bytes, hasher.finish()))
    }

    fn starts(&self, path: &Path) -> bool {
        Self::of_file(path, self.bytes).is_ok_and(|start| start == *self)
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checksums {
    files: BTreeMap<String, Checksum>,
    /// The changes that have begun, with `None` for a removal. After a crash, such a file is in either state.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pending: BTreeMap<String, Option<Checksum>>,
    /// The files that the run has removed. [`CHECKPOINTS`] stands for all checkpoints that are not in `files`.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    removed: BTreeSet<String>,
    /// The start of the journal, which only grows.
    journal: Option<Checksum>,
    /// The header of the best weights, which tells damaged weights from those of another model.
    weights_header: Option<Checksum>,
    /// The line of the last setting, which tells settings that were cut short from edited ones.
    last_setting: String,
}

/// The checksums with a checksum of their own, so that their damage is not blamed on another file.
#[derive(Serialize, Deserialize)]
struct Sealed {
    #[serde(flatten)]
    checksums: Checksums,
    xxh3: String,
}

impl Checksums {
    /// Returns the checksums of the run in `root`, unless they are missing or damaged.
    pub fn read(root: &Path) -> Option<Self> {
        let text = std::fs::read(root.join(CHECKSUMS)).ok()?;
        let checksums = serde_json::from_slice::<Sealed>(&text).ok()?.checksums;
        (checksums.encode().ok()? == text).then_some(checksums)
    }

    fn encode(&self) -> io::Result<Vec<u8>> {
        let xxh3 = Checksum::of(&serde_json::to_vec(self)?).xxh3;
        let checksums = self.clone();
        crate::json_lines([Sealed { checksums, xxh3 }])
    }

    /// Returns the names of the files that the run has, or is writing.
    pub fn names(&self) -> impl Iterator<Item = &String> {
        self.files.keys().chain(self.pending.keys())
    }

    /// Returns the contents that the file may have: none if it is not declared, and two while it is replaced.
    pub fn contents(&self, name: &str) -> impl Iterator<Item = &Checksum> {
        let next = self.pending.get(name).and_then(Option::as_ref);
        self.files.get(name).into_iter().chain(next)
    }

    /// Returns whether the file has been written, and has not been removed since.
    pub fn must_exist(&self, name: &str) -> bool {
        self.files.contains_key(name) && !self.is_removed(name)
    }

    /// Returns whether the run itself has removed the file, or has begun to.
    pub fn is_removed(&self, name: &str) -> bool {
        match self.pending.get(name) {
            Some(next) => next.is_none(),
            None => !self.files.contains_key(name) && self.removed.contains(tombstone(name)),
        }
    }

    /// Returns whether the journal below `root` starts as it did when the run last wrote a record.
    pub fn has_journal(&self, root: &Path) -> bool {
        let path = root.join(crate::journal::EVENTS);
        self.journal
            .as_ref()
            .is_none_or(|start| start.starts(&path))
    }

    /// Records that a change is complete.
    fn settle(&mut self, name: &str, contents: Option<Checksum>) {
        self.pending.remove(name);
        if let Some(contents) = contents {
            self.removed.remove(name);
            self.files.insert(name.to_owned(), contents);
        } else {
            self.files.remove(name);
            self.removed.insert(tombstone(name).to_owned());
        }
    }
}

/// A long run removes thousands of checkpoints, so they share one entry.
fn tombstone(name: &str) -> &str {
    match Role::of(name) {
        Role::Checkpoint => CHECKPOINTS,
        _ => name,
    }
}

#[cfg(test)]
mod tests;
