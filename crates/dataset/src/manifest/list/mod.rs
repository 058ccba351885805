//! Reads a data set from lists that name each image and its label.

mod choice;
mod copies;
pub(super) mod discover;
mod file;
mod foreign;
pub(super) mod held_out;
mod index;
mod locate;
mod per_label;
mod purity;
pub(super) mod splits;
pub(super) mod unused;
mod urls;

use std::collections::HashSet;
use std::path::{Path, PathBuf};

use choice::Role;
use file::List;
pub(super) use file::images_in;
use input::file_name::{to_path, to_text};
use input::text::{excerpt, printable};
use locate::Finder;
use protocol::warning::{Warning, WarningKind};

use super::error::{ManifestError, Result, counted, flawed};
use super::exclusion::Exclusion;
use super::names::{folder_and_name, split_of_list};
use super::table::labels::ONE_LABEL;
use super::table::rows::{Row, group_names, remove_repeated, repeated, to_file};
use super::table::{LineError, columns, folders, labels};
use super::tree::Tree;
use super::{ListReading, ListingRequest, Manifest, Part, Purpose, Reading, targets};
use crate::archive::parquet::Parquet;
use crate::extension::{LISTS, extension};
use crate::manifest::notes::Notes;
use crate::storage;

/// Whether `data` is a table that names its images. A parquet file is one unless it holds the images itself.
pub fn is_list(data: &Path) -> bool {
    match extension(data).as_str() {
        "parquet" if storage::is_file(data) => Parquet::lacks_images(data),
        "parquet" => data.ancestors().any(storage::is_file),
        other => LISTS.contains(&other) && !storage::is_dir(data),
    }
}

/// Whether `data` is a local list that may name objects in a bucket, or a local folder that holds one.
pub(super) fn may_name_objects(data: &Path) -> bool {
    if bucket::is_url(data) || is_list(data) {
        return !bucket::is_url(data) && urls::may_be_in(data);
    }
    let mut names = Vec::new();
    discover::list_files(&Tree::default(), data, "", &mut names);
    let mut lists = names.iter().map(|name| data.join(to_path(name)));
    lists.any(|list| is_list(&list) && urls::may_be_in(&list))
}

/// Whether the error says that a row may mean a file of either of two splits.
pub(super) fn is_of_unknown_split(error: &ManifestError) -> bool {
    match error {
        ManifestError::Noted { error, .. } => is_of_unknown_split(error),
        ManifestError::List { what, .. } => what.ends_with(choice::NAME_THE_SPLIT),
        _ => false,
    }
}

/// The lists of `--data` or of `--validation`.
struct Lists {
    /// The directory in which they were found.
    folder: PathBuf,
    /// Each list, with the split of its rows that name none.
    lists: Vec<(Part, List)>,
    notes: Notes,
}

/// The rows of several lists.
#[derive(Default)]
struct Merged {
    places: Vec<(String, PathBuf)>,
    rows: Vec<Row>,
    readings: Vec<ListReading>,
    notes: Notes,
}

/// Builds the manifest from the lists that `--data` and `--validation` name.
pub(super) fn read(tree: &Tree, request: &ListingRequest) -> Result<Manifest> {
    let mut finder = Finder::new(tree, request);
    let mut named = |file: &Path, role| -> Result<Lists> {
        let list = List::read_named(&mut finder, file, role, request)?;
        Ok(Lists {
            folder: list.root.clone(),
            lists: vec![(Part::Any, list)],
            notes: Notes::default(),
        })
    };
    let source = request.source;
    let role = match request.purpose {
        Purpose::Evaluation if has_rivals(tree, &source.data) => Role::Other,
        _ => Role::Training,
    };
    let mut data = named(&source.data, role).map_err(|error| match error {
        ManifestError::ListWithoutFiles { .. } => {
            error.with(discover::classes_in(tree, file::folder_of(&source.data)))
        }
        error => error,
    })?;
    let validation = source.validation.as_deref();
    let validation = validation
        .map(|file| named(file, Role::Other))
        .transpose()?;
    let is_divided = |(_, list): &(Part, List)| {
        list.columns.split.is_none() && folders::parts(&list.rows).is_some()
    };
    if request.purpose == Purpose::Training && data.lists.iter().any(is_divided) {
        data.notes.push(Warning::new(
            WarningKind::SuspectLayout,
            "the files of the list lie in folders such as train and test, but that split is not used",
            "name the folder of the list with --data, or add a column named split",
        ));
    }
    manifest(tree, request, data, validation)
}

