//! Decides whether a data folder is read through the lists that it holds, and through which.

use std::collections::HashSet;
use std::path::{Path, PathBuf};

use input::file_name::{to_path, to_text};
use input::text::{printable, quoted};
use settings::layout::ClassesFrom;

use super::choice::Role;
use super::file::{List, has_decisions};
use super::locate::Finder;
use super::purity::purities;
use super::{Lists, per_label};
use crate::extension::{LISTS, extension};
use crate::manifest::error::{ManifestError, Result, few, flawed};
use crate::manifest::names::{
    are_storage, folder_and_name, holds_images, is_for_lists, is_only_for_lists, is_storage,
    is_trainval, plain, split_in, split_of_list,
};
use crate::manifest::table::headings::column_flags;
use crate::manifest::table::{Labels, folders};
use crate::manifest::tree::{Kind, Tree};
use crate::manifest::walk::is_system_folder;
use crate::manifest::{ListingRequest, Manifest, Part, Purpose};

/// The lists that Hugging Face's `imagefolder` and Roboflow write. Beside them, no other list counts.
const CONVENTIONAL: [&str; 3] = ["metadata.csv", "metadata.jsonl", "_classes.csv"];
/// More files with one extension in a folder are annotations of single images.
const MOST_LISTS: usize = 32;
/// A larger JSON file holds annotations of another kind, and is not parsed.
const LARGEST_JSON: u64 = 64 << 20;
/// Class folders with more images are trusted without reading the lists beside them, which would delay the run.
const MOST_COMPARED: usize = 100_000;

#[derive(Default)]
struct Candidates {
    /// The lists whose files exist, each with its path below the data folder.
    labelled: Vec<(String, List)>,
    /// The tables that cannot be used, each with the reason.
    unusable: Vec<(String, ManifestError)>,
}

/// Returns `by_folders`, the result of reading the class folders, unless the lists in the folder have the labels.
pub(in crate::manifest) fn read(
    tree: &Tree,
    request: &ListingRequest,
    by_folders: Result<Manifest>,
) -> Result<Manifest> {
    let source = request.source;
    let is_asked = source.layout.classes_from == Some(ClassesFrom::List)
        || column_flags(&source.layout).next().is_some();
    let prefers_lists = request.task().prefers_lists;
    let looks = match &by_folders {
        Ok(found) => {
            prefers_lists || are_storage(&found.classes) || found.files.len() <= MOST_COMPARED
        }
        Err(error) => error.is_about_layout(),
    };
    if !looks && !is_asked {
        return by_folders;
    }
    let mut finder = Finder::new(tree, request);
    let mut found = Candidates::of(&mut finder, &source.data, Role::Training, request);
    let has_classes = by_folders
        .as_ref()
        .is_ok_and(|found| !are_storage(&found.classes));
    found.leave_out_predictions(has_classes && !is_asked, request);
    if let (Err(ManifestError::TooHigh { .. }), Purpose::Training) = (&by_folders, request.purpose)
    {
        found.leave_out_if_only_held_out();
    }
    if found.labelled.is_empty() {
        let is_needed = is_asked && request.purpose == Purpose::Training;
        return match (by_folders, found.unusable.into_iter().next()) {
            (Ok(folders), Some((_, error)))
                if is_needed
                    || prefers_lists && matches!(error, ManifestError::List { line: 2.., .. })
                    || are_storage(&folders.classes) =>
            {
                Err(error)
            }
            (Err(error @ ManifestError::TooHigh { .. }), _) => Err(error),
            // Beside class folders with a flaw, a table is probably about something else.
            (
                Err(error @ (ManifestError::NoImages { .. } | ManifestError::ClassesDiffer { .. })),
                Some((name, _)),
            ) if split_in(&name).is_none() => Err(error),
            (Err(_), Some((_, error))) => Err(error.with(classes_beside(tree, &source.data))),
            _ if is_needed => Err(ManifestError::NoList(source.data.clone())),
            (Err(error), _) => Err(error.with(lists_above(&mut finder, request))),
            (by_folders, _) => by_folders,
        };
    }
    if let (Ok(mut folders), false) = (by_folders, is_asked)
        && !found.labelled.iter().any(|(_, list)| {
            prefers_lists && !list.columns.is_guessed || overrules(list, &folders.classes)
        })
    {
        folders.notes.extend(found.unused(&folders));
        return Ok(folders);
    }
    tree.exclusion.restart();
    let Some(other) = &source.validation else {
        return super::manifest(tree, request, found.choose_data(request)?, None);
    };
    let mut others = Candidates::of(&mut finder, other, Role::Other, request);
    others.leave_out_predictions(false, request);
    if others.labelled.is_empty() {
        let reason = others.unusable.into_iter().next();
        return Err(reason.map_or_else(|| ManifestError::NoList(other.clone()), |(_, error)| error));
    }
    let is_replaced = |name: &str| {
        split_in(name) == Some(Part::Validation) || source.data.join(name).starts_with(other)
    };
    if !found.labelled.iter().all(|(name, _)| is_replaced(name)) {
        found.labelled.retain(|(name, _)| !is_replaced(name));
    }
    let data = found.choose_data(request)?;
    super::manifest(tree, request, data, Some(others.choose(other)?))
}

