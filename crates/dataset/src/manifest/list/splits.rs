//! Finds the split that a data set publishes apart from its labels: a list for each set, as in Food-101, or one table
//! with the set of each image, as in CUB-200.

use std::collections::{BTreeSet, HashMap};
use std::iter::zip;
use std::path::{Path, PathBuf};

use input::file_name::{to_path, to_text};
use input::text::{printable, quoted};
use protocol::warning::{Warning, WarningKind};

use super::choice::Role;
use super::file::{self, List, folder_of};
use super::locate::Finder;
use crate::extension::{extension, is_image};
use crate::manifest::error::{counted, few};
use crate::manifest::names::{
    composed, holds_images, is_for_lists, is_trainval, plain, split_in, stem, words,
};
use crate::manifest::outputs::Folders;
use crate::manifest::table::{Table, columns};
use crate::manifest::tree::Tree;
use crate::manifest::{Layout, ListingRequest, Manifest, Part, Purpose, layout, sorted, trains};
use crate::storage;

/// A folder with more tables has annotations of single images.
const MOST_TABLES: usize = 64;

/// The names of images, each with its set. Those of `trainval.txt` have [`Part::Any`].
type Lines = Vec<(String, Part)>;

/// Divides the class folders in `root` as the lists in it or beside it say.
pub(in crate::manifest) fn of_folders(
    tree: &Tree,
    request: &ListingRequest,
    root: &Path,
    manifest: &mut Manifest,
) {
    if !is_open(request, manifest) {
        return;
    }
    let name = to_text(root.file_name().unwrap_or_default());
    let above = above(tree, root);
    if let Some(part) = layout::part(&name) {
        // The lists beside the folder of one set name the files of the others too, often by the same names.
        let is_asked = part == Part::Train && request.purpose == Purpose::Training;
        manifest.notes.extend(
            above
                .filter(|_| is_asked)
                .and_then(|above| unused_folders(tree, &above)),
        );
        return;
    }
    let mut tables = tables_in(tree, root, |_| true);
    if let Some(above) = above {
        let may_divide =
            |table: &str| names_sets(table) || holds_images(&name) && is_for_lists(stem(table));
        tables.extend(tables_in(tree, &above, may_divide));
        let mut folders = Vec::from_iter(
            tree.names(&above)
                .filter(|(other, is_folder)| *is_folder && *other != name),
        );
        folders.sort();
        for (folder, _) in folders.iter().filter(|(folder, _)| is_for_lists(folder)) {
            tables.extend(tables_in(tree, &above.join(to_path(folder)), may_divide));
        }
    }
    divide(tree, request, &tables, manifest);
}

/// Divides the images of the list that `--data` names as the lists beside it say. If it is the list of the training
/// set, it notes those of the others.
pub(in crate::manifest) fn of_list(tree: &Tree, request: &ListingRequest, manifest: &mut Manifest) {
    if !is_open(request, manifest) {
        return;
    }
    let list = &request.source.data;
    let own = to_text(list.file_name().unwrap_or_default());
    match part_of(&own) {
        None => {
            let tables = tables_in(tree, folder_of(list), |name| {
                names_sets(name) && name != own
            });
            divide(tree, request, &tables, manifest);
        }
        Some(part) if trains(part) && request.purpose == Purpose::Training => {
            let is_held_out = |name: &str| {
                extension(name) == extension(list)
                    && part_of(name).is_some_and(|part| !trains(part))
                    && words(name).len() == words(&own).len()
            };
            let mut finder = Finder::new(tree, request);
            let mut others = tables_in(tree, folder_of(list), is_held_out)
                .into_iter()
                .rev();
            let other = others.find(|other| {
                let list = List::read(&mut finder, other, Role::Other, request);
                list.is_ok_and(|list| !list.is_unlabelled())
            });
            manifest.notes.extend(other.map(|other| {
                let other = printable(&quoted(&to_text(other.as_os_str())));
                format!("the held-out images of the data set are not used: --validation {other} validates on them")
            }));
        }
        Some(_) => {}
    }
}

/// Whether nothing has divided the images yet.
fn is_open(request: &ListingRequest, manifest: &Manifest) -> bool {
    let is_undivided = manifest.files.iter().all(|file| file.part == Part::Any);
    request.is_current() && is_undivided
}

/// Returns the first folder above `root` that holds anything else. That of a bucket is not mounted.
pub(super) fn above(tree: &Tree, root: &Path) -> Option<PathBuf> {
    let root = match root.file_name() {
        Some(_) if bucket::is_url(root) && !root.ancestors().any(storage::is_file) => return None,
        Some(_) => root.to_owned(),
        None => tree.canonical(root).ok()?,
    };
    let mut folders = root.ancestors().skip(1);
    let above = folders.find(|folder| tree.names(&folder.join(".")).nth(1).is_some())?;
    Some(
        if above.as_os_str().is_empty() {
            Path::new(".")
        } else {
            above
        }
        .to_owned(),
    )
}

