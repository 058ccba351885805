//! Reads the numbers and booleans in cells, as people and spreadsheets write them.

use crate::manifest::names::means_no_label;

/// Reads a boolean as spreadsheets write it in German, French, Spanish, Portuguese, Italian and Dutch.
pub(crate) fn translated_truth(cell: &str) -> Option<bool> {
    match cell.to_lowercase().as_str() {
        "wahr" | "vrai" | "verdadero" | "verdadeiro" | "vero" | "waar" => Some(true),
        "falsch" | "faux" | "falso" | "onwaar" => Some(false),
        _ => None,
    }
}

pub(crate) fn truth(cell: &str) -> Option<bool> {
    if let [digit @ (b'0' | b'1')] | [digit @ (b'0' | b'1'), b'.', b'0'] = cell.as_bytes() {
        return Some(*digit == b'1');
    }
    let is = |words: [&str; 2]| words.iter().any(|word| word.eq_ignore_ascii_case(cell));
    // Some locales write `1,0`.
    match cell.replace(',', ".").parse::<f64>() {
        Ok(number) => (number == 0.0 || number == 1.0).then_some(number == 1.0),
        Err(_) => (is(["true", "yes"]) || is(["false", "no"])).then(|| is(["true", "yes"])),
    }
}

/// Whether a cell is empty, or marks a value that is not known, as `NA` does. Here -1 is a number.
pub(crate) fn is_unknown(cell: &str) -> bool {
    ["", "--", "–", "—"].contains(&cell) || !cell.starts_with("-1") && means_no_label(cell)
}

/// Reads a finite number that stands alone, such as a folder's name. A single comma is a decimal comma.
pub(crate) fn number(text: &str) -> Option<f32> {
    let [point, comma] = readings(text);
    if text.contains(',') {
        comma.or(point)
    } else {
        point.or(comma)
    }
}

/// Returns the finite value of `text` with a decimal point, and with a decimal comma.
fn readings(text: &str) -> [Option<f32>; 2] {
    let text = text.replace('−', "-");
    [('.', ','), (',', '.')].map(|(decimal, thousands)| {
        let (whole, fraction) = text.split_at(text.find(decimal).unwrap_or(text.len()));
        let groups = Vec::from_iter(whole.split([thousands, ' ', '\u{a0}', '\u{202f}', '\'', '’']));
        let first = groups[0].trim_start_matches(['-', '+']);
        let is_group =
            |group: &&str| group.len() == 3 && group.bytes().all(|byte| byte.is_ascii_digit());
        let is_grouped = (1..=3).contains(&first.len())
            && !first.starts_with('0')
            && groups[1..].iter().all(is_group);
        let value: f32 = (groups.concat() + &fraction.replace(decimal, "."))
            .parse()
            .ok()?;
        (value.is_finite() && (groups.len() == 1 || is_grouped)).then_some(value)
    })
}

/// Returns the [`readings`] of `text`. If they differ, and one is within a factor of 10 of the `expected` value, the other
/// is left out.
fn readings_near(text: &str, expected: Option<f32>) -> [Option<f32>; 2] {
    let is_near = |value: f32| expected.is_some_and(|near| (0.1..=10.0).contains(&(value / near)));
    match readings(text) {
        [Some(point), Some(comma)] if point != comma && is_near(point) => [Some(point), None],
        [Some(point), Some(comma)] if point != comma && is_near(comma) => [None, Some(comma)],
        both => both,
    }
}

/// The decimal separator of a column, which decides what `1,234` and `1.234` mean.
#[derive(Clone, Copy)]
pub enum Decimal {
    Point,
    Comma,
    Unclear,
}

impl Decimal {
    /// The cause and the remedy for a cell that is a number with neither separator.
    pub const NOT_A_NUMBER: &str =
        "which is not a finite number: write one without a unit, or leave the cell empty";

    /// Decides by the cells that have only one meaning, or else by the `delimiter` of their CSV file.
    pub(crate) fn of<'a>(cells: impl Iterator<Item = &'a str>, delimiter: Option<u8>) -> Self {
        Self::of_expected(cells.map(|cell| (cell, None)), delimiter)
    }

    /// Like `of`, for cells of which some are expected to be near a value, which leaves them only one meaning.
    pub fn of_expected<'a>(
        cells: impl Iterator<Item = (&'a str, Option<f32>)>,
        delimiter: Option<u8>,
    ) -> Self {
        let [mut point, mut comma, mut has_commas, mut has_hundreds] = [false; 4];
        for (cell, expected) in cells {
            match readings_near(cell, expected) {
                [Some(_), None] => point = true,
                [None, Some(_)] => comma = true,
                [Some(one), Some(other)] if one == other => has_hundreds |= one.abs() >= 100.0,
                _ => has_commas |= cell.contains(','),
            }
        }
        // Beside a whole number such as 987, three digits after a separator are probably thousands.
        match (has_commas, has_hundreds, delimiter) {
            _ if point && comma => Self::Unclear,
            _ if point => Self::Point,
            _ if comma => Self::Comma,
            (true, false, Some(b';')) => Self::Comma,
            (true, true, Some(b',')) => Self::Point,
            (true, ..) | (false, true, Some(b';' | b'\t')) => Self::Unclear,
            _ => Self::Point,
        }
    }

    /// Returns the value of a cell, which is NaN if it is not known, or else the cause and the remedy.
    pub(crate) fn read(self, cell: &str) -> Result<f32, &'static str> {
        self.read_near(cell, None)
    }

    /// Like `read`, for a cell that may be `expected` to be near a value.
    pub fn read_near(self, cell: &str, expected: Option<f32>) -> Result<f32, &'static str> {
        match (readings_near(cell, expected), self) {
            ([Some(one), Some(other)], Self::Unclear) if one != other => Err(
                "whose separator may mark decimals or thousands: write no thousands separators, or a fourth decimal",
            ),
            ([_, Some(value)], Self::Comma) | ([Some(value), _] | [_, Some(value)], _) => Ok(value),
            _ if is_unknown(cell) => Ok(f32::NAN),
            _ => Err(Self::NOT_A_NUMBER),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// Each example has a text, its meaning beside small numbers, and that beside hundreds. The test of the review page
    /// types the same examples.
    #[test]
    fn a_tab_separated_list_reads_the_examples_of_typed_numbers() {
        let examples: Vec<(String, Value, Value)> =
            serde_json::from_str(include_str!("typed-numbers.json")).unwrap();
        for (text, beside_small, beside_hundreds) in examples {
            for (other, expected) in [("20", beside_small), ("800", beside_hundreds)] {
                let decimal = Decimal::of([other, text.as_str()].into_iter(), Some(b'\t'));
                let read = match decimal.read(&text) {
                    Ok(value) => json!(f64::from(value)),
                    Err(Decimal::NOT_A_NUMBER) => json!("invalid"),
                    Err(_) => json!("ambiguous"),
                };
                let expected = expected.as_f64().map_or(expected, Value::from);
                assert_eq!(read, expected, "{text} beside {other}");
            }
        }
    }
}
