//! Formats named metrics as plain text: single values, estimates, and the table of classes, labels or targets.

use coordinator_core::event::FinishedEpoch;
use std::collections::BTreeSet;

use input::text::printable;
use scoring::{Estimate, Evaluation, Metric, Objective, OutputEvaluation, Scores};
use serde_json::{Value, json};

/// The maximum number of classes, labels or targets in the tables of the console and the live page.
pub const LISTED: usize = 20;

/// The placeholder for a missing or non-finite value.
pub const DASH: &str = "–";

pub fn number(value: f64, decimals: usize) -> String {
    if value.is_finite() {
        format!("{value:.decimals$}")
    } else {
        DASH.to_owned()
    }
}

/// Formats a fraction from 0 to 1 as a percentage.
pub fn percent(share: f64) -> String {
    if share.is_finite() {
        format!("{:.2} %", 100.0 * share)
    } else {
        DASH.to_owned()
    }
}

/// Formats a loss with about four significant digits.
pub fn loss(value: f64) -> String {
    let decimals = match value {
        1e5.. if value.is_finite() => return format!("{value:.1e}"),
        10.0.. => 2,
        1.0.. => 3,
        _ => 4,
    };
    number(value, decimals)
}

/// Formats a duration as `8.3 s`, `41 s`, `6 min 10 s` or `1 h 02 min`. A negative or non-finite value gives
/// a dash.
pub fn duration(seconds: f64) -> String {
    if !seconds.is_finite() || seconds < 0.0 {
        return DASH.to_owned();
    }
    if seconds < 9.95 {
        return format!("{seconds:.1} s");
    }
    // Displayed durations are far below 2^64 seconds, and the cast saturates.
    let whole = seconds.round() as u64;
    match whole {
        0..60 => format!("{whole} s"),
        60..3600 => format!("{} min {:02} s", whole / 60, whole % 60),
        _ => format!("{} h {:02} min", whole / 3600, whole / 60 % 60),
    }
}

pub fn capitalized(text: &str) -> String {
    let mut characters = text.chars();
    let first = characters.next().into_iter().flat_map(char::to_uppercase);
    first.chain(characters).collect()
}

/// Formats a number in the user's units, with about four significant digits.
pub fn format_number(value: f64) -> String {
    match value.abs() {
        0.0 => "0".to_owned(),
        size @ 1e-3..1e8 => number(value, (3.0 - size.log10().floor()) as usize),
        size if size.is_finite() => format!("{value:.3e}"),
        _ => DASH.to_owned(),
    }
}

/// Formats a predicted number and the bounds of its interval. If four significant digits would blur them, all get as
/// many decimals as show two digits of the interval's width.
pub fn format_with_bounds(value: f64, [low, high]: [f64; 2]) -> [String; 3] {
    let exponent = |number: f64| number.abs().log10().floor();
    let (size, width) = (exponent(low.abs().max(high.abs())), exponent(high - low));
    // The model computes in float32, which has no more than nine digits.
    let digits = (size - width + 2.0).min(9.0);
    [value, low, high].map(|number| match number.abs() {
        _ if digits <= 4.0 || !width.is_finite() => format_number(number),
        1e-3..1e8 => format!("{number:.0$}", (digits - 1.0 - size) as usize),
        _ => format!("{number:.0$e}", digits as usize - 1),
    })
}

pub fn format_value(metric: Metric, value: f64) -> String {
    match metric {
        Metric::R2 if value > -10.0 => number(value, 3).replace("-0.000", "0.000"),
        _ if metric.is_fraction() => percent(value),
        _ => format_number(value),
    }
}

/// Formats one of `scores`, or a dash if it is undefined.
pub fn format_score(metric: Metric, scores: &Scores) -> String {
    format_value(metric, scores.get(metric).unwrap_or(f64::NAN))
}

/// Formats the bounds of a confidence interval, with `between` between them.
pub fn format_interval(metric: Metric, [low, high]: [f64; 2], between: &str) -> String {
    match metric.is_fraction() {
        true => format!("{:.1}{between}{:.1} %", 100.0 * low, 100.0 * high),
        false => format_value(metric, low) + between + &format_value(metric, high),
    }
}

