//! Reads a data set from a CSV file with the columns `path`, `label` and optionally `split`.

use std::collections::hash_map::Entry;
use std::collections::{BTreeSet, HashMap};
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use input::file_name::{to_path, to_text};
use input::text::{excerpt, utf8};

use super::error::{ManifestError, failed};
use super::folder::alike;
use super::table::{self, LineError, Row};
use super::tree::Tree;
use super::{Archived, DataFile, Manifest, Part, Purpose, Source, sorted};
use crate::extension::{IMAGES, is_image};

pub fn is_list(data: &Path) -> bool {
    let extension = data.extension().unwrap_or_default();
    let is_ours = ["csv", "tsv"]
        .iter()
        .any(|known| extension.eq_ignore_ascii_case(known));
    is_ours && !data.is_dir()
}

/// Returns the image paths of a CSV file in row order. Labels are not required.
pub fn images_in(list: &Path) -> Result<Vec<PathBuf>, ManifestError> {
    let (root, rows, _) = rows(list, false)?;
    Ok(rows
        .iter()
        .map(|row| root.join(to_path(&row.path)))
        .collect())
}

/// Builds the manifest from a CSV file. With a second file for validation, the paths get the prefixes
/// `train/` and `validation/`, as for two directories.
pub(super) fn read(source: &Source, purpose: Purpose) -> Result<Manifest, ManifestError> {
    let list = source.data.as_path();
    let (root, mut rows, mut notes) = labelled(list)?;
    let mut places = vec![(String::new(), root.clone())];
    if let Some(validation) = &source.validation {
        let (other, mut others, more) = labelled(validation)?;
        set_apart(&mut rows, "train/", Part::Train);
        set_apart(&mut others, "validation/", Part::Validation);
        rows.extend(others);
        notes.extend(more);
        // Both files may list the same absolute path.
        let repeated = leave_out_repeated(&mut rows);
        notes.extend(repeated.map_err(|flaw| flawed(validation, flaw))?);
        let own = [("train/", root), ("validation/", other)];
        places.splice(0..0, own.map(|(name, root)| (name.to_owned(), root)));
    }
    let labels: BTreeSet<&str> = rows.iter().map(|row| row.label.as_str()).collect();
    if labels.len() < purpose.classes() {
        return Err(ManifestError::TooFewLabels {
            file: list.to_owned(),
            found: labels.len(),
        });
    }
    let classes: Vec<String> = labels.iter().map(|label| (*label).to_owned()).collect();
    let numbers: HashMap<&str, u32> = labels.into_iter().zip(0..).collect();
    let entry = |row: &Row| DataFile {
        path: row.path.clone(),
        label: numbers.get(row.label.as_str()).copied().unwrap_or_default(),
        size: row.size.unwrap_or(0),
        part: row.part,
        group: None,
    };
    notes.extend(alike(&classes));
    Ok(Manifest {
        places,
        archived: Archived::default(),
        notes,
        files: sorted(rows.iter().map(entry).collect(), source.limit_per_class),
        classes,
    })
}

/// Reads a labelled CSV file. Returns the root directory of its images, its rows without duplicates, and
/// notes for the user.
fn labelled(list: &Path) -> Result<(PathBuf, Vec<Row>, Vec<String>), ManifestError> {
    let (root, mut rows, unused) = rows(list, true)?;
    let repeated = leave_out_repeated(&mut rows).map_err(|flaw| flawed(list, flaw))?;
    // A single missing file is reported later, as an image that cannot be decoded. If all files are missing,
    // the paths must be relative to another directory.
    if !rows.is_empty() && rows.iter().all(|row| row.size.is_none()) {
        return Err(ManifestError::ListWithoutFiles {
            file: list.to_owned(),
            first: root.join(&rows[0].path),
            count: rows.len(),
        });
    }
    Ok((root, rows, unused.into_iter().chain(repeated).collect()))
}

/// Prefixes the relative paths with `place`, and assigns `part` to the rows that name no split.
fn set_apart(rows: &mut [Row], place: &str, part: Part) {
    for row in rows {
        if !row.path.starts_with('/') {
            row.path.insert_str(0, place);
        }
        if row.part == Part::Any {
            row.part = part;
        }
    }
}

