//! Reads the path, label, split and group of each record of a table.

use csv::StringRecord;
use input::text::excerpt;

use super::columns::{Columns, Labels, part, truth};
use super::json::choices;
use super::text::{NOT_CLOSED, NOT_UTF8};
use super::{LineError, Record, Table};
use crate::manifest::Part;

pub(crate) struct Row {
    pub(crate) line: u64,
    /// The normalised path, with `/` as its separator and `..` only at the start.
    pub(crate) path: String,
    /// The label, which is empty if the row has none. Several labels are separated by commas.
    pub(crate) label: String,
    pub(crate) has_several_labels: bool,
    pub(crate) part: Part,
    pub(crate) group: Option<String>,
    /// The size of the file in bytes, once the file is found.
    pub(crate) size: Option<u64>,
}

pub(crate) fn read(table: &Table, columns: &Columns) -> Result<Vec<Row>, LineError> {
    table
        .records
        .iter()
        .map(|record| check_text(table, columns, record).and_then(|()| of(table, columns, record)))
        .collect()
}

fn labels(table: &Table, columns: &Columns, record: &StringRecord) -> Vec<String> {
    match &columns.labels {
        Labels::Column(at) => choices(&record[*at]).unwrap_or_else(|| vec![record[*at].to_owned()]),
        Labels::OneHot(all) => {
            let set = all.iter().filter(|at| truth(&record[**at]) == Some(true));
            set.map(|at| table.name(*at)).collect()
        }
        _ => Vec::new(),
    }
}

/// Refuses a row of a list whose path or label shows an unclosed quote or a wrong encoding.
fn check_text(table: &Table, columns: &Columns, (line, record): &Record) -> Result<(), LineError> {
    let cells = [
        &record[columns.path],
        &labels(table, columns, record).join(", "),
    ];
    if cells
        .iter()
        .any(|cell| cell.contains('\n') && cell.contains([',', ';', '\t']))
    {
        return Err((*line, NOT_CLOSED.to_owned()));
    }
    if cells
        .iter()
        .any(|cell| cell.contains(char::REPLACEMENT_CHARACTER))
    {
        return Err((*line, NOT_UTF8.to_owned()));
    }
    Ok(())
}

pub(crate) fn of(
    table: &Table,
    columns: &Columns,
    (line, record): &Record,
) -> Result<Row, LineError> {
    let labels = labels(table, columns, record);
    let (path, label) = (&record[columns.path], labels.join(", "));
    let named = columns
        .split
        .map(|at| (part(&table.names[at], &record[at]), &record[at]));
    let part = match named {
        Some((Some(part), _)) => part,
        Some((None, cell)) if !label.is_empty() => {
            let what = format!("the split `{}` is not train, val or test", excerpt(cell));
            return Err((*line, what));
        }
        _ => Part::Any,
    };
    let group = columns.group.map(|at| &record[at]);
    Ok(Row {
        line: *line,
        path: plain_path(path).map_err(|what| (*line, what))?,
        label,
        has_several_labels: labels.len() > 1,
        part,
        group: group.filter(|cell| !cell.is_empty()).map(str::to_owned),
        size: None,
    })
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