/// Returns a note about the validation and test folders in `above`.
fn unused_folders(tree: &Tree, above: &Path) -> Option<String> {
    let is_held_out = |name: &str| layout::part(name).is_some_and(|part| !trains(part));
    let folders = tree
        .names(above)
        .filter(|(name, is_folder)| *is_folder && is_held_out(name));
    let names = Vec::from_iter(folders.map(|(name, _)| name).collect::<BTreeSet<_>>());
    let above = quoted(&to_text(above.as_os_str()));
    let note = format!(
        "the folders beside the data are not used ({}): --data {above} keeps that split",
        few(&names)
    );
    (!names.is_empty()).then(|| printable(&note))
}

/// Returns the text tables in `folder` whose name `is_wanted`, in bytewise order.
pub(super) fn tables_in(
    tree: &Tree,
    folder: &Path,
    is_wanted: impl Fn(&str) -> bool,
) -> Vec<PathBuf> {
    files_in(
        tree,
        folder,
        &["csv", "tsv", "txt", "lst", "jsonl"],
        is_wanted,
    )
}

/// Like [`tables_in`], for files with these `extensions`.
pub(super) fn files_in(
    tree: &Tree,
    folder: &Path,
    extensions: &[&str],
    is_wanted: impl Fn(&str) -> bool,
) -> Vec<PathBuf> {
    let is_table = |name: &String| {
        extensions.contains(&extension(name).as_str())
            && !plain(name).contains("submission")
            && is_wanted(name)
            && !tree.exclusion.drops_entry(folder, name)
    };
    let files = tree
        .names(&folder.join("."))
        .filter(|(_, is_folder)| !is_folder);
    let mut names = Vec::from_iter(
        files
            .map(|(name, _)| name)
            .filter(is_table)
            .take(MOST_TABLES + 1),
    );
    names.sort();
    let names = names.iter().filter(|_| names.len() <= MOST_TABLES);
    names.map(|name| folder.join(to_path(name))).collect()
}

/// Returns the set after which a list is named.
pub(super) fn part_of(name: &str) -> Option<Part> {
    is_trainval(name)
        .then_some(Part::Any)
        .or_else(|| split_in(name))
}

fn names_sets(name: &str) -> bool {
    part_of(name).is_some() || plain(name).contains("split")
}

/// Applies the split that the `tables` define, or warns if they define several, or only a part of one. An image that
/// they do not name trains.
fn divide(tree: &Tree, request: &ListingRequest, tables: &[PathBuf], manifest: &mut Manifest) {
    let mut has_only_numbers = true;
    let tables = Vec::from_iter(tables.iter().filter_map(|table| {
        let (lines, are_numbers) = lines(tree, request, table)?;
        has_only_numbers &= are_numbers;
        Some((table, lines))
    }));
    if tables.is_empty() {
        return;
    }
    let all = tables.iter().flat_map(|(_, lines)| lines);
    let images = images_named(manifest, all.map(|(name, _)| name.as_str()));
    let (mut parts, mut used, mut disagree) = (vec![None; manifest.files.len()], Vec::new(), false);
    for (table, lines) in &tables {
        let found = lines
            .iter()
            .filter_map(|(name, part)| Some((images[name.as_str()]?, *part)));
        let found = Vec::from_iter(found);
        // Only some classes may have been unpacked, but a list of other data has a few of the names by chance.
        if 2 * found.len() <= lines.len() && 10 * found.len() < parts.len() {
            continue;
        }
        used.push(to_text(table.file_name().unwrap_or_default()));
        for (image, part) in found {
            let former = parts[image].unwrap_or(part);
            let (less, more) = (former.min(part), former.max(part));
            disagree |= less != more && (less != Part::Any || more == Part::Test);
            parts[image] = Some(more);
        }
    }
    let has = |training: bool| parts.iter().flatten().any(|part| trains(*part) == training);
    let names = few(&used);
    // Bare numbers may well be the ids of other data.
    if has_only_numbers && 10 * parts.iter().flatten().count() < 9 * parts.len() {
        return;
    }
    let trained = zip(&manifest.files, &parts).filter(|(_, part)| part.is_none_or(trains));
    let trained = BTreeSet::from_iter(trained.map(|(file, _)| file.label));
    // The lists of few-shot learning divide the classes.
    let trains_all = trained.len() >= manifest.class_names().len();
    if has(true) && has(false) && !disagree && trains_all {
        let others = match parts.iter().filter(|part| part.is_none()).count() {
            0 => String::new(),
            count => format!(", and the {} that it lacks train", counted(&count, "image")),
        };
        for (file, part) in manifest.files.iter_mut().zip(parts) {
            file.part = part.filter(|part| !trains(*part)).unwrap_or(Part::Train);
        }
        manifest.files = sorted(std::mem::take(&mut manifest.files));
        let flag = tree.exclusion.flag_with(&used.join(","));
        manifest.notes.push(printable(&format!(
            "the split is that of {names}{others}; with {flag} the run draws its own"
        )));
    } else if has(false) && request.purpose == Purpose::Training {
        let (why, remedy) = match disagree {
            true => (
                "put an image into several sets",
                "leave out all but the lists of one split with --exclude",
            ),
            false if has(true) => (
                "leave a class without training images",
                "to silence this, leave them out with --exclude",
            ),
            false => (
                "name no training images",
                "to keep that split, add a list train.txt of the other images",
            ),
        };
        let cause = format!("the lists {names} {why}, so they are not used");
        manifest.add_notes([Warning::new(WarningKind::SuspectLayout, cause, remedy)]);
    }
}

