//! Reads the path, label, split and group of each record of a table.

use std::collections::HashMap;
use std::rc::Rc;

use csv::StringRecord;
use input::text::excerpt;
use protocol::Targets;

use super::columns::{Columns, part};
use super::json::choices;
use super::numbers::{Decimal, indicator, is_unknown, truth};
use super::text::{NOT_CLOSED, NOT_UTF8};
use super::{Labels, LineError, Record, Table};
use crate::manifest::groups::Numbers;
use crate::manifest::{DataFile, Part};

pub(crate) struct Row {
    pub(crate) line: u64,
    /// The normalised path, with `/` as its separator and `..` only at the start.
    pub(crate) path: String,
    /// The label, which is empty if the row has none. Several labels are separated by commas.
    pub(crate) label: String,
    pub(crate) has_several_labels: bool,
    pub(crate) origin: Origin,
    /// The names to which `targets` refers, until the tables are merged. The rows of a table share them.
    pub(crate) outputs: Rc<[String]>,
    pub(crate) targets: Targets,
    pub(crate) part: Part,
    pub(crate) group: Option<String>,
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
            Origin::Delimited => {
                self.label.is_empty() || !is_unknown(&self.label) && self.label != "-1"
            }
            Origin::Columns => {
                self.targets.iter().filter(|(_, it)| it.is_nan()).count() < self.outputs.len()
            }
        }
    }

    /// Whether the cells of the labels or targets are empty.
    pub(crate) fn is_blank(&self) -> bool {
        !self.is_labelled()
            || self.origin == Origin::Delimited && ["", "[]"].contains(&self.label.as_str())
    }
}

/// Returns a function that turns rows into the files of a manifest with these `classes`, and numbers their groups.
pub(crate) fn to_file(classes: &[String]) -> impl FnMut(Row) -> DataFile {
    let numbers: HashMap<&str, u32> = classes.iter().map(String::as_str).zip(0..).collect();
    let mut groups = Numbers::default();
    move |row| DataFile {
        targets: row.targets,
        path: row.path,
        size: row.size.unwrap_or(0),
        label: numbers.get(row.label.as_str()).copied().unwrap_or(0),
        part: row.part,
        group: row.group.map(|name| groups.of(name)),
    }
}

/// What the rows of a table have in common.
pub(crate) struct Format {
    origin: Origin,
    outputs: Rc<[String]>,
    /// The decimal separator of each column of numbers.
    decimals: Vec<Decimal>,
}

impl Format {
    pub(crate) fn of(table: &Table, columns: &Columns) -> Self {
        let decimal = |at: &usize| Decimal::of(table.cells(*at), table.delimiter);
        let (origin, outputs, decimals): (_, &[usize], _) = match &columns.labels {
            Labels::Numbers(all) => (Origin::Columns, all, all.iter().map(decimal).collect()),
            Labels::Indicators(all) => (Origin::Columns, all, Vec::new()),
            Labels::Delimited(_) => (Origin::Delimited, &[], Vec::new()),
            _ => (Origin::Name, &[], Vec::new()),
        };
        Self {
            origin,
            outputs: outputs.iter().map(|at| table.name(*at)).collect(),
            decimals,
        }
    }

    fn targets(&self, columns: &Columns, record: &StringRecord) -> Result<Targets, String> {
        const NOT_BINARY: &str = "which is not 0 or 1: write one of them, leave the cell empty if the label is not \
                                  known, or name other columns with --label-column";
        let read = |(output, (name, at)): (usize, (&String, &usize))| {
            let cell = &record[*at];
            let value = match self.decimals.get(output) {
                Some(decimal) => decimal.read(cell),
                None => indicator(cell).ok_or(NOT_BINARY),
            };
            let flaw = |why| {
                let (name, cell) = (excerpt(name), excerpt(cell));
                format!("the column `{name}` has `{cell}`, {why}")
            };
            value.map(|value| (output as u32, value)).map_err(flaw)
        };
        let named = self.outputs.iter().zip(columns.labels.columns());
        named.enumerate().map(read).collect()
    }
}

pub(crate) fn read(table: &Table, columns: &Columns) -> Result<Vec<Row>, LineError> {
    let format = Format::of(table, columns);
    if format.outputs.iter().any(|name| is_garbled(name)) {
        return Err((table.line, NOT_UTF8.to_owned()));
    }
    let row = |record| {
        check_text(table, columns, record).and_then(|()| of(table, columns, &format, record))
    };
    table.records.iter().map(row).collect()
}

fn labels(table: &Table, columns: &Columns, record: &StringRecord) -> Vec<String> {
    match &columns.labels {
        Labels::Column(at) => choices(&record[*at]).unwrap_or_else(|| vec![record[*at].to_owned()]),
        Labels::Delimited(at) if !["-", "None"].contains(&&record[*at]) => {
            vec![record[*at].to_owned()]
        }
        Labels::OneHot(all) => {
            let set = all.iter().filter(|at| truth(&record[**at]) == Some(true));
            set.map(|at| table.name(*at)).collect()
        }
        _ => Vec::new(),
    }
}

/// Refuses a row of a list whose path or label shows an unclosed quote or a wrong encoding.
fn check_text(table: &Table, columns: &Columns, (line, record): &Record) -> Result<(), LineError> {
    let label = labels(table, columns, record).join(", ");
    let cells = [&record[columns.path], &label];
    let holds_rows = |cell: &str| cell.contains('\n') && cell.contains([',', ';', '\t']);
    if cells.into_iter().any(holds_rows) {
        return Err((*line, NOT_CLOSED.to_owned()));
    }
    if cells.into_iter().any(is_garbled) {
        return Err((*line, NOT_UTF8.to_owned()));
    }
    Ok(())
}

fn is_garbled(cell: &str) -> bool {
    cell.contains(char::REPLACEMENT_CHARACTER)
}

pub(crate) fn of(
    table: &Table,
    columns: &Columns,
    format: &Format,
    (line, record): &Record,
) -> Result<Row, LineError> {
    let labels = labels(table, columns, record);
    let (path, label) = (&record[columns.path], labels.join(", "));
    let group = columns.group.map(|at| &record[at]);
    let in_line = |what| (*line, what);
    let mut row = Row {
        line: *line,
        path: plain_path(path).map_err(in_line)?,
        label,
        has_several_labels: labels.len() > 1,
        origin: format.origin,
        outputs: format.outputs.clone(),
        targets: format.targets(columns, record).map_err(in_line)?,
        part: Part::Any,
        group: group.filter(|cell| !cell.is_empty()).map(str::to_owned),
        size: None,
    };
    if let Some(at) = columns.split {
        let cell = &record[at];
        if let Some(part) = part(&table.names[at], cell) {
            row.part = part;
        } else if row.is_labelled() {
            let what = format!("the split `{}` is not train, val or test", excerpt(cell));
            return Err((*line, what));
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
    Ok(format!("{root}{}", parts.join("/")))
}
