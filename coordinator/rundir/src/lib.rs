//! Reads and writes the run directory, which `docs/reference/run-directory.md` describes. Files are replaced
//! atomically: written under a temporary name in the same directory, synced and renamed, after which the
//! directory is synced. Each change is declared in [`CHECKSUMS`], which tells it from damage.
//!
//! While a run is in progress, only the [`Recorder`] writes. This crate defines the layout and the file
//! formats, and makes no training decisions.

mod blob;
mod breakdowns;
mod checkpoint_files;
pub mod checkpoints;
mod checksums;
mod copy;
pub mod cross_validation;
mod delivered;
mod directory;
mod epochs;
mod error;
pub mod exports;
mod files;
mod header;
mod history;
mod images;
pub mod journal;
mod lineage;
mod migration;
mod mount;
mod output;
mod pieces;
pub mod plan;
mod privacy;
pub mod record;
mod recorder;
mod role;
mod savepoint;
pub mod space;
mod sparse_rows;
mod stored;
pub mod study;
pub mod surplus;
pub mod tensorboard;
pub mod thresholds;
pub mod trade_off;
pub mod verdict;

use std::collections::{HashMap, HashSet};
use std::io;
use std::iter::zip;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

pub use blob::Blob;
pub use breakdowns::MistakeImage;
pub use checkpoints::{Checkpoints, Newest};
use checksums::declare;
pub use checksums::{
    CHECKSUMS, Checksum, Checksums, adopt, has_edited_settings, is_edited, verify, verify_weights,
};
use coordinator_core::event::{BadFile, FinishedEpoch, ListedFile, Position};
use coordinator_core::split::FlippedClasses;
use coordinator_core::split::{Groups, Set, SplitState};
use dataset::manifest::{DataFile, Part};
pub use delivered::Delivered;
pub use directory::{Directory, LOCK, Lock, is_running};
pub use error::StoreError;
pub use history::RunHistory;
pub use images::Render;
use input::text::printable;
pub use journal::Journal;
pub use lineage::Lineage;
pub use migration::{FORMAT, check_format};
pub use output::{OutputError, check_output, write_output};
pub use privacy::Destination;
pub use recorder::{Describe, Job, LargeFile, QUEUE, Recorded, Recorder, RecorderError};
pub use role::{Role, is_result};
use rustix::fs::Access;
pub use savepoint::Savepoint;
use scoring::{Breakdown, ImageGroups, Targets};
use serde::{Deserialize, Serialize};
pub use stored::{ClassChange, Comparison, RunState, StoredRun, Warnings, run_directories};

pub const CONFIG: &str = "config.toml";
pub const ARCHITECTURE: &str = models::graph::FILE_NAME;
pub const SPLIT: &str = "split.json";
pub const LABELS: &str = "labels.txt";
pub const FILES: &str = "files.jsonl";
pub const INHERITED: &str = "inherited.json";
pub const ANNOTATIONS: &str = dataset::manifest::annotations::FILE_NAME;
pub const COMPARISON: &str = "comparison.json";
pub const PLAN: &str = "plan.json";
/// The settings of the student that follows this run.
pub const STUDENT: &str = "student.json";
pub const TRADE_OFF: &str = "trade-off.json";
pub const VERDICTS: &str = "verdicts.jsonl";
pub const EVENTS: &str = "events.jsonl";
pub const EPOCHS: &str = "epochs";
pub const METRICS: &str = "metrics.jsonl";
pub const TEST: &str = "test.json";
/// The score of the initial weights, which stored runs may have in place of a [`COMPARISON`].
pub const EARLIER_MODEL: &str = "earlier-model.json";
pub const BAD_FILES: &str = "bad-files.jsonl";
/// The width and height of a typical image. A run that streams has none.
pub const ORIGINAL_SIZE: &str = "original-size.json";
pub const WARNINGS: &str = "warnings.json";
pub const BEST_WEIGHTS: &str = "best.safetensors";
/// The members' weight files as the `uint8` tensors `0`, `1` and so on, with their factors in the metadata's `ensemble`.
pub const ENSEMBLE: &str = "ensemble.safetensors";
/// The figures of the ensemble on the validation set.
pub const ENSEMBLE_VALIDATION: &str = "ensemble-validation.json";
/// The folder with the copy of a [`Delivered::Candidate`].
pub const DELIVERED: &str = "delivered";
/// The heads from before the refit, of the ensemble or the candidate that a run delivers.
pub const VALIDATED_HEADS: &str = "validated-heads.safetensors";
/// The test figures of the best weights, while [`TEST`] has those of another model.
pub const BEST_TEST: &str = "test-best.json";
pub const PREDICTIONS: &str = "predictions.png";
pub const CURVES: &str = "curves.png";
pub const INPUTS: &str = "inputs.jpg";
pub const LR_FINDER: &str = "lr-finder.png";
/// The worst held-out mistakes, each with its picture as a JPEG in Base64.
pub const MISTAKES: &str = "mistakes.json";
pub const MODEL_CARD: &str = "model-card.md";
pub const HUB_CONFIG: &str = "config.json";
pub const REPORT: &str = "report.html";
pub const LOGS: &str = "logs";
pub const STUDY: &str = "study.json";
/// The pooled metrics of a sweep's folds.
pub const CROSS_VALIDATION: &str = "cross-validation.json";
/// The predictions behind [`CROSS_VALIDATION`].
pub const OUT_OF_FOLD: &str = "out-of-fold.csv";
/// The folder of the run directories of a study's candidates.
pub const CANDIDATES: &str = "candidates";
/// The settings of the linear probe that an older version of `--recipe auto` trained if its fine-tuning lost.
pub const FALLBACK: &str = "fallback.toml";
/// The files that a run may write before training starts, in addition to [`LOGS`].
const LEFTOVERS: [&str; 13] = [
    PLAN,
    STUDENT,
    ANNOTATIONS,
    STUDY,
    ORIGINAL_SIZE,
    ARCHITECTURE,
    EVENTS,
    ADDRESS,
    SPLIT,
    LABELS,
    FILES,
    INHERITED,
    BAD_FILES,
];

