//! Finds and reads the column that says whether the label of a row is present, as `Confidence` does in Open Images.

use std::collections::{HashMap, HashSet};

use input::text::printable;
use protocol::warning::{Warning, WarningKind};
use settings::layout::Layout;

use super::marks::{Mark, Marks, Notation};
use super::numbers::{Decimal, number};
use super::{Labels, Table, having};
use crate::manifest::error::counted;
use crate::manifest::names::words;

/// The words that say nothing in a heading such as `is_label_present`.
const FILLERS: [&str; 6] = ["is", "has", "label", "labels", "class", "tag"];
/// The headings that can only mean presence.
#[rustfmt::skip]
const CERTAIN: [&str; 10] = [
    "confidence", "conf", "present", "presence", "exists", "applies", "absent", "absence", "negated", "notpresent",
];
/// The headings that mean presence if the rows of one image differ in them.
#[rustfmt::skip]
const LIKELY: [&str; 14] = [
    "", "value", "positive", "negative", "answer", "response", "target", "truth", "groundtruth", "gt", "y", "score",
    "probability", "prob",
];
/// The headings whose 0 may deny a label, or only say that nobody has checked it.
#[rustfmt::skip]
const DOUBTFUL: [&str; 8] = [
    "verified", "confirmed", "correct", "valid", "accepted", "approved", "rejected", "wrong",
];
/// The headings whose 1 denies the label.
#[rustfmt::skip]
const INVERTED: [&str; 7] = ["absent", "absence", "negated", "notpresent", "negative", "rejected", "wrong"];
/// The attributes of boxes in Open Images, Pascal VOC and COCO, which deny nothing.
#[rustfmt::skip]
const OF_BOXES: [&str; 8] = [
    "occluded", "truncated", "groupof", "depiction", "inside", "difficult", "crowd", "iscrowd",
];
/// The lowest confidence that confirms a label.
const THRESHOLD: f32 = 0.5;

fn heading(table: &Table, at: usize) -> String {
    let mut words = words(&table.names[at]);
    words.retain(|word| !FILLERS.contains(&word.as_str()));
    words.concat()
}

fn is_named(table: &Table, at: usize, headings: &[&str]) -> bool {
    table.has_header && headings.contains(&heading(table, at).as_str())
}

pub(super) fn names_presence(table: &Table, at: usize) -> bool {
    is_named(table, at, &CERTAIN)
}

#[derive(Clone, Copy)]
pub(crate) struct Presence {
    pub(crate) column: usize,
    notation: Notation,
    is_inverted: bool,
    /// Whether the cells are confidences from 0 to 100.
    is_percent: bool,
}

impl Presence {
    pub(super) fn of(table: &Table, column: usize, layout: &Layout) -> Self {
        let marks = Marks::of(table.cells(column));
        let numbers = table
            .cells(column)
            .filter_map(|cell| Decimal::Point.read(cell).ok());
        let highest = numbers.fold(0.0, f32::max);
        Self {
            is_percent: (100.0 * THRESHOLD..=100.0).contains(&highest),
            column,
            notation: Notation::of(marks, marks, layout),
            is_inverted: is_named(table, column, &INVERTED),
        }
    }

    /// Returns 1 if the cell confirms the label of its row, 0 if it denies it, and NaN if it does neither.
    pub(super) fn read(self, cell: &str) -> Result<f32, &'static str> {
        let confidence = Decimal::Point
            .read(cell)
            .ok()
            .filter(|confidence| *confidence >= 0.0);
        let value = match (Mark::of(cell), confidence) {
            (_, Some(percent)) if self.is_percent => f32::from(percent >= 100.0 * THRESHOLD),
            (Some(_), _) => self.notation.read(cell)?,
            (None, Some(confidence)) => f32::from(confidence >= THRESHOLD),
            (None, None) => {
                return Err(
                    "which is not 0, 1 or a confidence: write one of them, or give --presence-column none",
                );
            }
        };
        Ok(if self.is_inverted { 1.0 - value } else { value })
    }

    /// Counts the rows that deny their label, or whose cell is a -1 that may.
    fn denials(self, table: &Table) -> usize {
        let denies = |cell: &&str| match self.read(cell) {
            Ok(value) => value == 0.0,
            Err(_) => Mark::of(cell) == Some(Mark::MinusOne),
        };
        table.cells(self.column).filter(denies).count()
    }

    pub(super) fn note(self, table: &Table) -> String {
        let (name, rows) = (table.shown(self.column), table.records.len());
        let denials = self.denials(table);
        let has_scores = table.any(self.column, |cell| Mark::of(cell).is_none());
        let rounding = if has_scores {
            ", with its numbers rounded to 0 or 1"
        } else {
            ""
        };
        printable(&format!(
            "the column {name} says that the label is absent in {denials} of {}{rounding}; --presence-column none \
             ignores the column",
            counted(&rows, "row")
        ))
    }
}