/// Parses a CSV file. Returns the root directory of its images, its rows with the sizes of the files that
/// exist, and a note about ignored columns.
fn rows(list: &Path, labelled: bool) -> Result<(PathBuf, Vec<Row>, Option<String>), ManifestError> {
    let text = fs::read(list).map_err(|error| match error.kind() {
        ErrorKind::NotFound => ManifestError::NotFound {
            flag: "--data",
            path: list.to_owned(),
        },
        _ => failed("read the list", list)(error),
    })?;
    let read = table::read(&utf8(text), labelled);
    let (mut rows, unused) = read.map_err(|flaw| flawed(list, flaw))?;
    let root = root(list, &mut rows)?;
    locate(&root, &mut rows);
    Ok((root, rows, unused))
}

fn flawed(list: &Path, (line, what): LineError) -> ManifestError {
    ManifestError::List {
        file: list.to_owned(),
        line,
        what,
    }
}

/// Returns the directory that contains all relative paths, and rewrites the paths relative to it. Some CSV
/// files lie beside the image directory and refer to it through `..`.
fn root(list: &Path, rows: &mut [Row]) -> Result<PathBuf, ManifestError> {
    let folder = list.parent().unwrap_or(Path::new(""));
    let climbs = |row: &Row| row.path.split('/').take_while(|part| *part == "..").count();
    let highest = rows.iter().map(climbs).max().unwrap_or(0);
    if highest == 0 {
        return Ok(folder.to_owned());
    }
    let folder = fs::canonicalize(folder.join(".")).map_err(failed("read the folder", folder))?;
    let above: Vec<&Path> = folder.ancestors().collect();
    // The parent of the file system's root is the root itself.
    let at = |climbs: usize| above[climbs.min(above.len() - 1)];
    let root = at(highest);
    for row in rows.iter_mut().filter(|row| !row.path.starts_with('/')) {
        let climbs = climbs(row);
        let below = at(climbs).strip_prefix(root).unwrap_or(root);
        row.path = to_text(below.join(&row.path["../".len() * climbs..]).as_os_str());
    }
    Ok(root.to_owned())
}

/// Looks up each row's file below `root`. If none exists there, tries the only subfolder that contains the
/// first row's file.
fn locate(root: &Path, rows: &mut [Row]) {
    let find = |row: &mut Row| {
        if let Some((path, size)) = file(root, &row.path) {
            (row.path, row.size) = (path, Some(size));
        }
    };
    rows.iter_mut().for_each(find);
    let Some(first) = rows
        .first()
        .filter(|_| rows.iter().all(|row| row.size.is_none()))
    else {
        return;
    };
    let holds = |folder: &String| file(root, &format!("{folder}/{}", first.path)).is_some();
    let mut folders = Tree::default().sub_folders(root).unwrap_or_default();
    folders.retain(holds);
    if let [folder] = &folders[..] {
        for row in rows {
            row.path = format!("{folder}/{}", row.path);
            find(row);
        }
    }
}

/// Returns the path and size of an existing file. Also tries the image extensions, since some CSV files list
/// ids without one.
fn file(root: &Path, path: &str) -> Option<(String, u64)> {
    let found = |path: String| {
        let metadata = fs::metadata(root.join(&path)).ok()?;
        metadata.is_file().then_some((path, metadata.len()))
    };
    let by_id = || {
        let extensions = IMAGES.iter().filter(|_| !is_image(path));
        let mut names = extensions.flat_map(|extension| {
            [extension.to_string(), extension.to_uppercase()].map(|it| format!("{path}.{it}"))
        });
        names.find_map(found)
    };
    found(path.to_owned()).or_else(by_id)
}

/// Removes duplicate rows and returns a note about them. A repeated path with another label or split is an
/// error.
fn leave_out_repeated(rows: &mut Vec<Row>) -> Result<Option<String>, LineError> {
    let mut repeated = Vec::new();
    let mut former: HashMap<&str, &Row> = HashMap::new();
    for (place, row) in rows.iter().enumerate() {
        match former.entry(row.path.trim_start_matches('/')) {
            Entry::Vacant(entry) => drop(entry.insert(row)),
            Entry::Occupied(former) => {
                let former = former.get();
                if (&former.label, former.part) != (&row.label, row.part) {
                    let (path, line) = (excerpt(&row.path), former.line);
                    let what =
                        format!("`{path}` is in line {line} already, with another label or split");
                    return Err((row.line, what));
                }
                repeated.push(place);
            }
        }
    }
    let note = repeated.first().map(|first| {
        let (count, line) = (repeated.len(), rows[*first].line);
        let rows = super::error::counted(&count, "duplicate row");
        format!("skipped {rows} of the list, the first in line {line}")
    });
    let mut places = 0..;
    rows.retain(|_| (places.next()).is_some_and(|place| repeated.binary_search(&place).is_err()));
    Ok(note)
}
