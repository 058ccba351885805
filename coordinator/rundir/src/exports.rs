//! Keeps the exports in a run directory from going stale. timm prefers `model.safetensors` to
//! `best.safetensors`, and the model card describes `model.onnx` with the figures of the best epoch.

use std::fs::File;
use std::path::{Path, PathBuf};

use super::{
    BEST_WEIGHTS, Checksum, DELIVERED, Delivered, Directory, ENSEMBLE, ENSEMBLE_VALIDATION,
    RunStore, StoreError, VALIDATED_HEADS, file_names, header, if_there,
};
use crate::checksums::declare;
use crate::delivered::restore_test;
use crate::error::shown;

/// The folder of the exports of weights that are no longer the best.
pub const PREVIOUS: &str = "previous-exports";

/// The default folder of `coordinator export --format hf`.
pub const HUB_FOLDER: &str = "hf";
const SAFETENSORS: &str = "model.safetensors";
/// The default file names of `coordinator export`, and the ensemble, which contains the best weights.
const NAMES: [&str; 11] = [
    ENSEMBLE,
    SAFETENSORS,
    "model-half.safetensors",
    "model.onnx",
    "model-half.onnx",
    "model-raw.onnx",
    "model-raw-half.onnx",
    "model-int8.onnx",
    "model-raw-int8.onnx",
    "model.html",
    HUB_FOLDER,
];

/// Returns the names of the exports in the run directory `root`. A symbolic link is not an export.
pub fn list(root: &Path) -> Vec<&'static str> {
    let metadata = |name: &str| root.join(name).symlink_metadata();
    let is_export = |name: &&str| match *name {
        HUB_FOLDER => {
            metadata(name).is_ok_and(|folder| folder.is_dir())
                && root.join(name).join(SAFETENSORS).is_file()
        }
        _ => metadata(name).is_ok_and(|file| file.is_file()),
    };
    NAMES.into_iter().filter(is_export).collect()
}

/// Moves all exports to [`PREVIOUS`], and any model that the run delivers in place of its best weights. Call this
/// before replacing those.
pub(super) fn set_aside(root: &Path) -> Result<(), StoreError> {
    restore_test(root)?;
    for name in list(root) {
        set_one_aside(root, name)?;
    }
    if Delivered::of(root) == Delivered::Candidate {
        let names = file_names(root, DELIVERED);
        declare::removing(root, names, || set_one_aside(root, DELIVERED))?;
    }
    declare::remove_files(root, &[VALIDATED_HEADS, ENSEMBLE_VALIDATION])
}

/// Moves the exports that hold a run's ensemble, if it has one, to [`PREVIOUS`]. Returns whether there were any.
pub fn set_aside_onnx(root: &Path) -> Result<bool, StoreError> {
    let mut names = list(root);
    names.retain(|name| ["model.onnx", "model-half.onnx"].contains(name));
    names
        .iter()
        .try_for_each(|name| set_one_aside(root, name))?;
    Ok(!names.is_empty())
}

/// Copies the best weights, if there are any, to a free name in [`PREVIOUS`], and returns the path of the copy.
pub fn keep_best_weights(directory: &Directory) -> Result<Option<PathBuf>, StoreError> {
    let root = directory.checked()?;
    let checksum =
        |path: &Path| if_there(Checksum::of_file(path, u64::MAX)).map_err(StoreError::read(path));
    let best = root.join(BEST_WEIGHTS);
    let Some(weights) = checksum(&best)? else {
        return Ok(None);
    };
    let is_copy =
        |path: &Path| checksum(path).is_ok_and(|earlier| earlier.as_ref() == Some(&weights));
    let path = previous_path(root, BEST_WEIGHTS, is_copy);
    let write = std::fs::create_dir_all(root.join(PREVIOUS))
        .and_then(|()| atomic_file::copy(&File::open(&best)?, &path));
    write.map_err(StoreError::write(&path))?;
    Ok(Some(shown(&path)))
}

/// Moves `model.safetensors` to [`PREVIOUS`] if it is from another epoch than the best weights, as an older
/// version may have left it.
pub fn set_aside_if_stale(root: &Path) -> Result<(), StoreError> {
    let epoch = |name| header::epoch(&root.join(name)).ok().flatten();
    match (epoch(SAFETENSORS), epoch(BEST_WEIGHTS)) {
        (Some(exported), Some(best)) if exported != best => set_one_aside(root, SAFETENSORS),
        _ => Ok(()),
    }
}

/// Returns the path of `name` in [`PREVIOUS`], with a number, as in `model-2.onnx`, if that is taken. A file that
/// `is_copy` does not take its name.
fn previous_path(root: &Path, name: &str, is_copy: impl Fn(&Path) -> bool) -> PathBuf {
    let (stem, extension) = name.split_at(name.find('.').unwrap_or(name.len()));
    let mut path = root.join(PREVIOUS).join(name);
    for number in 2.. {
        if path.symlink_metadata().is_err() || is_copy(&path) {
            break;
        }
        path.set_file_name(format!("{stem}-{number}{extension}"));
    }
    path
}

pub(super) fn set_one_aside(root: &Path, name: &str) -> Result<(), StoreError> {
    let folder = root.join(PREVIOUS);
    let rename = || {
        std::fs::create_dir_all(&folder)?;
        std::fs::rename(root.join(name), previous_path(root, name, |_| false))?;
        atomic_file::sync(root)
    };
    declare::removing(root, [name], rename).map_err(StoreError::write(&folder))
}

impl RunStore {
    /// Writes an export. It gets no checksum, because the user may replace it.
    pub fn write_export(&self, name: &str, bytes: &[u8]) -> Result<(), StoreError> {
        let path = self.directory().checked()?.join(name);
        atomic_file::write(&path, bytes).map_err(StoreError::write(&path))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::weights;

    #[test]
    fn an_export_of_another_epoch_is_set_aside_and_a_current_one_stays() {
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path();
        let write = |name, epoch| std::fs::write(root.join(name), weights(epoch)).unwrap();
        write(SAFETENSORS, 1);
        for (best, left) in [(1, &[SAFETENSORS][..]), (2, &[])] {
            write(BEST_WEIGHTS, best);
            set_aside_if_stale(root).unwrap();
            assert_eq!(list(root), left);
        }
        assert_eq!(list(&root.join(PREVIOUS)), [SAFETENSORS]);
    }

    #[test]
    fn an_export_never_replaces_an_earlier_one() {
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path();
        for contents in ["1", "2", "3"] {
            std::fs::write(root.join("model.onnx"), contents).unwrap();
            set_aside(root).unwrap();
        }
        let read = |name| std::fs::read_to_string(root.join(PREVIOUS).join(name)).unwrap();
        let kept = ["model.onnx", "model-2.onnx", "model-3.onnx"].map(read);
        assert_eq!(kept, ["1", "2", "3"]);
    }
}