/// The file that stores the coordinator's listen address, so that a resuming coordinator can reuse it.
pub const ADDRESS: &str = "address";

/// The training, validation and test sets, as paths relative to the data directory.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Split {
    /// The SHA-256 of the data set manifest in hexadecimal, as reported by the workers.
    pub fingerprint: String,
    /// The class names, indexed by label.
    pub classes: Vec<String>,
    pub train: Vec<String>,
    pub validation: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub test: Vec<String>,
    /// The pairs of duplicates that the run has found.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub duplicates: Vec<[String; 2]>,
    #[serde(default, skip_serializing_if = "SplitState::is_final")]
    pub state: SplitState,
    /// The classes whose images look like each other's mirror images.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[serde(rename = "mirrored_classes")]
    pub flipped_classes: Vec<FlippedClasses>,
    /// The class of each line of [`FILES`], by which a later comparison follows renamed or merged classes. It is empty
    /// for the other tasks. [`StoredRun::targets`] also serves a run that has not stored it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub labels: Vec<u32>,
    /// Likewise, the targets of each line in a multi-label or regression run.
    #[serde(default, skip_serializing_if = "Vec::is_empty", with = "sparse_rows")]
    pub targets: Vec<Targets>,
}

impl Split {
    /// Returns each path with the one of `sets` that stands for its set: training, validation or test.
    fn paths<S: Copy>(&self, sets: [S; 3]) -> impl Iterator<Item = (&str, S)> {
        let sets = zip([&self.train, &self.validation, &self.test], sets);
        sets.flat_map(|(paths, set)| paths.iter().map(move |path| (path.as_str(), set)))
    }

    /// Assigns each of `files` to its set in this split. Returns the set of each path that is missing from
    /// `files`.
    pub fn assign(&self, files: &mut [DataFile]) -> Vec<Part> {
        let parts = self.paths([Part::Train, Part::Validation, Part::Test]);
        let mut parts: HashMap<_, _> = parts.collect();
        for file in files {
            file.part = parts.remove(file.path.as_str()).unwrap_or(Part::Any);
        }
        parts.into_values().collect()
    }

    /// Groups the `images`, each of which has a path and the group that the data set names. Duplicates share a group too,
    /// also if only another image connects them.
    pub fn groups(&self, images: &[(&str, Option<u32>)]) -> ImageGroups {
        let mut named: Vec<Option<u32>> = images.iter().map(|(_, group)| *group).collect();
        let mut numbers: HashMap<&str, u32> =
            images.iter().map(|(path, _)| *path).zip(0..).collect();
        let mut pairs = Vec::new();
        for pair in &self.duplicates {
            let [one, other] = pair.each_ref().map(|path| {
                *numbers.entry(path).or_insert_with(|| {
                    named.push(None);
                    named.len() as u32 - 1
                })
            });
            pairs.push((one, other));
        }
        let mut groups = Groups::by_key(named);
        groups.join(&pairs);
        ImageGroups::new(&groups.numbers()[..images.len()])
    }

