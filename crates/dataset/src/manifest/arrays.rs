//! Recognises a whole data set in a few arrays, such as `X.npy` beside `y.npy`.

use std::path::Path;

use input::file_name::to_text;
use input::format::has_extension;
use input::text::{excerpt, printable};

use super::error::ManifestError;
use super::names::{folder_and_name, stem, words};
use super::tree::{Kind, Tree};

const LABELS: [&str; 5] = ["y", "label", "labels", "target", "targets"];
/// More arrays in one folder are single images.
const MAX_ARRAYS: usize = 12;
const MAX_SUBFOLDERS: usize = 3;
const WAY_OUT: &str = "each file must be one image: save them one by one into class folders, or train from Python \
    with `finetune_rs.train((X, y))`";

fn holds_labels(name: &str) -> bool {
    let words = words(stem(name));
    words
        .into_iter()
        .any(|word| LABELS.contains(&word.as_str()))
}

/// Returns the array of the images and that of the labels, if `folder` has such a pair.
fn pair(tree: &Tree, folder: &Path) -> Option<(String, String)> {
    let entries = tree.entries(folder).ok()?.into_iter();
    let arrays = Vec::from_iter(entries.filter(|(name, _)| has_extension(name, &["npy"])));
    let size = |(_, kind): &&(String, Kind)| match kind {
        Kind::File(size) => *size,
        _ => 0,
    };
    let (labels, _) = arrays.iter().find(|(name, _)| holds_labels(name))?;
    let others = arrays.iter().filter(|(name, _)| !holds_labels(name));
    let (images, _) = others.max_by_key(size)?;
    (arrays.len() <= MAX_ARRAYS).then(|| (images.clone(), labels.clone()))
}

/// Adds the cause and the way out to an `error`, if `data` is such a data set or one of its arrays.
pub(super) fn explain(error: ManifestError, tree: &Tree, data: &Path) -> ManifestError {
    error.with(note(tree, data))
}

fn note(tree: &Tree, data: &Path) -> Option<String> {
    let path = to_text(data.as_os_str());
    if has_extension(&path, &["npy", "npz"]) {
        let name = excerpt(folder_and_name(&path).1);
        return Some(printable(&format!(
            "if {name} holds all images, note that {WAY_OUT}"
        )));
    }
    let subfolders = tree.sub_folders(data).unwrap_or_default();
    let below = subfolders.iter().take(MAX_SUBFOLDERS);
    let mut folders = [data.to_owned()]
        .into_iter()
        .chain(below.map(|name| data.join(name)));
    let (images, labels) = folders.find_map(|folder| pair(tree, &folder))?;
    Some(printable(&format!(
        "{} and {} seem to hold all images and their labels, but {WAY_OUT}",
        excerpt(&images),
        excerpt(&labels)
    )))
}
