//! The report's list of events, worded as on the live page.

use coordinator_core::words::count;
use rundir::record::JournalEntry;

use super::Section;
use super::markup::Html;
use super::overview::incidents;
use crate::facts::Report;
use crate::words::{self, EventDescription};

/// Renders all events except checkpoints, of which a run may have thousands.
pub(super) fn section(report: &Report) -> Section {
    let is_checkpoint = |entry: &JournalEntry| matches!(entry, JournalEntry::Checkpoint { .. });
    let incidents = incidents(report).unwrap_or_else(|| "Nothing went wrong.".to_owned());
    let hidden = match report.run.record.count(is_checkpoint) {
        0 => String::new(),
        1 => " 1 checkpoint is left out.".to_owned(),
        number => format!(" {} are left out.", count(number, "checkpoint")),
    };
    let mut body = Html::with_note(format!("{incidents}{hidden} Times are UTC."));
    body.raw("<div class=\"scroll\" tabindex=\"0\" role=\"region\" aria-label=\"All events\">\n<ol class=\"events\">\n");
    let events = report.run.record.events.iter();
    for line in events.filter(|line| !is_checkpoint(&line.entry)) {
        let EventDescription { tone, title, text } = words::event(&line.entry, report.objective);
        body.add(
            "<li class=\"tone-{}\">{}<span><b>{}</b> {}</span></li>\n",
            &[&tone.name(), &time(&line.time), &title, &Html::prose(&text)],
        );
    }
    body.raw("</ol></div>\n");
    // The id `events` is avoided, because the live page's style sheet gives it a different layout.
    Section::new("journal", "Events and recoveries", body)
}

pub(super) fn time(rfc3339: &str) -> Html {
    let time = "<time datetime=\"{}\">{}</time>";
    Html::of(time, &[&rfc3339, &moment(rfc3339)])
}

/// Formats an RFC 3339 timestamp as `YYYY-MM-DD HH:MM:SS`.
pub(super) fn moment(rfc3339: &str) -> String {
    String::from_iter(rfc3339.chars().take(19)).replacen('T', " ", 1)
}
