//! Turns a parquet file into a table.

use serde_json::Value;

use super::headings::{is_known, matters};
use super::{Table, json};
use crate::archive::parquet::{Column, Parquet};
use crate::archive::{ArchiveError, Entry};
use crate::manifest::ListingRequest;

/// A column with more bytes per row holds documents or embeddings, and is read only if its name matters.
const WIDEST: usize = 200;

/// Reads the columns, or only the labels if there is no `request`. If the file holds `images`, their column gets the
/// names of these entries.
pub(crate) fn read(
    file: &Parquet,
    request: Option<&ListingRequest>,
    images: Option<(usize, &[Entry])>,
) -> Result<Table, ArchiveError> {
    let labels = file.labels();
    let mut columns = Vec::new();
    for (at, column) in file.columns.iter().enumerate() {
        let is_wanted = |request| {
            column.width <= WIDEST || is_known(&column.name) || matters(&column.name, request)
        };
        let is_read = labels == Some(at) || !column.holds_images && request.is_some_and(is_wanted);
        columns.push(match images {
            Some((own, entries)) if own == at => {
                entries.iter().map(|entry| entry.name.clone()).collect()
            }
            _ if is_read => file.cells(at, &|mut values| {
                // Older versions did not see the nulls in a list.
                values.retain(|value| {
                    !value.is_empty() || !request.is_some_and(ListingRequest::is_verbatim)
                });
                cell(column, values)
            })?,
            _ => Vec::new(),
        });
    }
    let record = |row: usize| {
        let cells = columns
            .iter()
            .map(move |column| column.get(row).map_or("", String::as_str));
        (row as u32 + 1, cells)
    };
    let rows = columns.iter().map(Vec::len).max().unwrap_or(0);
    let names = file
        .columns
        .iter()
        .map(|column| column.name.clone())
        .collect();
    let lists = file.columns.iter().filter(|column| column.holds_lists);
    Ok(Table {
        lists: lists.map(|column| column.name.clone()).collect(),
        ..Table::new(names, labels, (0..rows).map(record).collect())
    })
}

/// Writes values as a JSON list does, with the names of the classes in place of their numbers.
fn cell(column: &Column, values: Vec<String>) -> String {
    let classes = &column.classes;
    let named = |value: String| match value.parse::<i64>() {
        Ok(..0) if !classes.is_empty() => String::new(),
        Ok(number) => classes.get(number as usize).cloned().unwrap_or(value),
        Err(_) => value,
    };
    let mut values: Vec<String> = values.into_iter().map(named).collect();
    match values.len() {
        ..2 => values.pop().unwrap_or_default(),
        _ => json::cell(&Value::from(values)),
    }
}
