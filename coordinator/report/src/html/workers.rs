//! The report's section on the workers.

use coordinator_core::words::count;
use rundir::record::{JournalEntry, JournalLine, RunRecord};

use super::Section;
use super::events::moment;
use super::markup::{Cell, Html};
use crate::facts::Report;
use crate::words;

pub(super) fn section(report: &Report) -> Option<Section> {
    let record = &report.run.record;
    let rows = Vec::from_iter(record.events.iter().filter_map(|line| joined(line, record)));
    if rows.is_empty() {
        return None;
    }
    let groups = record.count(|event| matches!(event, JournalEntry::Formed { .. }));
    let mut body = Html::with_note(format!(
        "{} joined, {} lost, {} left after draining; {}. Their logs are in logs/ in the run directory.",
        count(rows.len(), "worker"),
        record.count(|event| matches!(event, JournalEntry::Lost { .. })),
        record.count(|event| matches!(event, JournalEntry::Left { .. })),
        count(groups, "process group")
    ));
    if report.study.is_some() {
        body.note("These are the workers before and after the comparison. Each candidate has its own, in its own report.");
    }
    let columns = ["Worker", "Host", "Device", "Started by", "Joined (UTC)"];
    body.table("Workers that joined", &columns, rows, true);
    if let Some(slices) = record.entries().rev().find_map(slices) {
        body.push(slices);
    }
    Some(Section::new("workers", "Workers", body))
}

/// Renders each rank's share of the global batch if `entry` is a load-balancing event.
fn slices(entry: &JournalEntry) -> Option<Html> {
    let JournalEntry::Rebalanced {
        epoch,
        samples,
        seconds_per_sample,
        ..
    } = entry
    else {
        return None;
    };
    let batch: u32 = samples.iter().sum();
    let row = |(rank, (samples, seconds)): (usize, (&u32, &f64))| {
        let share = f64::from(*samples) / f64::from(batch.max(1));
        vec![
            Cell::number(rank, rank as f64),
            Cell::number(samples, share),
            Cell::number(words::percent(share), share),
            Cell::number(words::number(1e3 * seconds, 2), *seconds),
        ]
    };
    let rows = samples.iter().zip(seconds_per_sample).enumerate();
    let columns = ["Rank", "Samples", "Share of batch", "ms per sample"];
    let mut html = Html::with_note(format!(
        "From epoch {epoch} on, until the process group changed, each rank's share of the global batch matched its speed."
    ));
    let caption = "Share of the global batch by rank";
    html.table(caption, &columns, rows.map(row), true);
    Some(html)
}

fn joined(line: &JournalLine, record: &RunRecord) -> Option<Vec<Cell>> {
    let JournalEntry::Joined {
        worker,
        host,
        local_rank,
    } = &line.entry
    else {
        return None;
    };
    let by = match local_rank {
        Some(rank) => format!("the coordinator, as local rank {rank}"),
        None => "the user or an external launcher".to_owned(),
    };
    Some(vec![
        Cell::number(worker, *worker as f64),
        Cell::word(host),
        Cell::word(device(*worker, record).unwrap_or(words::DASH)),
        Cell::word(by),
        Cell::word(moment(&line.time)),
    ])
}

/// Returns a worker's device, or `None` if the worker never joined a process group.
fn device(worker: u64, record: &RunRecord) -> Option<&str> {
    let mut groups = record.entries().filter_map(|entry| match entry {
        JournalEntry::Formed { workers, .. } => Some(workers),
        _ => None,
    });
    let rank = groups.find_map(|ranks| ranks.iter().find(|(rank, _)| *rank == worker));
    rank.map(|(_, device)| device.as_str())
}
