//! Reads the path, label, split and group of each record of a table.

use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasher, RandomState};
use std::rc::Rc;

use input::class_name;
use input::text::excerpt;
use protocol::Targets;
use serde_json::json;
use settings::layout::Layout;

use super::columns::{Columns, part};
use super::json::choices;
use super::marks::{Marks, Notation, is_missing, is_padding};
use super::numbers::{Decimal, is_unknown, truth};
use super::printed::{self, Printed};
use super::records::Record;
use super::text::{NOT_CLOSED, NOT_UTF8};
use super::{Labels, LineError, Table, grouping};
use crate::manifest::groups::{FIRST_DETECTED, Numbers};
use crate::manifest::{DataFile, Part};

/// A label or a group, which its rows share. Unlike `Rc<str>`, it takes only one word of a row.
pub(crate) type Name = Rc<String>;

#[derive(Default)]
pub(crate) struct Names(HashSet<Name>);

impl Names {
    pub(crate) fn shared(&mut self, name: String) -> Name {
        self.0.get(&name).cloned().unwrap_or_else(|| {
            let name = Name::new(name);
            self.0.insert(name.clone());
            name
        })
    }
}

/// A record of a list. The rows are most of the memory that reading a list takes.
pub(crate) struct Row {
    pub(crate) line: u32,
    /// The normalised path, with `/` as its separator and `..` only at the start.
    pub(crate) path: String,
    /// The label, which is empty if the row has none. Several labels are separated by commas.
    pub(crate) label: Name,
    pub(crate) has_several_labels: bool,
    /// This is 1 if the row confirms its `label`, 0 if it denies it, and NaN if it leaves that open.
    pub(crate) presence: f32,
    /// Whether all its label cells are empty, whatever that means.
    pub(crate) is_empty: bool,
    pub(crate) origin: Origin,
    /// The names to which `targets` refers, until the tables are merged. The rows of a table share them.
    pub(crate) outputs: Rc<Vec<String>>,
    pub(crate) targets: Targets,
    pub(crate) part: Part,
    pub(crate) group: Option<Name>,
    /// Whether the group is from a column that was detected.
    pub(crate) is_group_detected: bool,
    pub(crate) fold: Option<u8>,
    /// The size of the file in bytes, once the file is found.
    pub(crate) size: Option<u64>,
}

/// Where a row has its class, its labels or its numbers.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    /// `label` is one name.
    Name,
    /// `label` is a cell with any number of names.
    Delimited,
    /// `targets` has the values of the columns.
    Columns,
}

impl Row {
    /// Returns the class, which is empty if the row has labels or numbers instead.
    pub(crate) fn class(&self) -> &str {
        if self.origin == Origin::Name {
            &self.label
        } else {
            ""
        }
    }

    /// Whether anything is known about the image, if only that it has no label.
    pub(crate) fn is_labelled(&self) -> bool {
        match self.origin {
            Origin::Name => !self.label.is_empty(),
            Origin::Delimited => self.label.is_empty() || !is_missing(&self.label),
            Origin::Columns => {
                self.targets
                    .iter()
                    .filter(|(_, value)| value.is_nan())
                    .count()
                    < self.outputs.len()
            }
        }
    }

    /// Whether the cells of the labels or targets are empty.
    pub(crate) fn is_blank(&self) -> bool {
        !self.is_labelled()
            || self.is_empty
            || self.origin == Origin::Delimited && ["", "[]"].contains(&self.label.as_str())
    }
}

/// Returns the position of each row whose path an earlier row has, in order, and the position of the first such row.
pub(crate) fn repeated(rows: &[Row]) -> Vec<(usize, usize)> {
    let path = |at: u32| rows[at as usize].path.trim_start_matches('/');
    // Sorted hashes take a sixth of the memory of a map of the paths.
    let hasher = RandomState::new();
    let hashed = |at| (hasher.hash_one(path(at)) as u32, at);
    let mut hashes = Vec::from_iter((0..rows.len() as u32).map(hashed));
    hashes.sort_unstable();
    let mut repeated = Vec::new();
    for alike in hashes.chunk_by(|one, other| one.0 == other.0) {
        for (count, (_, at)) in alike.iter().enumerate() {
            let first = (alike[..count].iter()).find(|(_, other)| path(*other) == path(*at));
            repeated.extend(first.map(|(_, first)| (*at as usize, *first as usize)));
        }
    }
    repeated.sort_unstable();
    repeated
}

