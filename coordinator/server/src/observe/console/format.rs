//! Pure functions that format the console output.

use std::time::Instant;

use coordinator_core::event::FinishedEpoch;
use coordinator_core::plan::{Plan, Report, Task};
use report::scores::format_score;
use report::words::{DASH, duration};
use scoring::{Metric, Objective, Scores};

use super::wrap::WIDTH;
use crate::observe::epoch_progress::CompletedStep;

const BAR: usize = 8;

/// Formats the message for an interrupted run. The Ctrl-C hint is omitted if the output is a `log`.
pub(super) fn stopping(log: bool) -> &'static str {
    if log {
        "stopping after the current steps"
    } else {
        "stopping after the current steps; press Ctrl-C again to stop at once"
    }
}

/// Estimates the remaining seconds of the current epoch's training, and of the whole run without early
/// stopping. Future epochs are assumed to take `last_epoch_seconds`, if that is known.
pub fn seconds_left(view: &CompletedStep, last_epoch_seconds: Option<f64>) -> Option<(f64, f64)> {
    if view.made == 0 || view.steps == 0 {
        return None;
    }
    let per_step = view.elapsed / view.made as f64;
    let left = per_step * view.steps.saturating_sub(view.step) as f64;
    let epoch = last_epoch_seconds.unwrap_or(per_step * view.steps as f64);
    let run = left + epoch * f64::from(view.epochs.saturating_sub(view.epoch));
    Some((left, run))
}

#[derive(Debug)]
pub(super) struct Activity {
    pub(super) what: String,
    pub(super) began: Instant,
    /// The number of completed units of work, such as steps, and their total.
    parts: Option<(u64, u64)>,
    /// The units that were complete when the activity began, as after a resume.
    pub(super) done_at_first: u64,
    figures: String,
    /// The estimated remaining seconds of the run without early stopping, and the time of that estimate.
    left: Option<(f64, Instant)>,
}

impl Activity {
    pub(super) fn new(what: String) -> Self {
        Self {
            what,
            began: Instant::now(),
            parts: None,
            done_at_first: 0,
            figures: String::new(),
            left: None,
        }
    }

    pub(super) fn counted(mut self, done: u64, total: u64) -> Self {
        self.parts = Some((done, total));
        self.done_at_first = done;
        self
    }

    /// Names the current stage of a job that has more to do than to train and to test. The trials and the comparison
    /// also lend their count to an activity without one.
    pub(super) fn within(self, plan: &Plan) -> Self {
        let Some(stage) = plan.current().filter(|_| plan.stages.len() > 2) else {
            return self;
        };
        let number = plan.stages.range(..=stage).count();
        let heading = format!("[{number}/{}] {}", plan.stages.len(), stage.name());
        let Report { done, total, .. } = plan.stages[&stage];
        if matches!(stage.task, Task::Trials | Task::Comparison)
            && self.parts.is_none()
            && total > 0
        {
            return Self::new(heading)
                .counted(done, total)
                .with_figures(self.what);
        }
        Self {
            what: format!("{heading}: {}", self.what),
            ..self
        }
    }

    /// Estimates the remaining seconds from the pace so far, once that has been observed for a while.
    fn seconds_left_at_pace(&self) -> Option<f64> {
        let (done, total) = self
            .parts
            .filter(|(done, total)| self.done_at_first < *done && done < total)?;
        let elapsed = Some(self.began.elapsed().as_secs_f64()).filter(|seconds| *seconds >= 1.0)?;
        Some(elapsed * (total - done) as f64 / (done - self.done_at_first) as f64)
    }

    pub(super) fn with_figures(self, figures: String) -> Self {
        Self { figures, ..self }
    }

    /// Describes a training step, with the time that [`seconds_left`] estimates for the run.
    pub(super) fn step(view: &CompletedStep, last_epoch_seconds: Option<f64>) -> Self {
        let (loss, speed) = (view.loss, view.images_per_second);
        let decimals = usize::from(speed < 100.0);
        Self {
            figures: format!("loss {loss:.3}  {speed:.decimals$} images/s"),
            left: seconds_left(view, last_epoch_seconds).map(|(_, run)| (run, Instant::now())),
            ..Self::new(training(view.epoch, view.epochs)).counted(view.step, view.steps)
        }
    }

