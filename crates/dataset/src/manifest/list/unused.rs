//! Names the files beside the data that give its images a split or other labels, but that the listing has not used.
//! Only their beginnings are read, because they may be large and about something else.

use std::collections::{BTreeSet, HashSet};
use std::iter::successors;
use std::path::{Path, PathBuf};

use input::file_name::{to_path, to_text};
use input::text::{printable, quoted, utf8};

use super::file::{folder_of, has_decisions, is_predicted};
use super::purity::purities;
use super::splits::{above, files_in, images_named, key, part_of};
use crate::extension::{LISTS, extension};
use crate::manifest::names::{is_only_for_lists, plain};
use crate::manifest::outputs::Folders;
use crate::manifest::table::{Table, columns, json, text};
use crate::manifest::tree::Tree;
use crate::manifest::{Layout, ListingRequest, Manifest, Part, Purpose, trains};

/// The number of bytes that are read of each file.
const START: usize = 64 << 10;
/// The maximum number of subfolders of one folder that are searched for annotation files.
const MOST_SUBFOLDERS: usize = 16;
/// The maximum number of unused annotation files that get a note on the console.
const MOST_NOTES: usize = 4;
/// Parts of the names of files that may mention every image, but have neither labels nor a split.
const UNRELATED: [&str; 6] = ["licen", "readme", "credit", "checksum", "md5", "sha256"];
/// What may lie between the names in a table or a JSON file.
const BETWEEN: &str = ",;|:\"'[]{} \t\r\n";

/// What the beginning of a file says about images, whose names are [keys](key).
#[derive(Default)]
struct Claims {
    /// Each name, with the set that the file has last mentioned before it or in its line.
    sets: Vec<(String, Part)>,
    labels: Vec<(String, String)>,
    /// The words that may be file names of images. It is empty if the file has a label column.
    mentioned: Vec<String>,
    /// The number of words in the file, or 0 if it has a label column.
    words: usize,
    /// Whether the file goes on.
    is_cut: bool,
}

/// Adds a note on each such file near `data`, which is a list or a folder, unless another note names it.
pub(in crate::manifest) fn name(
    tree: &Tree,
    request: &ListingRequest,
    data: &Path,
    manifest: &mut Manifest,
) {
    let own = to_text(data.file_name().unwrap_or_default());
    // The files beside one set name the images of the others too, often by the same names.
    let may_divide =
        part_of(&own).is_none() && manifest.files.iter().all(|file| file.part == Part::Any);
    let may_label = manifest.reading.lists.is_empty()
        && request.source.layout.classes_from.is_none()
        && !manifest.class_names().is_empty();
    if !request.is_current() || request.purpose != Purpose::Training || !may_divide && !may_label {
        return;
    }
    let is_new = |name: &str| {
        let mut used = manifest.reading.lists.iter().map(|list| &list.file);
        !used.any(|list| Path::new(list).ends_with(name))
            && !UNRELATED.iter().any(|word| plain(name).contains(word))
            && !manifest.notes.iter().any(|note| note.contains(name))
    };
    let (folders, extensions) = (
        folders_near(tree, data),
        [&LISTS[..], &["list", "yaml", "yml"]].concat(),
    );
    let files = (folders.iter()).flat_map(|folder| files_in(tree, folder, &extensions, is_new));
    let files = Vec::from_iter(files.filter_map(|file| {
        let mut claims = Claims::of(tree, &file)?;
        claims.sets.retain(|_| may_divide);
        // If --data is an annotation file, the user has already chosen it over the others in its folder.
        claims.mentioned.retain(|_| may_divide && may_label);
        claims.labels.retain(|_| may_label);
        (claims.names().count() > 0).then_some((file, claims))
    }));
    if files.is_empty() {
        return;
    }
    let names = files.iter().flat_map(|(_, claims)| claims.names());
    let images = images_named(manifest, names.flat_map(endings));
    let image = |name: &str| endings(name).find_map(|ending| images[ending]);
    let notes = files.iter().filter_map(|(file, claims)| {
        claims.note(&quoted(&to_text(file.as_os_str())), manifest, &image)
    });
    let notes = Vec::from_iter(notes.take(MOST_NOTES).map(|note| printable(&note)));
    manifest.notes.extend(notes);
}

/// Returns a path, and then its ever shorter endings, because a published list may have the folders of another machine.
fn endings(path: &str) -> impl Iterator<Item = &str> {
    successors(Some(path), |path| {
        Some(path.split_once('/')?.1).filter(|ending| is_name(ending))
    })
}

/// Returns the folders that hold `data` or that it is, and their subfolders for lists, with the subfolders of those.
fn folders_near(tree: &Tree, data: &Path) -> Vec<PathBuf> {
    let mut folders = match super::is_list(data) {
        true => vec![folder_of(data).to_owned()],
        false => Vec::from_iter([data.to_owned()].into_iter().chain(above(tree, data))),
    };
    let below = |folder: &Path, is_wanted: fn(&str) -> bool| {
        let names = tree.names(&folder.join("."));
        let names = names.filter(|(name, is_folder)| *is_folder && is_wanted(name));
        let paths = BTreeSet::from_iter(names.map(|(name, _)| folder.join(to_path(&name))));
        paths.into_iter().take(MOST_SUBFOLDERS)
    };
    for folder in folders.clone() {
        for of_lists in below(&folder, is_only_for_lists) {
            folders.extend(below(&of_lists, |_| true));
            folders.push(of_lists);
        }
    }
    folders.sort();
    folders.dedup();
    folders
}