/// Returns advice if `folder` is one for lists, and a folder such as `images` beside it has class folders.
fn classes_beside(tree: &Tree, folder: &Path) -> Option<String> {
    let above = folder.parent().filter(|_| !bucket::is_url(folder))?;
    is_only_for_lists(&to_text(folder.file_name()?)).then(|| classes_in(tree, above))?
}

/// Returns advice if `folder` has one such as `images` with class folders.
pub(super) fn classes_in(tree: &Tree, folder: &Path) -> Option<String> {
    let names = tree.sub_folders(&folder.join(".")).ok()?;
    let mut folders =
        (names.iter().filter(|name| holds_images(name))).map(|name| folder.join(name));
    let images = folders.find(|images| tree.sub_folders(images).is_ok_and(|all| all.len() >= 2))?;
    let images = quoted(&to_text(images.as_os_str()));
    Some(printable(&format!(
        "if the classes are folders, give --data {images}"
    )))
}

/// Returns advice if `--data` is a folder such as `images`, and the folder above it has lists with labels.
fn lists_above(finder: &mut Finder, request: &ListingRequest) -> Option<String> {
    let data = &request.source.data;
    let above = data.parent().filter(|_| !bucket::is_url(data))?;
    let above = if above.as_os_str().is_empty() {
        Path::new(".")
    } else {
        above
    };
    if !holds_images(&to_text(data.file_name()?)) {
        return None;
    }
    let found = Candidates::of(finder, above, Role::Training, request);
    let mut needing_flags = found.unusable.iter().map(|(name, _)| name);
    let name = (found.labelled.first().map(|(name, _)| name))
        .or_else(|| needing_flags.find(|name| split_in(name) == Some(Part::Train)))?;
    let above = quoted(&to_text(above.as_os_str()));
    Some(printable(&format!(
        "if {name} beside it has the labels, give --data {above}"
    )))
}

fn is_held_out(list: &str) -> bool {
    split_of_list(list).is_some_and(|part| part != Part::Train)
}

impl Candidates {
    fn of(finder: &mut Finder, folder: &Path, role: Role, request: &ListingRequest) -> Self {
        let mut names = Vec::new();
        list_files(finder.tree, folder, "", &mut names);
        names.retain(|name| !has_decisions(finder.tree, &folder.join(to_path(name))));
        let is_conventional = |name: &String| CONVENTIONAL.contains(&folder_and_name(name).1);
        let (conventional, others): (Vec<_>, Vec<_>) = names.into_iter().partition(is_conventional);
        let mut found = Self::default();
        // Parquet files count only without other lists, of which they are often copies.
        let (mut parquet, others): (Vec<_>, Vec<_>) = others
            .into_iter()
            .partition(|name| extension(name) == "parquet");
        parquet.retain(|_| request.reads_containers_alike());
        for names in [conventional, others, parquet] {
            for name in names {
                let role = match is_held_out(&name) {
                    true => Role::Other,
                    false => role,
                };
                let list = List::read(finder, &folder.join(to_path(&name)), role, request);
                found.add(name, list);
            }
            if !found.labelled.is_empty() {
                break;
            }
        }
        found
            .unusable
            .sort_by_key(|(name, _)| split_in(name) != Some(Part::Train));
        found
    }

    /// Leaves out the tables that `predict --output` wrote, if the labels are in another list or `are_elsewhere`.
    /// Alone, or with the name of a split, such a table may have been corrected to serve as the labels.
    fn leave_out_predictions(&mut self, are_elsewhere: bool, request: &ListingRequest) {
        let has_others = self.labelled.iter().any(|(_, list)| !list.is_predicted);
        if (are_elsewhere || has_others) && !request.accepts_namesakes() {
            (self.labelled).retain(|(name, list)| !list.is_predicted || split_in(name).is_some());
        }
    }

