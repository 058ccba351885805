//! Formats named metrics as plain text: single values, estimates, and the table of labels or numeric targets.

use input::text::printable;
use scoring::{Estimate, Evaluation, Metric, Objective, OutputEvaluation, Scores};
use serde_json::{Value, json};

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

/// Returns the subtitles of the charts of the loss and of the headline metric.
pub fn chart_units(objective: Objective) -> [&'static str; 2] {
    match objective {
        Objective::SingleLabel => ["mean cross entropy", "% of the validation images"],
        Objective::MultiLabel => ["mean binary cross entropy", "mean average precision, %"],
        Objective::Regression => [
            "mean squared error of standardized targets",
            "mean absolute error",
        ],
    }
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
pub(crate) fn output_columns(objective: Objective, outputs: &[OutputEvaluation]) -> Vec<Column> {
    let mut columns = Vec::new();
    let mut add = |heading: &str, cell: &dyn Fn(&OutputEvaluation) -> Option<(String, f64)>| {
        if outputs.iter().any(|output| cell(output).is_some()) {
            let cells = outputs
                .iter()
                .map(|output| cell(output).unwrap_or((DASH.to_owned(), f32::MIN.into())));
            columns.push((heading.to_owned(), cells.collect()));
        }
    };
    for &metric in Metric::all_of(objective) {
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

/// Returns the headings and then a row for each of `names`, which may be only the first few outputs.
pub fn output_rows(
    objective: Objective,
    names: &[String],
    evaluation: &Evaluation,
) -> Vec<Vec<String>> {
    let outputs = &evaluation.outputs[..names.len().min(evaluation.outputs.len())];
    let mut rows = vec![vec![capitalized(objective.output_nouns()[0])]];
    let names = &names[..outputs.len()];
    rows.extend(names.iter().map(|name| vec![printable(name)]));
    for (heading, cells) in output_columns(objective, outputs) {
        rows[0].push(heading);
        for (row, (text, _)) in rows[1..].iter_mut().zip(cells) {
            row.push(text);
        }
    }
    rows
}

/// Formats [`output_rows`] as aligned lines, each with a line break.
pub fn outputs_table(objective: Objective, names: &[String], evaluation: &Evaluation) -> String {
    let rows = output_rows(objective, names, evaluation);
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
    lines.join("\n") + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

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