    /// Returns the entries of `files` that are in this split, each with its set. The training set comes first.
    pub fn listed<'a>(
        &'a self,
        files: &'a [ListedFile],
    ) -> impl Iterator<Item = (&'a ListedFile, Set)> {
        let files: HashMap<_, _> = files.iter().map(|file| (&*file.path, file)).collect();
        let paths = self.paths([Set::Train, Set::Validation, Set::Test]);
        paths.filter_map(move |(path, set)| Some((*files.get(path)?, set)))
    }
}

/// Exclusive write access to a run directory. Other coordinators are locked out until this value, and every
/// share of its [lock](Self::lock), is dropped.
#[derive(Debug)]
pub struct RunStore {
    /// The [path for writing](Directory::path).
    root: PathBuf,
    /// All epoch records so far. `metrics.jsonl` is replaced atomically after each epoch, so it is always
    /// complete.
    epochs: Vec<FinishedEpoch>,
    lock: Arc<Lock>,
}

impl RunStore {
    /// Creates the run directory, or reuses one that is empty except for the leftovers of a failed start. The
    /// run counts as started once the caller writes [`CONFIG`], which it must do last.
    pub fn create(root: &Path) -> Result<Self, StoreError> {
        Self::create_at(root, root)
    }

    /// Like [`create`](Self::create), for a candidate of the `job`.
    pub fn create_in(job: &Directory, root: &Path) -> Result<Self, StoreError> {
        Self::create_at(root, &job.resolve(root)?)
    }

    fn create_at(name: &Path, path: &Path) -> Result<Self, StoreError> {
        std::fs::create_dir_all(path).map_err(StoreError::create(name))?;
        check_unused(name)?;
        let lock = Lock::take(Directory::open_at(name, path)?)?;
        // Check again: another coordinator may have held the lock in the meantime.
        check_unused(name)?;
        let root = lock.directory().checked()?;
        mount::check(root)?;
        let mut leftovers = file_names(root, LOGS);
        leftovers.extend(LEFTOVERS.map(str::to_owned));
        declare::remove_files(root, &leftovers)?;
        let clear = || -> io::Result<()> {
            atomic_file::sweep(root)?;
            if_there(std::fs::remove_dir_all(root.join(LOGS)))?;
            std::fs::create_dir(root.join(LOGS))
        };
        clear().map_err(StoreError::create(name))?;
        Self::under(Arc::new(lock))
    }

    /// Returns the [name](Directory::name) of the directory. Nothing may be written through it.
    pub fn root(&self) -> &Path {
        self.directory().name()
    }

    pub fn directory(&self) -> &Directory {
        self.lock.directory()
    }

    /// Returns a share of the lock, which keeps other coordinators out after this value is dropped.
    pub fn lock(&self) -> Arc<Lock> {
        Arc::clone(&self.lock)
    }

    /// Writes `labels.txt`, with one class name per line and control characters escaped, and then
    /// `split.json`.
    pub fn write_split(&self, split: &Split) -> Result<(), StoreError> {
        let labels = split.classes.iter().map(|name| printable(name) + "\n");
        let labels: String = labels.collect();
        self.write(LABELS, labels.as_bytes())?;
        self.write_json(SPLIT, [split])
    }

    pub fn write_lineage(&self, lineage: &Lineage) -> Result<(), StoreError> {
        self.write_json(INHERITED, [lineage])
    }

    /// Adds the files that `bad-files.jsonl` does not list yet.
    pub fn add_bad_files(&self, bad: &[BadFile]) -> Result<(), StoreError> {
        let earlier = read_if_there(&self.root.join(BAD_FILES))?.unwrap_or_default();
        let mut text = String::from_utf8_lossy(&earlier).into_owned();
        let listed: HashSet<&str> = text.lines().collect();
        let line = |bad: &BadFile| serde_json::json!({ "path": bad.path, "reason": bad.error });
        let lines = bad.iter().map(|bad| line(bad).to_string());
        let new = lines.filter(|line| !listed.contains(line.as_str()));
        let new: String = new.map(|line| line + "\n").collect();
        text.push_str(&new);
        self.write(BAD_FILES, text.as_bytes())
    }