    /// Forgets the lists if none is for training, because that set is then in class folders.
    fn leave_out_if_only_held_out(&mut self) {
        if self.labelled.iter().all(|(name, _)| is_held_out(name)) {
            self.labelled.clear();
        }
    }

    /// Returns a note about the lists that the class `folders` do not use. They note each that labels a held-out folder.
    fn unused(&self, folders: &Manifest) -> Option<String> {
        let is_used =
            |name: &str| is_held_out(name) && folders.notes.iter().any(|note| note.ends_with(name));
        let names = self.labelled.iter().map(|(name, _)| name.clone());
        let names = Vec::from_iter(names.filter(|name| !is_used(name)));
        let note = format!(
            "the classes are the folders, and the labels in {} are not used; --classes-from list uses them",
            few(&names)
        );
        (!names.is_empty()).then(|| printable(&note))
    }

    fn add(&mut self, name: String, list: Result<List>) {
        let error = match list {
            // One JSON object, such as the files of each class, is no table.
            Ok(list)
                if extension(&name) == "json"
                    && list.rows.len() == 1
                    && list.columns.is_guessed =>
            {
                None
            }
            Ok(list) if !list.is_unlabelled() => return self.labelled.push((name, list)),
            Ok(list) => list.check_labels(Purpose::Training).err(),
            Err(error) if error.is_of_a_bucket() => Some(error),
            // Any text, JSON or parquet file may lie in a data set, so its flaws mean nothing.
            Err(_)
                if ["txt", "json", "parquet"].contains(&extension(&name).as_str())
                    && split_in(&name).is_none() =>
            {
                None
            }
            Err(error) => Some(error),
        };
        self.unusable.extend(error.map(|error| (name, error)));
    }

    /// Returns the split of the list `name`. `trainval.txt` is the training list, unless it also comes in two parts.
    fn part_of(&self, name: &str) -> Option<Part> {
        let mut parts = self.labelled.iter().filter_map(|(name, _)| split_in(name));
        match is_trainval(name) && parts.all(|part| part == Part::Test) {
            true => Some(Part::Train),
            false => split_in(name),
        }
    }

    /// Returns the lists of `--data`. A single list is split by the folders of its files, if they are splits.
    fn choose_data(self, request: &ListingRequest) -> Result<Lists> {
        let are_held_out = self.labelled.iter().all(|(name, _)| is_held_out(name));
        let mut found = self.choose(&request.source.data)?;
        let [(Part::Any, list)] = &mut found.lists[..] else {
            return Ok(found);
        };
        if list.columns.split.is_none() && folders::split(&mut list.rows) {
            found
                .notes
                .push("the folders of the listed files define the split".to_owned());
        }
        if request.purpose == Purpose::Training
            && are_held_out
            && list.rows.iter().all(|row| row.part != Part::Train)
        {
            let what = "it is the only list with labels, and is named like a validation or test set: add the \
                        training list, or name this one with --data to train on it";
            return Err(flawed(&list.file, (0, what.to_owned())));
        }
        Ok(found)
    }

    /// Removes the test lists whose columns are not the labels, as in a competition. Returns a note on each.
    fn skip_unlabelled_tests(&mut self) -> Vec<String> {
        let mut lists = self.labelled.iter();
        let Some((_, training)) = lists.find(|(name, _)| self.part_of(name) == Some(Part::Train))
        else {
            return Vec::new();
        };
        let columns = training.reading.label_columns.clone();
        let classes: HashSet<String> = training
            .rows
            .iter()
            .map(|row| row.label.to_string())
            .collect();
        let mut notes = Vec::new();
        self.labelled.retain(|(name, list)| {
            let is_known = |label: &String| !label.is_empty() && classes.contains(label);
            let keeps = split_in(name) != Some(Part::Test)
                || matches!(
                    list.columns.labels,
                    Labels::OneHot(_) | Labels::Indicators(_)
                )
                || list.reading.label_columns == columns
                || !list.columns.is_guessed && list.rows.iter().any(|row| is_known(&row.label));
            if !keeps {
                notes.push(match list.check_labels(Purpose::Training) {
                    Err(error) => format!("skipped {error}"),
                    Ok(()) => format!("skipped {name}: it lacks the labels of the training list"),
                });
            }
            keeps
        });
        notes
    }

