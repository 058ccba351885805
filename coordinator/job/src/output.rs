//! What a command prints: its results on standard output, and its notes and its progress on standard error.

use std::fmt::Display;
use std::io::{ErrorKind, Write};
use std::path::Path;
use std::time::Duration;

use common::logging::{self, Stderr, report_fatal};
use coordinator_config::LogFormat;
use coordinator_server::observe::console::Progress;
use coordinator_server::observe::stages::Stages;
use input::text::printable;

use crate::error;
use crate::exit::Failure;

/// The minimum time between two progress lines of a command.
pub const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

/// The standard error of a command, on which it writes text for people or a JSON log.
#[derive(Debug, Clone)]
pub struct Output {
    is_json: bool,
    /// The job to whose current stage the counters report.
    stages: Option<Stages>,
}

impl Output {
    pub fn new(format: LogFormat) -> Self {
        Self {
            is_json: format == LogFormat::Json,
            stages: None,
        }
    }

    pub fn is_json(&self) -> bool {
        self.is_json
    }

    pub(crate) fn reporting_to(&self, stages: Stages) -> Self {
        Self {
            stages: Some(stages),
            ..self.clone()
        }
    }

    /// Starts the JSON log of a command that has no console.
    pub(crate) fn start_log(&self) -> Result<(), Failure> {
        if self.is_json {
            logging::init(true, "info", Stderr).map_err(Failure::internal)?;
        }
        Ok(())
    }

    /// Shows the progress of work that is described as `what`, until the counter is dropped. A terminal gets a bar with
    /// the time left, and a pipe gets a line now and then.
    pub fn counter(&self, what: &str, total: usize) -> Result<Counter, Failure> {
        let mut console = Progress::on_stderr(self.is_json).map_err(Failure::internal)?;
        console.stages.clone_from(&self.stages);
        let mut counter = Counter {
            console,
            what: what.to_owned(),
            done: 0,
            total,
        };
        counter.set(0, total);
        Ok(counter)
    }

    /// Prints a line of progress or a remark. In JSON, a line is left out until the log has been started.
    pub fn note(&self, line: &str) {
        if self.is_json {
            tracing::info!("{line}");
        } else {
            eprintln!("{}", printable(line));
        }
    }

    /// Prints the error that ends the command.
    pub fn fail(&self, failure: &Failure) {
        report_fatal(self.is_json, &failure.message);
    }
}

pub struct Counter {
    console: Progress,
    what: String,
    done: usize,
    total: usize,
}

impl Counter {
    pub fn advance(&mut self) {
        self.set(self.done + 1, self.total);
    }

    pub fn set(&mut self, done: usize, total: usize) {
        self.done = done;
        self.total = total;
        if let Some(stages) = &self.console.stages {
            stages.change(|plan| plan.count(done as u64, total as u64));
        }
        self.console.counted(&self.what, done, total);
    }
}

/// Prints `text` to standard output. A broken pipe, as with `| head`, is not an error.
pub fn print(text: &str) -> Result<(), Failure> {
    let mut output = std::io::stdout().lock();
    let written = output.write_all(text.as_bytes());
    match written.and_then(|()| output.flush()) {
        Err(source) if source.kind() != ErrorKind::BrokenPipe => {
            let path = Path::new("the standard output");
            Err(error::unwritable(path, source).into())
        }
        _ => Ok(()),
    }
}

/// Returns the folder of a command's default output: the directory of the run that the user calls `name`, or the
/// current one for a run in a bucket, which only its coordinator writes.
pub fn output_folder<'a>(name: &Path, run: &'a Path) -> &'a Path {
    if bucket::is_url(name) {
        Path::new("")
    } else {
        run
    }
}

pub fn printable_path(path: impl AsRef<Path>) -> String {
    printable(&path.as_ref().to_string_lossy())
}

/// Appends a line with aligned name and value columns, as in the summary of a run.
pub fn line(text: &mut String, name: &str, value: impl Display) {
    *text += &format!("  {name:<16} {}\n", printable(&value.to_string()));
}

/// Formats `rows` as a table in which each column is as wide as its widest cell. The first `left` columns are
/// left-aligned and the others right-aligned.
pub fn table(rows: &[Vec<String>], left: usize) -> String {
    let columns = rows.iter().map(Vec::len).max().unwrap_or(0);
    let width = |column: usize| {
        let cells = rows.iter().filter_map(|row| row.get(column));
        let widest = cells.map(|cell| cell.chars().count()).max();
        // `format!` panics on a width above `u16::MAX`.
        widest.unwrap_or(0).min(usize::from(u16::MAX))
    };
    let widths: Vec<usize> = (0..columns).map(width).collect();
    let mut text = String::new();
    for row in rows {
        let cells = row.iter().zip(&widths).enumerate();
        let cells = cells.map(|(column, (cell, &width))| match column < left {
            true => format!("{cell:<width$}"),
            false => format!("{cell:>width$}"),
        });
        let line = cells.collect::<Vec<_>>().join("  ");
        text.push_str(line.trim_end());
        text.push('\n');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cells_stand_below_each_other() {
        let row = |cells: [&str; 3]| cells.map(str::to_owned).to_vec();
        let rows = [
            row(["RUN", "STATE", "LOSS"]),
            row(["runs/é", "ended", "0.1"]),
        ];
        assert_eq!(
            table(&rows, 2),
            "RUN     STATE  LOSS\nruns/é  ended   0.1\n"
        );
        let long = "x".repeat(99_999);
        assert_eq!(
            table(&[row([&long, "a", "b"])], 2),
            format!("{long}  a  b\n")
        );
    }
}
