//! Keeps to `--max-time` within an epoch, and while the run waits. [`Budget`](crate::budget::Budget) plans whole epochs.
//!
//! An epoch that would overrun the limit is *cut*: it ends after fewer steps, and is validated like any other.

use protocol::warning::{Warning, WarningKind};

use super::phase::Phase;
use super::{Now, Run};
use crate::event::{Fact, Position};

/// An epoch is not cut to save less than this, or less than `SLACK_SHARE` of the time limit.
const MIN_SLACK: f64 = 2.0;
const SLACK_SHARE: f64 = 0.05;
/// The cost of validating an image, as a share of training on it.
const FORWARD_SHARE: f64 = 1.0 / 3.0;
/// The fewest images to which a linear probe is fitted, however short the time is.
const MIN_FITTED: usize = 256;

impl Run {
    /// Returns the time that is left, if it is limited.
    pub(super) fn time_left(&self) -> Option<Now> {
        let time = self.spec.budget.time?;
        Some(time.saturating_sub(self.before + self.now))
    }

    pub(super) fn is_out_of_time(&self) -> bool {
        self.time_left() == Some(Now::ZERO)
    }

    /// Returns whether the run waits no longer for all its workers to join. One that has finished training has no hurry.
    pub(super) fn is_too_late_to_start(&self) -> bool {
        self.is_out_of_time() && self.now >= self.spec.grace && self.history.end().is_none()
    }

    /// Returns the seconds that are left, and the overrun that is tolerated.
    fn left_and_slack(&self) -> Option<(f64, f64)> {
        let slack = MIN_SLACK.max(SLACK_SHARE * self.spec.budget.time?.as_secs_f64());
        Some((self.time_left()?.as_secs_f64(), slack))
    }

    fn validation_batches(&self) -> f64 {
        let validated = self
            .dataset
            .split()
            .map_or(0, |split| split.validation.len());
        validated as f64 / self.spec.global_batch as f64
    }

    /// Returns the number of steps of the current epoch, if it is cut.
    pub(super) fn cut_steps(&self) -> Option<u32> {
        let cut = self.cut.filter(|cut| cut.epoch == self.position.epoch)?;
        Some(cut.completed.max(self.position.completed))
    }

    /// Returns whether the granted steps and validation use up the time, although much of the epoch remains.
    pub(super) fn would_overrun(&self) -> bool {
        let (Phase::Training(training), Some((left, slack))) = (&self.phase, self.left_and_slack())
        else {
            return false;
        };
        let slowest = self.members.completed().min().unwrap_or(0);
        let last = training.granted + 1;
        let needed = f64::from(last - slowest) + FORWARD_SHARE * self.validation_batches();
        let saved = f64::from(training.steps.saturating_sub(last));
        needed * training.step_seconds >= left && saved * training.step_seconds > slack
    }

    /// Cuts the epoch once the ranks have completed their granted steps. They get one more, because the checksum at the
    /// end of an epoch must not share its step with a periodic one.
    pub(super) fn cut_if_parked(&mut self) {
        let Phase::Training(training) = &mut self.phase else {
            return;
        };
        let completed = training.granted;
        if self.members.completed().any(|done| done < completed) {
            return;
        }
        (training.steps, training.granted) = (completed + 1, completed + 1);
        self.position.completed = completed;
        self.cut_after(completed + 1);
        for (_, assignment) in self.members.assignments_mut() {
            assignment.before_cut = assignment.stepped;
        }
        self.send_plans(completed + 1);
    }

    /// Starts the linear probe again on fewer batches, if its `total` would overrun the time at the speed of those `done`.
    pub(super) fn shorten_fit(&mut self, done: usize, total: usize) {
        let (Phase::Training(training), Some((left, slack))) = (&self.phase, self.left_and_slack())
        else {
            return;
        };
        let spent = self.now.saturating_sub(training.started).as_secs_f64();
        if done == 0 || spent < slack || self.cut.is_some() {
            return;
        }
        let (per_batch, remaining) = (spent / done as f64, total - done);
        let affordable = left / per_batch - self.validation_batches();
        let fewest = done.max(MIN_FITTED.div_ceil(self.spec.global_batch));
        let steps = fewest.max(affordable as usize);
        if remaining.saturating_sub(steps) as f64 * per_batch > slack {
            self.cut_after(steps as u32);
            self.abort_generation(0);
        }
    }

    fn cut_after(&mut self, completed: u32) {
        let epoch = self.position.epoch;
        self.cut = Some(Position { epoch, completed });
    }

    /// Warns if the epoch that has just ended was cut, and returns whether it was.
    pub(super) fn report_cut(&mut self) -> bool {
        let Some(steps) = self.cut_steps() else {
            return false;
        };
        let epoch = self.position.epoch;
        // The steps of a linear probe beyond those of its fit only compute a loss.
        let all = self
            .steps_of_probe(epoch)
            .unwrap_or(self.steps_of_an_epoch());
        if steps < all {
            self.notify(Fact::Warning(Warning::new(
                WarningKind::PartialEpoch,
                format!("--max-time ended epoch {epoch} after {steps} of {all} batches"),
                "train again with a larger --max-time, a smaller model or more workers".to_owned(),
            )));
        }
        true
    }
}
