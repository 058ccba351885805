//! The report's plot of the validation metric against the latency, for a teacher, its students and their int8 files.

use std::ops::Range;

use plotters::coord::ranged1d::Ranged;
use plotters::coord::types::RangedCoordf64;
use rundir::trade_off::MeasuredModel;
use scoring::Metric;

use super::Section;
use super::markup::{Cell, Html};
use crate::facts::Report;
use crate::plots::range_of;
use crate::scores::{format_number, heading};
use crate::trade_off::{latency_note, table};

/// The size of the area inside the axes.
const WIDTH: f64 = 560.0;
const HEIGHT: f64 = 260.0;
/// The width and the height of the room that the number of a point takes.
const LABEL: [f64; 2] = [26.0, 17.0];

pub(super) fn section(report: &Report) -> Option<Section> {
    let models = report.trade_off.as_slice();
    models.first()?;
    let metric = Metric::headline(report.objective);
    let mut body = Html::with_note(format!(
        "Each point is a model of the table, and its bar is the 95 % confidence interval. An arrow in the table and a large point mark a model that was written to a file. {} Your device and its runtime will differ.",
        latency_note(models.iter().map(|model| &model.latency))
    ));
    body.push(plot(models, metric));
    let mut rows = table(models, metric);
    let headings = rows.remove(0);
    let cells = |(row, number): (Vec<String>, usize)| {
        let cell = |(column, text)| match column {
            0 => Cell::word(format!("{number}. {text}")),
            1 => Cell::word(text),
            _ => Cell::number(text, 0.0),
        };
        row.into_iter().enumerate().map(cell).collect()
    };
    body.table(
        "Measured models",
        &headings,
        rows.into_iter().zip(1..).map(cells),
        false,
    );
    Some(Section::new(
        "trade-off",
        &format!("{} against latency", heading(metric)),
        body,
    ))
}

fn plot(models: &[MeasuredModel], metric: Metric) -> Html {
    let bounds = |model: &MeasuredModel| model.interval.unwrap_or([model.metric; 2]);
    let milliseconds = |model: &MeasuredModel| (1e3 * model.latency.seconds).max(0.01);
    let values = range_of(models.iter().flat_map(bounds), false);
    let ticks = log_ticks(&Vec::from_iter(models.iter().map(milliseconds)));
    let times = ticks[0].ln()..ticks[ticks.len() - 1].ln();
    let share = |value: f64, range: &Range<f64>| (value - range.start) / (range.end - range.start);
    let x = |time: f64| (WIDTH * share(time.ln(), &times)).round();
    let y = |value: f64| (HEIGHT * (1.0 - share(value, &values))).round();
    let mut html = Html::of(
        r#"<svg viewBox="-74 -30 654 336" role="img" aria-label="The validation {} of each model against its latency">
<path class="axis" fill="none" d="M0 0V{}H{}"/><text x="280" y="299" text-anchor="middle">milliseconds per image (log scale)</text>
<text transform="translate(-60 130) rotate(-90)" text-anchor="middle">validation {}</text>
"#,
        &[&metric.title(), &HEIGHT, &WIDTH, &metric.title()],
    );
    for tick in ticks {
        html.add(
            r#"<path class="grid" d="M{} 0v{}"/><text x="{}" y="277" text-anchor="middle">{}</text>"#,
            &[&x(tick), &HEIGHT, &x(tick), &(tick as f32)],
        );
    }
    for tick in RangedCoordf64::from(values.clone()).key_points(7_usize) {
        let label = match metric.is_fraction() {
            true => format!("{} %", (100.0 * tick) as f32),
            false => format_number(tick),
        };
        html.add(
            r#"<path class="grid" d="M0 {}h{}"/><text x="-6" y="{}" dy="4" text-anchor="end">{}</text>"#,
            &[&y(tick), &WIDTH, &y(tick), &label],
        );
    }
    let point = |model| [x(milliseconds(model)), y(model.metric)];
    let points: Vec<[f64; 2]> = models.iter().map(point).collect();
    for (model, [left, middle]) in models.iter().zip(&points) {
        let [bottom, top] = bounds(model).map(y);
        let radius = if model.file.is_some() { 7.0 } else { 4.5 };
        html.add(
            r#"<g class="model"><title>{}</title><path d="M{} {}V{}"/><circle cx="{}" cy="{}" r="{}"/></g>"#,
            &[&model.name, left, &bottom, &top, left, middle, &radius],
        );
    }
    // The numbers come last, so that no point or bar covers them.
    for (index, [left, height]) in place_labels(&points).iter().enumerate() {
        let [x, y] = points[index];
        html.add(
            r#"<g class="model"><path d="M{} {}L{} {}"/><text x="{}" y="{}" dy="4" text-anchor="middle">{}</text></g>"#,
            &[&x, &y, left, height, left, height, &(index + 1)],
        );
    }
    html.raw("</svg>\n");
    html
}