    /// Returns the only list, or one list for each split.
    fn choose(mut self, folder: &Path) -> Result<Lists> {
        let mut notes = self.skip_unlabelled_tests();
        let names = Vec::from_iter(self.labelled.iter().map(|(name, _)| name.clone()));
        let named = Vec::from_iter(names.iter().map(|name| self.part_of(name)));
        let parts: Vec<Part> = named.iter().flatten().copied().collect();
        let distinct: HashSet<&Part> = parts.iter().collect();
        for (name, error) in self.unusable {
            match split_in(&name) {
                Some(part) if distinct.contains(&part) => {}
                Some(Part::Test) | None => notes.push(format!("skipped {error}")),
                Some(_) => return Err(error),
            }
        }
        let is_divided =
            distinct.contains(&Part::Train) && distinct.len() == parts.len() && parts.len() > 1;
        if !is_divided && self.labelled.len() > 1 {
            let training = names.iter().find(|name| plain(name).contains("train"));
            return Err(ManifestError::SeveralLists {
                folder: folder.to_owned(),
                lists: few(&names),
                first: folder.join(training.unwrap_or(&names[0])),
            });
        }
        let (mut lists, mut used) = (Vec::new(), Vec::new());
        for ((name, list), part) in self.labelled.into_iter().zip(named) {
            match part.filter(|_| is_divided) {
                None if is_divided => {
                    notes.push(format!("skipped {name}: each split has its own list"))
                }
                part => {
                    lists.push((part.unwrap_or(Part::Any), list));
                    used.push(name);
                }
            }
        }
        lists.sort_by_key(|(part, _)| *part);
        let (place, used) = (quoted(&to_text(folder.as_os_str())), few(&used));
        let origin = format!("the images and labels of {place} are those in {used}");
        notes.insert(0, origin);
        let notes = notes.iter().map(|note| printable(note)).collect();
        Ok(Lists {
            folder: PathBuf::from(folder),
            lists,
            notes,
        })
    }
}

/// Collects the lists in `root`, and in those folders below it that are not named like classes.
pub(super) fn list_files(tree: &Tree, root: &Path, prefix: &str, found: &mut Vec<String>) {
    let entries = tree
        .entries(&root.join(to_path(prefix)))
        .unwrap_or_default();
    for wanted in LISTS.into_iter().chain(["parquet"]) {
        let is_list = |(name, kind): &&(String, Kind)| {
            let fits =
                matches!(kind, Kind::File(size) if wanted != "json" || *size <= LARGEST_JSON);
            let has_extension = name
                .rsplit_once('.')
                .is_some_and(|(_, suffix)| suffix.eq_ignore_ascii_case(wanted));
            fits && has_extension && !plain(name).contains("submission")
        };
        let mut lists = Vec::from_iter(entries.iter().filter(is_list));
        // The lists of single labels are read with that of their split.
        for split in ["train.txt", "val.txt", "trainval.txt", "test.txt"] {
            let is_of_label = |name: &str| per_label::label(name, split).is_some();
            let labels = lists.iter().filter(|(name, _)| is_of_label(name)).count();
            if labels > 1 && lists.iter().any(|(name, _)| name == split) {
                lists.retain(|(name, _)| !is_of_label(name));
            }
        }
        if lists.len() <= MOST_LISTS {
            found.extend(lists.iter().map(|(name, _)| format!("{prefix}{name}")));
        }
    }
    let folders = entries
        .iter()
        .filter(|(name, kind)| *kind == Kind::Folder && !is_system_folder(name));
    let is_alone = folders.clone().count() == 1;
    let folder = root.join(to_path(prefix));
    let holder = folder.file_name().and_then(|name| name.to_str());
    let may_descend = prefix.matches('/').count() < 3;
    for (name, _) in folders {
        let is_main = plain(name) == "main" && holder.is_some_and(is_only_for_lists);
        let is_no_class =
            is_alone || is_storage(name) || is_for_lists(name) || split_in(name).is_some();
        if is_main || may_descend && is_no_class {
            list_files(tree, root, &format!("{prefix}{name}/"), found);
        }
    }
}

/// Whether a list shows that the folders, which are named `classes`, are not the classes.
fn overrules(list: &List, classes: &[String]) -> bool {
    let found = list.rows.iter().filter(|row| row.size.is_some());
    let rows = found.filter(|row| !row.label.is_empty());
    let pairs = Vec::from_iter(rows.map(|row| (folder_and_name(&row.path).0, row.label.as_str())));
    let purities = purities(&pairs);
    if are_storage(classes) {
        let has_several_folders = pairs.iter().any(|(folder, _)| *folder != pairs[0].0);
        return !has_several_folders || purities.iter().any(|purity| *purity < 0.95);
    }
    // Labels that neither divide nor unite the folders contradict them, unless they are some other attribute.
    !list.columns.is_guessed && purities.iter().all(|purity| *purity < 0.75)
}