/// Returns the confidence interval and the baseline of an estimate, as far as it has them.
pub fn qualifiers(metric: Metric, estimate: &Estimate) -> Vec<String> {
    let interval = |bounds| format!("95 % CI {}", format_interval(metric, bounds, " to "));
    let baseline = |value| format!("baseline {}", format_value(metric, value));
    let interval = estimate.interval.into_iter().map(interval);
    interval.chain(estimate.baseline.map(baseline)).collect()
}

/// Formats an estimate as `81.25 % (95 % CI 75.0 to 87.5 %; baseline 30.00 %)`.
pub fn format_estimate(metric: Metric, estimate: &Estimate) -> String {
    let value = format_value(metric, estimate.value);
    match qualifiers(metric, estimate).join("; ").as_str() {
        "" => value,
        qualifiers => format!("{value} ({qualifiers})"),
    }
}

/// Returns a metric's name for the start of a heading.
pub fn heading(metric: Metric) -> String {
    match metric {
        Metric::Map => metric.title().to_owned(),
        _ => capitalized(metric.title()),
    }
}

/// Returns the metrics that have a column in a table of epochs.
pub fn epoch_metrics(objective: Objective) -> impl Iterator<Item = Metric> {
    let all = Metric::all_of(objective).iter().copied();
    all.filter(|metric| !matches!(metric, Metric::Top5Accuracy | Metric::Coverage))
}

/// Returns the metrics of a run's curves: the one that chooses its best epoch, and then those of its `objective`.
pub fn curve_metrics(objective: Objective, epochs: &[FinishedEpoch]) -> Vec<Metric> {
    let chosen = epochs.last().and_then(|epoch| epoch.metric);
    let others = epoch_metrics(objective).filter(|metric| Some(*metric) != chosen);
    chosen.into_iter().chain(others).collect()
}

/// Describes a metric to the scripts of the live page and the report.
pub fn descriptor(metric: Metric) -> Value {
    json!({
        "field": format!("validation_{}", metric.key()),
        "title": metric.title(),
        "heading": heading(metric),
        "is_fraction": metric.is_fraction(),
    })
}

/// A column of a table: its heading, and the text and the sort key of each cell.
pub(crate) type Column = (String, Vec<(String, f64)>);

/// Returns the numeric columns of the table of `outputs`, except those without any value.
pub(crate) fn output_columns(objective: Objective, outputs: &[&OutputEvaluation]) -> Vec<Column> {
    let mut columns = Vec::new();
    let mut add = |heading: &str, cell: &dyn Fn(&OutputEvaluation) -> Option<(String, f64)>| {
        if outputs.iter().any(|output| cell(output).is_some()) {
            let cells = outputs
                .iter()
                .map(|output| cell(output).unwrap_or((DASH.to_owned(), f32::MIN.into())));
            columns.push((heading.to_owned(), cells.collect()));
        }
    };
    let metrics = BTreeSet::from_iter(
        outputs
            .iter()
            .flat_map(|output| output.metrics.keys().copied()),
    );
    for metric in metrics {
        let cell = |value| (format_value(metric, value), value);
        let heading = match metric {
            Metric::Map => "AP".to_owned(),
            Metric::Coverage => "Coverage".to_owned(),
            _ => heading(metric),
        };
        add(&heading, &|output| {
            Some(cell(output.metrics.get(&metric)?.value))
        });
        if metric == Metric::headline(objective) {
            add("Baseline", &|output| {
                output.metrics.get(&metric)?.baseline.map(cell)
            });
        }
    }
    let count = |count: u64| (count.to_string(), count as f64);
    add("Threshold", &|output| {
        let value = output.stats.threshold?;
        Some((format_number(value), value))
    });
    add("90 % margin", &|output| {
        let value = output.stats.margin?;
        Some((format!("±{}", format_number(value)), value))
    });
    add("Support", &|output| output.positives.map(count));
    add("Images", &|output| {
        output.positives.is_none().then(|| count(output.known))
    });
    columns
}

