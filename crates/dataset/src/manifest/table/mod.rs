//! A table with one record per image, and what its columns mean. The rules are the same for every format.

pub(super) mod columns;
pub(super) mod folders;
mod grouping;
pub(super) mod headings;
pub(super) mod json;
pub(super) mod labels;
pub(super) mod marks;
pub(super) mod numbers;
pub(super) mod parquet;
mod presence;
pub(super) mod printed;
pub(super) mod records;
pub(super) mod rows;
pub(super) mod sidecars;
pub(super) mod target_columns;
pub(super) mod text;

use std::collections::HashSet;

use headings::{INDICES, names_groups};
use input::text::{excerpt, printable, quoted};
use records::Records;

use crate::extension::{is_image, is_photograph};
use crate::manifest::names::plain;

/// A line number, or 0 for the whole file, and the error there.
pub(crate) type LineError = (u32, String);

#[derive(Clone)]
pub(crate) struct Table {
    /// The line of the header, or of the first record.
    pub(crate) line: u32,
    /// The name of each column. They are empty without a header.
    pub(crate) names: Vec<String>,
    pub(crate) has_header: bool,
    /// The delimiter of a CSV file, which hints at the locale of its numbers.
    pub(crate) delimiter: Option<u8>,
    /// The column that holds the labels by the conventions of the format.
    pub(crate) labels: Option<usize>,
    /// The columns that hold lists in a format that has them. The cell of a list with one item is that item.
    pub(crate) lists: HashSet<String>,
    /// The records, each with one cell per column.
    pub(crate) records: Records,
}

impl Table {
    pub(crate) fn new(names: Vec<String>, labels: Option<usize>, records: Records) -> Self {
        Self {
            line: 0,
            names,
            has_header: true,
            delimiter: None,
            labels,
            lists: HashSet::new(),
            records,
        }
    }

    pub(crate) fn cells(&self, column: usize) -> impl Iterator<Item = &str> + Clone {
        self.records.iter().map(move |record| record.cell(column))
    }

    /// Returns the name of a column, or its number from 1 if it has none.
    pub(crate) fn name(&self, at: usize) -> String {
        match self.names[at].as_str() {
            "" => (at + 1).to_string(),
            name => name.to_owned(),
        }
    }

    fn all(&self) -> std::ops::Range<usize> {
        0..self.names.len()
    }

    fn named(&self, name: &str) -> Option<usize> {
        self.names.iter().position(|other| plain(other) == name)
    }

    /// Finds the column that the user names by its exact name, by a similar one, or by its number.
    pub(crate) fn find(&self, name: &str) -> Option<usize> {
        let number = || self.all().nth(name.parse::<usize>().ok()?.checked_sub(1)?);
        let similar = || {
            self.named(
                Some(plain(name))
                    .filter(|plain_name| !plain_name.is_empty())?
                    .as_str(),
            )
        };
        (self.names.iter().position(|other| other == name))
            .or_else(similar)
            .or_else(number)
    }

    fn require(&self, flag: &str, name: &str) -> Result<usize, String> {
        self.find(name.trim()).ok_or_else(|| {
            let all = self.listed(self.all().map(|at| self.shown(at)));
            let name = excerpt(name);
            format!("{flag} `{name}` names none of the columns: {all}")
        })
    }

    fn shown(&self, at: usize) -> String {
        quoted(&self.name(at).chars().take(40).collect::<String>())
    }

    /// Lists the names of these `columns`.
    fn shown_all(&self, columns: &[usize]) -> String {
        self.listed(columns.iter().map(|at| self.shown(*at)))
    }

    fn listed(&self, items: impl Iterator<Item = String>) -> String {
        const SHOWN: usize = 12;
        let items: Vec<String> = items.collect();
        let shown = printable(&items[..items.len().min(SHOWN)].join(", "));
        match items.len().saturating_sub(SHOWN) {
            0 => shown,
            more => format!("{shown} and {more} more"),
        }
    }

    /// Returns the cells of a column that are not empty.
    fn values(&self, at: usize) -> impl Iterator<Item = &str> {
        self.cells(at).filter(|cell| !cell.is_empty())
    }

    fn distinct(&self, at: usize) -> usize {
        self.values(at).collect::<HashSet<_>>().len()
    }

    fn any(&self, at: usize, test: impl Fn(&str) -> bool) -> bool {
        self.cells(at).any(test)
    }

    fn has_values(&self, at: usize) -> bool {
        self.any(at, |cell| !cell.is_empty())
    }

    fn has_images(&self, at: usize) -> bool {
        let has = |at, is_wanted: fn(&str) -> bool| {
            2 * self.cells(at).filter(|cell| is_wanted(cell)).count() > self.records.len()
        };
        let columns = self.names.len();
        has(at, is_photograph)
            || has(at, is_image) && !(0..columns).any(|other| has(other, is_photograph))
    }

    fn is_index(&self, at: usize) -> bool {
        let may_be = self.has_header || self.names.len() > 2;
        let is_named = INDICES.contains(&plain(&self.names[at]).as_str());
        may_be && is_named && self.records.len() > 2 && self.distinct(at) == self.records.len()
    }

    fn is_like_groups(&self, at: usize) -> bool {
        names_groups(&self.names[at])
    }
}

/// Returns the `columns` that pass the `test`.
fn having(columns: &[usize], test: impl Fn(usize) -> bool) -> Vec<usize> {
    columns.iter().copied().filter(|at| test(*at)).collect()
}

/// The columns that hold the labels or targets.
pub(crate) enum Labels {
    Column(usize),
    OneHot(Vec<usize>),
    /// A column with any number of labels in each cell.
    Delimited(usize),
    /// Columns such as `label1` and `label2`, with one name in each cell.
    Names(Vec<usize>),
    /// A column of 0 and 1 for each label.
    Indicators(Vec<usize>),
    /// The targets of a regression.
    Numbers(Vec<usize>),
    /// Each image is labelled by the folder that holds it.
    Folders,
    /// The list has no labels. The text says what to do.
    Missing(String),
    /// The user has to choose the labels. The text names the candidates.
    Unclear(String),
}

impl Labels {
    pub(crate) fn columns(&self) -> &[usize] {
        match self {
            Self::Column(at) | Self::Delimited(at) => std::slice::from_ref(at),
            Self::OneHot(all) | Self::Names(all) | Self::Indicators(all) | Self::Numbers(all) => {
                all
            }
            _ => &[],
        }
    }

    fn has(&self, column: usize) -> bool {
        self.columns().contains(&column)
    }
}
