//! The result of a fault-free run, which a run with injected faults must reproduce.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::Value;

use crate::{Ended, Run, binary, ended, scratch};

/// The largest absolute difference in losses or weights that counts as the same result.
pub const TOLERANCE: f64 = 1e-5;

/// The epoch metrics and best weights of a fault-free run.
#[derive(Debug)]
pub struct Baseline {
    arguments: Vec<String>,
    epochs: Vec<Value>,
    weights: Vec<(String, Vec<f32>)>,
}

/// The largest differences found between two runs that agree within the tolerance.
#[derive(Debug, Clone, Copy)]
pub struct Agreement {
    /// The largest absolute difference between their losses.
    pub losses: f64,
    /// The largest absolute difference between their weights.
    pub weights: f64,
}

impl From<&Ended> for Baseline {
    fn from(ended: &Ended) -> Self {
        Self {
            arguments: Vec::new(),
            epochs: ended.epochs(),
            weights: ended.weights(),
        }
    }
}

impl Baseline {
    /// Returns the result of a small two-worker run with these arguments. It is computed once per build of
    /// the binaries, and cached for all tests.
    pub fn of(arguments: &[&str]) -> Self {
        let cache = scratch().join("baselines");
        std::fs::create_dir_all(&cache).expect("the target folder is writable");
        let folder = cache.join(key(arguments));
        let lock = std::fs::File::create(folder.with_extension("lock")).expect("a file");
        lock.lock().expect("a lock");
        if !folder.exists() {
            // Remove the cached results of other builds.
            let ours = programs();
            for old in std::fs::read_dir(&cache).expect("a folder").flatten() {
                if !old.file_name().to_string_lossy().starts_with(&ours) {
                    // An entry is a folder or a lock file, and another test may remove it first.
                    let _ = std::fs::remove_dir_all(old.path());
                    let _ = std::fs::remove_file(old.path());
                }
            }
            let timeout = Duration::from_secs(3600);
            let run = Run::small(2, arguments).with_timeout(timeout);
            let ended = run.wait().succeeded().left_no_process();
            keep(&ended, &folder);
        }
        Self {
            arguments: arguments.iter().map(|&one| one.to_owned()).collect(),
            epochs: ended::epochs(&folder),
            weights: ended::weights(&folder),
        }
    }

    /// Returns the run's arguments in addition to [`SMALL`](crate::SMALL).
    pub fn arguments(&self) -> Vec<&str> {
        self.arguments.iter().map(String::as_str).collect()
    }

    /// Checks that `run_dir` matches this baseline: every epoch and step occurs exactly once, and the losses
    /// and best weights agree.
    pub fn compare(&self, run_dir: &Path) -> Result<Agreement, String> {
        self.compare_within(run_dir, TOLERANCE)
    }

    fn compare_within(&self, run_dir: &Path, tolerance: f64) -> Result<Agreement, String> {
        // A NaN difference does not count as close.
        let close = |apart: f64| apart < tolerance;
        let epochs = ended::epochs(run_dir);
        if epochs.len() != self.epochs.len() {
            let (have, want) = (epochs.len(), self.epochs.len());
            return Err(format!("{have} epochs instead of {want}"));
        }
        let mut losses: f64 = 0.0;
        for (epoch, expected) in epochs.iter().zip(&self.epochs) {
            for key in ["epoch", "train_loss", "validation_loss"] {
                let number = |line: &Value| line[key].as_f64().unwrap_or(f64::NAN);
                let (a, b) = (number(epoch), number(expected));
                losses = losses.max((a - b).abs());
                if !close((a - b).abs()) {
                    return Err(format!("{key} is {a} instead of {b}: {epoch}"));
                }
            }
            let steps = |line: &Value| line["ledger"].as_array().and_then(|rows| contiguous(rows));
            if steps(epoch).is_none() || steps(epoch) != steps(expected) {
                return Err(format!("a step was made twice or not at all: {epoch}"));
            }
        }
        let mut difference: f64 = 0.0;
        let found = ended::weights(run_dir);
        if found.len() != self.weights.len() {
            return Err(format!("{} tensors", found.len()));
        }
        for ((name, a), (expected, b)) in found.iter().zip(&self.weights) {
            if name != expected || a.len() != b.len() {
                return Err(format!("{name} instead of {expected}"));
            }
            for (a, b) in a.iter().zip(b) {
                let apart = f64::from((a - b).abs());
                if !close(apart) {
                    return Err(format!("{name} differs by {apart:e}"));
                }
                difference = difference.max(apart);
            }
        }
        Ok(Agreement {
            losses,
            weights: difference,
        })
    }

    /// Panics if [`Baseline::compare`] finds a difference.
    pub fn assert_same(&self, ended: &Ended) {
        self.assert_within(ended, TOLERANCE);
    }

    /// Like [`Baseline::assert_same`] with a custom tolerance, for runs that sum in a different order.
    pub fn assert_within(&self, ended: &Ended, tolerance: f64) {
        if let Err(difference) = self.compare_within(&ended.path(), tolerance) {
            panic!("{difference}\n{}", ended.output);
        }
    }

    /// Returns the mean duration of an epoch, in seconds.
    pub fn epoch_seconds(&self) -> f64 {
        seconds_in(&self.epochs, "total") / self.epochs.len() as f64
    }
}

/// Returns the seconds that these epochs spent in the phase `key`.
pub fn seconds_in(epochs: &[Value], key: &str) -> f64 {
    let seconds = epochs
        .iter()
        .filter_map(|epoch| epoch["seconds"][key].as_f64());
    seconds.sum()
}

/// Returns the number of steps in an epoch's ledger, or `None` if its rows overlap or leave a gap.
fn contiguous(rows: &[Value]) -> Option<u64> {
    rows.iter().try_fold(0, |next, row| {
        let (first, end) = (row["first"].as_u64()?, row["end"].as_u64()?);
        (first == next && end >= first).then_some(end)
    })
}

fn keep(ended: &Ended, folder: &PathBuf) {
    let partial = tempfile::tempdir_in(scratch()).expect("a folder");
    for name in ["metrics.jsonl", "best.safetensors"] {
        std::fs::copy(ended.path().join(name), partial.path().join(name)).expect("a copy");
    }
    std::fs::rename(partial.keep(), folder).expect("a new name");
}

fn key(arguments: &[&str]) -> String {
    let mut hasher = DefaultHasher::new();
    arguments.hash(&mut hasher);
    format!("{}-{:016x}", programs(), hasher.finish())
}

fn programs() -> String {
    let mut hasher = DefaultHasher::new();
    for name in ["coordinator", "worker"] {
        let built = binary(name).metadata().and_then(|file| file.modified());
        built.expect("a time of change").hash(&mut hasher);
    }
    format!("{:016x}", hasher.finish())
}
