//! The report's section on the candidates of a study.

use super::Section;
use super::markup::{Cell, Html};
use crate::facts::Report;
use crate::leaderboard::{Leaderboard, is_numeric};

pub(super) fn section(report: &Report) -> Option<Section> {
    let board = Leaderboard::new(report.study.as_ref()?, report.objective, |_| None);
    // The table cannot be sorted, so the numbers need no keys.
    let cell = |(column, text)| match is_numeric(column) {
        true => Cell::number(text, 0.0),
        false => Cell::word(text),
    };
    let mut body = Html::with_note(board.notes.join(" "));
    let rows = board
        .rows
        .into_iter()
        .map(|row| row.into_iter().enumerate().map(cell).collect());
    body.table("Candidates", &board.columns, rows, false);
    for warning in &board.warnings {
        body.add(
            "<p class=\"bad\">{}</p>\n",
            &[&Html::with_commands(warning)],
        );
    }
    Some(Section::new("candidates", "Candidates", body))
}
