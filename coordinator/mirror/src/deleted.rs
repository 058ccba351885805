//! Tells the weights that somebody has deleted from a working copy from those that the run has given up. The bucket
//! keeps the former.
//!
//! A run removes a checkpoint once it has a newer one. Otherwise it gives up weights only together with the epochs
//! that led to them, or with the files that describe them.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::Path;

use bucket::cache::checksum_of;
use rundir::checkpoints::{CHECKPOINTS, LATEST, MANIFEST, STATE};
use rundir::{BEST_WEIGHTS, HUB_CONFIG, METRICS};

use crate::protocol::Files;

/// Returns the `committed` files with weights that are missing below `root`, although the run still relies on them.
pub(crate) fn deleted_weights<'a>(root: &Path, committed: &'a Files) -> Vec<&'a String> {
    let is_missing = |name: &str| committed.contains_key(name) && !root.join(name).exists();
    let newest = newest_checkpoint(root);
    let is_needed = |name: &str| match Vec::from_iter(name.split('/'))[..] {
        [BEST_WEIGHTS] | [CHECKPOINTS, LATEST] => true,
        [CHECKPOINTS, checkpoint, _] => Some(position(checkpoint)) > newest,
        _ => false,
    };
    let mut deleted = Vec::from_iter(
        committed
            .keys()
            .filter(|name| is_needed(name) && is_missing(name)),
    );
    if !deleted.is_empty() && (is_missing(HUB_CONFIG) || has_discarded_epochs(root, committed)) {
        deleted.clear();
    }
    deleted
}

/// Returns the epoch and the step in the name of a checkpoint.
fn position(name: &str) -> Vec<u64> {
    name.split('-')
        .filter_map(|part| part.parse().ok())
        .collect()
}

/// Returns the position of the newest checkpoint that has both its files.
fn newest_checkpoint(root: &Path) -> Option<Vec<u64>> {
    let entries = fs::read_dir(root.join(CHECKPOINTS)).ok()?.flatten();
    let whole = entries.filter(|entry| {
        [STATE, MANIFEST]
            .iter()
            .all(|file| entry.path().join(file).exists())
    });
    let names = whole.filter_map(|entry| entry.file_name().into_string().ok());
    names
        .filter(|name| !name.starts_with('.'))
        .map(|name| position(&name))
        .max()
}

fn has_discarded_epochs(root: &Path, committed: &Files) -> bool {
    committed.get(METRICS).is_some_and(|entry| {
        let start =
            File::open(root.join(METRICS)).and_then(|file| checksum_of(&file, entry.content.bytes));
        match start {
            Ok(found) => entry.content.hash().is_some_and(|hash| hash != found),
            Err(error) => matches!(error.kind(), ErrorKind::NotFound | ErrorKind::UnexpectedEof),
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::{Content, Entry};

    const OLD: &str = "checkpoints/1/state.safetensors";
    const NEW: &str = "checkpoints/2/state.safetensors";

    /// Commits a run with two checkpoints, changes its directory, and returns what counts as deleted.
    fn deleted(removed: &[&str], written: &[(&str, &str)]) -> Vec<String> {
        let (folder, mut committed) = (tempfile::tempdir().unwrap(), Files::new());
        let write = |name: &str, text: &str| {
            let path = folder.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(&path, text).unwrap();
            fs::write(path.with_file_name(MANIFEST), "").unwrap();
        };
        for name in [OLD, NEW, BEST_WEIGHTS, HUB_CONFIG, METRICS] {
            write(name, "1 2");
            let content = Content::new(3, twox_hash::XxHash3_64::oneshot(b"1 2"));
            committed.insert(
                name.to_owned(),
                Entry {
                    content,
                    staged: None,
                },
            );
        }
        for name in removed {
            fs::remove_file(folder.path().join(name)).unwrap();
        }
        for (name, text) in written {
            write(name, text);
        }
        deleted_weights(folder.path(), &committed)
            .into_iter()
            .cloned()
            .collect()
    }

    #[test]
    fn weights_count_as_deleted_unless_the_run_has_replaced_or_discarded_them() {
        let (all, none) = ([BEST_WEIGHTS, OLD, NEW], [""; 0]);
        assert_eq!(deleted(&all, &[(METRICS, "1 2 3")]), all);
        assert_eq!(deleted(&[NEW], &[]), [NEW]);
        assert_eq!(deleted(&[OLD], &[]), none);
        assert_eq!(
            deleted(&[OLD, NEW], &[("checkpoints/3/state.safetensors", "")]),
            none
        );
        for epochs in ["1", "one other"] {
            assert_eq!(deleted(&all, &[(METRICS, epochs)]), none);
        }
        assert_eq!(deleted(&[BEST_WEIGHTS, OLD, NEW, HUB_CONFIG], &[]), none);
    }
}
