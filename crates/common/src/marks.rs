//! The doubts about single inputs of a model, and their summary.

use std::collections::BTreeMap;

use protocol::warning::{Warning, WarningKind};
use serde::{Deserialize, Serialize};

/// A reason to doubt the result for one image. Its cause is worded to follow the image's name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mark {
    pub kind: WarningKind,
    pub cause: String,
    pub remedy: String,
}

impl From<Warning> for Mark {
    fn from(warning: Warning) -> Self {
        Self {
            kind: warning.kind,
            cause: warning.cause,
            remedy: warning.remedy,
        }
    }
}

/// Returns the causes of an image's marks as one text, which is empty if it has none.
pub fn causes(marks: &[Mark]) -> String {
    Vec::from_iter(marks.iter().map(|mark| mark.cause.as_str())).join("; ")
}

/// Counts the marked images of each kind.
#[derive(Debug, Default)]
pub struct Tally {
    images: usize,
    /// The number of images, and the path and the mark of the first.
    kinds: BTreeMap<WarningKind, (usize, String, Mark)>,
}

impl Tally {
    pub fn add(&mut self, path: &str, marks: &[Mark]) {
        self.images += 1;
        for mark in marks {
            let first = || (0, path.to_owned(), mark.clone());
            self.kinds.entry(mark.kind).or_insert_with(first).0 += 1;
        }
    }

    /// Returns one warning for each kind. Its text may hold control characters from the files.
    pub fn warnings(&self) -> Vec<Warning> {
        let warning = |(count, path, mark): &(usize, String, Mark)| {
            let example = format!("{path} {}", mark.cause);
            let cause = match self.images {
                1 => example,
                all => format!("{} in {count} of {all} images: {example}", title(mark.kind)),
            };
            Warning::new(mark.kind, cause, &mark.remedy).with_share(*count, self.images)
        };
        self.kinds.values().map(warning).collect()
    }
}

fn title(kind: WarningKind) -> &'static str {
    match kind {
        WarningKind::InputType => "another type than in training",
        WarningKind::InputUnits => "other units than in training",
        WarningKind::InputValues => "unexpected values",
        WarningKind::InputBands => "other bands than in training",
        WarningKind::InputPresentation => "another orientation or inversion than in training",
        WarningKind::BandOrder => "another band order than in training",
        WarningKind::NoMeasurements => "missing measurements",
        WarningKind::UnreadBands => "unread bands",
        _ => "a doubt",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_is_counted_and_names_its_first_image() {
        let mark = |kind, cause: &str| Mark::from(Warning::new(kind, cause, "check it"));
        let mut tally = Tally::default();
        tally.add("sound", &[]);
        tally.add("a", &[mark(WarningKind::InputValues, "is dark")]);
        tally.add("b", &[mark(WarningKind::InputType, "is a PNG")]);
        tally.add("c", &[mark(WarningKind::InputValues, "is bright")]);
        let warnings = tally.warnings();
        let counts = warnings.iter().map(|warning| (warning.kind, warning.count));
        let expected = [
            (WarningKind::InputType, Some(1)),
            (WarningKind::InputValues, Some(2)),
        ];
        assert_eq!(Vec::from_iter(counts), expected);
        let text = "unexpected values in 2 of 4 images: a is dark; check it";
        assert_eq!(warnings[1].to_string(), text);
    }
}
