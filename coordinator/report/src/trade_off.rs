//! The table of a teacher, its students and their int8 files, which the console and the report both show.

use std::collections::BTreeSet;

use coordinator_core::warning::{Warning, WarningKind};
use input::text::printable;
use rundir::Comparison;
use rundir::trade_off::{Latency, MeasuredModel};
use scoring::Metric;
use scoring::difference::Difference;

use crate::scores::{DASH, format_interval, format_value};

/// The loss of accuracy or of mean average precision from which a student is far behind its teacher.
const FAR_BEHIND: f64 = 0.03;
/// Likewise, the growth of a regression's error, as a share of it.
const FAR_BEHIND_RELATIVE: f64 = 0.1;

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
        let written = model.file.as_ref().map(|file| format!(" → {file}"));
        vec![
            printable(&(model.name.clone() + &written.unwrap_or_default())),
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

/// Returns the [`table`] for a console. It has no runtimes and no intervals, and shortens long names.
pub fn narrow_table(models: &[MeasuredModel], metric: Metric) -> Vec<Vec<String>> {
    const NAME_WIDTH: usize = 58;
    let mut rows = table(models, metric);
    rows[0][2] = "Validation".to_owned();
    rows[0][0] = format!("Model ({})", metric.title());
    for row in &mut rows {
        row.remove(3);
        row.remove(1);
        // The end of a name has the written file.
        let name: Vec<char> = row[0].chars().collect();
        if name.len() > NAME_WIDTH {
            let [start, end] = [&name[..NAME_WIDTH - 21], &name[name.len() - 20..]];
            row[0] = start.iter().chain(&['…']).chain(end).collect();
        }
    }
    rows
}

/// Returns a warning if a student is far behind its teacher, and noise does not explain that.
pub fn lag(comparison: &Comparison) -> Option<Warning> {
    let Difference {
        metric,
        before,
        after,
        ..
    } = comparison.difference;
    let margin = if metric.is_fraction() {
        FAR_BEHIND
    } else {
        FAR_BEHIND_RELATIVE * before
    };
    let is_behind = comparison.difference.is_improvement() == Some(false);
    let [own, teachers] = [after, before].map(|value| format_value(metric, value));
    let cause = format!(
        "the student is far behind its teacher, with a {} {} of {own} against {teachers}",
        comparison.set,
        metric.title()
    );
    let remedy = "add --unlabelled images, or allow a larger model";
    (is_behind && (after - before).abs() > margin).then(|| {
        Warning::new(WarningKind::WorseThanEarlierModel, cause, remedy)
            .with_count(comparison.images)
    })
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
        "The latency is of one image on one thread of {}.",
        Vec::from_iter(processors).join(" or ")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_large_loss_beyond_noise_is_a_warning() {
        let warning = |metric, before: f64, after: f64, margin: f64| {
            let interval = Some([after - before - margin, after - before + margin]);
            lag(&Comparison {
                weights: String::new(),
                set: "test".to_owned(),
                images: 100,
                difference: Difference {
                    metric,
                    before,
                    after,
                    interval,
                },
                groups: None,
                classes: Vec::new(),
                confounded: false,
                settings: Default::default(),
            })
        };
        let cause = warning(Metric::Accuracy, 0.9, 0.7, 0.1).unwrap().cause;
        assert!(
            cause.ends_with("test accuracy of 70.00 % against 90.00 %"),
            "{cause}"
        );
        assert!(warning(Metric::Mae, 10.0, 12.0, 1.0).is_some());
        for (metric, before, after, margin) in [
            (Metric::Accuracy, 0.9, 0.7, 0.25),
            (Metric::Accuracy, 0.9, 0.89, 0.001),
            (Metric::Accuracy, 0.7, 0.9, 0.1),
            (Metric::Mae, 10.0, 10.5, 0.1),
            (Metric::Mae, 12.0, 10.0, 1.0),
        ] {
            assert_eq!(warning(metric, before, after, margin), None, "{after}");
        }
    }

    #[test]
    fn a_long_name_keeps_its_written_file_within_100_columns() {
        let model = MeasuredModel {
            name: "n".repeat(90),
            metric: 1.0,
            interval: Some([0.9, 1.0]),
            test: Some(1.0),
            bytes: 1_000_000_000,
            latency: Latency {
                seconds: 1.0,
                processor: String::new(),
                runtime: "ONNX Runtime".to_owned(),
            },
            file: Some("model-int8.onnx".to_owned()),
        };
        let rows = narrow_table(&[model], Metric::Accuracy);
        assert!(rows[1][0].ends_with("n → model-int8.onnx"));
        assert!(rows[1].join("  ").chars().count() <= 100);
    }
}