/// Whether another table beside `list` may be the training list.
fn has_rivals(tree: &Tree, list: &Path) -> bool {
    let own = to_text(list.file_name().unwrap_or_default());
    let entries = tree.all_entries(&file::folder_of(list).join("."));
    entries.unwrap_or_default().iter().any(|(name, _)| {
        let is_table = match split_of_list(name) {
            None => {
                ["csv", "tsv", "jsonl"].contains(&extension(name).as_str())
                    || extension(name) == extension(list)
            }
            Some(part) => part == Part::Train && LISTS.contains(&extension(name).as_str()),
        };
        is_table && *name != own
    })
}

/// With a separate validation set, the paths get the prefixes `train/` and `validation/`, as for two directories.
fn manifest(
    tree: &Tree,
    request: &ListingRequest,
    data: Lists,
    validation: Option<Lists>,
) -> Result<Manifest> {
    let first = data.lists.first().map(|(_, list)| &list.file);
    let file = first.unwrap_or(&data.folder).clone();
    let mut merged = Merged::default();
    match validation {
        None => merged.add(tree, request, data, "", Part::Any)?,
        Some(validation) => {
            merged.places.push(("/".to_owned(), "/".into()));
            merged.add(tree, request, data, "train/", Part::Train)?;
            merged.add(tree, request, validation, "validation/", Part::Validation)?;
        }
    }
    let (mut places, mut rows, mut notes) = (merged.places, merged.rows, merged.notes);
    places.extend(urls::buckets(&rows));
    places.sort_by_key(|(prefix, _)| std::cmp::Reverse(prefix.len()));
    let classes =
        (request.task().list_outputs)(&file, &mut rows, request, &tree.exclusion, &mut notes)?;
    let group_names = group_names(&rows);
    let mut files = Vec::from_iter(rows.into_iter().map(to_file(&classes)));
    // The files take over the allocation of the rows, which are larger.
    files.shrink_to_fit();
    let mut manifest = Manifest::new("list", places, classes, files, notes);
    manifest.group_names = group_names;
    manifest.reading = Reading::of_tables("list", merged.readings);
    Ok(manifest)
}

/// Merges the rows of the list `file` into one for each image, and returns the names of their labels or targets.
pub(super) fn targets(
    file: &Path,
    rows: &mut Vec<Row>,
    request: &ListingRequest,
    exclusion: &Exclusion,
    notes: &mut Notes,
) -> Result<Vec<String>> {
    notes.extend(missing_files(rows, Purpose::Evaluation).unwrap_or_default());
    // A spreadsheet's row `Total` names no image, but would distort the standardization.
    let marks_file = |character: char| character == '.' || character.is_ascii_digit();
    rows.retain(|row| row.size.is_some() || folder_and_name(&row.path).1.contains(marks_file));
    let place = |row: &Row| format!("in line {} ({})", row.line, excerpt(&row.path));
    targets::merge::rows(rows, request, exclusion, place, notes).map_err(|flaw| flawed(file, flaw))
}

/// Removes the rows without a class and those that repeat another. Returns the notes about them.
pub(super) fn clean_classes(
    rows: &mut Vec<Row>,
    request: &ListingRequest,
) -> Result<Notes, LineError> {
    labels::unify_forms(rows, request);
    let unlabelled = labels::leave_out_unlabelled(rows, request.is_verbatim());
    let had_gaps = unlabelled.is_some();
    let mut notes = Notes::default();
    notes.extend(unlabelled);
    if !request.as_before() {
        notes.extend(labels::merge_numbers(rows, had_gaps, request.is_verbatim()));
    }
    notes.extend(leave_out_repeated(rows)?);
    Ok(notes)
}

/// Returns the sorted classes of the rows of the list `file`, and adds the notes about them.
#[expect(
    clippy::ptr_arg,
    reason = "it has the signature of `Task::list_outputs`"
)]
pub(super) fn classes(
    file: &Path,
    rows: &mut Vec<Row>,
    request: &ListingRequest,
    _: &Exclusion,
    notes: &mut Notes,
) -> Result<Vec<String>> {
    let labels = labels::distinct(rows);
    if labels.len() < request.purpose.classes() {
        let (file, found) = (file.to_owned(), labels.len());
        return Err(ManifestError::TooFewLabels { file, found });
    }
    notes.extend(missing_files(rows, request.purpose).map_err(|flaw| flawed(file, flaw))?);
    let classes: Vec<String> = labels.into_iter().map(str::to_owned).collect();
    notes.extend(labels::class_notes(&classes, rows.len(), request.purpose));
    Ok(classes)
}