    /// Writes the details of the validation of `epoch`. Call this before appending the epoch's record.
    pub fn write_breakdown(&self, epoch: u32, breakdown: &Breakdown) -> Result<(), StoreError> {
        breakdowns::write(&self.root, epoch, breakdown)
    }

    /// Appends a record to `metrics.jsonl`. On error, both the file and the records in memory are unchanged.
    pub fn append_epoch(&mut self, epoch: FinishedEpoch) -> Result<(), StoreError> {
        self.write_epochs(self.epochs.iter().chain([&epoch]))?;
        self.epochs.push(epoch);
        Ok(())
    }

    pub fn checkpoints(&self) -> Checkpoints {
        Checkpoints::open(&self.root)
    }

    pub fn epochs(&self) -> &[FinishedEpoch] {
        &self.epochs
    }

    pub fn write(&self, name: &'static str, bytes: &[u8]) -> Result<(), StoreError> {
        write_file(self.directory().checked()?, name, bytes)?;
        if Role::of(name) == Role::Essential {
            declare::mark_journal(&self.root);
        }
        Ok(())
    }

    /// Durably removes a file, if it exists.
    pub fn remove(&self, name: &'static str) -> Result<(), StoreError> {
        declare::remove_files(self.directory().checked()?, &[name])?;
        atomic_file::sync(&self.root).map_err(StoreError::write(&self.root))
    }

    /// Opens and locks an existing run directory, and removes temporary files left by a crash.
    pub fn open(root: &Path) -> Result<Self, StoreError> {
        Self::open_at(root, root)
    }

    /// Like [`open`](Self::open), for a candidate of the `job`.
    pub fn open_in(job: &Directory, root: &Path) -> Result<Self, StoreError> {
        Self::open_at(root, &job.resolve(root)?)
    }

    fn open_at(name: &Path, path: &Path) -> Result<Self, StoreError> {
        if !path.join(CONFIG).is_file() {
            return Err(StoreError::not_a_run(name));
        }
        check_format(path)?;
        let lock = Lock::take(Directory::open_at(name, path)?)?;
        let root = lock.directory().checked()?;
        atomic_file::sweep(root).map_err(StoreError::write(name))?;
        std::fs::create_dir_all(root.join(LOGS)).map_err(StoreError::write(&name.join(LOGS)))?;
        Self::under(Arc::new(lock))
    }

    /// Opens the run whose `lock` this process holds.
    pub fn under(lock: Arc<Lock>) -> Result<Self, StoreError> {
        let directory = lock.directory();
        Ok(Self {
            epochs: epochs::read(directory.name())?,
            root: directory.checked()?.to_owned(),
            lock,
        })
    }

    /// Removes the records of the epochs after `last`, which a rolled-back run trains again. If
    /// `metrics.jsonl` cannot be written, all records remain.
    pub fn truncate_epochs(&mut self, last: u32) -> Result<(), StoreError> {
        let keep = self.epochs.partition_point(|record| record.epoch <= last);
        if keep < self.epochs.len() {
            self.write_epochs(self.epochs.iter().take(keep))?;
            self.epochs.truncate(keep);
        }
        breakdowns::truncate(&self.root, last)
    }

    pub fn write_address(&self, address: SocketAddr) -> Result<(), StoreError> {
        self.write(ADDRESS, format!("{address}\n").as_bytes())
    }

    /// Returns the listen address of the previous coordinator, or `None` if the file is missing or damaged.
    pub fn read_address(&self) -> Option<SocketAddr> {
        let text = std::fs::read_to_string(self.root.join(ADDRESS)).ok()?;
        text.strip_suffix('\n')?.parse().ok()
    }

    fn write_epochs<'a>(
        &self,
        epochs: impl Iterator<Item = &'a FinishedEpoch>,
    ) -> Result<(), StoreError> {
        self.write_json(METRICS, epochs.map(epochs::EpochRecord::from))
    }

    fn write_json(
        &self,
        name: &'static str,
        lines: impl IntoIterator<Item: Serialize>,
    ) -> Result<(), StoreError> {
        let text = json_lines(lines).map_err(StoreError::write(&self.root.join(name)))?;
        self.write(name, &text)
    }
}

