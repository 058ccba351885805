//! The report's section on the trials and the choice of `--recipe auto`.

use scoring::Metric;

use super::Section;
use super::markup::{Cell, Html};
use crate::facts::Report;
use crate::trials;

pub(super) fn section(report: &Report) -> Option<Section> {
    let decision = report.run.record.decision()?;
    let (choice, reason) = (trials::choice(&decision.choice), trials::reason(&decision));
    let mut body = Html::of(
        "<p>The recipe chose {}. {}</p>\n",
        &[&Html::prose(&choice), &Html::prose(&reason)],
    );
    // The table cannot be sorted, so the numbers need no keys.
    let cell = |(column, text)| match column {
        0 | 1 | 6 => Cell::word(text),
        _ => Cell::number(text, 0.0),
    };
    let metric = Metric::headline(report.objective);
    let rows = trials::rows(&decision, metric);
    if !rows.is_empty() {
        body.note(trials::NOTE);
        let rows = (rows.into_iter()).map(|row| row.into_iter().enumerate().map(cell).collect());
        body.table("Trials", &trials::columns(metric), rows, false);
    }
    Some(Section::new("trials", "Trials", body))
}
