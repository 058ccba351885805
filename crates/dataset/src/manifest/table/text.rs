//! Splits the text of a list into a header and records, tolerating the variants that people, spreadsheets and
//! Windows produce.

use std::borrow::Cow;
use std::collections::HashSet;

use csv::{ReaderBuilder, StringRecord};

use super::headings::is_known;
use super::records::{Record, Records};
use super::{LineError, Table};
use crate::extension::IMAGES;
use crate::manifest::MAX_FILES;
use crate::manifest::error::counted;

/// The number of lines at the start of a list among which its header lies.
const TOP: usize = 10;
/// The CSV delimiters that are detected. Excel writes semicolons in locales with a decimal comma, and tabs in text
/// exports.
pub const DELIMITERS: [u8; 3] = *b",;\t";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Separator {
    Byte(u8),
    /// `path label`, where both may contain spaces.
    SpaceAfterPath,
    /// `3 path` or `cat path`.
    SpaceAfterWord,
    /// One path per line.
    None,
}

impl Separator {
    /// Those that are tried if the detected one gives no path of a file, each with its effect on a line.
    pub(crate) const OTHERS: [(Self, &str); 7] = [
        (Self::Byte(b'\t'), "split at tabs"),
        (Self::Byte(b';'), "split at semicolons"),
        (Self::Byte(b','), "split at commas"),
        (Self::Byte(b'|'), "split at `|`"),
        (Self::Byte(b':'), "split at colons"),
        (Self::None, "not split"),
        (Self::SpaceAfterWord, "split at the first space"),
    ];
}

/// Parses a delimited list. Unless it is `labelled`, a line such as `01 beach.jpg` is one path.
pub(crate) fn read(text: &[u8], labelled: bool) -> Result<Table, LineError> {
    if labelled {
        limit_lines(text)?;
    }
    read_with(text, separator(text, labelled))
}

pub(crate) fn read_with(text: &[u8], separator: Separator) -> Result<Table, LineError> {
    let (mut records, delimiter) = match separator {
        Separator::Byte(delimiter) => (delimited(text, delimiter)?, Some(delimiter)),
        separator => (spaced(text, separator), None),
    };
    let (start, has_header) = start(&records);
    let first = records.iter().nth(start);
    let line = first.map_or(1, |first| first.line);
    let name = |cell: &str| if has_header { cell } else { "" }.to_owned();
    let names = Vec::from_iter(first.into_iter().flat_map(Record::cells).map(name));
    records.remove_first(start + usize::from(has_header));
    let values = names.len();
    if let Some(record) = records.iter().find(|record| record.len() != values) {
        let found = counted(&record.len(), "value");
        let what = match has_header {
            true => format!("{found} instead of the {values} that the header names"),
            false => format!("{found} instead of the {values} in line {line}"),
        };
        return Err((record.line, what));
    }
    Ok(Table {
        line,
        names,
        has_header,
        delimiter,
        labels: None,
        lists: HashSet::new(),
        records,
    })
}

/// Refuses a `text` with more lines than a run can have images, before anything parses them.
pub(crate) fn limit_lines(text: &[u8]) -> Result<(), LineError> {
    let lines = text.split(|byte| matches!(byte, b'\n' | b'\r'));
    let mut lines = lines.filter(|line| !line.is_empty());
    // One line may be the header.
    match text.len() > 2 * MAX_FILES && lines.nth(MAX_FILES + 1).is_some() {
        true => Err(too_many_rows()),
        false => Ok(()),
    }
}

pub(crate) fn too_many_rows() -> LineError {
    (0, format!("too many rows; a run can have {MAX_FILES}"))
}