/// Encodes each of `values` as one line of JSON.
fn json_lines(values: impl IntoIterator<Item: Serialize>) -> io::Result<Vec<u8>> {
    let mut text = Vec::new();
    for value in values {
        serde_json::to_writer(&mut text, &value)?;
        text.push(b'\n');
    }
    Ok(text)
}

/// Turns the error of a missing file or directory into `None`.
fn if_there<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

fn read_if_there(path: &Path) -> Result<Option<Vec<u8>>, StoreError> {
    if_there(std::fs::read(path)).map_err(StoreError::read(path))
}

/// Reads and parses a file, or returns `None` if it does not exist. A parse error is reported as a damaged file.
fn parse_if_there<T, E: ToString>(
    path: &Path,
    parse: impl FnOnce(Vec<u8>) -> Result<T, E>,
) -> Result<Option<T>, StoreError> {
    let parsed = read_if_there(path)?.map(parse).transpose();
    parsed.map_err(|what| StoreError::damaged(path, what))
}

/// Removes a run's checkpoints, best weights and the files derived from them. The sweep of `--lr-finder` ruins
/// the weights.
pub fn remove_weights(directory: &Directory) -> Result<(), StoreError> {
    let root = directory.checked()?;
    Checkpoints::open(root).discard_after(Position::start_of(0))?;
    let names = [
        BEST_WEIGHTS,
        MODEL_CARD,
        WARNINGS,
        HUB_CONFIG,
        PREDICTIONS,
        MISTAKES,
        INPUTS,
    ];
    declare::remove_files(root, &names)
}

/// Replaces a file of the run in `root`, which is the [path](Directory::path) of a directory that the caller has locked.
pub fn write_file(root: &Path, name: &'static str, bytes: &[u8]) -> Result<(), StoreError> {
    let path = root.join(name);
    let written = declare::writing(root, &[(name, bytes)], || atomic_file::write(&path, bytes));
    written.map_err(StoreError::write(&path))
}

/// Returns the paths, relative to `root`, of all files below its `folder`. Without a `folder`, it returns the files
/// directly in `root`.
fn file_names(root: &Path, folder: &str) -> Vec<String> {
    let entries = std::fs::read_dir(root.join(folder)).into_iter().flatten();
    let mut names = Vec::new();
    for entry in entries.flatten() {
        let name = Path::new(folder).join(entry.file_name());
        let name = name.to_string_lossy().into_owned();
        match entry.file_type() {
            _ if atomic_file::is_partial(&entry.file_name().to_string_lossy()) => {}
            Ok(kind) if kind.is_dir() && !folder.is_empty() => {
                names.extend(file_names(root, &name))
            }
            Ok(kind) if kind.is_file() => names.push(name),
            _ => {}
        }
    }
    names
}

/// Checks that [`RunStore::create`] could create the directory, without creating anything.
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

/// Creates the directory `first` or, if it exists, the first free one of `first-2`, `first-3` and so on.
/// Concurrent callers get different directories.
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

/// Frees the directory of a run that failed before it had anything to resume, by removing [`CONFIG`]. The
/// logs and the journal remain until a new run reuses the directory.
pub fn release_failed_run(directory: &Directory) -> Result<(), StoreError> {
    let root = directory.checked()?;
    let run = StoredRun::read(root)?;
    // Once workers have trained, the directory holds files that would make a new run refuse it.
    if run.record.has_progress() || run.record.has_formed() {
        return Ok(());
    }
    declare::remove_files(root, &[CONFIG])
}

fn check_unused(root: &Path) -> Result<(), StoreError> {
    if is_unused(root).map_err(StoreError::create(root))? {
        return Ok(());
    }
    let path = root.to_owned();
    Err(StoreError::lost_settings(root).unwrap_or(StoreError::NotEmpty { path }))
}

/// Returns whether a directory is empty except for the leftovers of a failed start. Leftovers are recognized
/// only if the lock file exists, because a start creates it first.
fn is_unused(root: &Path) -> io::Result<bool> {
    let is_leftover = |name: &str| {
        [LOGS, CHECKSUMS].contains(&name)
            || LEFTOVERS.contains(&name)
            || atomic_file::is_partial(name)
    };
    let mut others = false;
    for entry in std::fs::read_dir(root)? {
        match entry?.file_name().to_str() {
            Some(LOCK) => {}
            Some(name) if is_leftover(name) => others = true,
            _ => return Ok(false),
        }
    }
    Ok(!others || root.join(LOCK).exists())
}

#[cfg(test)]
mod tests;
