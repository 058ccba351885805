//! What `--recipe auto` has chosen, and why.

use super::{Choice, TrialResult};

#[derive(Debug, Clone, PartialEq)]
pub struct Decision {
    /// What the run trains. If there are rivals, it is the candidate that takes longest.
    pub choice: Choice,
    /// The further candidates, in the order in which they start.
    pub rivals: Vec<Choice>,
    pub workers_per_candidate: usize,
    /// The part of a time limit that each candidate gets.
    pub seconds_per_candidate: Option<u64>,
    pub reason: Reason,
    pub trials: Vec<TrialResult>,
}

/// The reason for training a linear probe or for fine-tuning.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reason {
    /// The user's settings rule out the other.
    Settings,
    /// The time limit is too short for fine-tuning.
    Time,
    /// The trials favour the choice.
    Trials,
    /// The choice has rivals, and a study trains them all.
    Provisional,
    /// All candidates were trained to the end, and the choice has won on the validation set.
    FinishedModels,
}

impl Decision {
    pub fn candidates(&self) -> impl Iterator<Item = &Choice> {
        [&self.choice].into_iter().chain(&self.rivals)
    }

    /// Returns whether the candidate with this `index` is a challenger, which wins only with a clear lead. The first way
    /// to fine-tune and the first probe are not, because the portfolio and the trials rank them highest.
    pub fn is_challenger(&self, index: usize) -> bool {
        let kinds = Vec::from_iter(self.candidates().map(|choice| choice.fine_tuning.is_some()));
        kinds[..index].contains(&kinds[index])
    }

    /// Returns the final decision, once the candidate with the index `winner` has won the study.
    pub fn conclude(self, winner: usize) -> Option<Self> {
        let choice = self.candidates().nth(winner)?.clone();
        Some(Self {
            choice,
            rivals: Vec::new(),
            reason: Reason::FinishedModels,
            ..self
        })
    }
}

/// Returns a loss that compares as higher than any number if it is NaN.
pub(super) fn ordered(loss: f64) -> f64 {
    if loss.is_nan() { f64::INFINITY } else { loss }
}