/// Returns for each of the `names` the only image whose path ends with it, if there is one.
pub(super) fn images_named<'a>(
    manifest: &Manifest,
    names: impl Iterator<Item = &'a str>,
) -> HashMap<&'a str, Option<usize>> {
    let mut found: HashMap<&str, (usize, usize)> = names.map(|name| (name, (0, 0))).collect();
    let here = std::env::current_dir().unwrap_or_default();
    for at in 0..manifest.files.len() {
        let location = manifest.location(at as u32).unwrap_or_default();
        let path = key(&to_text(here.join(location).as_os_str()));
        let starts = path.match_indices('/').map(|(slash, _)| slash + 1);
        for start in starts.chain([0]) {
            if let Some((count, image)) = found.get_mut(&path[start..]) {
                (*count, *image) = (*count + 1, at);
            }
        }
    }
    let only = |(name, (count, image))| (name, (count == 1).then_some(image));
    found.into_iter().map(only).collect()
}

/// Returns what the spellings of a path share. Lists often omit the extension, or have that of another edition.
pub(super) fn key(path: &str) -> String {
    let path = if is_image(path) { stem(path) } else { path };
    let names = path
        .split(['/', '\\'])
        .filter(|name| !["", ".", ".."].contains(name));
    composed(&Vec::from_iter(names).join("/"))
}

/// Reads a table that says which set its images are in, by a column or by its name. Also returns whether it names them
/// by bare numbers.
fn lines(tree: &Tree, request: &ListingRequest, file: &Path) -> Option<(Lines, bool)> {
    let name = to_text(file.file_name()?);
    let mut table = file::table(tree, file, request, true).ok()?;
    if file::is_predicted(&table.names) || file::has_decisions(tree, file) {
        return None;
    }
    if plain(stem(&name)) == "traintestsplit" && !table.has_header && table.names.len() == 2 {
        "is_train".clone_into(&mut table.names[1]);
    }
    let by_column = |at: usize| {
        let parts = table
            .cells(at)
            .map(|cell| columns::part(&table.names[at], cell));
        let parts: Vec<Part> = parts.collect::<Option<_>>()?;
        (parts.contains(&Part::Train) && parts.iter().any(|part| *part != Part::Train))
            .then_some(parts)
    };
    let by_name = || Some(vec![part_of(&name)?; table.records.len()]);
    let parts = (0..table.names.len())
        .find_map(by_column)
        .or_else(by_name)?;
    let column = *columns::paths(&table, &Layout::default()).ok()?.first()?;
    let index = file::table(tree, &file.with_file_name("images.txt"), request, true);
    let paths = index.as_ref().map(paths_by_number).unwrap_or_default();
    let path = |cell| key(paths.get(cell).unwrap_or(&cell));
    let is_number = |cell: &str| cell.bytes().all(|byte| byte.is_ascii_digit());
    let are_numbers = paths.is_empty() && table.cells(column).all(is_number);
    Some((
        table.cells(column).map(path).zip(parts).collect(),
        are_numbers,
    ))
}

/// Returns the paths in a table with lines such as `7 cat/1.jpg`, to whose numbers the other tables refer.
fn paths_by_number(table: &Table) -> HashMap<&str, &str> {
    let pairs = table
        .records
        .iter()
        .filter_map(|record| record.cells().zip(record.cells().skip(1)).next());
    pairs.filter(|(number, _)| !is_image(number)).collect()
}