/// Returns the position of the header and `true`, or that of the first image and `false`. Exported files may have
/// titles and comments above either.
fn start(records: &Records) -> (usize, bool) {
    let cells = |at: usize| records.at(at).cells();
    let is_comment = |at: &usize| cells(*at).next().is_some_and(|cell| cell.starts_with('#'));
    let first = (0..records.len()).find(|at| !is_comment(at)).unwrap_or(0);
    let end = records.len().min(first + TOP);
    let image = (0..end).find(|at| cells(*at).any(|cell| image_end(cell) == Some(cell.len())));
    let known = |at: &usize| cells(*at).filter(|cell| is_known(cell)).count();
    let filled = |at: &usize| cells(*at).filter(|cell| !cell.is_empty()).count();
    let headers = (0..image.unwrap_or(end)).rev().filter(|at| known(at) > 0);
    let fits = |at: &usize| cells(*at).count() == cells(end - 1).count();
    let headers = headers.filter(|at| !is_comment(at) || fits(at));
    if let Some(header) = headers.max_by_key(|at| (known(at), filled(at))) {
        return (header, true);
    }
    match image {
        Some(at) if at > first && fits(&(at - 1)) && filled(&(at - 1)) + 1 >= filled(&at) => {
            (at - 1, true)
        }
        Some(at) => (at, false),
        None if records.is_empty() => (0, false),
        // An image's id has a digit or a folder, and the name of a column usually has neither.
        None => (
            first,
            !records.at(first)[0]
                .contains(|character: char| character.is_ascii_digit() || character == '/'),
        ),
    }
}

/// Returns the end of the first image extension in `text` that ends a cell.
fn image_end(text: &str) -> Option<usize> {
    text.match_indices('.').find_map(|(dot, _)| {
        let rest = &text[dot + 1..];
        let ends = |character: char| character.is_whitespace() || ",;\"'".contains(character);
        let extension = &rest[..rest.find(ends).unwrap_or(rest.len())];
        let is_image = IMAGES
            .iter()
            .any(|known| known.eq_ignore_ascii_case(extension));
        is_image.then_some(dot + 1 + extension.len())
    })
}

/// Detects the separator from the header, or else from what follows the first image's name.
pub(crate) fn separator(text: &[u8], labelled: bool) -> Separator {
    let lines = text.split(|byte| matches!(byte, b'\n' | b'\r'));
    let lines = lines
        .filter(|line| !line.trim_ascii().is_empty())
        .take(2 * TOP);
    let lines: Vec<Cow<str>> = lines.map(String::from_utf8_lossy).collect();
    let image = (lines.iter().enumerate()).find_map(|(at, line)| Some((at, image_end(line)?)));
    let above = &lines[..image.map_or(lines.len().min(TOP), |(at, _)| at)];
    let above = above
        .iter()
        .filter(|line| !line.starts_with('#') || image.is_some());
    let tries = above.flat_map(|line| DELIMITERS.map(|byte| (line, byte)));
    let mut headers = tries.filter(|(line, byte)| line.split(char::from(*byte)).any(is_known));
    let has_cells = |(line, byte): &(&Cow<str>, u8)| line.contains(char::from(*byte));
    if let Some((_, byte)) = headers.clone().find(has_cells) {
        return Separator::Byte(byte);
    }
    let rows = lines[image.map_or(0, |(at, _)| at)..].iter();
    let rows = rows.filter(|line| !line.starts_with('#'));
    let in_all = |byte: &u8| rows.clone().all(|line| line.contains(char::from(*byte)));
    let next = image.and_then(|(at, end)| {
        lines[at][end..]
            .bytes()
            .find(|byte| !b"\"' ".contains(byte))
    });
    let numbered = |line: &Cow<str>| {
        (line.trim().split_once(' ')).is_some_and(|(first, _)| first.parse::<i64>().is_ok())
    };
    match (next, DELIMITERS.into_iter().find(in_all)) {
        (Some(byte), _) if DELIMITERS.contains(&byte) => Separator::Byte(byte),
        (Some(_), _) => Separator::SpaceAfterPath,
        _ if headers.next().is_some() => Separator::Byte(b','),
        (None, Some(byte)) => Separator::Byte(byte),
        _ if image.is_none() && in_all(&b' ') => Separator::SpaceAfterPath,
        _ if labelled && rows.clone().all(numbered) => Separator::SpaceAfterWord,
        _ => Separator::None,
    }
}

fn delimited(text: &[u8], delimiter: u8) -> Result<Records, LineError> {
    if let Some(line) = open_quote(text, delimiter) {
        return Err((line, NOT_CLOSED.to_owned()));
    }
    let mut records = Records::for_text(text.len());
    for (line, record) in csv_records(text, delimiter) {
        records.push(line as u32, &record);
    }
    Ok(records)
}