impl Claims {
    fn of(tree: &Tree, file: &Path) -> Option<Self> {
        let start = tree.file(file).start(START).ok()?;
        let is_cut = start.len() == START;
        let start = utf8(start);
        let start = String::from_utf8_lossy(&start);
        let lines = start.rsplit_once('\n').filter(|_| is_cut);
        let start = lines.map_or(&*start, |(lines, _)| lines);
        let table = match extension(file).as_str() {
            "json" | "jsonl" => json::read(start.as_bytes(), usize::MAX).ok(),
            _ => text::read(start.as_bytes(), true).ok(),
        };
        let is_output = table
            .as_ref()
            .is_some_and(|table| is_predicted(&table.names));
        let labels = table
            .as_ref()
            .filter(|_| super::is_list(file))
            .and_then(labels);
        let words = start.split(|character| BETWEEN.contains(character));
        let words = words.filter(|word| labels.is_none() && !word.is_empty());
        (!is_output && !has_decisions(tree, file)).then_some(Self {
            sets: sets(start, part_of(&to_text(file.file_name()?))),
            words: words.clone().count(),
            mentioned: words.filter(|word| is_name(word)).map(key).collect(),
            labels: labels.unwrap_or_default(),
            is_cut,
        })
    }

    fn names(&self) -> impl Iterator<Item = &str> {
        let labelled = self.labels.iter().map(|(name, _)| name);
        let divided = self.sets.iter().map(|(name, _)| name);
        labelled
            .chain(divided)
            .chain(&self.mentioned)
            .map(String::as_str)
    }

    /// Returns the note on this `file`, if it concerns the `manifest`. `image` finds the image that has a name.
    fn note(
        &self,
        file: &str,
        manifest: &Manifest,
        image: &dyn Fn(&str) -> Option<usize>,
    ) -> Option<String> {
        // A file about other data has a few of the names by chance, and a list of corrections has only a few.
        let are_many =
            |found: usize| 2 * found > manifest.files.len() || self.is_cut && found > 100;
        let class = |at: usize| manifest.classes[manifest.files[at].label as usize].as_str();
        let labels = (self.labels.iter())
            .filter_map(|(name, label)| Some((class(image(name)?), label.as_str())));
        let labels = Vec::from_iter(labels);
        if are_many(labels.len()) && purities(&labels).iter().any(|purity| *purity < 0.95) {
            return Some(format!(
                "the classes are the folders, and the other labels in {file} are not used; --data {file} reads that list"
            ));
        }
        let sets = Vec::from_iter(self.sets.iter().filter(|(name, _)| image(name).is_some()));
        let holds_out = sets.iter().any(|(_, part)| !trains(*part));
        if self.is_cut && are_many(sets.len())
            || holds_out && 20 * sets.len() >= manifest.files.len()
        {
            return Some(format!(
                "{file} seems to hold a split, which is not used: to keep it, list the images in train.txt and test.txt beside the data, by their paths within it"
            ));
        }
        let names = self.mentioned.iter();
        let named = HashSet::<usize>::from_iter(names.filter_map(|name| image(name))).len();
        // With fewer than two words per image, the file only lists file names, and has neither labels nor a split.
        (are_many(named) && self.words >= 2 * named)
            .then(|| format!("{file} describes the images, but is not used, so any labels or split in it do not count"))
    }
}

/// Bare numbers may well be labels or the ids of other data.
fn is_name(word: &str) -> bool {
    word.contains(|character: char| !character.is_ascii_digit())
}

/// Returns the words of `text` that follow the name of a set or share a line with it, or else belong to `part`.
fn sets(text: &str, mut part: Option<Part>) -> Vec<(String, Part)> {
    let mut sets = Vec::new();
    for line in text.lines() {
        let words = line.split(|character| BETWEEN.contains(character));
        part = words.clone().find_map(Part::named).or(part);
        for word in words.filter(|word| is_name(word)) {
            part = Part::named(word).or(part);
            sets.extend(part.map(|part| (key(word), part)));
        }
    }
    sets
}

/// Returns the images and labels of a table with a column that is named like labels, or of one with two unnamed columns.
fn labels(table: &Table) -> Option<Vec<(String, String)>> {
    let path = *columns::paths(table, &Layout::default()).ok()?.first()?;
    let label = match table.names.len() {
        2 if !table.has_header => 1 - path,
        _ => columns::named_classes(table)?,
    };
    let repeat = 2 * HashSet::<&str>::from_iter(table.cells(label)).len() <= table.records.len();
    let labels = table.cells(label).map(str::to_owned);
    repeat.then(|| table.cells(path).map(key).zip(labels).collect())
}
