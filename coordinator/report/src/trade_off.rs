//! The table of a teacher, its students and their int8 files, which the console and the report both show.

use std::collections::BTreeSet;

use coordinator_core::warning::{Warning, WarningKind};
use input::text::printable;
use rundir::trade_off::{Latency, MeasuredModel};
use scoring::Metric;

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

/// Returns a warning if the student among `models` is far behind its teacher on the validation set, by more than the
/// confidence intervals of both explain. There is none if the run delivers another model.
pub fn lag(models: &[MeasuredModel], metric: Metric) -> Option<Warning> {
    let role = |model: &MeasuredModel| model.name.split(':').next().unwrap_or_default().to_owned();
    let find = |end: &str| models.iter().find(|model| role(model).ends_with(end));
    let teacher = find("teacher").or(find("teacher's ensemble"))?;
    let student = find("student").filter(|_| find("delivered").is_none())?;
    let (low, high, far) = if metric.lower_is_better() {
        (teacher, student, FAR_BEHIND_RELATIVE * teacher.metric)
    } else {
        (student, teacher, FAR_BEHIND)
    };
    // Newcombe's interval of a difference. It ignores that both are scored on the same images, and so is cautious.
    let noise = (low.interval?[1] - low.metric).hypot(high.metric - high.interval?[0]);
    let [own, teachers] = [student, teacher].map(|model| format_value(metric, model.metric));
    let cause = format!(
        "the student is far behind its teacher, with a validation {} of {own} against {teachers}",
        metric.title()
    );
    let remedy = "add --unlabelled images, or allow a larger model";
    (high.metric - low.metric > far.max(noise))
        .then(|| Warning::new(WarningKind::WorseThanEarlierModel, cause, remedy))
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

    fn model(name: &str, metric: f64, margin: f64) -> MeasuredModel {
        MeasuredModel {
            name: name.to_owned(),
            metric,
            interval: Some([metric - margin, metric + margin]),
            test: Some(1.0),
            bytes: 1_000_000_000,
            latency: Latency {
                seconds: 1.0,
                processor: String::new(),
                runtime: "ONNX Runtime".to_owned(),
            },
            file: Some("model-int8.onnx".to_owned()),
        }
    }

    #[test]
    fn only_a_large_loss_beyond_noise_is_a_warning() {
        let warning = |metric, teacher: f64, student: f64, margin: f64| {
            lag(
                &[
                    model("teacher: a", teacher, margin),
                    model("student: b", student, margin),
                ],
                metric,
            )
        };
        let cause = warning(Metric::Accuracy, 0.9, 0.7, 0.1).unwrap().cause;
        assert!(
            cause.ends_with("accuracy of 70.00 % against 90.00 %"),
            "{cause}"
        );
        assert!(warning(Metric::Mae, 10.0, 12.0, 1.0).is_some());
        for (metric, teacher, student, margin) in [
            (Metric::Accuracy, 0.9, 0.7, 0.15),
            (Metric::Accuracy, 0.9, 0.89, 0.001),
            (Metric::Accuracy, 0.7, 0.9, 0.1),
            (Metric::Mae, 10.0, 10.5, 0.1),
            (Metric::Mae, 12.0, 10.0, 1.0),
        ] {
            assert_eq!(warning(metric, teacher, student, margin), None, "{student}");
        }
    }

    #[test]
    fn a_long_name_keeps_its_written_file_within_100_columns() {
        let model = model(&"n".repeat(90), 1.0, 0.0);
        let rows = narrow_table(&[model], Metric::Accuracy);
        assert!(rows[1][0].ends_with("n → model-int8.onnx"));
        assert!(rows[1].join("  ").chars().count() <= 100);
    }
}
