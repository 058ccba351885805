//! Compares the data of a run that has ended with the data as it is now. No worker starts for such a run, so
//! nothing else would tell a job that repeats its command that the model is out of date.

use std::collections::HashMap;

use coordinator_config::RunConfig;
use coordinator_core::event::{Difference, ListedFile};
use dataset::manifest::{Manifest, exists};
use rundir::StoredRun;
use twox_hash::XxHash3_64;

/// The size of a data set up to which the contents of its files are compared too.
const MAX_READ_BYTES: u64 = 1 << 30;

/// Returns a warning if the data that `config` names is not that of the `run`.
pub(crate) fn warning(run: &StoredRun, config: &RunConfig) -> Option<String> {
    let (source, split) = (config.source()?, run.split().ok()??);
    if config.no_spawn && !source.paths().all(exists) {
        // Only the workers' machines need to have the data.
        return None;
    }
    let manifest = match source.read_known(&split.fingerprint) {
        Ok(manifest) => manifest,
        Err(error) => {
            return Some(format!(
                "warning: the data has changed since the run, and cannot be read now: {error}"
            ));
        }
    };
    let known = run.files().unwrap_or_default();
    let difference = if manifest.fingerprint() == split.fingerprint {
        let paths = rewritten(&manifest, &known);
        (!paths.is_empty()).then(|| Difference::rewritten(&paths))?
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
    Some(format!(
        "warning: the data has changed since the run: {difference}; to train on it, start a new run with another \
         --run-dir, and with --pretrained {} to keep what this one has learned",
        input::text::quoted(&bucket::cache::origin(&run.path).to_string_lossy())
    ))
}

/// Returns the paths of the files whose contents are not the `known` ones.
fn rewritten(manifest: &Manifest, known: &[ListedFile]) -> Vec<String> {
    if manifest.files.iter().map(|file| file.size).sum::<u64>() > MAX_READ_BYTES
        || manifest.is_in_bucket()
    {
        return Vec::new();
    }
    let checksums = known.iter().map(|file| (&file.path, file.checksum));
    let checksums: HashMap<_, _> = checksums.collect();
    let changed = (manifest.files.iter().zip(0..)).filter_map(|(file, index)| {
        let checksum = (*checksums.get(&file.path)?)?;
        let now = XxHash3_64::oneshot(&manifest.read(index).ok()?);
        (now != checksum.get()).then(|| file.path.clone())
    });
    changed.collect()
}
