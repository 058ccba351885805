//! The report's section on the trials and the choice of `--recipe auto`.

use scoring::Metric;

use super::Section;
use super::markup::{Cell, Html};
use crate::facts::Report;
use crate::{trials, words};

pub(super) fn section(report: &Report) -> Option<Section> {
    let (choice, results) = report.run.record.chosen_recipe()?;
    let mut body = Html::of("<p>The recipe chose {}.</p>\n", &[&words::choice(&choice)]);
    // The table cannot be sorted, so the numbers need no keys.
    let cell = |(column, text)| match column {
        0 | 1 => Cell::word(text),
        _ => Cell::number(text, 0.0),
    };
    let metric = Metric::headline(report.objective);
    let rows = trials::rows(&results, metric).into_iter();
    let rows = rows.map(|row| row.into_iter().enumerate().map(cell).collect());
    if !results.is_empty() {
        let scaled = if report.objective.has_classes() {
            ", and the loss is after temperature scaling"
        } else {
            ""
        };
        body.note(format!(
            "{} The images are training plus validation images{scaled}.",
            trials::NOTE
        ));
        body.table("Trials", &trials::columns(metric), rows, false);
    }
    Some(Section::new("trials", "Trials", body))
}
