//! Reads one list: its table, its columns, and the files that it names.

use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};

use input::file_name::{to_path, to_text};
use input::text::{excerpt, printable, quoted, utf8};
use protocol::warning::{Warning, WarningKind};

use super::choice::Role;
use super::locate::{self, Finder, Located, any_found};
use super::purity::associations;
use super::{per_label, urls};
use crate::archive::ArchiveError;
use crate::archive::parquet::Parquet;
use crate::extension::extension;
use crate::image_file::{ImageFile, ReadError};
use crate::manifest::error::{ManifestError, Result, failed, flawed, in_archive};
use crate::manifest::names::{folder_and_name, is_storage};
use crate::manifest::notes::Notes;
use crate::manifest::table::columns::{self, Columns};
use crate::manifest::table::records::Record;
use crate::manifest::table::rows::{self, Format, Row};
use crate::manifest::table::text::Separator;
use crate::manifest::table::{Labels, Table, folders, json, labels, parquet, text};
use crate::manifest::tree::Tree;
use crate::manifest::{ListReading, ListingRequest, MAX_FILES, Purpose};
use crate::storage::File;

/// The number of rows whose labels are compared with their folders.
const COMPARED: usize = 10_000;

pub(super) struct List {
    pub(super) file: PathBuf,
    /// The directory to which the paths of the rows are relative.
    pub(super) root: PathBuf,
    pub(super) rows: Vec<Row>,
    pub(super) columns: Columns,
    pub(super) reading: ListReading,
    pub(super) notes: Notes,
    /// Whether it has the columns that `predict --output` writes.
    pub(super) is_predicted: bool,
}

impl List {
    /// Like [`read`](Self::read), for a list that the user has named. If none of its files exists, it is read with
    /// another separator that gives the path of one.
    pub(super) fn read_named(
        finder: &mut Finder,
        file: &Path,
        role: Role,
        request: &ListingRequest,
    ) -> Result<Self> {
        let detected = Self::read(finder, file, role, request);
        let is_text = !["json", "jsonl", "parquet"].contains(&extension(file).as_str());
        if !is_text || !matches!(detected, Err(ManifestError::ListWithoutFiles { .. })) {
            return detected;
        }
        let start = utf8(finder.tree.file(file).start(4096).unwrap_or_default());
        let end = start.iter().rposition(|byte| b"\r\n".contains(byte));
        let start = &start[..end.unwrap_or(start.len())];
        for (separator, effect) in Separator::OTHERS {
            let is_file = |cell: &str| !cell.is_empty() && finder.knows(folder_of(file), cell);
            let has_files =
                |table: Table| table.records.iter().flat_map(Record::cells).any(is_file);
            if text::read_with(start, separator).is_ok_and(has_files)
                && let Ok(mut list) = Self::read_by(finder, file, Some(separator), role, request)
            {
                list.notes.push(format!(
                    "the lines of the list are {effect}, as only that gives paths of files"
                ));
                return Ok(list);
            }
        }
        detected
    }

    /// Reads a list, taking the paths from the first plausible column whose files exist.
    pub(super) fn read(
        finder: &mut Finder,
        file: &Path,
        role: Role,
        request: &ListingRequest,
    ) -> Result<Self> {
        Self::read_by(finder, file, None, role, request)
    }

