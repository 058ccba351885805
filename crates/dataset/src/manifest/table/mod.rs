//! A table with one record per image, and what its columns mean. The rules are the same for every format.

pub(super) mod columns;
pub(super) mod folders;
pub(super) mod headings;
pub(super) mod json;
pub(super) mod labels;
pub(super) mod parquet;
pub(super) mod rows;
pub(super) mod sidecars;
pub(super) mod text;

use csv::StringRecord;

/// A line number, or 0 for the whole file, and the error there.
pub(crate) type LineError = (u64, String);
/// A record with its line number.
type Record = (u64, StringRecord);

pub(crate) struct Table {
    /// The line of the header, or of the first record.
    pub(crate) line: u64,
    /// The name of each column. They are empty without a header.
    pub(crate) names: Vec<String>,
    pub(crate) has_header: bool,
    /// The column that holds the labels by the conventions of the format.
    pub(crate) labels: Option<usize>,
    /// The records, each with one cell per column.
    pub(crate) records: Vec<Record>,
}

impl Table {
    pub(crate) fn new(names: Vec<String>, labels: Option<usize>, records: Vec<Record>) -> Self {
        Self {
            line: 0,
            names,
            has_header: true,
            labels,
            records,
        }
    }

    pub(crate) fn cells(&self, column: usize) -> impl Iterator<Item = &str> + Clone {
        self.records.iter().map(move |(_, record)| &record[column])
    }
}
