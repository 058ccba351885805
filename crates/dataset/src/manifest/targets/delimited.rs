//! Splits cells such as `a b`, `a|b`, `['a', 'b']` or `[0, 1, 1]` into labels.

use std::collections::{HashMap, HashSet};

use input::class_name;
use input::text::excerpt;
use settings::layout::EmptyCells;

use super::{vectors, verbatim};
use crate::manifest::ListingRequest;
use crate::manifest::table::marks::{Marks, Notation};
use crate::manifest::table::printed::{self, Printed};

/// The labels of a cell, each with 1 or with NaN if it is not known.
type Values = Vec<(String, f32)>;

/// The labels of each distinct cell, which are `None` if nothing is known about its image.
type Labels<'a> = HashMap<&'a str, Result<Option<Values>, String>>;

/// Reads the cells of a column, given the number of `rows` that have each. Also returns notes about how they were read.
pub(super) fn read<'a>(
    rows: &HashMap<&'a str, usize>,
    are_repeated: bool,
    request: &ListingRequest,
) -> (Labels<'a>, Vec<String>) {
    if request.is_verbatim() {
        let names = verbatim::split(&rows.keys().copied().collect(), are_repeated).into_iter();
        let values = |names: Vec<String>| names.into_iter().map(|name| (name, 1.0)).collect();
        let labels = names.map(|(cell, names)| (cell, Ok(Some(values(names)))));
        return (labels.collect(), Vec::new());
    }
    let column = Column::of(rows, are_repeated, request);
    let labels = rows.keys().map(|cell| (*cell, column.read(cell)));
    let note = |delimiter| format!("the labels in a cell are separated by {delimiter:?}");
    let notes = [
        column.delimiter.map(note),
        column.notation.note.map(str::to_owned),
    ];
    (labels.collect(), notes.into_iter().flatten().collect())
}

/// The distinct cells of a column, and the rules that all of them decide.
struct Column<'a> {
    cells: HashMap<&'a str, Printed>,
    /// The one delimiter that applies to all cells.
    delimiter: Option<char>,
    /// The length of the lists, if they are vectors whose positions are the labels.
    width: Option<usize>,
    /// How the entries of vectors and the values of dictionaries are read.
    notation: Notation,
    /// Whether an empty cell means that the image has no label.
    empty_is_negative: bool,
}

impl<'a> Column<'a> {
    /// Takes the number of `rows` that have each cell. If images `are_repeated` in several rows, a cell is more likely
    /// one name. The names that the `request` knows are never split.
    fn of(rows: &HashMap<&'a str, usize>, are_repeated: bool, request: &ListingRequest) -> Self {
        let layout = &request.source.layout;
        let known: HashSet<&str> = request.known.iter().map(String::as_str).collect();
        let parsed = Vec::from_iter(rows.keys().map(|cell| (*cell, printed::parse(cell))));
        let is_filled = |value: &Printed| *value != Printed::List(Vec::new());
        let has_lists = (parsed.iter()).any(|(_, value)| value.as_ref().is_some_and(is_filled));
        let delimiter = (!has_lists).then(|| delimiter(rows, are_repeated, &known));
        let delimiter = delimiter.flatten();
        let split = |cell: &str| match delimiter.filter(|_| !known.contains(cell)) {
            _ if cell.is_empty() => Vec::new(),
            Some(delimiter) => parts(cell, delimiter),
            None => vec![cell.to_owned()],
        };
        let value = |(cell, value): (&'a str, Option<Printed>)| {
            (cell, value.unwrap_or_else(|| Printed::List(split(cell))))
        };
        let cells: HashMap<&str, Printed> = parsed.into_iter().map(value).collect();
        let lists = cells.iter().filter_map(|(cell, value)| match value {
            Printed::List(items) if !items.is_empty() => Some((&items[..], rows[cell])),
            _ => None,
        });
        let width = vectors::width(&Vec::from_iter(lists));
        let marks = cells.values().map(|value| match value {
            Printed::List(items) if width.is_some() => Marks::of(items.iter().map(String::as_str)),
            Printed::Mapping(entries) => Marks::of(entries.iter().map(|(_, value)| value.as_str())),
            _ => Marks::default(),
        });
        let marks = marks.fold(Marks::default(), Marks::union);
        let usual = match width.is_some() {
            true => EmptyCells::Unknown,
            false => EmptyCells::Negative,
        };
        Self {
            cells,
            delimiter,
            width,
            notation: Notation::of(marks, marks, layout),
            empty_is_negative: layout.empty_cells.unwrap_or(usual) == EmptyCells::Negative,
        }
    }

