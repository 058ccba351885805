//! Compares the data of a run that has ended with the data as it is now. No worker starts for such a run, so
//! nothing else would tell a job that repeats its command that the model is out of date.

use std::collections::HashMap;

use coordinator_config::RunConfig;
use coordinator_core::event::{Difference, ListedFile};
use dataset::manifest::{Manifest, exists};
use rundir::StoredRun;
use twox_hash::XxHash3_64;

/// The bytes of a data set whose contents are compared too, on a disk and in a bucket. A larger one is sampled.
const MAX_READ_BYTES: u64 = 1 << 30;
const MAX_DOWNLOADED_BYTES: u64 = 16 << 20;

pub(crate) enum Comparison {
    Same,
    /// The text says how.
    Different(String),
    /// The data cannot be listed, for this reason.
    Unreadable(String),
    /// There is nothing to compare: the data is the demo set or only on the workers' machines, or the run has no split yet.
    Unknown,
}

/// Returns a warning if the data that `config` names is not that of the `run`.
pub(crate) fn warning(run: &StoredRun, config: &RunConfig) -> Option<String> {
    let cause = match compare(run, config) {
        Comparison::Different(cause) => cause,
        Comparison::Unreadable(error) => format!("it cannot be read now: {error}"),
        Comparison::Same | Comparison::Unknown => return None,
    };
    Some(format!(
        "warning: the data has changed since the run: {cause}; to train on it, start a new run with another \
         --run-dir, and with --pretrained {} to keep what this one has learned",
        input::text::quoted(&bucket::cache::origin(&run.path).to_string_lossy())
    ))
}

/// Compares the data that `config` names with that of the `run`.
pub(crate) fn compare(run: &StoredRun, config: &RunConfig) -> Comparison {
    let (Some(source), Ok(Some(split))) = (config.source(), run.split()) else {
        return Comparison::Unknown;
    };
    if config.no_spawn && !source.paths().all(exists) {
        return Comparison::Unknown;
    }
    let manifest = match source.read_known(&split.fingerprint) {
        Ok(manifest) => manifest,
        Err(error) => return Comparison::Unreadable(error.to_string()),
    };
    let known = run.files().unwrap_or_default();
    let difference = if manifest.fingerprint() == split.fingerprint {
        let paths = rewritten(&manifest, &known);
        if paths.is_empty() {
            return Comparison::Same;
        }
        Difference::rewritten(&paths)
    } else {
        let now = manifest.files.iter();
        let now = Vec::from_iter(now.map(|file| (file.path.clone(), file.size)));
        let known = Vec::from_iter(known.into_iter().map(|file| (file.path, file.size)));
        match known.is_empty() {
            // A run of an older version has only the paths of its split.
            true => Difference::missing(split.train.iter().chain(&split.validation), &now),
            false => Difference::between(&known, &now),
        }
    };
    Comparison::Different(difference.to_string())
}

/// Returns the paths of the files whose contents are not the `known` ones.
fn rewritten(manifest: &Manifest, known: &[ListedFile]) -> Vec<String> {
    let affordable = match manifest.is_in_bucket() {
        true => MAX_DOWNLOADED_BYTES,
        false => MAX_READ_BYTES,
    };
    let bytes: u64 = manifest.files.iter().map(|file| file.size).sum();
    let step = bytes.div_ceil(affordable).max(1) as usize;
    let checksums = known.iter().map(|file| (&file.path, file.checksum));
    let checksums: HashMap<_, _> = checksums.collect();
    let changed = manifest
        .files
        .iter()
        .zip(0..)
        .step_by(step)
        .filter_map(|(file, index)| {
            let checksum = (*checksums.get(&file.path)?)?;
            let now = XxHash3_64::oneshot(&manifest.read(index).ok()?);
            (now != checksum.get()).then(|| file.path.clone())
        });
    changed.collect()
}
