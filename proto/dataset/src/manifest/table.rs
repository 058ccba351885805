//! Parses the rows of a CSV file, tolerating the variants that people, spreadsheets and Windows produce.

use std::collections::HashSet;

use csv::{ReaderBuilder, StringRecord, Trim};
use input::text::{excerpt, printable, quoted};

use super::Part;
use super::error::few;

/// The accepted names of the path column, as [`plain_name`] normalises them, in order of preference.
const PATHS: [&str; 13] = [
    "path",
    "filepath",
    "filename",
    "file",
    "imagepath",
    "imagefile",
    "imagename",
    "image",
    "imgpath",
    "img",
    "imageid",
    "id",
    "idcode",
];
const LABELS: [&str; 6] = [
    "label",
    "labels",
    "class",
    "classname",
    "category",
    "target",
];
const SPLIT: &str = "split";

/// A line number, and the error in that line.
pub(super) type LineError = (u64, String);

pub(super) struct Row {
    pub(super) line: u64,
    /// The normalised path, with `/` as its separator and `..` only at the start.
    pub(super) path: String,
    pub(super) label: String,
    pub(super) part: Part,
    /// The size of the file in bytes, once the file is found.
    pub(super) size: Option<u64>,
}

/// A CSV record with its line number.
type Record = (u64, StringRecord);

struct Columns {
    path: usize,
    label: usize,
    /// The index and name of the split column.
    split: Option<(usize, String)>,
    /// The indices of the other non-empty columns, which are ignored.
    others: Vec<usize>,
}

/// Parses a CSV file into rows and a note about ignored columns. Unless `labelled` is set, only the paths are
/// read.
pub(super) fn read(text: &[u8], labelled: bool) -> Result<(Vec<Row>, Option<String>), LineError> {
    let delimiter = delimiter(text);
    if let Some(line) = open_quote(text, delimiter) {
        return Err((line, NOT_CLOSED.to_owned()));
    }
    let mut reader = ReaderBuilder::new()
        .has_headers(false)
        .trim(Trim::All)
        .flexible(true)
        .delimiter(delimiter)
        .from_reader(text);
    let mut records: Vec<Record> = Vec::new();
    for record in reader.records() {
        let record = record.map_err(|error| unreadable(&error, text))?;
        // Spreadsheets keep empty rows where cells were deleted.
        if !record.iter().all(str::is_empty) {
            records.push((line(record.position(), text), record));
        }
    }
    // Exported files may have titles and other lines above the header.
    let first = records.iter().take(10).position(is_header).unwrap_or(0);
    records.drain(..first);
    let (top, header) = if records.is_empty() {
        (1, StringRecord::new())
    } else {
        records.remove(0)
    };
    let values = header.len();
    if let Some((line, record)) = records.iter().find(|(_, record)| record.len() != values) {
        let found = super::error::counted(&record.len(), "value");
        let what = format!("{found} instead of the {values} that the header names");
        return Err((*line, what));
    }
    let columns = Columns::of(&header, &records, labelled).map_err(|what| (top, what))?;
    let row = |(line, record): &Record| {
        let row = row(*line, record, &columns, delimiter);
        row.map_err(|what| (*line, what))
    };
    let rows: Result<_, _> = records.iter().map(row).collect();
    Ok((rows?, columns.unused(&header)))
}

fn is_header((_, record): &Record) -> bool {
    record.iter().any(is_known)
}

/// Whether a cell is an accepted name of the path or the label column.
fn is_known(cell: &str) -> bool {
    let name = plain_name(cell);
    PATHS.contains(&&*name) || LABELS.contains(&&*name)
}

/// Detects the delimiter from the header, which may have title lines above it. Spreadsheets use tabs, or
/// semicolons in locales with a decimal comma.
fn delimiter(text: &[u8]) -> u8 {
    let lines = text.split(|byte| matches!(byte, b'\n' | b'\r'));
    let lines = lines.filter(|line| !line.is_empty()).take(10);
    let mut tries = lines.flat_map(|line| [b',', b';', b'\t'].map(|delimiter| (line, delimiter)));
    let names_columns = |(line, delimiter): &(&[u8], u8)| {
        let mut cells = line.split(|byte| byte == delimiter);
        cells.any(|cell| is_known(&String::from_utf8_lossy(cell)))
    };
    let in_top = (tries.clone().take(3)).find(|(line, delimiter)| line.contains(delimiter));
    let found = tries.find(names_columns).or(in_top);
    found.map_or(b',', |(_, delimiter)| delimiter)
}

const NOT_CLOSED: &str = "a cell begins with a quote that is not closed: close it, or remove it";

/// Returns the line of a quote that opens a cell but is never properly closed, and so would swallow later
/// rows.
fn open_quote(text: &[u8], delimiter: u8) -> Option<u64> {
    let (mut line, mut open, mut before) = (1, None, b'\n');
    let mut bytes = text.iter().copied().peekable();
    while let Some(byte) = bytes.next() {
        match open {
            // A doubled quote is an escaped quote.
            Some(_) if byte == b'"' && bytes.next_if_eq(&b'"').is_some() => {}
            Some(start) if byte == b'"' => {
                let ends = |next: &u8| *next == delimiter || next.is_ascii_whitespace();
                if start != line && !bytes.peek().is_none_or(ends) {
                    return Some(start);
                }
                open = None;
            }
            None if byte == b'"' && [delimiter, b'\n', b'\r'].contains(&before) => {
                open = Some(line);
            }
            _ => {}
        }
        line += u64::from(byte == b'\n');
        before = byte;
    }
    open
}

