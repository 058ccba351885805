//! An index of the images below a folder, in which a path is found by its last components.

use std::collections::{HashSet, VecDeque};
use std::path::Path;

use input::file_name::to_path;
use unicode_normalization::UnicodeNormalization;

use crate::extension::{extension, is_image};
use crate::manifest::tree::{Kind, Tree};
use crate::manifest::walk::is_system_folder;

pub(super) struct Indexed {
    key: String,
    /// The path below the indexed folder.
    pub(super) path: String,
    pub(super) size: u64,
}

/// The images, sorted by their keys.
pub(super) struct Index(Vec<Indexed>);

impl Index {
    /// Lists the readable folders level by level, and stops after about `most` entries, because a list may lie in
    /// a home directory.
    pub(super) fn of(tree: &Tree, root: &Path, most: usize) -> Self {
        let (mut images, mut entries) = (Vec::new(), 0);
        let (mut prefixes, mut seen) = (VecDeque::from([String::new()]), HashSet::new());
        while let Some(prefix) = prefixes.pop_front().filter(|_| entries < most) {
            let folder = root.join(to_path(&prefix)).join(".");
            if let Ok(Some(identity)) = tree.identity(&folder)
                && !seen.insert(identity)
            {
                continue;
            }
            for (name, kind) in tree.all_entries(&folder).unwrap_or_default() {
                let path = format!("{prefix}{name}");
                entries += 1;
                match kind {
                    Kind::Folder if !is_system_folder(&name) => prefixes.push_back(path + "/"),
                    Kind::File(size) if size > 0 && is_image(&name) => {
                        let key = key(&path, usize::MAX);
                        images.push(Indexed { key, path, size });
                    }
                    _ => {}
                }
            }
        }
        images.sort_unstable_by(|one, other| (&one.key, &one.path).cmp(&(&other.key, &other.path)));
        Self(images)
    }

    /// Counts the images whose paths start with `prefix`.
    pub(super) fn count_below(&self, prefix: &str) -> usize {
        let paths = self.0.iter().map(|image| &image.path);
        paths.filter(|path| path.starts_with(prefix)).count()
    }

    /// Returns the images that end with the last `depth` components of `path`, apart from case, Unicode form
    /// and the leading zeros of a number.
    /// A path without an image extension matches every extension.
    pub(super) fn find(
        &self,
        path: &str,
        depth: usize,
    ) -> impl Iterator<Item = &Indexed> + use<'_> {
        let (key, wanted) = (key(path, depth), is_image(path).then(|| extension(path)));
        let following = &self.0[self.0.partition_point(|image| image.key < key)..];
        following
            .iter()
            .take_while(move |image| image.key.starts_with(&key))
            .filter(move |image| {
                wanted
                    .as_ref()
                    .is_none_or(|wanted| *wanted == extension(&image.path))
            })
    }
}

/// Returns the last `depth` components in reverse order and in lower case, without the image extension.
fn key(path: &str, depth: usize) -> String {
    let stem = path.rsplit_once('.').filter(|_| is_image(path));
    let stem = stem.map_or(path, |(stem, _)| stem);
    let names = stem.rsplit('/').take(depth);
    let mut key: String = names.flat_map(|name| [name, "/"]).collect();
    // Spreadsheets and pandas drop the leading zeros of a numeric id.
    let after_digits = key.trim_start_matches(|character: char| character.is_ascii_digit());
    if after_digits.starts_with('/') {
        key = key.trim_start_matches('0').to_owned();
    }
    if key.is_ascii() {
        key.to_ascii_lowercase()
    } else {
        key.nfc().collect::<String>().to_lowercase()
    }
}