/// Returns the headings and then a row for each output. Of more than `most`, it lists those with the lowest F1 or R².
pub fn output_rows(
    objective: Objective,
    names: &[String],
    evaluation: &Evaluation,
    most: usize,
) -> Vec<Vec<String>> {
    let mut listed = Vec::from_iter(names.iter().zip(&evaluation.outputs));
    if listed.len() > most {
        let quality = |output: &OutputEvaluation| {
            let estimate = output
                .metrics
                .get(&Metric::F1)
                .or(output.metrics.get(&Metric::R2));
            let estimate = estimate.filter(|_| output.positives != Some(0));
            estimate.map_or(f64::INFINITY, |estimate| estimate.value)
        };
        listed.sort_by(|(_, one), (_, other)| quality(one).total_cmp(&quality(other)));
        listed.truncate(most);
    }
    let (names, outputs): (Vec<_>, Vec<_>) = listed.into_iter().unzip();
    let mut rows = vec![vec![capitalized(objective.output_nouns()[0])]];
    rows.extend(names.iter().map(|name| vec![printable(name)]));
    for (heading, cells) in output_columns(objective, &outputs) {
        rows[0].push(heading);
        for (row, (text, _)) in rows[1..].iter_mut().zip(cells) {
            row.push(text);
        }
    }
    rows
}

/// Formats [`output_rows`] as aligned lines, each with a line break.
pub fn outputs_table(
    objective: Objective,
    names: &[String],
    evaluation: &Evaluation,
    most: usize,
) -> String {
    let rows = output_rows(objective, names, evaluation, most);
    let mut lines = vec![String::new(); rows.len()];
    for column in 0..rows[0].len() {
        let cells = rows.iter().map(|row| &row[column]);
        let widths = cells.clone().map(|cell| cell.chars().count());
        let width = widths.fold(0, usize::max).min(80);
        for (line, cell) in lines.iter_mut().zip(cells) {
            *line += &match column {
                0 => format!("{cell:<width$}"),
                _ => format!("  {cell:>width$}"),
            };
        }
    }
    lines.extend((names.len() > most).then(|| {
        format!(
            "These are the {most} weakest of {}.",
            objective.format_outputs(names.len())
        )
    }));
    lines.join("\n") + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prediction_has_the_digits_that_tell_its_bounds_apart() {
        for (value, margin, expected) in [
            (48.1372, 0.0021, "48.1372 48.1351 48.1393"),
            (48.1372, 2.5, "48.14 45.64 50.64"),
            (-2020.25, 0.3, "-2020.25 -2020.55 -2019.95"),
            (1.234_567e9, 2e4, "1.234567e9 1.234547e9 1.234587e9"),
            (5.0, 0.0, "5.000 5.000 5.000"),
        ] {
            assert_eq!(
                format_with_bounds(value, [value - margin, value + margin]).join(" "),
                expected
            );
        }
    }

    #[test]
    fn a_short_table_has_the_weakest_outputs() {
        let cells = [(0, 0, 9), (1, 1, 5), (1, 2, 4), (2, 2, 1)];
        let evaluation = scoring::Confusion::recorded(3, cells, Vec::new())
            .unwrap()
            .into();
        let names = ["a", "b", "c"].map(str::to_owned);
        let listed = |most| {
            Vec::from_iter(
                output_rows(Objective::SingleLabel, &names, &evaluation, most)
                    .into_iter()
                    .map(|row| row[0].clone()),
            )
        };
        assert_eq!(listed(3), ["Class", "a", "b", "c"]);
        assert_eq!(listed(2), ["Class", "c", "b"]);
    }

    #[test]
    fn numbers_of_any_scale_have_four_digits() {
        let numbers = [0.0, -0.012_341, 7.5, 123_456.7, 2.5e-7, 3e12, f64::NAN].map(format_number);
        let expected = "0 -0.01234 7.500 123457 2.500e-7 3.000e12 –";
        assert_eq!(numbers.join(" "), expected);
        let estimate = Estimate {
            value: 0.8125,
            interval: Some([0.75, 0.875]),
            baseline: Some(0.3),
        };
        assert_eq!(
            format_estimate(Metric::Map, &estimate),
            "81.25 % (95 % CI 75.0 to 87.5 %; baseline 30.00 %)"
        );
        assert_eq!(
            format_estimate(Metric::Mae, &estimate),
            "0.8125 (95 % CI 0.7500 to 0.8750; baseline 0.3000)"
        );
    }
}