impl Columns {
    fn of(header: &StringRecord, records: &[Record], labelled: bool) -> Result<Self, String> {
        let names: Vec<String> = header.iter().map(plain_name).collect();
        let place = |known: &&str| names.iter().position(|name| name == known);
        let mut path = PATHS.iter().find_map(place);
        let mut label = LABELS.iter().find_map(place);
        // A column of any name is the split column if its values are `train` and other splits.
        let divides = |at: &usize| {
            let parts = (records.iter()).map(|(_, record)| part(&names[*at], &record[*at]));
            let parts: Option<HashSet<Part>> = parts.collect();
            parts.is_some_and(|parts| parts.contains(&Part::Train) && parts.len() > 1)
        };
        let mut free = (0..names.len()).filter(|at| ![path, label].contains(&Some(*at)));
        let split = place(&SPLIT).or_else(|| free.find(divides));
        let is_other = |at: &usize| ![path, label, split].contains(&Some(*at));
        let has_values = |at: &usize| records.iter().any(|(_, record)| !record[*at].is_empty());
        let others = (0..names.len()).filter(is_other).filter(has_values);
        let mut others: Vec<usize> = others.collect();
        // If only the path or only the label column is recognised, a single other column must be the missing
        // one.
        if let ([other], true) = (&others[..], path.is_some() != label.is_some()) {
            (path, label) = (path.or(Some(*other)), label.or(Some(*other)));
            others.clear();
        }
        let (label, split) = if labelled {
            (label, split)
        } else {
            (path, None)
        };
        let missing = |name: &str| {
            let header = header.iter().collect::<Vec<_>>().join(",");
            format!(
                "the header `{}` names no column `{name}`; it has to be `path,label` or \
                 `path,label,split`",
                excerpt(&header)
            )
        };
        Ok(Self {
            path: path.ok_or_else(|| missing("path"))?,
            label: label.ok_or_else(|| missing("label"))?,
            split: split.map(|at| (at, names[at].clone())),
            others,
        })
    }

    /// Returns a note that lists the ignored columns, if there are any.
    fn unused(&self, header: &StringRecord) -> Option<String> {
        let name = |at: &usize| match &header[*at] {
            "" => format!("number {}", at + 1),
            name => quoted(name),
        };
        let names: Vec<String> = self.others.iter().map(name).collect();
        let hint = match self.split {
            Some(_) => "",
            None => "; a column named split, with train, val and test, would define the split",
        };
        let columns = printable(&few(&names));
        (!names.is_empty()).then(|| format!("ignored columns of the list: {columns}{hint}"))
    }
}

/// Normalises a column name to its lower-case letters and digits.
fn plain_name(name: &str) -> String {
    let letters = name.chars().filter(|character| character.is_alphanumeric());
    letters.flat_map(char::to_lowercase).collect()
}

/// Returns the split that a cell names, or that a boolean selects in a column such as `is_valid`.
fn part(column: &str, cell: &str) -> Option<Part> {
    let asked = || Part::named(column.strip_prefix("is")?).filter(|part| *part != Part::Train);
    Part::named(cell).or_else(|| match cell.to_lowercase().as_str() {
        "true" | "yes" | "1" => asked(),
        "false" | "no" | "0" => asked().map(|_| Part::Train),
        _ => None,
    })
}

fn row(line: u64, record: &StringRecord, columns: &Columns, delimiter: u8) -> Result<Row, String> {
    let (path, label) = (&record[columns.path], &record[columns.label]);
    let holds_rows = |cell: &&str| cell.contains('\n') && cell.contains(char::from(delimiter));
    if [path, label].iter().any(holds_rows) {
        return Err(NOT_CLOSED.to_owned());
    }
    let path = plain_path(path)?;
    if label.is_empty() {
        return Err("the label is empty".to_owned());
    }
    let part = match &columns.split {
        None => Part::Any,
        Some((at, name)) => part(name, &record[*at]).ok_or_else(|| {
            let split = excerpt(&record[*at]);
            format!("the split `{split}` is not train, val or test")
        })?,
    };
    Ok(Row {
        line,
        path,
        label: label.to_owned(),
        part,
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

/// Returns the line number of a record. The CSV reader's position lies before any empty lines that precede
/// it.
fn line(position: Option<&csv::Position>, text: &[u8]) -> u64 {
    let Some(position) = position else {
        return 1;
    };
    let rest = text.get(position.byte() as usize..).unwrap_or_default();
    let empty = rest.iter().take_while(|byte| matches!(byte, b'\r' | b'\n'));
    position.line() + empty.filter(|byte| **byte == b'\n').count() as u64
}

fn unreadable(error: &csv::Error, text: &[u8]) -> LineError {
    let what = match error.kind() {
        csv::ErrorKind::Utf8 { .. } => {
            "it is not valid UTF-8: save the list as `CSV UTF-8`".to_owned()
        }
        _ => error.to_string(),
    };
    (line(error.position(), text), what)
}
