//! The console output of a run: a live progress line, a table row per epoch, and a final summary.
//!
//! The progress line is drawn on stderr, and permanent lines go to stdout. Without a terminal, progress is
//! printed periodically as plain lines. With JSON logging, all lines go to the log. The only value that this
//! module computes is the remaining time.
//!
//! The default console leaves out details and wraps long lines. `--verbose`, the log and a candidate's file do neither.

mod apply;
mod format;
mod screen;
mod search;
mod shortage;
mod summary;
mod wrap;

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Write};
use std::path::Path;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use common::logging::Stderr;
use coordinator_core::event::FinishedEpoch;
use coordinator_core::warning::Warning;
use coordinator_core::words::count;
use format::Activity;
pub use format::{headline, seconds_left};
use indicatif::{MultiProgress, ProgressDrawTarget};
use input::text::printable;
use scoring::Objective;
use screen::{Line, Lines, Out, Screen};
pub use screen::{reserve_stdout, text_output};
use shortage::Shortage;
use summary::Style;
pub use summary::Summary;
use tracing_subscriber::fmt::MakeWriter;

use super::epoch_progress::CompletedStep;
use super::stages::Stages;

/// The interval between progress lines when there is no terminal. Except with JSON logging, it doubles with each line
/// until an epoch ends, so that these lines do not bury the results.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
const MAX_PROGRESS_INTERVAL: Duration = Duration::from_secs(300);

/// The place of the bar of every [`Progress::on_stderr`], since a process has one standard error.
static STDERR_BARS: LazyLock<MultiProgress> = LazyLock::new(MultiProgress::new);

/// Hides the bar of a [`Progress::on_stderr`] while `write` prints, so that neither garbles the other.
pub fn suspend_bar<T>(write: impl FnOnce() -> T) -> T {
    STDERR_BARS.suspend(write)
}

#[derive(Debug)]
pub struct Progress {
    pub(super) objective: Objective,
    /// The job whose current stage the progress line names.
    pub stages: Option<Stages>,
    bars: MultiProgress,
    lines: Lines,
    live: bool,
    /// Whether the output goes to the log, where each line must be self-contained instead of a table row.
    sentences: bool,
    /// Whether the run was interrupted, in which case the remaining time is no longer shown.
    stopping: bool,
    /// Whether details are printed and no line is wrapped.
    verbose: bool,
    heading_shown: bool,
    activity: Option<Activity>,
    /// When progress was last printed as a line. Initially, this is the start of the run.
    last_line: Instant,
    interval: Duration,
    /// The wall time of the last epoch, including validation. After a regrouping, only the last generation
    /// counts.
    epoch_seconds: Option<f64>,
    /// The indices of the candidates whose rows have been printed.
    listed_candidates: BTreeSet<usize>,
    /// The lines that are not to be repeated.
    said_once: BTreeSet<String>,
    /// The workers that the job lacks, if the user has to start them.
    shortage: Option<Shortage>,
}

impl Progress {
    /// Creates a console that prints permanent lines to stdout, and draws a progress bar if stderr is a
    /// terminal. With `json`, it has no progress bar and logs every line at level `info`, so all output has one
    /// format.
    pub fn new(json: bool) -> io::Result<Self> {
        let target = match json {
            true => ProgressDrawTarget::hidden(),
            false => ProgressDrawTarget::stderr(),
        };
        Self::with(Out::new(json), MultiProgress::with_draw_target(target))
    }

    /// Applies `--verbose`. The log has the details in any case.
    #[must_use]
    pub fn verbose(mut self, verbose: bool) -> Self {
        self.verbose = verbose || self.sentences;
        self
    }

    /// Creates a console that leaves stdout to the results of a command.
    pub fn on_stderr(json: bool) -> io::Result<Self> {
        if json {
            return Self::new(json);
        }
        Self::with(Out::Text(Box::new(io::stderr())), STDERR_BARS.clone())
    }