    /// Returns the labels of one of the cells, or `None` if nothing is known about its image.
    fn read(&self, cell: &str) -> Result<Option<Values>, String> {
        let entries = match (&self.cells[cell], self.width) {
            _ if cell.is_empty() => return Ok(self.empty_is_negative.then(Vec::new)),
            (Printed::List(items), _) if items.iter().any(|item| item == "...") => {
                return Err(format!(
                    "`{}` was shortened when it was printed: write the array with `tolist()`",
                    excerpt(cell)
                ));
            }
            (Printed::Mapping(entries), _) => entries.clone(),
            (Printed::List(items), Some(width)) if items.len() == width => {
                let positions = (0..width).map(|at| at.to_string());
                positions.zip(items.iter().cloned()).collect()
            }
            (Printed::List(items), width) if width.is_none() || items.is_empty() => {
                return Ok(Some(items.iter().filter_map(|item| named(item)).collect()));
            }
            (Printed::Scalar(item), None) => return Ok(Some(Vec::from_iter(named(item)))),
            (_, width) => {
                return Err(format!(
                    "`{}` does not have the {} entries of the other label vectors: write one for each label",
                    excerpt(cell),
                    width.unwrap_or_default()
                ));
            }
        };
        let mut values = Vec::new();
        for (name, entry) in entries {
            let value = self.notation.read(&entry);
            let flaw = |why| format!("`{}` has `{}`, {why}", excerpt(cell), excerpt(&entry));
            values.push((name, value.map_err(flaw)?));
        }
        let is_known = values.iter().any(|(_, value)| !value.is_nan());
        values.retain(|(_, value)| *value != 0.0);
        Ok(is_known.then_some(values))
    }
}

/// Returns the label that an item names, unless it is empty.
fn named(item: &str) -> Option<(String, f32)> {
    let name = class_name::whole_number(item).unwrap_or_else(|| item.to_owned());
    (!name.is_empty()).then_some((name, 1.0))
}

/// Returns the first delimiter that separates labels in the `cells`.
fn delimiter(
    cells: &HashMap<&str, usize>,
    are_repeated: bool,
    known: &HashSet<&str>,
) -> Option<char> {
    let is_cell = |part: &String| part.is_empty() || cells.contains_key(part.as_str());
    let separates = |delimiter: &char| {
        let joined = cells.keys();
        let mut joined = joined.filter(|cell| cell.contains(*delimiter) && !known.contains(*cell));
        match delimiter {
            ',' | ' ' if are_repeated => {
                joined.any(|cell| parts(cell, *delimiter).iter().all(is_cell))
            }
            // Words that occur in only one combination are a name.
            ' ' if cells.keys().any(|cell| has_words(cell)) => {
                let words = Vec::from_iter(joined.flat_map(|cell| parts(cell, ' ')));
                let distinct: HashSet<&String> = words.iter().collect();
                let is_name = |word: &String| is_cell(word) || known.contains(word.as_str());
                distinct.len() < words.len() || words.iter().any(is_name)
            }
            _ => joined.next().is_some(),
        }
    };
    ['|', ';', '\n', ',', ' '].into_iter().find(separates)
}

/// Whether a cell has letters other than those of `set()` and the like.
fn has_words(cell: &str) -> bool {
    cell.contains(char::is_alphabetic) && printed::parse(cell).is_none()
}

/// Splits a cell. The empty parts between two delimiters are kept, because they are the unknown entries of a vector.
fn parts(cell: &str, delimiter: char) -> Vec<String> {
    let mut parts = match delimiter {
        '|' => class_name::split(cell),
        ' ' => cell.split_whitespace().map(str::to_owned).collect(),
        _ => cell.split(delimiter).map(str::to_owned).collect(),
    };
    for part in &mut parts {
        *part = part.trim().to_owned();
    }
    let is_filled = |part: &String| !part.is_empty();
    parts.truncate(parts.iter().rposition(is_filled).map_or(0, |last| last + 1));
    parts.split_off(parts.iter().position(is_filled).unwrap_or(0))
}
