//! Formats the outcomes of injected faults as a Markdown table.

use std::collections::{BTreeMap, BTreeSet};

/// The outcome of one fault.
#[derive(Debug)]
pub struct Row {
    pub fault: String,
    /// The seconds from the fault until training continued, if a recovery was awaited.
    pub seconds: Option<f64>,
    /// The number of repeated steps, if known. A killed coordinator may not have received the last reports.
    pub steps_lost: Option<u64>,
    /// A label that identifies the run, if its result was wrong.
    pub wrong: Option<String>,
}

/// Returns a Markdown table with one line for each kind of fault.
pub fn by_fault(rows: &[Row]) -> String {
    let mut faults: BTreeMap<&str, Vec<&Row>> = BTreeMap::new();
    for row in rows {
        faults.entry(&row.fault).or_default().push(row);
    }
    let mut text = String::from(
        "| fault | times | recovery, median | maximum | most steps lost | result |\n\
         |---|---:|---:|---:|---:|---|",
    );
    for (fault, rows) in faults {
        let seconds = rows.iter().filter_map(|row| row.seconds).collect();
        let lost = rows.iter().filter_map(|row| row.steps_lost).max();
        let lost = lost.map_or_else(|| "not known".to_owned(), |lost| lost.to_string());
        let wrong: BTreeSet<&str> = rows.iter().flat_map(|row| row.wrong.as_deref()).collect();
        let result = if wrong.is_empty() {
            "right".to_owned()
        } else {
            format!("wrong: {}", Vec::from_iter(wrong).join(", "))
        };
        let (times, seconds) = (rows.len(), median_and_maximum(seconds));
        text += &format!("\n| {fault} | {times} | {seconds} | {lost} | {result} |");
    }
    text
}

/// Returns the upper median, or `None` if there are no numbers.
pub fn median(mut numbers: Vec<f64>) -> Option<f64> {
    numbers.sort_by(f64::total_cmp);
    numbers.get(numbers.len() / 2).copied()
}

/// Formats the median and the maximum of recovery times as two table cells.
pub fn median_and_maximum(seconds: Vec<f64>) -> String {
    let maximum = seconds.iter().copied().max_by(f64::total_cmp);
    match (median(seconds), maximum) {
        (Some(median), Some(maximum)) => format!("{median:.2} s | {maximum:.2} s"),
        _ => "none needed |".to_owned(),
    }
}