/// Returns the trimmed records that are not empty, each with its line.
pub fn csv_records(text: &[u8], delimiter: u8) -> impl Iterator<Item = (u64, StringRecord)> {
    let reader = ReaderBuilder::new()
        .has_headers(false)
        .flexible(true)
        .delimiter(delimiter)
        .from_reader(text);
    // A flexible reader of bytes in memory has no errors.
    let records = reader.into_byte_records().flatten().map(|record| {
        let number = line(record.position(), text);
        // Another encoding matters only in the cells that are used.
        let mut record = StringRecord::from_byte_record_lossy(record);
        record.trim();
        (number, record)
    });
    // Spreadsheets keep empty rows where cells were deleted.
    records.filter(|(_, record)| !record.iter().all(str::is_empty))
}

/// Splits each line into a first cell and the rest. The rest is one label, which may contain spaces, unless all
/// lines have equally many words there, and either a header names them or they start with a number.
fn spaced(text: &[u8], separator: Separator) -> Records {
    let text = String::from_utf8_lossy(text);
    let newline = if text.contains('\n') { '\n' } else { '\r' };
    let lines = (1..).zip(text.split(newline).map(str::trim));
    let lines = lines.filter(|(_, line)| !line.is_empty());
    let lines = lines.filter(|(_, line)| !line.starts_with('#') || image_end(line).is_some());
    let cut = |(number, line)| {
        let space = str::find(line, char::is_whitespace);
        let end = match separator {
            Separator::SpaceAfterPath => image_end(line).or(space),
            Separator::SpaceAfterWord => space,
            _ => None,
        };
        let (first, rest) = line.split_at(end.unwrap_or(line.len()));
        let rest = rest.trim_matches(['"', ' ', '\t']);
        (number, first.trim_matches('"'), rest)
    };
    let lines: Vec<(u32, &str, &str)> = lines.map(cut).collect();
    let start = lines
        .iter()
        .position(|(_, first, _)| image_end(first).is_some());
    let (above, rows) = lines.split_at(start.unwrap_or(0));
    let width = |(.., rest): &(u32, &str, &str)| rest.split_whitespace().count();
    let is_numbered = |(.., rest): &(u32, &str, &str)| {
        (rest.split_whitespace().next()).is_some_and(|word| word.parse::<f64>().is_ok())
    };
    let columns = rows.first().map(width);
    let are_columns = separator == Separator::SpaceAfterPath
        && rows.iter().all(|row| Some(width(row)) == columns)
        && (above.last().map(width) == columns || rows.iter().all(is_numbered));
    // The header of CelebA's list of -1 and 1 names only the columns after the path.
    let is_signed = |(.., rest): &(u32, &str, &str)| {
        rest.split_whitespace()
            .all(|word| ["-1", "1"].contains(&word))
    };
    let short_header = above.last().filter(|header| {
        are_columns
            && columns == Some(width(header) + 1)
            && width(header) > 0
            && rows.iter().all(is_signed)
    });
    let record = |line @ &(number, first, rest)| {
        let mut cells = Vec::from_iter((short_header == Some(line)).then_some("path"));
        cells.push(first);
        if are_columns {
            cells.extend(rest.split_whitespace());
        } else if separator != Separator::None {
            cells.push(rest);
        }
        (number, cells)
    };
    lines.iter().map(record).collect()
}

pub(crate) const NOT_UTF8: &str = "it is not valid UTF-8: save the list as `CSV UTF-8`";
pub(crate) const NOT_CLOSED: &str =
    "a cell begins with a quote that is not closed: close it, or remove it";

/// Returns the line of a quote that opens a cell but is never properly closed, and so would swallow later
/// rows.
fn open_quote(text: &[u8], delimiter: u8) -> Option<u32> {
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
        line += u32::from(byte == b'\n');
        before = byte;
    }
    open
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn too_many_rows_are_refused_before_they_are_parsed() {
        let (_, refusal) = read(&b"a,b\n".repeat(MAX_FILES + 2), true).err().unwrap();
        assert_eq!(refusal, "too many rows; a run can have 8000000");
    }
}