/// Removes the rows that [`repeated`] has found.
pub(crate) fn remove_repeated(rows: &mut Vec<Row>, repeated: &[(usize, usize)]) {
    let (mut places, mut repeated) = (0.., repeated.iter().peekable());
    rows.retain(|_| {
        let place = places.next();
        repeated.next_if(|(at, _)| Some(*at) == place).is_none()
    });
}

/// Returns a function that turns rows into the files of a manifest with these `classes`, and numbers their groups.
pub(crate) fn to_file(classes: &[String]) -> impl FnMut(Row) -> DataFile {
    let numbers: HashMap<&str, u32> = classes.iter().map(String::as_str).zip(0..).collect();
    let mut group_of = group_numbers();
    move |row| DataFile {
        group: group_of(&row),
        targets: row.targets,
        path: row.path,
        size: row.size.unwrap_or(0),
        label: numbers.get(row.label.as_str()).copied().unwrap_or(0),
        part: row.part,
        fold: row.fold,
    }
}

/// Returns the name of each group of the `rows`, by the number that [`to_file`] gives it.
pub(crate) fn group_names(rows: &[Row]) -> HashMap<u32, String> {
    let mut group_of = group_numbers();
    let named = |row: &Row| group_of(row).zip(row.group.as_deref().cloned());
    rows.iter().filter_map(named).collect()
}

/// Returns a function that numbers the groups of rows in the order in which they first occur.
fn group_numbers() -> impl FnMut(&Row) -> Option<u32> {
    let mut groups = Numbers::default();
    move |row| {
        let first = if row.is_group_detected {
            FIRST_DETECTED
        } else {
            0
        };
        Some(first + groups.of(row.group.clone()?))
    }
}

/// What the rows of a table have in common.
pub(crate) struct Format {
    origin: Origin,
    outputs: Rc<Vec<String>>,
    /// The decimal separator of each column of numbers.
    decimals: Vec<Decimal>,
    /// The notation of each column of 0 and 1.
    notations: Vec<Notation>,
    /// Whether each class is a printed value, such as `tensor(3)` or `['cat']`.
    has_printed_classes: bool,
    names: Names,
}

impl Format {
    pub(crate) fn of(table: &Table, columns: &Columns, layout: &Layout) -> Self {
        let mut format = Self {
            origin: Origin::Name,
            outputs: Rc::default(),
            decimals: Vec::new(),
            notations: Vec::new(),
            has_printed_classes: false,
            names: Names::default(),
        };
        match &columns.labels {
            Labels::Numbers(all) => {
                let decimal = |at: &usize| Decimal::of(table.cells(*at), table.delimiter);
                format.decimals = all.iter().map(decimal).collect();
            }
            Labels::Indicators(all) => {
                let marks = Vec::from_iter(all.iter().map(|at| Marks::of(table.cells(*at))));
                let together = marks.iter().copied().fold(Marks::default(), Marks::union);
                let notation = |own| Notation::of(own, together, layout);
                format.notations = marks.into_iter().map(notation).collect();
            }
            Labels::Delimited(_) | Labels::Names(_) => format.origin = Origin::Delimited,
            Labels::Column(at) if !columns.is_verbatim => {
                let cells = || table.cells(*at).filter(|cell| !is_unknown(cell));
                format.has_printed_classes = cells().all(|cell| printed::single(cell).is_some())
                    && cells()
                        .filter_map(printed::single)
                        .any(|class| !class.is_empty());
            }
            _ => {}
        }
        if let Labels::Numbers(all) | Labels::Indicators(all) = &columns.labels {
            format.origin = Origin::Columns;
            format.outputs = Rc::new(all.iter().map(|at| table.name(*at)).collect());
        }
        format
    }

    /// Returns a note about a notation that was inferred.
    pub(crate) fn note(&self) -> Option<String> {
        let note = self.notations.iter().find_map(|notation| notation.note);
        note.map(str::to_owned)
    }