/// Returns the middle of each point's label, at the nearest height at which it covers no point and no other label. A
/// float model and its int8 files often coincide.
fn place_labels(points: &[[f64; 2]]) -> Vec<[f64; 2]> {
    let [width, height] = LABEL;
    let mut labels: Vec<[f64; 2]> = Vec::new();
    for [x, y] in points {
        let x = x + width / 1.5;
        let is_clear_of = |y: f64, others: &[[f64; 2]], width: f64| {
            others
                .iter()
                .all(|other| (other[0] - x).abs() >= width || (other[1] - y).abs() >= height)
        };
        let mut heights =
            (0..20).flat_map(|step| [1.0, -1.0].map(|sign| y + sign * height * f64::from(step)));
        let free = heights.find(|y| {
            (0.0..=HEIGHT).contains(y)
                && is_clear_of(*y, &labels, width)
                && is_clear_of(*y, points, width / 2.0)
        });
        labels.push([x.round(), free.unwrap_or(*y)]);
    }
    labels
}

/// Returns the numbers of the series 1, 2, 5, 10 that enclose the positive `values`.
fn log_ticks(values: &[f64]) -> Vec<f64> {
    let series = Vec::from_iter(
        (-3..7).flat_map(|power| [1.0, 2.0, 5.0].map(|digit| digit * 10_f64.powi(power))),
    );
    let first = series
        .iter()
        .rposition(|tick| values.iter().all(|value| tick < value));
    let last = series
        .iter()
        .position(|tick| values.iter().all(|value| tick > value));
    series[first.unwrap_or(0)..=last.unwrap_or(series.len() - 1)].to_vec()
}

#[cfg(test)]
mod tests {
    use rundir::trade_off::Latency;

    use super::*;

    #[test]
    fn the_ticks_enclose_even_a_single_value() {
        assert_eq!(
            log_ticks(&[6.0, 110.0]),
            [5.0, 10.0, 20.0, 50.0, 100.0, 200.0]
        );
        assert_eq!(log_ticks(&[2.0]), [1.0, 2.0, 5.0]);
    }

    #[test]
    fn models_that_coincide_get_separate_labels() {
        let model = MeasuredModel {
            name: "<student>".to_owned(),
            metric: 0.5,
            interval: Some([0.4, 0.6]),
            test: None,
            bytes: 1,
            latency: Latency {
                seconds: 0.01,
                processor: String::new(),
                runtime: String::new(),
            },
            file: None,
        };
        let svg = plot(&[model.clone(), model], Metric::Accuracy).into_string();
        assert_eq!(
            svg.matches(r#"<circle cx="280" cy="130""#).count(),
            2,
            "{svg}"
        );
        assert!(
            svg.contains(r#"y="147" dy="4" text-anchor="middle">2<"#),
            "{svg}"
        );
        assert!(svg.contains("&lt;student&gt;"));
    }

    #[test]
    fn a_label_covers_no_other_point_and_stays_inside_the_axes() {
        let points = [[100.0, HEIGHT], [115.0, HEIGHT], [116.0, HEIGHT - 2.0]];
        let labels = place_labels(&points);
        for (index, [x, y]) in labels.iter().enumerate() {
            let is_clear =
                |other: &[f64; 2]| (other[0] - x).abs() >= 12.0 || (other[1] - y).abs() >= 12.0;
            assert!(
                points.iter().chain(&labels[..index]).all(is_clear),
                "{labels:?}"
            );
            assert!(*y <= HEIGHT);
        }
    }
}
