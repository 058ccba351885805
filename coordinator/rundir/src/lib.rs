//! The run directory, which `docs/run-directory.md` describes, and the only writer of it. A file appears
//! complete or not at all: it is written under a temporary name beside its place, synced, renamed, and the
//! directory synced.
//! While a run is in progress, the [`Recorder`] alone writes. Knows the layout and the formats; it
//! decides nothing about training.

mod atomic;
mod blob;
pub mod checkpoints;
mod confusions;
mod epochs;
mod error;
mod files;
mod header;
mod history;
mod images;
pub mod journal;
mod lock;
mod output;
pub mod record;
mod recorder;
pub mod space;
mod stored;
pub mod tensorboard;

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use common::manifest::{DataFile, Part};
use common::text::printable;
use coordinator_core::event::{
    BadFile, Confusion, FinishedEpoch, ListedFile, Position, TestFigures,
};
use rustix::fs::Access;
use serde::{Deserialize, Serialize};

use crate::record::TestRecord;

pub use blob::Blob;
pub use checkpoints::{Checkpoints, Newest};
pub use confusions::{EPOCHS, MistakeImage};
pub use error::StoreError;
pub use history::RunHistory;
pub use images::Render;
pub use journal::Journal;
pub use lock::LOCK;
pub use output::{OutputError, check_output, write_output};
pub use recorder::{Job, LargeFile, QUEUE, Recorded, Recorder, RecorderError};
pub use stored::{RunState, StoredRun, run_directories};

use journal::EVENTS;
use lock::Lock;

pub const CONFIG: &str = "config.toml";
pub const SPLIT: &str = "split.json";
pub const LABELS: &str = "labels.txt";
pub const FILES: &str = "files.jsonl";
pub const METRICS: &str = "metrics.jsonl";
pub const TEST: &str = "test.json";
pub const BAD_FILES: &str = "bad-files.jsonl";
pub const BEST_WEIGHTS: &str = "best.safetensors";
pub const PREDICTIONS: &str = "predictions.png";
pub const CURVES: &str = "curves.png";
pub const LR_FINDER: &str = "lr-finder.png";
pub const MISTAKES: &str = "mistakes.json";
pub const MODEL_CARD: &str = "model-card.md";
pub const HUB_CONFIG: &str = "config.json";
pub const REPORT: &str = "report.html";
pub const LOGS: &str = "logs";
/// What a run writes before it trains, beside [`LOGS`].
const LEFTOVERS: [&str; 6] = [EVENTS, ADDRESS, SPLIT, LABELS, FILES, BAD_FILES];

/// Where the coordinator listens, so that the one that takes over can listen there too.
pub const ADDRESS: &str = "address";

/// Paths are relative to the data folder.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Split {
    /// SHA-256 of the manifest in hexadecimal, as the workers report it.
    pub fingerprint: String,
    /// Class names; the position is the label.
    pub classes: Vec<String>,
    pub train: Vec<String>,
    pub validation: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub test: Vec<String>,
}

impl Split {
    /// Gives files of the data the parts that they have here; those of missing ones are returned.
    pub fn assign(&self, files: &mut [DataFile]) -> Vec<Part> {
        let sets = [
            (Part::Train, &self.train),
            (Part::Validation, &self.validation),
            (Part::Test, &self.test),
        ];
        let mut parts: HashMap<&str, Part> = HashMap::new();
        for (part, paths) in sets {
            parts.extend(paths.iter().map(|path| (path.as_str(), part)));
        }
        for file in files {
            file.part = parts.remove(file.path.as_str()).unwrap_or(Part::Any);
        }
        parts.into_values().collect()
    }

    /// The `split` of `files`.
    fn of(
        fingerprint: String,
        classes: Vec<String>,
        files: &[String],
        split: &coordinator_core::split::Split,
    ) -> Self {
        let path = |sample: &u32| files.get(*sample as usize).cloned();
        let paths = |samples: &[u32]| samples.iter().filter_map(path).collect();
        Self {
            fingerprint,
            classes,
            train: paths(&split.train),
            validation: paths(&split.validation),
            test: paths(&split.test),
        }
    }
}

/// The run directory of one run. While it lives, no other coordinator gets the directory.
#[derive(Debug)]
pub struct RunStore {
    root: PathBuf,
    /// All lines so far: the file is written anew for each epoch, which keeps it whole.
    epochs: Vec<FinishedEpoch>,
    _lock: Lock,
}

