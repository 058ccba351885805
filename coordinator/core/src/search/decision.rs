//! What `--recipe auto` has chosen and why, and the comparison of finished models that confirms or revises it.

use super::{Choice, Trial, TrialKind, TrialResult, TrialScore};

#[derive(Debug, Clone, PartialEq)]
pub struct Decision {
    pub choice: Choice,
    pub reason: Reason,
    pub trials: Vec<TrialResult>,
    /// The part of a time limit that a provisional choice must leave for its fallback. It is 0 without a time limit.
    pub fallback_seconds: u64,
}

/// The reason for training a linear probe or for fine-tuning.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reason {
    /// The user's settings rule out the other.
    Settings,
    /// The time limit is too short for fine-tuning.
    Time,
    /// The trials show that the choice is clearly ahead.
    Trials,
    /// Neither is clearly ahead. The run fine-tunes, and falls back to the finished probe if that stays the better.
    Provisional,
    /// Both were trained to the end, and the choice has the lower validation loss.
    FinishedModels,
}

impl Decision {
    /// Returns the finished linear probe that a provisional choice has to beat.
    pub fn fallback(&self) -> Option<&TrialResult> {
        let mut trials = self.trials.iter();
        let finished = trials.rfind(|result| result.trial.kind == TrialKind::Finished);
        finished.filter(|_| self.reason == Reason::Provisional)
    }

    /// Returns the final decision, given the validation `score` of the finished fine-tuning on the run's training and
    /// validation `images`. A loss of NaN stands for a run that has diverged.
    #[must_use]
    pub fn conclude(mut self, score: TrialScore, images: [usize; 2]) -> Self {
        let trial = Trial {
            choice: self.choice.clone(),
            kind: TrialKind::Finished,
            images,
        };
        if let Some(probe) = self.fallback()
            && ordered(probe.score.loss) < ordered(score.loss)
        {
            self.choice = probe.trial.choice.clone();
        }
        self.trials.push(TrialResult { trial, score });
        (self.reason, self.fallback_seconds) = (Reason::FinishedModels, 0);
        self
    }
}

/// Returns a loss that compares as higher than any number if it is NaN.
pub(super) fn ordered(loss: f64) -> f64 {
    if loss.is_nan() { f64::INFINITY } else { loss }
}
