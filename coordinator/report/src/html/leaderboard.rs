//! The report's section on the candidates of a study.

use super::Section;
use super::markup::{Cell, Html};
use crate::facts::Report;
use crate::leaderboard::Leaderboard;

pub(super) fn section(report: &Report) -> Option<Section> {
    let study = report.study.as_ref()?;
    let board = Leaderboard::new(study, report.objective, |_| None).with_latencies(study);
    // The table cannot be sorted, so the numbers need no keys.
    let cell = |(column, text)| match board.is_numeric(column) {
        true => Cell::number(text, 0.0),
        false => Cell::word(text),
    };
    let mut body = Html::with_note(board.notes.join(" "));
    let rows = board
        .rows
        .iter()
        .map(|row| row.iter().enumerate().map(cell).collect());
    body.table("Candidates", &board.columns, rows, false);
    for warning in &board.warnings {
        body.add("<p class=\"bad\">{}</p>\n", &[&Html::prose(warning)]);
    }
    Some(Section::new("candidates", "Candidates", body))
}