impl Merged {
    /// Adds the rows of `lists` with `prefix` before their paths. Rows that name no split get `part`.
    fn add(
        &mut self,
        tree: &Tree,
        request: &ListingRequest,
        lists: Lists,
        prefix: &str,
        part: Part,
    ) -> Result<()> {
        let Self { rows, notes, .. } = self;
        notes.extend(lists.notes);
        let mut pairs = lists.lists.windows(2);
        let has_one_root = pairs.all(|pair| pair[0].1.root == pair[1].1.root);
        for (own, mut list) in lists.lists {
            list.check_labels(request.purpose)?;
            notes.extend(
                list.doubt_labels()
                    .filter(|_| request.purpose == Purpose::Training),
            );
            let below = match list.root.strip_prefix(&lists.folder) {
                Ok(below) if below.as_os_str().is_empty() => String::new(),
                Ok(below) => to_text(below.as_os_str()) + "/",
                Err(_) if has_one_root => String::new(),
                Err(_) => format!("{own:?}/").to_lowercase(),
            };
            let is_excluded = |row: &Row| {
                tree.exclusion
                    .drops_image(&format!("{below}{}", row.path), row.class())
            };
            list.rows.retain(|row| !is_excluded(row));
            labels::single_labels(&list.rows).map_err(|flaw| flawed(&list.file, flaw))?;
            let place = format!("{prefix}{below}");
            for row in &mut list.rows {
                let is_object = urls::object(&row.path).is_some() && !request.accepts_namesakes();
                if !row.path.starts_with('/') && !is_object {
                    row.path = [place.as_str(), &row.path].concat();
                }
                if row.part == Part::Any {
                    row.part = if own == Part::Any { part } else { own };
                }
            }
            // Appending copies the rows, so the first list, which is usually the longest, is moved.
            match rows.is_empty() {
                true => *rows = list.rows,
                false => rows.extend(list.rows),
            }
            // The lists of a data set that is already split need no advice on a split column.
            let advice = list.notes.remarks_mut().filter(|_| own != Part::Any);
            advice.for_each(columns::drop_split_hint);
            notes.extend(list.notes);
            let cleaned = (request.task().clean_list)(rows, request);
            notes.extend(cleaned.map_err(|flaw| flawed(&list.file, flaw))?);
            self.places.push((place, list.root));
            self.places.push((prefix.to_owned(), lists.folder.clone()));
            self.readings.push(list.reading);
        }
        Ok(())
    }
}

/// Returns a note about the files that do not exist. For training, each class must have one that does.
fn missing_files(rows: &[Row], purpose: Purpose) -> Result<Option<String>, LineError> {
    let mut missing = rows.iter().filter(|row| row.size.is_none());
    let Some(first) = missing.clone().next() else {
        return Ok(None);
    };
    let (count, all) = (missing.clone().count(), rows.len());
    let present = rows.iter().filter(|row| row.size.is_some());
    let present: HashSet<&str> = present.map(|row| row.label.as_str()).collect();
    match missing.find(|row| !present.contains(row.label.as_str())) {
        Some(row) if purpose == Purpose::Training => {
            let (class, path) = (excerpt(&row.label), excerpt(&row.path));
            let what = format!(
                "no file of the class `{class}` exists, such as `{path}`: correct the paths, or leave the class \
                 out with --exclude"
            );
            Err((0, what))
        }
        _ => Ok(Some(printable(&format!(
            "no file exists for {count} of the {all} rows of the list, such as {}",
            excerpt(&first.path)
        )))),
    }
}

/// Removes duplicate rows and returns a note about them. A repeated path with another label or split is an
/// error.
fn leave_out_repeated(rows: &mut Vec<Row>) -> Result<Option<String>, LineError> {
    let repeated = repeated(rows);
    for (row, first) in repeated
        .iter()
        .map(|(at, first)| (&rows[*at], &rows[*first]))
    {
        if (&first.label, first.part) != (&row.label, row.part) {
            let (path, line) = (excerpt(&row.path), first.line);
            let what = format!(
                "`{path}` is in line {line} already, with another label or split; {ONE_LABEL}"
            );
            return Err((row.line, what));
        }
    }
    let note = repeated.first().map(|(first, _)| {
        let (count, line) = (repeated.len(), rows[*first].line);
        let rows = counted(&count, "duplicate row");
        format!("skipped {rows} of the list, the first in line {line}")
    });
    remove_repeated(rows, &repeated);
    Ok(note)
}
