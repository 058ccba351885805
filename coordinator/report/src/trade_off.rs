//! The table of a teacher, its students and their int8 files, which the console and the report both show.

use std::collections::BTreeSet;

use input::text::printable;
use rundir::trade_off::{Latency, MeasuredModel};
use scoring::Metric;

use crate::scores::{DASH, format_interval, format_value};

/// Returns the headings, and a row for each model. The first two columns hold text, and the others numbers.
pub fn table(models: &[MeasuredModel], metric: Metric) -> Vec<Vec<String>> {
    let validation = format!("Validation {}", metric.title());
    let headings = [
        "Model",
        "Runtime",
        &validation,
        "95 % CI",
        "Test",
        "Size",
        "Latency",
    ];
    let row = |model: &MeasuredModel| {
        vec![
            printable(&model.name),
            printable(&model.latency.runtime),
            format_value(metric, model.metric),
            model.interval.map_or(DASH.to_owned(), |bounds| {
                format_interval(metric, bounds, " to ")
            }),
            model
                .test
                .map_or(DASH.to_owned(), |value| format_value(metric, value)),
            format!("{:.1} MB", model.bytes as f64 / 1e6),
            milliseconds(&model.latency),
        ]
    };
    [headings.map(str::to_owned).into()]
        .into_iter()
        .chain(models.iter().map(row))
        .collect()
}

pub fn milliseconds(latency: &Latency) -> String {
    format!("{:.1} ms", 1e3 * latency.seconds)
}

/// Returns a sentence on how the `latencies` were measured.
pub fn latency_note<'a>(latencies: impl IntoIterator<Item = &'a Latency>) -> String {
    let processors = BTreeSet::from_iter(
        latencies
            .into_iter()
            .map(|latency| printable(&latency.processor)),
    );
    format!(
        "The latency is that of one preprocessed image on one thread of {}.",
        Vec::from_iter(processors).join(" or ")
    )
}