    /// Creates a console with the same destination, for the next phase of a job.
    /// It does not repeat the lines that are printed only once, except in the log, which programs read.
    pub fn successor(&self) -> io::Result<Self> {
        let mut successor = Self::with(Out::new(self.sentences), self.bars.clone())?;
        successor.verbose = self.verbose;
        successor.stages.clone_from(&self.stages);
        if !self.sentences {
            successor.said_once.clone_from(&self.said_once);
            successor.interval = self.interval;
        }
        Ok(successor)
    }

    /// Creates a console without a progress bar that appends to the file at `path`.
    pub fn to_file(path: &Path) -> io::Result<Self> {
        let file = File::options().create(true).append(true).open(path)?;
        Self::with(
            Out::Text(Box::new(file)),
            MultiProgress::with_draw_target(ProgressDrawTarget::hidden()),
        )
    }

    fn with(out: Out, bars: MultiProgress) -> io::Result<Self> {
        let live = !bars.is_hidden();
        let sentences = matches!(out, Out::Log);
        let screen = Screen {
            bars: bars.clone(),
            bar: None,
            out,
            shared: live && screen::is_text_on_terminal(),
        };
        Ok(Self {
            objective: Objective::default(),
            stages: None,
            bars,
            lines: Lines::start(screen)?,
            live,
            sentences,
            stopping: false,
            verbose: true,
            heading_shown: false,
            activity: None,
            last_line: Instant::now(),
            interval: PROGRESS_INTERVAL,
            epoch_seconds: None,
            listed_candidates: BTreeSet::new(),
            said_once: BTreeSet::new(),
            shortage: None,
        })
    }

    /// Returns a writer for logs that hides the progress bar while it writes, so that neither garbles the
    /// other.
    pub fn log_writer(&self) -> impl for<'a> MakeWriter<'a> + use<> {
        let bars = self.bars.clone();
        move || LogWriter(bars.clone())
    }

    /// Prints a permanent line.
    pub fn say(&mut self, line: &str) {
        let text = if self.verbose {
            line.to_owned()
        } else {
            wrap::wrapped(line)
        };
        self.lines.send(Line::Text(text));
    }

    /// Prints a permanent line that the default console leaves out.
    pub fn detail(&mut self, line: &str) {
        if self.verbose {
            self.say(line);
        }
    }

    /// Prints the short form of some details, which only the default console needs.
    fn brief(&mut self, line: &str) {
        if !self.verbose {
            self.say(line);
        }
    }

    /// Prints a note about the settings once. The default console leaves out the routine ones.
    pub fn setting_note(&mut self, note: &str) {
        if self.verbose || !coordinator_config::is_detail(note) {
            self.say_once(note.to_owned());
        }
    }

    /// Prints a detail, unless it was printed before.
    pub(super) fn detail_once(&mut self, line: String) {
        if self.verbose {
            self.say_once(line);
        }
    }

    /// Writes a line to the log at level `info`.
    pub(super) fn note(&self, line: String) {
        self.lines.send(Line::Log(line));
    }

    /// Prints a line, unless it was printed before. Duplicates come from workers on the same machine, from workers
    /// that rejoin, from each new generation, and from the phases of `--recipe auto`.
    pub fn say_once(&mut self, line: String) {
        if !self.said_once.contains(&line) {
            self.say(&line);
            self.said_once.insert(line);
        }
    }

    /// Prints a warning about the results, unless it was printed before. The caller must journal it.
    pub fn warn(&mut self, warning: &Warning) {
        self.say_once(printable(&warning.line()));
    }

    /// Shows in the progress line what the run is waiting for. Without a terminal it does nothing, because
    /// the caller logs the reason once.
    pub fn waiting(&mut self, what: &str) {
        if self.live {
            self.begin(format!("waiting for {what}"));
        }
    }

    /// Asks the user to start so many `workers`, unless an earlier phase has. The `hint` says how, and follows their number.
    pub fn ask_for_workers(&mut self, workers: usize, hint: String) {
        let line = format!("waiting for {}{hint}", count(workers, "worker"));
        let is_new = !self.said_once.contains(&line);
        self.say_once(line);
        self.shortage = Some(Shortage::new(workers, hint, is_new, Instant::now()));
    }

