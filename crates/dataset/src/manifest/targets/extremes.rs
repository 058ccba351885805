//! Finds numbers that lie so far from all others that they are probably mistyped, or codes for a missing value.

use input::text::excerpt;
use protocol::Targets;
use protocol::warning::{Warning, WarningKind};

use crate::manifest::error::counted;

/// The number of known values from which some can be called extreme.
const FEWEST: usize = 10;
/// The number of extreme values that the note names.
const NAMED: usize = 5;

/// Returns a note that names the most extreme numbers of the `rows`, each with the `place` of its row.
pub(super) fn note(
    names: &[String],
    rows: &[&Targets],
    place: impl Fn(usize) -> String,
) -> Option<Warning> {
    let mut found = Vec::new();
    for (name, output) in names.iter().zip(0..) {
        let values = rows.iter().map(|row| row.get(output));
        let Some([low, high]) = usual_range(values.clone()) else {
            continue;
        };
        for (row, value) in values.enumerate() {
            if value < low || value > high {
                let excess = (low - value).max(value - high) / (high - low);
                found.push((excess, name, value, row, [low, high]));
            }
        }
    }
    found.sort_by(|one, other| other.0.total_cmp(&one.0));
    let named = found.iter().take(NAMED);
    let named = Vec::from_iter(named.map(|(_, name, value, row, [low, high])| {
        let (name, place) = (excerpt(name), place(*row));
        format!("`{name}` is {value} {place}, and otherwise {low} to {high}")
    }));
    (!found.is_empty()).then(|| {
        let cause = format!(
            "{} may be mistyped or stand for a missing value, and can dominate the loss: {}{}",
            counted(&found.len(), "extreme number"),
            named.join("; "),
            if found.len() > NAMED { "; …" } else { "" }
        );
        Warning::new(WarningKind::Targets, cause, "correct or clear such cells")
            .with_count(found.len())
    })
}

/// Returns the lowest and the highest of the values that are not extreme.
fn usual_range(values: impl Iterator<Item = f32>) -> Option<[f32; 2]> {
    let mut sorted = Vec::from_iter(values.filter(|value| !value.is_nan()).map(f64::from));
    if sorted.len() < FEWEST {
        return None;
    }
    sorted.sort_by(f64::total_cmp);
    let high = last_before_gap(&sorted);
    sorted.reverse();
    Some([last_before_gap(&sorted) as f32, high as f32])
}

/// Returns the value before the first wide gap in the last tenth of the `sorted` values, or else the last value. A
/// gap is measured against the spread of the values before it, and against their tail, which is long for prices or
/// counts.
fn last_before_gap(sorted: &[f64]) -> f64 {
    let tenth = sorted.len() / 10;
    let (first, outer) = (sorted[tenth], &sorted[sorted.len() - 1 - tenth..]);
    let is_wide = |pair: &&[f64]| {
        let distance = |value: f64| (value - pair[0]).abs();
        let (gap, spread, tail) = (distance(pair[1]), distance(first), distance(outer[0]));
        spread > 0.0 && gap > 1.5 * spread && gap > 5.0 * tail
    };
    let gap = outer.windows(2).find(is_wide);
    gap.map_or(outer[tenth], |pair| pair[0])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_beyond_a_wide_gap_are_extreme_on_either_side() {
        let ages = || (20..60).map(|age| age as f32);
        for wrong in [
            &[273.0][..],
            &[-999.0, -999.0, 9999.0],
            &[310.0, 320.0, 3e38, f32::NAN],
        ] {
            let found = usual_range(ages().chain(wrong.iter().copied()));
            assert_eq!(found, Some([20.0, 59.0]), "{wrong:?}");
        }
        assert_eq!(usual_range(ages().chain([95.0])), Some([20.0, 95.0]));
    }

    #[test]
    fn clean_samples_seldom_have_extreme_values() {
        let mut random = fastrand::Rng::with_seed(1);
        let mut normal = || (0..12).map(|_| random.f32()).sum::<f32>() - 6.0;
        let counts = |z: f32| (3.0 * z).floor().max(0.0);
        let shapes: [fn(f32) -> f32; 3] = [|z| z, f32::exp, counts];
        for shape in shapes {
            let has_extremes = |_: &usize| {
                let values = Vec::from_iter((0..200).map(|_| shape(normal())));
                let [low, high] = usual_range(values.iter().copied()).unwrap();
                values.iter().any(|value| !(low..=high).contains(value))
            };
            assert!((0..200).filter(has_extremes).count() <= 4);
        }
    }
}