    fn read_by(
        finder: &mut Finder,
        file: &Path,
        separator: Option<Separator>,
        role: Role,
        request: &ListingRequest,
    ) -> Result<Self> {
        let tree = finder.tree;
        let read = || -> Result<_> {
            let mut table = match separator {
                Some(separator) => text::read_with(&text_of(tree, file)?, separator)
                    .map_err(|flaw| flawed(file, flaw))?,
                None => table(tree, file, request, true)?,
            };
            let mut layout = request.source.layout.clone();
            per_label::join(tree, file, &mut table, &mut layout)?;
            Ok((table, layout))
        };
        let (table, mut layout) = read()?;
        // Only the training list is split, so no other needs groups.
        let may_lack = role == Role::Other && !layout.ignores_groups();
        (layout.group_column).take_if(|name| may_lack && table.find(name.trim()).is_none());
        let layout = &layout;
        let paths =
            columns::paths(&table, layout).map_err(|what| flawed(file, (table.line, what)))?;
        let (count, mut unused, mut first) = (table.records.len(), Some(table), None);
        for path in paths {
            // The rows replace the table in memory, so trying another column reads the file again.
            let table = (unused.take()).map_or_else(|| read().map(|(table, _)| table), Ok)?;
            let columns = Columns::of(&table, path, layout, request);
            match Self::with(finder, file, table, columns, role, request) {
                Ok(list) if any_found(&list.rows) => return Ok(list),
                Ok(list) => first = first.or(Some(list)),
                Err(error) if first.is_none() => return Err(error),
                Err(_) => {}
            }
        }
        // A single missing file is reported later, as an image that cannot be decoded. If all files are
        // missing, the paths must be relative to another directory.
        let other = |list: &Self| finder.other_format(&list.root, &list.rows[0].path);
        if let Some(first) = first.as_ref().and_then(other) {
            let file = file.to_owned();
            return Err(ManifestError::ListOfOtherFormat { file, first });
        }
        let channels = |list: &Self| finder.channels(&list.root, &list.rows[0].path);
        if let Some((channels, first)) = first.as_ref().and_then(channels) {
            return Err(ManifestError::ListOfChannels {
                file: file.to_owned(),
                channels,
                first: first.to_owned(),
            });
        }
        let named = |list: Self| {
            (
                urls::location(&list.root, &list.rows[0].path),
                list.reading.path_column,
            )
        };
        let (first, column) = first.map(named).unwrap_or_default();
        Err(ManifestError::ListWithoutFiles {
            file: file.to_owned(),
            first,
            column,
            count,
        })
    }

    fn with(
        finder: &mut Finder,
        file: &Path,
        table: Table,
        columns: Columns,
        role: Role,
        request: &ListingRequest,
    ) -> Result<Self> {
        let format = Format::of(&table, &columns, &request.source.layout);
        let mut notes = columns.notes(&table, &request.source.layout, request);
        notes.extend(format.note());
        let reading = columns.reading(&table, file, table.records.len());
        let is_predicted = is_predicted(&table.names);
        let mut rows = rows::read(table, &columns, format).map_err(|flaw| flawed(file, flaw))?;
        let (root, note) = urls::find(finder, file, &mut rows, request, |finder, rows| {
            find(finder, file, rows, role, request)
        })?;
        notes.extend(note);
        notes.extend(labels::clean_groups(&mut rows));
        if let Labels::Folders = columns.labels {
            folders::label(&mut rows, request.source.layout.classes_from);
        }
        Ok(Self {
            file: file.to_owned(),
            root,
            rows,
            columns,
            reading,
            notes,
            is_predicted,
        })
    }

    /// Whether the list has no labels at all, as opposed to labels that the user has to choose.
    pub(super) fn is_unlabelled(&self) -> bool {
        match self.columns.labels {
            Labels::Missing(_) => true,
            Labels::Unclear(_) => false,
            _ => self.rows.iter().all(Row::is_blank) || labels::are_ids(&self.columns, &self.rows),
        }
    }

