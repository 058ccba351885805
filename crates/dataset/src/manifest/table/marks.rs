//! Reads the cells that say whether an image has a label: 0 and 1, -1 and 1, words, and ticks.

use settings::layout::{EmptyCells, Layout, MinusOne};

use super::numbers::{is_unknown, number, translated_truth, truth};
use super::printed;
use super::sidecars::ABSENT;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mark {
    Yes,
    No,
    MinusOne,
    /// A check mark.
    Tick,
    /// An `x`, which is a tick unless check marks stand beside it.
    Cross,
    Empty,
    /// What a program writes for an empty cell, such as `NA`.
    Missing,
    /// A cell that says that the label is not known, such as `?`.
    Unknown,
}

#[rustfmt::skip]
const WORDS: [(Mark, &[&str]); 5] = [
    (Mark::Yes, &["y", "t", "ja", "oui", "si", "sí", "sì", "sim", "present", "positive", "pos"]),
    (Mark::No, &["n", "f", "nein", "nee", "non", "não", "absent", "not present", "negative", "neg", "❌"]),
    (Mark::Tick, &["✓", "✔", "☑", "✅", "√", "+"]),
    (Mark::Cross, &["x", "×", "✗", "✘", "☒"]),
    (Mark::Unknown, &["unknown", "uncertain", "unsure"]),
];

impl Mark {
    /// Reads a number, a boolean or a missing value, none of which is likely to be a name.
    pub(crate) fn plain(cell: &str) -> Option<Self> {
        if cell.is_empty() {
            return Some(Self::Empty);
        }
        Some(match truth(cell).or_else(|| translated_truth(cell)) {
            Some(true) => Self::Yes,
            Some(false) => Self::No,
            None if cell == "?" || cell == ABSENT => Self::Unknown,
            None if is_unknown(cell) => Self::Missing,
            None => (number(cell) == Some(-1.0)).then_some(Self::MinusOne)?,
        })
    }

    /// Also reads ticks, words such as `y` and `absent`, and printed values such as `tensor(1.)`.
    pub(crate) fn of(cell: &str) -> Option<Self> {
        Self::plain(cell).or_else(|| {
            // An emoji may end in a variation selector.
            let word = cell.trim_end_matches('\u{fe0f}').to_lowercase();
            let mut kinds = WORDS.iter();
            match kinds.find(|(_, words)| words.contains(&word.as_str())) {
                Some((mark, _)) => Some(*mark),
                None => Self::plain(&printed::scalar(cell)?),
            }
        })
    }

    pub(crate) fn is_known(self) -> bool {
        !matches!(self, Self::Empty | Self::Missing | Self::Unknown)
    }
}

/// Whether a cell of names says that they are not known.
pub(super) fn is_missing(cell: &str) -> bool {
    is_unknown(cell) || cell == "-1"
}

/// Whether a cell of a column such as `label3` only fills a place that the image does not need.
pub(super) fn is_padding(cell: &str) -> bool {
    is_missing(cell) || ["-1.0", "none"].contains(&cell)
}

/// The marks that occur in some cells.
#[derive(Clone, Copy, Default)]
pub(crate) struct Marks(u8);

impl Marks {
    pub(crate) fn of<'a>(cells: impl Iterator<Item = &'a str>) -> Self {
        let marks = cells.filter_map(Mark::of);
        Self(marks.fold(0, |bits, mark| bits | 1 << mark as u8))
    }

    pub(crate) fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    pub(crate) fn any(self, marks: &[Mark]) -> bool {
        marks.iter().any(|mark| self.0 & 1 << *mark as u8 != 0)
    }

    /// Whether these are ticks of one kind, so that only an empty cell can say no.
    pub(crate) fn are_ticks(self) -> bool {
        self.any(&[Mark::Tick]) != self.any(&[Mark::Cross])
            && !self.any(&[Mark::Yes, Mark::No, Mark::MinusOne])
    }
}

const NOT_BINARY: &str = "which is not 0 or 1: write one of them, leave the cell empty if the label is not known, \
                          or name other columns with --label-column";
const AMBIGUOUS: &str = "which may mean that the label is uncertain or absent: give --minus-one unknown, \
                         --minus-one negative or --minus-one positive";

/// The values of the marks whose meaning depends on the other cells or on a flag. NaN is an unknown label.
#[derive(Clone, Copy)]
pub(crate) struct Notation {
    empty: f32,
    missing: f32,
    cross: Option<f32>,
    minus_one: Option<f32>,
    /// Says what was inferred, unless the notation is the usual one.
    pub(crate) note: Option<&'static str>,
}

impl Notation {
    /// Decides for a column with its `own` marks, in a table whose label columns have `all`.
    pub(crate) fn of(own: Marks, all: Marks, layout: &Layout) -> Self {
        use Mark::{Cross, Empty, MinusOne as Minus, Missing, No, Tick, Yes};
        let crosses_deny = all.any(&[Tick]) && all.any(&[Cross]);
        let is_ticked = match own.any(&[Yes, No, Minus, Tick, Cross]) {
            true => own.are_ticks() && !crosses_deny,
            false => all.are_ticks(),
        };
        let is_signed = all.any(&[Minus]) && !all.any(&[No, Empty, Missing]);
        let empty = match layout.empty_cells {
            Some(EmptyCells::Negative) => 0.0,
            None if is_ticked => 0.0,
            _ => f32::NAN,
        };
        let note = if is_signed && layout.minus_one.is_none() {
            Some(
                "the labels are -1 and 1, so -1 is read as negative; --minus-one gives it another meaning",
            )
        } else {
            (is_ticked && layout.empty_cells.is_none()).then_some(
                "a tick is read as positive, and an empty cell beside ticks as negative; --empty-cells gives it \
                 another meaning",
            )
        };
        Self {
            empty,
            // Beside empty cells, `NA` was written on purpose.
            missing: if all.any(&[Empty]) { f32::NAN } else { empty },
            cross: match crosses_deny {
                true => Some(0.0),
                false => (!own.any(&[Yes, Minus])).then_some(1.0),
            },
            minus_one: match layout.minus_one {
                Some(MinusOne::Unknown) => Some(f32::NAN),
                Some(MinusOne::Negative) => Some(0.0),
                Some(MinusOne::Positive) => Some(1.0),
                None => is_signed.then_some(0.0),
            },
            note,
        }
    }

    /// Returns the value of a cell, or else the cause and the remedy.
    pub(crate) fn read(self, cell: &str) -> Result<f32, &'static str> {
        match Mark::of(cell).ok_or(NOT_BINARY)? {
            Mark::Yes | Mark::Tick => Ok(1.0),
            Mark::No => Ok(0.0),
            Mark::MinusOne => self.minus_one.ok_or(AMBIGUOUS),
            Mark::Cross => self.cross.ok_or(NOT_BINARY),
            Mark::Empty => Ok(self.empty),
            Mark::Missing => Ok(self.missing),
            Mark::Unknown => Ok(f32::NAN),
        }
    }
}
