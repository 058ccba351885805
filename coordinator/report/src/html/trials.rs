//! The report's section on the trials and the choice of `--recipe auto`.

use super::Section;
use super::markup::{Cell, Html, table};
use crate::facts::Report;
use crate::{trials, words};

pub(super) fn section(report: &Report) -> Option<Section> {
    let (choice, results) = report.run.record.chosen_recipe()?;
    let mut body = Html::of("<p>The recipe chose {}.</p>\n", &[&words::choice(&choice)]);
    // The table cannot be sorted, so the numbers need no keys.
    let cell = |(column, text)| {
        if column < 2 {
            Cell::word(text)
        } else {
            Cell::number(text, 0.0)
        }
    };
    let rows = trials::rows(&results).into_iter();
    let rows: Vec<Vec<Cell>> = rows
        .map(|row| row.into_iter().enumerate().map(cell).collect())
        .collect();
    if !rows.is_empty() {
        body.note(format!(
            "{} The images are training plus validation images, and the loss is after temperature scaling.",
            trials::NOTE
        ));
        body.push(table("Trials", &trials::COLUMNS, &rows, false));
    }
    Some(Section::new("trials", "Trials", body))
}