    fn targets(&self, columns: &Columns, record: Record) -> Result<Targets, String> {
        let read = |(output, (name, at)): (usize, (&String, &usize))| {
            let cell = &record[*at];
            let value = match self.decimals.get(output) {
                Some(decimal) => decimal.read(cell).or_else(|why| {
                    printed::single(cell).map_or(Err(why), |value| Decimal::Point.read(&value))
                }),
                None => self.notations[output].read(cell),
            };
            let value = value.map_err(|why| flawed_cell(name, cell, why))?;
            Ok((output as u32, value))
        };
        let named = self.outputs.iter().zip(columns.labels.columns());
        named.enumerate().map(read).collect()
    }

    fn labels(&self, table: &Table, columns: &Columns, record: Record) -> Vec<String> {
        let cell = |at: &usize| match columns.is_verbatim {
            true => &record[*at],
            false => unguarded(&record[*at]),
        };
        match &columns.labels {
            Labels::Column(at) => match choices(cell(at)) {
                Some(names) => names.into_iter().filter(|name| !name.is_empty()).collect(),
                None => {
                    let class = self.has_printed_classes.then(|| printed::single(cell(at)));
                    vec![class.flatten().unwrap_or_else(|| cell(at).to_owned())]
                }
            },
            Labels::Delimited(at) if ["-", "None"].contains(&cell(at)) => Vec::new(),
            Labels::Delimited(at) if columns.is_verbatim => vec![cell(at).to_owned()],
            Labels::Delimited(at) => vec![delimited(table, *at, cell(at))],
            Labels::Names(all) => vec![listed(all.iter().map(cell))],
            Labels::OneHot(all) => {
                let set = all.iter().filter(|at| truth(&record[**at]) == Some(true));
                set.map(|at| table.name(*at)).collect()
            }
            _ => Vec::new(),
        }
    }
}

fn flawed_cell(column: &str, cell: &str, why: &str) -> String {
    let (column, cell) = (excerpt(column), excerpt(cell));
    format!("the column `{column}` has `{cell}`, {why}")
}

/// Removes the apostrophe with which `predict --output` keeps a spreadsheet from taking a name for a formula.
fn unguarded(cell: &str) -> &str {
    let name = cell.strip_prefix('\'');
    name.filter(|name| name.starts_with(['=', '+', '-', '@']))
        .unwrap_or(cell)
}

/// Returns a cell of the column `at`, in a form that is not split if the table shows that it is one name.
fn delimited(table: &Table, at: usize, cell: &str) -> String {
    if table.lists.contains(&table.names[at]) && !is_missing(cell) && choices(cell).is_none() {
        json!([cell]).to_string()
    } else if cell.contains([' ', ',', ';']) && table.names.iter().any(|name| name == cell) {
        // The table of `predict --output` has a column for each label.
        class_name::join(&[cell.to_owned(), String::new()])
    } else {
        cell.to_owned()
    }
}

/// Returns the cells of columns such as `label1` and `label2` as the one cell of a column of lists.
fn listed<'a>(mut cells: impl Iterator<Item = &'a str> + Clone) -> String {
    let items = |cell: &str| match printed::parse(cell) {
        Some(Printed::List(items)) => items,
        Some(Printed::Scalar(item)) => vec![item],
        _ => vec![cell.to_owned()],
    };
    let names = Vec::from_iter(
        cells
            .clone()
            .filter(|cell| !is_padding(cell))
            .flat_map(items),
    );
    match cells.next() {
        Some(first) if names.is_empty() && !["-", "None", "none"].contains(&first) => {
            first.trim_end_matches(".0").to_owned()
        }
        _ => json!(names).to_string(),
    }
}

pub(crate) fn read(
    mut table: Table,
    columns: &Columns,
    mut format: Format,
) -> Result<Vec<Row>, LineError> {
    let has_names_in_header =
        format.origin == Origin::Columns || matches!(columns.labels, Labels::OneHot(_));
    let mut headings = columns.labels.columns().iter().map(|at| &table.names[*at]);
    if has_names_in_header && headings.any(|name| is_garbled(name)) {
        return Err((table.line, NOT_UTF8.to_owned()));
    }
    std::mem::take(&mut table.records).convert(|record| {
        check_text(columns, record)?;
        of(&table, columns, &mut format, record)
    })
}

