//! Warns of the numbers in the decisions that a spreadsheet or a slip has probably changed.

use std::collections::BTreeMap;

use coordinator_core::words::count;
use dataset::manifest::Manifest;
use dataset::manifest::annotations::{Decision, Label};
use input::text::excerpt;
use protocol::warning::{Warning, WarningKind};

use crate::file::{Answer, Row};
use crate::headings::previous_value;
use crate::words::first_few;

/// A number is far outside the data's range if it lies this many widths of that range beyond it.
const MAX_WIDTHS: f32 = 3.0;
/// It is also far outside if it is this many times nearer to zero than every number of the data.
const MAX_SHRINKAGE: f32 = 10.0;

/// Warns of confirmed rows whose numbers have changed, as happens when a spreadsheet saves them rounded.
pub(crate) fn changed_confirmations(rows: &[&Row]) -> Option<Warning> {
    let mut changed = Vec::new();
    for row in rows.iter().filter(|row| row.says_confirmed) {
        let (Answer::Values(values), Some(previous)) = (&row.answer, &row.previous) else {
            continue;
        };
        changed.extend(values.iter().find_map(|(name, value)| {
            let previous = previous_value(previous, name).filter(|previous| previous != value)?;
            Some(format!(
                "`{}` is {value} in {}, and was {previous}",
                excerpt(name),
                row.place
            ))
        }));
    }
    changed.first()?;
    let cause = format!(
        "the numbers of {} differ from those that the page showed, and count as corrections: {}",
        count(changed.len(), "confirmed row"),
        first_few(&changed)
    );
    let remedy = "if a spreadsheet has rounded them, save the file with all their digits";
    Some(Warning::new(WarningKind::Targets, cause, remedy).with_count(changed.len()))
}

/// Warns of the numbers in the `decisions` of `rows` that lie far outside those of the `data`.
pub(crate) fn far_values(
    rows: &[&Row],
    decisions: &[Decision],
    data: &Manifest,
) -> Option<Warning> {
    let mut ranges = BTreeMap::new();
    for (name, output) in data.classes.iter().zip(0..) {
        let values = data.files.iter().map(|file| file.targets.get(output));
        let low = values.clone().fold(f32::INFINITY, f32::min);
        let high = values.fold(f32::NEG_INFINITY, f32::max);
        if low < high {
            ranges.insert(name, (low, high));
        }
    }
    let mut far = Vec::new();
    for (row, decision) in rows.iter().zip(decisions) {
        let Some(Label::Targets(values)) = &decision.label else {
            continue;
        };
        for (name, &value) in values {
            if let Some(&(low, high)) = ranges.get(name)
                && is_far_outside(value, low, high)
            {
                far.push(format!(
                    "`{}` is {value} in {}, and {low} to {high} in the data",
                    excerpt(name),
                    row.place
                ));
            }
        }
    }
    far.first()?;
    let cause = format!(
        "the decisions have {} far outside the data's range, which can dominate the loss: {}",
        count(far.len(), "number"),
        first_few(&far)
    );
    let remedy =
        "check them for a slip, a misread separator, or a date that a spreadsheet has made of them";
    Some(Warning::new(WarningKind::Targets, cause, remedy).with_count(far.len()))
}

fn is_far_outside(value: f32, low: f32, high: f32) -> bool {
    let margin = MAX_WIDTHS * (high - low);
    let nearest_to_zero = 0.0_f32.clamp(low, high).abs();
    !(low - margin..=high + margin).contains(&value)
        || value != 0.0 && MAX_SHRINKAGE * value.abs() < nearest_to_zero
}
