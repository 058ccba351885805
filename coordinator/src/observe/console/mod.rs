//! The terminal of a run: a line that says what goes on and whose clock moves, or plain lines where there
//! is no terminal, a table row per epoch, a summary at the end. The moving line is drawn on stderr, lasting
//! ones go to stdout. Where logs are JSON, all lines go to the log. It shows the values that it gets, and
//! computes only the remaining time.

mod apply;
mod format;
mod screen;
mod skipped;

use std::collections::BTreeSet;
use std::io::{self, IsTerminal, Write};
use std::time::{Duration, Instant};

use common::logging::Stderr;
use indicatif::{MultiProgress, ProgressDrawTarget};
use tracing_subscriber::fmt::MakeWriter;

use super::view::CompletedStep;
use coordinator_core::event::FinishedEpoch;
use format::Ongoing;
pub use format::{Summary, seconds_left};
use screen::{Line, Lines, Out, Screen};

/// Without a terminal, time between two lines of progress.
const HEARTBEAT: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub struct Progress {
    bars: MultiProgress,
    lines: Lines,
    live: bool,
    /// Each line is read alone.
    sentences: bool,
    /// Ctrl-C was pressed: how long the run would have taken is of no use.
    stopping: bool,
    heading_shown: bool,
    ongoing: Option<Ongoing>,
    /// When progress was last shown as a line, or the run began.
    last_line: Instant,
    /// Wall seconds of the last epoch's last generation, validation included.
    epoch_seconds: Option<f64>,
    warnings: BTreeSet<String>,
}

impl Progress {
    /// Lasting lines to stdout, and a bar if stderr is a terminal.
    pub fn terminal() -> io::Result<Self> {
        let bars = MultiProgress::new();
        let live = !bars.is_hidden();
        let shared = live && io::stdout().is_terminal();
        Self::with(Out::Text(Box::new(io::stdout())), bars, live, shared)
    }

    /// All lines to the log, as events of level `info`, and no bar: every line has one format.
    pub fn log() -> io::Result<Self> {
        let bars = MultiProgress::with_draw_target(ProgressDrawTarget::hidden());
        Self::with(Out::Log, bars, false, false)
    }

    /// Another one that writes to the same place, for the part of a run after `--model auto` has chosen.
    pub fn successor(&self) -> io::Result<Self> {
        let out = match self.sentences {
            true => Out::Log,
            false => Out::Text(Box::new(io::stdout())),
        };
        let shared = self.live && io::stdout().is_terminal();
        Self::with(out, self.bars.clone(), self.live, shared)
    }

    fn with(out: Out, bars: MultiProgress, live: bool, shared: bool) -> io::Result<Self> {
        let sentences = matches!(out, Out::Log);
        let screen = Screen {
            bars: bars.clone(),
            bar: None,
            out,
            shared,
        };
        Ok(Self {
            bars,
            lines: Lines::start(screen)?,
            live,
            sentences,
            stopping: false,
            heading_shown: false,
            ongoing: None,
            last_line: Instant::now(),
            epoch_seconds: None,
            warnings: BTreeSet::new(),
        })
    }

    /// The writer for logs, so that they and the bar do not overwrite each other.
    pub fn log_writer(&self) -> LogWriter {
        LogWriter(self.bars.clone())
    }

    /// Shows a lasting line.
    pub fn say(&mut self, line: &str) {
        self.lines.send(Line::Text(line.to_owned()));
    }

    /// Adds a line to the log, at level `info`.
    fn note(&self, line: String) {
        self.lines.send(Line::Log(line));
    }

    /// Shows a lasting line, but once: workers of one machine, and those that rejoin, report the same, and each
    /// generation finds it again.
    fn warn(&mut self, line: String) {
        if !self.warnings.contains(&line) {
            self.say(&line);
            self.warnings.insert(line);
        }
    }

    /// Shows on a terminal that the run waits. A log says it once, elsewhere.
    pub fn waiting(&mut self, what: &str) {
        if self.live {
            self.begin(format!("waiting for {what}"));
        }
    }

    /// Shows that this goes on, whose steps are not counted.
    pub fn begin(&mut self, what: String) {
        self.show(Ongoing::new(what));
    }

    pub fn preparing(&mut self, done: u64, total: u64) {
        if total > 0 {
            self.show(Ongoing::new("decoding images".to_owned()).counted(done, total));
        }
    }

    fn fitting(&mut self, done: u64, total: u64) {
        self.show(Ongoing::new("fitting the head, batch".to_owned()).counted(done, total));
    }

    pub fn epoch_started(&mut self, epoch: u32, epochs: u32, completed: u32, steps: u32) {
        let what = format::training(epoch, epochs);
        self.show(Ongoing::new(what).counted(completed.into(), steps.into()));
    }

    pub fn step(&mut self, view: &CompletedStep) {
        if view.step == view.steps {
            return self.begin(format!("epoch {}/{}, validating", view.epoch, view.epochs));
        }
        let left = seconds_left(view, self.epoch_seconds).map(|(_, run)| run);
        let what = format::training(view.epoch, view.epochs);
        let figures = format::figures(view);
        let ongoing = Ongoing::new(what).counted(view.step, view.steps);
        self.show(ongoing.with(figures, left));
    }

    /// Shows the row of a finished epoch of at most `epochs`, under a heading the first time.
    pub fn epoch(&mut self, epoch: &FinishedEpoch, epochs: u32, best: bool) {
        self.clear();
        self.epoch_seconds = Some(epoch.seconds);
        if self.sentences {
            self.say(&format::sentence(epoch, epochs, best));
        } else {
            if !std::mem::replace(&mut self.heading_shown, true) {
                self.say(&format::heading());
            }
            self.say(&format::row(epoch, epochs, best));
        }
        // The row shows progress itself.
        self.last_line = Instant::now();
    }

    pub fn summary(&mut self, summary: &Summary) {
        self.clear();
        let text = format::summary(summary);
        // It stands apart from the table.
        let apart = !self.sentences;
        self.say(if apart { &text } else { text.trim_start() });
    }

    /// Nothing goes on, for example before an error is printed.
    pub fn clear(&mut self) {
        self.ongoing = None;
        self.lines.send(Line::NoBar);
    }

    fn show(&mut self, mut ongoing: Ongoing) {
        if self.stopping {
            ongoing = Ongoing::new("stopping".to_owned());
        }
        // A part that is done does not set the clock back.
        if let Some(former) = &self.ongoing
            && former.what == ongoing.what
        {
            ongoing.began = former.began;
        }
        self.ongoing = Some(ongoing);
        self.tick();
    }

    /// Moves the clock of what goes on. To be called a few times a second.
    pub fn tick(&mut self) {
        let Some(ongoing) = &self.ongoing else {
            return;
        };
        if self.live {
            self.lines.send_progress(Line::Bar(ongoing.text(true)));
        } else if self.last_line.elapsed() >= HEARTBEAT {
            self.last_line = Instant::now();
            self.lines.send_progress(Line::Text(ongoing.text(false)));
        }
    }
}

#[derive(Debug, Clone)]
pub struct LogWriter(MultiProgress);

impl Write for LogWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        // A terminal that was closed ends no run.
        self.0.suspend(|| Stderr.write(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl<'a> MakeWriter<'a> for LogWriter {
    type Writer = Self;

    fn make_writer(&'a self) -> Self {
        self.clone()
    }
}

#[cfg(test)]
mod tests;