/// Refuses a row of a list whose path or label shows an unclosed quote or a wrong encoding.
fn check_text(columns: &Columns, record: Record) -> Result<(), LineError> {
    let names = match &columns.labels {
        labels @ (Labels::Column(_) | Labels::Delimited(_) | Labels::Names(_)) => labels.columns(),
        _ => &[],
    };
    let mut cells = names.iter().chain([&columns.path]).map(|at| &record[*at]);
    // NumPy breaks the lines of a long array.
    let holds_rows = |cell: &str| {
        cell.contains('\n') && cell.contains([',', ';', '\t']) && printed::parse(cell).is_none()
    };
    if cells.clone().any(holds_rows) {
        return Err((record.line, NOT_CLOSED.to_owned()));
    }
    if cells.any(is_garbled) {
        return Err((record.line, NOT_UTF8.to_owned()));
    }
    Ok(())
}

fn is_garbled(cell: &str) -> bool {
    cell.contains(char::REPLACEMENT_CHARACTER)
}

pub(crate) fn of(
    table: &Table,
    columns: &Columns,
    format: &mut Format,
    record: Record,
) -> Result<Row, LineError> {
    let in_line = |what| (record.line, what);
    let presence = columns.presence.map_or(Ok(1.0), |presence| {
        let (name, cell) = (&table.names[presence.column], &record[presence.column]);
        (presence.read(cell)).map_err(|why| in_line(flawed_cell(name, cell, why)))
    })?;
    let labels = match format.origin {
        // A row that denies a class does not say which one the image has.
        Origin::Name if presence == 0.0 => Vec::new(),
        _ => format.labels(table, columns, record),
    };
    let (path, label) = (&record[columns.path], labels.join(", "));
    let group = columns.group.map(|at| &record[at]);
    let mut cells = columns.labels.columns().iter().map(|at| &record[*at]);
    let mut row = Row {
        line: record.line,
        path: plain_path(path).map_err(in_line)?,
        label: format.names.shared(label),
        has_several_labels: labels.len() > 1,
        presence,
        is_empty: format.origin == Origin::Columns && cells.all(str::is_empty),
        origin: format.origin,
        outputs: format.outputs.clone(),
        targets: format.targets(columns, record).map_err(in_line)?,
        part: Part::Any,
        group: group
            .filter(|cell| !cell.is_empty())
            .map(|cell| format.names.shared(cell.to_owned())),
        is_group_detected: columns.is_group_detected,
        fold: columns.fold.and_then(|at| grouping::fold(&record[at])),
        size: None,
    };
    if let Some(at) = columns.split {
        let cell = &record[at];
        if let Some(part) = part(&table.names[at], cell) {
            row.part = part;
        } else if row.is_labelled() {
            let what = format!("the split `{}` is not train, val or test", excerpt(cell));
            return Err((record.line, what));
        }
    }
    Ok(row)
}

/// Normalises a path so that it is the same on every machine. A path with `\` and no `/` is read as a Windows
/// path.
fn plain_path(path: &str) -> Result<String, String> {
    let slashes = if path.contains('/') {
        path.to_owned()
    } else {
        path.replace('\\', "/")
    };
    let mut parts: Vec<&str> = Vec::new();
    for part in slashes.split('/').filter(|part| !["", "."].contains(part)) {
        match (part, parts.last()) {
            ("..", Some(&last)) if last != ".." => drop(parts.pop()),
            ("..", None) if slashes.starts_with('/') => {}
            _ => parts.push(part),
        }
    }
    if parts.last().is_none_or(|last| *last == "..") || path.contains('\0') {
        return Err(format!("the path `{}` names no file", excerpt(path)));
    }
    let root = if slashes.starts_with('/') { "/" } else { "" };
    Ok([root, &parts.join("/")].concat())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::manifest::table::text;

    #[test]
    fn a_row_takes_96_bytes_and_its_path() {
        let table = text::read(b"a/1.jpg,cat,p1\na/2.jpg,cat,p1\n", true).unwrap();
        let mut columns = Columns::only_paths(0);
        (columns.labels, columns.group) = (Labels::Column(1), Some(2));
        let format = Format::of(&table, &columns, &Layout::default());
        let rows = read(table, &columns, format).unwrap();
        assert!(size_of::<Row>() <= 96);
        for row in &rows {
            let names = [&row.label, row.group.as_ref().unwrap()];
            assert_eq!(names.map(Rc::strong_count), [2, 2]);
            assert_eq!(row.path.capacity(), row.path.len());
        }
    }
}