    /// Returns a warning if the labels are in a column only because there is no other, and do not agree with the folders
    /// of the files, which may be the classes.
    pub(super) fn doubt_labels(&self) -> Option<Warning> {
        let is_guessed = self.columns.is_guessed
            && self.reading.has_header
            && matches!(self.columns.labels, Labels::Column(_));
        let rows = self.rows.iter().step_by(self.rows.len() / COMPARED + 1);
        let rows = rows.filter(|row| is_guessed && row.size.is_some() && row.is_labelled());
        let folder = |path| folder_and_name(folder_and_name(path).0).1;
        let pairs = Vec::from_iter(rows.map(|row| (folder(&row.path), row.label.as_str())));
        let may_be_class =
            |(name, _): &(&str, &str)| name.contains(char::is_alphabetic) && !is_storage(name);
        let disagree =
            pairs.iter().all(may_be_class) && associations(&pairs).iter().all(|share| *share < 0.5);
        let (folder, _) = pairs.first().filter(|_| disagree)?;
        let column = printable(&quoted(&excerpt(&self.reading.label_columns.concat())));
        let folder = printable(&excerpt(folder));
        Some(Warning::new(
            WarningKind::SuspectLabels,
            format!(
                "the classes are the values of {column}, as the list has no other column, but they do not agree with the folders of the files, such as {folder}"
            ),
            format!(
                "confirm them with --label-column {column}, or give --classes-from leaf-folders"
            ),
        ))
    }

    /// Refuses a list whose labels are missing or ambiguous.
    pub(super) fn check_labels(&self, purpose: Purpose) -> Result<()> {
        let flaw = labels::flaw(&self.columns, &self.reading, &self.rows, purpose);
        flaw.map_or(Ok(()), |what| Err(flawed(&self.file, (0, what))))
    }
}

/// Whether a file has the decisions of a review, which cover only some images and belong to `--corrections`.
pub(super) fn has_decisions(tree: &Tree, path: &Path) -> bool {
    let start = tree.file(path).start(1024).unwrap_or_default();
    let text = String::from_utf8_lossy(&start);
    text.contains("decision") && text.contains("xxh3-")
}

/// Whether these are the headings that `predict --output` writes.
pub(super) fn is_predicted(headings: &[String]) -> bool {
    let mut headings = Vec::from_iter(headings.iter().map(String::as_str));
    headings.pop_if(|last| last.trim_end_matches('_') == "warning");
    match headings[..] {
        ["path", "label", "probability", .., "error"] | ["path", "labels", _, .., "error"] => true,
        ["path", target, low, .., "error"] => low.strip_suffix("_low") == Some(target),
        _ => false,
    }
}

/// Returns the image paths of a list in row order. Labels are not required. Paths are relative to the list, or
/// else to the working directory, as `find` prints them. Each has its cell of the `group_column`.
pub(in crate::manifest) fn images_in(
    tree: &Tree,
    request: &ListingRequest,
    group_column: Option<&str>,
    notes: &mut Vec<String>,
) -> Result<Vec<(PathBuf, Option<String>)>> {
    let (list, layout) = (&request.source.data, &request.source.layout);
    let (mut finder, table) = (
        Finder::new(tree, request),
        table(tree, list, request, false)?,
    );
    if table.records.is_empty() {
        return Ok(Vec::new());
    }
    let columns = columns::paths(&table, layout);
    let group = group_column.map(|name| {
        let missing = || flawed(list, (table.line, format!("there is no column {name}")));
        table.find(name).ok_or_else(missing)
    });
    let group = group.transpose()?;
    let mut first = None;
    for column in columns.map_err(|what| flawed(list, (table.line, what)))? {
        let mut columns = Columns::only_paths(column);
        columns.group = group;
        let format = Format::of(&table, &columns, layout);
        let mut rows = match rows::read(table.clone(), &columns, format) {
            Err(_) if first.is_some() => continue,
            rows => rows.map_err(|flaw| flawed(list, flaw))?,
        };
        let has_urls = rows.iter().any(|row| urls::object(&row.path).is_some());
        let (root, note) = urls::find(&mut finder, list, &mut rows, request, |finder, rows| {
            let is_in = |folder: &Path| {
                rows.iter()
                    .any(|row| tree.size(&folder.join(to_path(&row.path))).is_some())
            };
            if is_in(folder_of(list)) || !is_in(Path::new("")) {
                return find(finder, list, rows, Role::Other, request);
            }
            locate::look_up(tree, Path::new(""), rows);
            Ok((PathBuf::new(), None))
        })?;
        let kept = rows.iter().filter(|row| !tree.exclusion.matches(&row.path));
        let paths = kept
            .map(|row| {
                (
                    urls::location(&root, &row.path),
                    row.group.as_deref().cloned(),
                )
            })
            .collect();
        if any_found(&rows) {
            notes.extend(note.filter(|_| has_urls));
            return Ok(paths);
        }
        first = first.or(Some(paths));
    }
    Ok(first.unwrap_or_default())
}

