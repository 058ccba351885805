//! Recognises the folders that this program writes: run directories, caches and exports. They are never data.
//!
//! Content decides, and not the settings of a run, because every machine must arrive at the same list of images.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use input::file_name::{to_path, to_text};
use input::text::printable;

use super::CATEGORIES;
use super::error::counted;
use super::names::{is_for_lists, is_storage, split_in};
use crate::archive::Format;
use crate::extension::{LISTS, extension, is_photograph};

/// A run directory has one of the first three names, and two others or the settings and the event log.
#[rustfmt::skip]
const OF_A_RUN: [&str; 11] = [
    "config.toml", "events.jsonl", MIRROR_INDEX, "split.json", "files.jsonl", "metrics.jsonl", "best.safetensors",
    "model-card.md", "report.html", "address", "lock",
];
/// The first object of a run in a bucket.
const MIRROR_INDEX: &str = "mirror.json";
/// The extensions of weights, exported models, converted parquet files and cached features.
const WRITTEN: [&str; 6] = [
    "safetensors",
    "pth",
    "onnx",
    "images",
    "converted",
    "features",
];
/// The suffixes of such a file that is incomplete.
const INCOMPLETE: [&str; 2] = [".part", ".partial"];
/// The number of entries that are examined to find that a folder holds nothing but output.
const MOST_ENTRIES: usize = 10_000;
const MOST_LEVELS: usize = 6;

/// The file system, a bucket or an archive, with all that it holds.
pub(super) trait Folders {
    fn is_file(&self, path: &Path) -> bool;

    /// Returns the names in a folder that do not start with a dot, each with whether it is a folder. They come in any
    /// order, and are read on demand. What cannot be read has none.
    fn names(&self, folder: &Path) -> Box<dyn Iterator<Item = (String, bool)>>;
}

/// What a folder or a file holds. A folder holds the greatest of its entries.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Content {
    Other,
    Output,
    Data,
}

/// The folders that have been examined, each with whether it is output.
#[derive(Default)]
pub(super) struct Outputs(RefCell<BTreeMap<PathBuf, bool>>);

impl Outputs {
    /// Whether `folder` is a run directory, or holds output and no data.
    pub(super) fn has(&self, tree: &impl Folders, folder: &Path) -> bool {
        let mut known = self.0.borrow_mut();
        let examine = || of_folder(tree, folder, 0, &mut 0) == Content::Output;
        *known.entry(folder.to_owned()).or_insert_with(examine)
    }

    /// Returns a note about the folders that were found to be output.
    pub(super) fn note(&self) -> Option<String> {
        let known = self.0.borrow();
        let mut found = known.iter().filter(|(_, is_output)| **is_output);
        let first = found.next()?.0.display();
        Some(printable(&format!(
            "skipped {} of runs, models or caches, such as {first}",
            counted(&(found.count() + 1), "folder")
        )))
    }
}

fn of_folder(tree: &impl Folders, folder: &Path, level: usize, examined: &mut usize) -> Content {
    if is_run(tree, folder) || is_cache(tree, folder) {
        return Content::Output;
    }
    let name = to_text(folder.file_name().unwrap_or_default());
    let keeps_lists = is_for_lists(&name) || is_storage(&name) || split_in(&name).is_some();
    let mut content = Content::Other;
    for (name, is_folder) in tree.names(folder) {
        *examined += 1;
        content = content.max(match is_folder {
            _ if *examined > MOST_ENTRIES || level > MOST_LEVELS => Content::Data,
            true => of_folder(tree, &folder.join(to_path(&name)), level + 1, examined),
            false => of_file(&name, keeps_lists),
        });
        if content == Content::Data {
            break;
        }
    }
    content
}

fn of_file(name: &str, keeps_lists: bool) -> Content {
    let complete = INCOMPLETE.iter().find_map(|end| name.strip_suffix(end));
    let suffix = extension(complete.unwrap_or(name));
    let is_list = keeps_lists && LISTS.contains(&suffix.as_str());
    if is_photograph(name) || is_list || Format::named(Path::new(name)).is_some() {
        Content::Data
    } else if WRITTEN.contains(&suffix.as_str()) || [MIRROR_INDEX, "report.html"].contains(&name) {
        Content::Output
    } else {
        Content::Other
    }
}

fn is_run(tree: &impl Folders, folder: &Path) -> bool {
    let has = |name: &&str| tree.is_file(&folder.join(name));
    OF_A_RUN[..3].iter().any(has)
        && (OF_A_RUN[..2].iter().all(has) || OF_A_RUN.into_iter().filter(has).count() > 2)
}

/// Whether `folder` is the demo set, or part of the cache of buckets, whose entries are named by hashes.
fn is_cache(tree: &impl Folders, folder: &Path) -> bool {
    let is_hash =
        |name: &str| name.len() == 16 && name.bytes().all(|byte| byte.is_ascii_hexdigit());
    let name = to_text(folder.file_name().unwrap_or_default());
    let is_of_buckets = folder
        .parent()
        .is_some_and(|above| above.ends_with("buckets"));
    let has = |file: &str| tree.is_file(&folder.join(file));
    match name.as_str() {
        "demo" => has(".version") && tree.names(folder).any(|(name, _)| name == CATEGORIES),
        "objects" => is_of_buckets && tree.names(folder).all(|(name, _)| is_hash(&name)),
        name => is_of_buckets && is_hash(name) && has("url"),
    }
}