    /// Repeats that request if a job that is not training has too few `joined` workers for long. `None` means that it
    /// trains. Call this a few times per second.
    pub(super) fn count_workers(&mut self, joined: Option<usize>) {
        let shortage = self.shortage.as_mut().filter(|_| !self.stopping);
        if let Some((reason, hint)) =
            shortage.and_then(|shortage| shortage.observe(joined, Instant::now()))
        {
            let activity = format!("waiting for {reason}");
            let line = format!("{activity}{hint}");
            self.say(&line);
            self.begin(activity);
        }
    }

    /// Shows an activity that has no step count in the progress line.
    pub fn begin(&mut self, what: String) {
        self.show(Activity::new(what));
    }

    /// Shows how far a task has come, with `figures` that change while it goes on. A `total` of 0 is not known yet.
    pub fn describe(&mut self, what: &str, done: usize, total: usize, figures: String) {
        let mut activity = Activity::new(what.to_owned()).with_figures(figures);
        if total > 0 {
            activity = activity.counted(done as u64, total as u64);
        }
        self.show(activity);
    }

    /// Shows how far a task has come. A task without any work is not shown.
    pub fn counted(&mut self, what: &str, done: usize, total: usize) {
        if total > 0 {
            self.describe(what, done, total, String::new());
        }
    }

    pub fn epoch_started(&mut self, epoch: u32, epochs: u32, completed: u32, steps: u32) {
        let what = format::training(epoch, epochs);
        self.show(Activity::new(what).counted(completed.into(), steps.into()));
    }

    pub fn step(&mut self, view: &CompletedStep) {
        if view.step == view.steps {
            return self.begin(format!("epoch {}/{}, validating", view.epoch, view.epochs));
        }
        self.show(Activity::step(view, self.epoch_seconds));
    }

    /// Prints the results of a finished epoch, out of at most `epochs`. The first table row is preceded by
    /// the header.
    pub fn epoch(&mut self, epoch: &FinishedEpoch, epochs: u32, best: bool) {
        self.clear();
        self.epoch_seconds = Some(epoch.seconds);
        if self.sentences {
            self.say(&format::sentence(self.objective, epoch, epochs, best));
        } else {
            if !std::mem::replace(&mut self.heading_shown, true) {
                self.say(&format::heading(format::shown(self.objective, epoch)));
            }
            self.say(&format::row(self.objective, epoch, epochs, best));
        }
        // The row counts as a progress line.
        (self.last_line, self.interval) = (Instant::now(), PROGRESS_INTERVAL);
    }

    pub fn summary(&mut self, summary: &Summary) {
        self.clear();
        if self.sentences {
            return self.say(&summary::text(summary, Style::Log));
        }
        let style = if self.verbose {
            Style::Verbose
        } else {
            Style::Brief
        };
        // A blank line separates the summary from the table.
        self.say(&format!("\n{}", summary::text(summary, style)));
    }

    /// Removes the progress line, for example before an error is printed.
    pub fn clear(&mut self) {
        self.activity = None;
        self.lines.send(Line::NoBar);
    }

    fn show(&mut self, mut activity: Activity) {
        if self.stopping {
            activity = Activity::new("stopping".to_owned());
        }
        if let Some(stages) = &self.stages {
            activity = activity.within(&stages.plan());
        }
        // Progress within the same activity does not reset its elapsed time.
        if let Some(former) = &self.activity
            && former.what == activity.what
        {
            activity.began = former.began;
            activity.done_at_first = former.done_at_first;
        }
        self.activity = Some(activity);
        self.tick();
    }

    /// Refreshes the time in the progress line. Call this a few times per second.
    pub fn tick(&mut self) {
        let Some(activity) = &self.activity else {
            return;
        };
        if self.live {
            self.lines.send_progress(Line::Bar(activity.text(true)));
        } else if self.last_line.elapsed() >= self.interval {
            self.last_line = Instant::now();
            if !self.sentences {
                self.interval = MAX_PROGRESS_INTERVAL.min(2 * self.interval);
            }
            self.lines.send_progress(Line::Text(activity.text(false)));
        }
    }
}

struct LogWriter(MultiProgress);

impl Write for LogWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        // `Stderr` ignores write errors, so a closed terminal does not end the run.
        self.0.suspend(|| Stderr.write(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests;