pub(super) fn folder_of(list: &Path) -> &Path {
    list.parent().unwrap_or(Path::new(""))
}

/// Finds the files of rows that have paths.
fn find(
    finder: &mut Finder,
    list: &Path,
    rows: &mut [Row],
    role: Role,
    request: &ListingRequest,
) -> Result<Located> {
    let folder = folder_of(list);
    let root =
        locate::root(finder.tree, folder, rows).map_err(failed("read the folder", folder))?;
    if !request.accepts_namesakes() {
        locate::mount_below(&root, rows, &request.source.cache_dir)?;
    }
    if request.as_before() {
        locate::as_before(finder.tree, &root, rows);
        return Ok((root, None));
    }
    let name = to_text(list.file_name().unwrap_or_default());
    finder
        .locate(root, (&name, role), rows)
        .map_err(|flaw| flawed(list, flaw))
}

fn parquet_table(
    tree: &Tree,
    list: &Path,
    request: &ListingRequest,
    labelled: bool,
) -> Result<Table, ArchiveError> {
    let file = match tree.file(list) {
        ImageFile::Plain(_) => Parquet::open(list)?,
        archived => {
            let mut copy = tempfile::tempfile()?;
            copy.write_all(&archived.read().map_err(std::io::Error::other)?)?;
            Parquet::of(File::local(copy)?)?
        }
    };
    if file.columns.iter().any(|column| column.holds_images) {
        let what = "holds images, which are not read from an archive or beside other images: name the unpacked \
                    file with --data";
        return Err(ArchiveError::Content(what.to_owned()));
    }
    if labelled && file.rows() > MAX_FILES {
        return Err(ArchiveError::Content(format!(
            "has {}",
            text::too_many_rows().1
        )));
    }
    parquet::read(&file, Some(request), None)
}

fn text_of(tree: &Tree, list: &Path) -> Result<Vec<u8>> {
    tree.read(list).map(utf8).map_err(|error| match error {
        ReadError::Io(error) if error.kind() == ErrorKind::NotFound => ManifestError::NotFound {
            flag: "--data",
            path: list.to_owned(),
        },
        ReadError::Io(error) => failed("read the list", list)(error),
        error => flawed(list, (0, format!("it {error}"))),
    })
}

pub(super) fn table(
    tree: &Tree,
    list: &Path,
    request: &ListingRequest,
    labelled: bool,
) -> Result<Table> {
    if extension(list) == "parquet" {
        return parquet_table(tree, list, request, labelled).map_err(in_archive(list));
    }
    let text = text_of(tree, list)?;
    let refused = |what: &str| Err((0, what.to_owned()));
    let table = match extension(list).as_str() {
        _ if text.starts_with(b"version https://git-lfs") => {
            refused("it is a pointer of git-lfs, not the file itself: run `git lfs pull`")
        }
        _ if text.starts_with(b"PK\x03\x04") => {
            refused("it is a spreadsheet or a zip file: save it as `CSV UTF-8`, or unpack it")
        }
        "jsonl" if labelled => text::limit_lines(&text).and_then(|()| json::read(&text, MAX_FILES)),
        "json" | "jsonl" => json::read(&text, if labelled { MAX_FILES } else { usize::MAX }),
        _ => text::read(&text, labelled),
    };
    table.map_err(|flaw| flawed(list, flaw))
}
