//! An index of the images below a folder, in which a path is found by its last components.

use std::collections::{HashMap, HashSet, VecDeque};
use std::path::Path;

use input::file_name::to_path;
use unicode_normalization::UnicodeNormalization;

use crate::extension::{LISTS, extension, is_image, is_listed_image, take_companions};
use crate::manifest::channels;
use crate::manifest::dicom::DicomFinder;
use crate::manifest::names::{folder_and_name, stem};
use crate::manifest::tree::{Kind, Tree};
use crate::manifest::walk::is_system_folder;

pub(super) struct Indexed {
    key: String,
    /// The path below the indexed folder.
    pub(super) path: String,
    pub(super) size: u64,
}

pub(super) struct Index {
    /// The images, sorted by their keys.
    images: Vec<Indexed>,
    /// The path of each file that is neither an image nor an annotation, by the stem of its name.
    others: HashMap<String, String>,
}

impl Index {
    /// Lists the readable folders level by level, and stops after about `most` entries, because a list may lie in
    /// a home directory.
    pub(super) fn of(tree: &Tree, root: &Path, most: usize) -> Self {
        let (mut images, mut others, mut entries) = (Vec::new(), HashMap::new(), 0);
        let (mut prefixes, mut seen) = (VecDeque::from([String::new()]), HashSet::new());
        while let Some(prefix) = prefixes.pop_front().filter(|_| entries < most) {
            let folder = root.join(to_path(&prefix)).join(".");
            if let Ok(Some(identity)) = tree.identity(&folder)
                && !seen.insert(identity)
            {
                continue;
            }
            let mut dicom = DicomFinder::default();
            for (name, kind) in tree.all_entries(&folder).unwrap_or_default() {
                let path = format!("{prefix}{name}");
                entries += 1;
                match kind {
                    Kind::Folder if !is_system_folder(&name) => prefixes.push_back(path + "/"),
                    Kind::File(size)
                        if size > 0 && (is_image(&name) || dicom.finds(tree, &folder, &name)) =>
                    {
                        let key = key(&path, usize::MAX);
                        images.push(Indexed { key, path, size });
                    }
                    Kind::File(_) if may_be_picture(&name) => {
                        others.insert(stem(&name).to_owned(), path);
                    }
                    _ => {}
                }
            }
        }
        for image in take_companions(&mut images, |image: &Indexed| &image.path, is_listed_image) {
            others.insert(stem(folder_and_name(&image.path).1).to_owned(), image.path);
        }
        images.sort_unstable_by(|one, other| (&one.key, &one.path).cmp(&(&other.key, &other.path)));
        Self { images, others }
    }

    /// Returns a file of a format that is not read, which `path` names with or without its extension.
    pub(super) fn other_format(&self, path: &str) -> Option<&String> {
        let name = folder_and_name(path).1;
        self.others
            .get(name)
            .or_else(|| self.others.get(stem(name)))
    }

    /// Returns the channels, if the image that `path` names has one file for each, and the first of those files.
    pub(super) fn channels(&self, path: &str) -> Option<(Vec<String>, &str)> {
        let name = folder_and_name(path).1;
        let id = if is_image(name) { stem(name) } else { name };
        let is_part = |file: &&str| {
            let (folder, name) = folder_and_name(file);
            let rest = name.strip_prefix(id);
            rest.is_some_and(|rest| rest.starts_with(channels::SEPARATORS))
                || folder_and_name(folder).1 == id
        };
        let paths = self.images.iter().map(|image| image.path.as_str());
        let parts = Vec::from_iter(paths.filter(is_part));
        Some((channels::of_one_image(&parts)?, parts.first()?))
    }

    /// Counts the images whose paths start with `prefix`.
    pub(super) fn count_below(&self, prefix: &str) -> usize {
        let paths = self.images.iter().map(|image| &image.path);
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
        let following = &self.images[self.images.partition_point(|image| image.key < key)..];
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

fn may_be_picture(name: &str) -> bool {
    let suffix = extension(name);
    let mut annotations = LISTS.iter().chain(&["", "xml", "cls"]);
    !is_image(name) && !annotations.any(|known| *known == suffix)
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