    /// Formats the progress line, which is cut before its time if it would exceed the width of the console:
    /// `epoch 2/15, step 10/50 [=       ]  loss 0.432  12.5 images/s  up to 13:40 left`.
    pub(super) fn text(&self, bar: bool) -> String {
        let mut text = self.what.clone();
        if let Some((done, total)) = self.parts {
            text.push_str(&format!(" {done}/{total}"));
            if bar {
                let filled = (BAR as u64 * done / total.max(1)) as usize;
                text.push_str(&format!(" [{:BAR$}]", "=".repeat(filled)));
            }
        }
        let time = match self.left {
            Some((left, known)) => {
                let left = left - known.elapsed().as_secs_f64();
                format!("up to {} left", clock(left))
            }
            None => match self.seconds_left_at_pace() {
                Some(left) => format!("about {} left", clock(left)),
                None => format!("{} so far", clock(self.began.elapsed().as_secs_f64())),
            },
        };
        if !self.figures.is_empty() {
            text += &format!("  {}", self.figures);
        }
        let room = WIDTH - time.len() - 2;
        if text.chars().count() > room {
            text = text.chars().take(room - 1).chain(['…']).collect();
        }
        format!("{text}  {time}")
    }
}

pub(super) fn training(epoch: u32, epochs: u32) -> String {
    format!("epoch {epoch}/{epochs}, step")
}

/// Formats the headline metric for a narrow column.
pub fn headline(objective: Objective, scores: &Scores) -> String {
    cell(Metric::headline(objective), scores)
}

/// Returns the metric that the table of epochs shows: the one that chooses the best epoch, or else the headline metric.
pub(super) fn shown(objective: Objective, row: &FinishedEpoch) -> Metric {
    row.metric.unwrap_or(Metric::headline(objective))
}

fn cell(metric: Metric, scores: &Scores) -> String {
    format_score(metric, scores).replace(' ', "")
}

pub(super) fn heading(metric: Metric) -> String {
    format!(
        "{:>7}  {:>10}  {:>10}  {:>8}  {:>9}  {:>12}",
        "epoch",
        "train loss",
        "val loss",
        metric.title(),
        "images/s",
        "time"
    )
}

/// Formats an epoch's throughput. It is a dash if the run resumed after that epoch's last training step.
fn speed(row: &FinishedEpoch) -> String {
    match row.images_per_second {
        0.0 => DASH.to_owned(),
        speed => format!("{speed:.1}"),
    }
}

pub(super) fn row(objective: Objective, row: &FinishedEpoch, epochs: u32, best: bool) -> String {
    let metric = shown(objective, row);
    let width = metric.title().len().max(8);
    format!(
        "{:>7}  {:>10.4}  {:>10.4}  {:>width$}  {:>9}  {:>12}{}",
        format!("{}/{epochs}", row.epoch),
        row.train_loss,
        row.validation_loss,
        cell(metric, &row.scores),
        speed(row),
        duration(row.wall_seconds()),
        if best { "  best so far" } else { "" }
    )
}

/// Formats an epoch's results as a self-contained line, for logs, which have no table header.
pub(super) fn sentence(
    objective: Objective,
    row: &FinishedEpoch,
    epochs: u32,
    best: bool,
) -> String {
    format!(
        "epoch {}/{epochs}: training loss {:.4}, validation loss {:.4}, {} {}, \
         {} images/s, {}{}",
        row.epoch,
        row.train_loss,
        row.validation_loss,
        shown(objective, row).title(),
        cell(shown(objective, row), &row.scores),
        speed(row),
        duration(row.wall_seconds()),
        if best { ", the best so far" } else { "" }
    )
}

/// Formats a duration like a clock: `0:41`, `6:10`, `1:02:00`.
fn clock(seconds: f64) -> String {
    // The cast saturates, and converts NaN to 0.
    let whole = seconds.round() as u64;
    let (hours, minutes, seconds) = (whole / 3600, whole / 60 % 60, whole % 60);
    match hours {
        0 => format!("{minutes}:{seconds:02}"),
        _ => format!("{hours}:{minutes:02}:{seconds:02}"),
    }
}