/// Returns the one of the `others` columns that denies labels, or else a warning about one that may.
pub(super) fn detect(
    table: &Table,
    (path, labels): (usize, &Labels),
    others: &[usize],
    layout: &Layout,
) -> (Option<Presence>, Option<Warning>) {
    let (Labels::Delimited(label) | Labels::Column(label)) = *labels else {
        return (None, None);
    };
    // A single class with a low confidence is still the most probable one, and its image has only one row.
    let has_several = matches!(labels, Labels::Delimited(_));
    let mut warning = None;
    for at in having(others, |at| has_several || names_presence(table, at)) {
        let has_scores = has_several
            && (names_presence(table, at)
                || is_named(table, at, &["score", "probability", "prob"]));
        let fits = |cell: &str| Mark::of(cell).is_some() || has_scores && number(cell).is_some();
        let mut flaws = table.values(at).filter(|cell| !fits(cell));
        if is_named(table, at, &OF_BOXES) || flaws.nth(table.records.len() / 10).is_some() {
            continue;
        }
        let presence = Presence::of(table, at, layout);
        let denials = presence.denials(table);
        if denials == 0 {
            continue;
        }
        let is_per_label = differs_within_images(table, [path, label, at]);
        let says_so = |cell: &str| ["absent", "negative"].contains(&cell.to_lowercase().as_str());
        let is_certain = names_presence(table, at);
        let is_likely = is_per_label && (is_named(table, at, &LIKELY) || table.any(at, says_so));
        // A column that follows from the label may be its id, or mark a class such as `empty`.
        if is_certain && has_several
            || (is_certain || is_likely) && differs_within_labels(table, label, at)
        {
            return (Some(presence), None);
        }
        let is_suspect =
            is_certain || is_named(table, at, &DOUBTFUL) || is_named(table, at, &LIKELY);
        if warning.is_none() && (is_per_label || is_suspect) {
            let name = table.shown(at);
            let cause = format!(
                "every row counts as positive, although the column {name} may deny the label of {}",
                counted(&denials, "row")
            );
            let remedy = format!("if it does, give --presence-column {name}");
            warning =
                Some(Warning::new(WarningKind::SuspectLabels, cause, remedy).with_count(denials));
        }
    }
    (None, warning)
}

/// Whether two rows with the same `label` differ in a column.
fn differs_within_labels(table: &Table, label: usize, column: usize) -> bool {
    let pairs = table.cells(label).zip(table.cells(column));
    let labels: HashSet<&str> = table.cells(label).collect();
    pairs.collect::<HashSet<_>>().len() > labels.len()
}

/// Whether a column describes the label of a row rather than its image.
fn differs_within_images(table: &Table, [path, label, column]: [usize; 3]) -> bool {
    let mut images: HashMap<&str, [HashSet<&str>; 2]> = HashMap::new();
    let mut seen = HashSet::new();
    for record in table.records.iter() {
        if !seen.insert(record.cell(path)) {
            images.entry(record.cell(path)).or_default();
        }
    }
    for record in table.records.iter() {
        if let Some([labels, values]) = images.get_mut(record.cell(path)) {
            labels.insert(record.cell(label));
            values.insert(record.cell(column));
        }
    }
    (images.values()).any(|[labels, values]| labels.len() > 1 && values.len() > 1)
}
