//! Compares the default console of a run with a snapshot.
//!
//! Start the run with [`DEFAULT_CONSOLE`], and pass it to [`assert_console`]. A failure prints the text to paste.

use crate::Ended;

/// The flag that undoes the harness's `FINETUNE_VERBOSE`.
pub const DEFAULT_CONSOLE: &str = "--verbose=false";
const WIDTH: usize = 100;
/// The column at which the values of the summary begin.
const VALUE_COLUMN: usize = 19;
/// The most lines of a run, besides its epochs and its warnings.
pub const LINES_OF_A_RUN: usize = 22;

/// Checks that the console equals `expected`, fits 100 columns, shows every warning of `warnings.json`, and has at most
/// `most_lines` besides its epochs and its warnings.
///
/// In the snapshot, each number is `N`, the run directory is `RUN`, one space separates words, and a row of the summary is
/// one line. It lacks warnings, progress lines and the mark of the best epoch, which depend on the machine.
#[track_caller]
pub fn assert_console(ended: &Ended, most_lines: usize, expected: &str) {
    let output = &ended.output;
    let console = without_paths(ended, output);
    // An error is one line, because programs read it.
    let is_wide = |line: &&str| line.chars().count() > WIDTH && !line.starts_with("error: ");
    assert_eq!(console.lines().find(is_wide), None, "{output}");
    assert_warnings_are_shown(ended);

    let lines = lasting_lines(&console);
    // Where a row wraps depends on the length of its paths.
    let rows = lines
        .join("\n")
        .replace(&format!("\n{:VALUE_COLUMN$}", ""), " ");
    let snapshot: Vec<String> = rows.lines().map(masked).collect();
    let text = snapshot.join("\n");
    assert!(
        text == expected.trim(),
        "the snapshot is now:\n{text}\n\nof the console:\n{output}"
    );
    let is_epoch = |line: &&String| *line == "N/N N N N% N N s" || line.starts_with("epoch ");
    let count = lines.len() - snapshot.iter().filter(is_epoch).count();
    assert!(count <= most_lines, "{count} lines:\n{output}");
}

#[track_caller]
fn assert_warnings_are_shown(ended: &Ended) {
    if ended.path().join("warnings.json").exists() {
        let stored = ended.json("warnings.json");
        let unwrapped = single_spaced(&ended.output);
        for warning in stored["warnings"].as_array().expect("a list") {
            crate::assert_contains(&unwrapped, &[warning.as_str().expect("a text")]);
        }
    }
}

fn without_paths(ended: &Ended, text: &str) -> String {
    text.replace(&*ended.path().to_string_lossy(), "RUN")
        .replace(
            &*crate::binary("coordinator").to_string_lossy(),
            "coordinator",
        )
}

/// Returns the lines that are neither progress nor part of a warning.
fn lasting_lines(console: &str) -> Vec<&str> {
    let indent = |line: &str| line.len() - line.trim_start().len();
    let mut lines = Vec::new();
    // The indentation with which the current warning continues.
    let mut continuation = None;
    for line in console.lines() {
        if line.to_lowercase().starts_with("warning") {
            continuation = Some(2);
        } else if line.starts_with("  warning  ") {
            continuation = Some(VALUE_COLUMN);
        } else if continuation != Some(indent(line)) || is_table_heading(line) {
            continuation = None;
            let line = line.trim_end_matches("  best so far");
            if !line.ends_with(" so far") && !line.ends_with(" left") {
                lines.push(line);
            }
        }
    }
    lines
}

fn is_table_heading(line: &str) -> bool {
    line.starts_with("  epoch  ") || line.starts_with("  candidate  ")
}

fn single_spaced(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Replaces each number by `N`, a duration of minutes by one of seconds, and the name of a teacher or a
/// processor and the page's secret by `…`.
fn masked(line: &str) -> String {
    let mut line = single_spaced(line);
    for before_name in ["taught by ", "on one thread of "] {
        if let Some((start, _)) = line.split_once(before_name) {
            line = format!("{start}{before_name}…");
        }
    }
    if let Some(secret) = line
        .strip_prefix("page: ")
        .and_then(|url| url.split('/').nth(3))
    {
        line = line.replace(secret, "…");
    }
    let mut text = String::new();
    for character in line.chars() {
        if !character.is_ascii_digit() {
            text.push(character);
        } else if text.ends_with("N.") {
            text.pop();
        } else if !text.ends_with('N') {
            text.push('N');
        }
    }
    let text = text.replace("Ne-N", "N").replace("NeN", "N");
    text.replace("N min N s", "N s")
}
