//! What a command prints: its results on standard output, and its notes and its progress on standard error.

use std::fmt::Display;
use std::io::{ErrorKind, Write};
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use common::logging::{self, Stderr, report_fatal};
use coordinator_config::LogFormat;
use coordinator_server::observe::console::{Progress, suspend_bar, text_output};
use coordinator_server::observe::stages::Stages;
use input::text::printable;

use crate::error;
use crate::exit::Failure;

/// The time between two updates of a counter's clock.
const TICK: Duration = Duration::from_millis(250);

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

    /// Returns an output for work that does not count towards the current stage.
    pub(crate) fn beside_the_stage(&self) -> Self {
        Self {
            stages: None,
            ..self.clone()
        }
    }

    /// Starts the JSON log of a command that has no console.
    pub fn start_log(&self) -> Result<(), Failure> {
        if self.is_json {
            logging::init(true, "info", Stderr).map_err(Failure::internal)?;
        }
        Ok(())
    }

    /// Shows the progress of work that is described as `what`, until the counter is dropped. A terminal gets a bar with
    /// the time left, and a pipe gets a line now and then. In JSON, those lines are left out until the log has been started.
    pub fn counter(&self, what: &str, total: usize) -> Result<Counter, Failure> {
        let mut console = Progress::on_stderr(self.is_json).map_err(Failure::internal)?;
        console.stages.clone_from(&self.stages);
        let console = Arc::new(Mutex::new(Some(console)));
        let ticked = Arc::clone(&console);
        let tick = move || {
            while with_console(&ticked, Progress::tick).is_some() {
                std::thread::sleep(TICK);
            }
        };
        std::thread::Builder::new()
            .spawn(tick)
            .map_err(Failure::internal)?;
        let mut counter = Counter {
            console,
            stages: self.stages.clone(),
            what: what.to_owned(),
            step: String::new(),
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
            print_to_stderr(line);
        }
    }

    /// Prints the error that ends the command.
    pub fn fail(&self, failure: &Failure) {
        report_fatal(self.is_json, &failure.message);
    }
}

/// The progress of some work. A thread keeps its clock moving while the count stands still.
pub struct Counter {
    /// It is `None` once the counter has been dropped, which ends that thread.
    console: Arc<Mutex<Option<Progress>>>,
    stages: Option<Stages>,
    what: String,
    /// The name of the current step, which is shown beside the count.
    step: String,
    done: usize,
    total: usize,
}

impl Counter {
    pub fn advance(&mut self) {
        self.set(self.done + 1, self.total);
    }

    pub fn set(&mut self, done: usize, total: usize) {
        if done < self.done {
            // A further pass has a pace of its own.
            self.hide();
        }
        self.step.clear();
        self.done = done;
        self.total = total;
        self.show();
    }

    /// Adds work that has turned out to be necessary.
    pub(crate) fn add(&mut self, work: usize) {
        self.total += work;
    }

    /// Names what is being done until the count changes.
    pub fn name_step(&mut self, step: &str) {
        step.clone_into(&mut self.step);
        self.show();
    }

    /// Removes the bar until the next change, to make room for that of another counter.
    pub(crate) fn hide(&self) {
        with_console(&self.console, Progress::clear);
    }

    fn show(&self) {
        if let Some(stages) = &self.stages {
            stages.change(|plan| plan.count(self.done as u64, self.total as u64));
        }
        with_console(&self.console, |console| {
            console.describe(&self.what, self.done, self.total, self.step.clone());
        });
    }
}

impl Drop for Counter {
    fn drop(&mut self) {
        // Dropping the console waits until its bar is gone.
        *self.console.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }
}

fn with_console(console: &Mutex<Option<Progress>>, call: impl FnOnce(&mut Progress)) -> Option<()> {
    console.lock().ok()?.as_mut().map(call)
}

/// Prints a line to standard error as text, whatever the log format is.
pub fn print_to_stderr(line: &str) {
    suspend_bar(|| eprintln!("{}", printable(line)));
}

/// Prints `text` to standard output, unless that is reserved for [`print_json`].
pub fn print(text: &str) -> Result<(), Failure> {
    write_result(text_output(), text)
}

/// Prints `value` as a line of standard output.
pub fn print_json(value: &serde_json::Value) -> Result<(), Failure> {
    write_result(std::io::stdout(), &format!("{value}\n"))
}

/// A broken pipe, as with `| head`, is not an error.
fn write_result(mut output: impl Write, text: &str) -> Result<(), Failure> {
    let written = suspend_bar(|| {
        output.write_all(text.as_bytes())?;
        output.flush()
    });
    match written {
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