impl RunStore {
    /// Makes the directory, or takes one that is empty but for what a failed attempt to begin a run
    /// left there. A run has begun once the caller writes [`CONFIG`], after all else.
    pub fn create(root: &Path) -> Result<Self, StoreError> {
        std::fs::create_dir_all(root).map_err(StoreError::create(root))?;
        check_unused(root)?;
        let lock = Lock::take(root)?;
        // Another coordinator may have had the lock before.
        check_unused(root)?;
        let clear = || -> io::Result<()> {
            atomic::sweep(root)?;
            for name in LEFTOVERS {
                if root.join(name).exists() {
                    std::fs::remove_file(root.join(name))?;
                }
            }
            if root.join(LOGS).exists() {
                std::fs::remove_dir_all(root.join(LOGS))?;
            }
            std::fs::create_dir(root.join(LOGS))
        };
        clear().map_err(StoreError::create(root))?;
        Ok(Self {
            root: root.to_owned(),
            epochs: Vec::new(),
            _lock: lock,
        })
    }

    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Writes the split, after the names of its classes as lines, without control characters.
    pub fn write_split(&self, split: &Split) -> Result<(), StoreError> {
        let text = serde_json::to_string(split)
            .map_err(|error| StoreError::write(&self.root.join(SPLIT))(error.into()))?;
        let labels = split.classes.iter().map(|name| printable(name) + "\n");
        let labels: String = labels.collect();
        self.write(LABELS, labels.as_bytes())?;
        self.write(SPLIT, format!("{text}\n").as_bytes())
    }

    pub fn write_files(&self, files: &[ListedFile]) -> Result<(), StoreError> {
        self.write(FILES, &files::encode(files))
    }

    pub fn write_bad_files(&self, bad: &[BadFile]) -> Result<(), StoreError> {
        let line = |bad: &BadFile| serde_json::json!({ "path": bad.path, "reason": bad.error });
        let lines: String = bad.iter().map(|bad| format!("{}\n", line(bad))).collect();
        self.write(BAD_FILES, lines.as_bytes())
    }

    pub fn write_test(&self, figures: &TestFigures) -> Result<(), StoreError> {
        let line = serde_json::json!(TestRecord(*figures));
        self.write(TEST, format!("{line}\n").as_bytes())
    }

    /// Writes which classes the validation took which for, after an epoch whose line follows.
    pub fn write_confusion(&self, epoch: u32, confusion: &Confusion) -> Result<(), StoreError> {
        confusions::write(&self.root, epoch, confusion)
    }

    /// Adds a line to `metrics.jsonl`. After an error it holds the former lines, and so does the next attempt.
    pub fn append_epoch(&mut self, epoch: FinishedEpoch) -> Result<(), StoreError> {
        self.epochs.push(epoch);
        let written = self.write_epochs(&self.epochs);
        if written.is_err() {
            self.epochs.pop();
        }
        written
    }

    pub fn epochs(&self) -> &[FinishedEpoch] {
        &self.epochs
    }

    pub fn write(&self, name: &'static str, bytes: &[u8]) -> Result<(), StoreError> {
        write_file(&self.root, name, bytes)
    }

    /// Takes an existing run directory over; what a crash left half written is removed.
    pub fn open(root: &Path) -> Result<Self, StoreError> {
        if !root.join(CONFIG).is_file() {
            return Err(StoreError::NotARun {
                path: root.to_owned(),
            });
        }
        let lock = Lock::take(root)?;
        atomic::sweep(root).map_err(StoreError::write(root))?;
        let logs = root.join(LOGS);
        std::fs::create_dir_all(&logs).map_err(StoreError::write(&logs))?;
        let path = root.join(METRICS);
        let text = read_if_there(&path)?.unwrap_or_default();
        Ok(Self {
            root: root.to_owned(),
            epochs: epochs::decode(&text, &path)?,
            _lock: lock,
        })
    }

    /// Removes the epochs after `last`: the run was rolled back and trains them again. After an error
    /// they are all there.
    pub fn truncate_epochs(&mut self, last: u32) -> Result<(), StoreError> {
        let keep = self.epochs.partition_point(|record| record.epoch <= last);
        if keep < self.epochs.len() {
            self.write_epochs(&self.epochs[..keep])?;
            self.epochs.truncate(keep);
        }
        confusions::truncate(&self.root, last)
    }

    fn modified(&self, name: &str) -> Option<SystemTime> {
        let file = std::fs::metadata(self.root.join(name));
        file.and_then(|file| file.modified()).ok()
    }

    pub fn write_address(&self, address: SocketAddr) -> Result<(), StoreError> {
        self.write(ADDRESS, format!("{address}\n").as_bytes())
    }

    /// The address on which the last coordinator listened, if it came so far.
    pub fn read_address(&self) -> Result<Option<SocketAddr>, StoreError> {
        let path = self.root.join(ADDRESS);
        let Some(bytes) = read_if_there(&path)? else {
            return Ok(None);
        };
        let text = String::from_utf8_lossy(&bytes);
        let address = text.trim_end().parse().map(Some);
        address.map_err(|_| StoreError::damaged(&path, "it holds no address with a port"))
    }

    fn write_epochs(&self, epochs: &[FinishedEpoch]) -> Result<(), StoreError> {
        let lines = epochs::encode(epochs)
            .map_err(|error| StoreError::write(&self.root.join(METRICS))(error.into()))?;
        self.write(METRICS, &lines)
    }
}

fn read_if_there(path: &Path) -> Result<Option<Vec<u8>>, StoreError> {
    match std::fs::read(path) {
        Ok(bytes) => Ok(Some(bytes)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(StoreError::read(path)(error)),
    }
}

/// Removes the weights of a run, and what was made with them: those of `--lr-finder` are ruined.
pub fn forget_weights(root: &Path) -> Result<(), StoreError> {
    Checkpoints::open(root).discard_after(Position::start_of(0))?;
    for name in [BEST_WEIGHTS, MODEL_CARD, HUB_CONFIG, PREDICTIONS, MISTAKES] {
        let path = root.join(name);
        match std::fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(StoreError::write(&path)(error));
            }
            _ => {}
        }
    }
    Ok(())
}

fn write_file(root: &Path, name: &'static str, bytes: &[u8]) -> Result<(), StoreError> {
    let path = root.join(name);
    atomic::write(&path, |file| atomic::write_in_pieces(file, bytes))
        .map_err(StoreError::write(&path))
}

/// Whether [`RunStore::create`] could make the directory; it makes nothing.
pub fn check_new(root: &Path) -> Result<(), StoreError> {
    let refuse = StoreError::create(root);
    if root.is_dir() {
        return check_unused(root);
    }
    let above = space::existing(root);
    if !above.is_dir() {
        return Err(refuse(if above == root {
            io::ErrorKind::AlreadyExists.into()
        } else {
            rustix::io::Errno::NOTDIR.into()
        }));
    }
    let allowed = rustix::fs::access(above, Access::WRITE_OK | Access::EXEC_OK);
    allowed.map_err(|errno| refuse(errno.into()))
}

/// Makes the directory `first`, or, where that is taken, the first free one of `first-2`, `first-3`
/// and so on. Of two callers at the same moment, each gets its own.
pub fn claim(first: &Path) -> Result<PathBuf, StoreError> {
    let refuse = StoreError::create(first);
    if let Some(parent) = first.parent() {
        std::fs::create_dir_all(parent).map_err(&refuse)?;
    }
    let mut candidate = first.to_owned();
    let mut number = 2;
    loop {
        match std::fs::create_dir(&candidate) {
            Ok(()) => return Ok(candidate),
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                candidate = format!("{}-{number}", first.display()).into();
                number += 1;
            }
            Err(error) => return Err(refuse(error)),
        }
    }
}

/// Takes back the start of a run that failed before it had anything to resume: its directory is free for
/// another. What says why it failed stays until then.
pub fn take_back(root: &Path) -> Result<(), StoreError> {
    let run = StoredRun::read(root)?;
    // Once workers have trained, the directory has files that a new run would not begin beside.
    if run.record.has_progress() || run.record.has_formed() {
        return Ok(());
    }
    let config = root.join(CONFIG);
    std::fs::remove_file(&config).map_err(StoreError::write(&config))
}

fn check_unused(root: &Path) -> Result<(), StoreError> {
    if is_unused(root).map_err(StoreError::create(root))? {
        return Ok(());
    }
    let path = root.to_owned();
    Err(StoreError::NotEmpty { path })
}

/// Whether a directory holds nothing but what a failed attempt to begin a run leaves there, of which
/// the lock is the first.
fn is_unused(root: &Path) -> io::Result<bool> {
    let mut others = false;
    for entry in std::fs::read_dir(root)? {
        let entry = entry?;
        let name = entry.file_name();
        let leftover = match name.to_str() {
            Some(LOCK) => continue,
            Some(name) => name == LOGS || LEFTOVERS.contains(&name) || atomic::is_partial(name),
            None => false,
        };
        if !leftover {
            return Ok(false);
        }
        others = true;
    }
    Ok(!others || root.join(LOCK).exists())
}

#[cfg(test)]
mod tests;
