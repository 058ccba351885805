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

    /// Returns whether the candidate with this `index` is a challenger, which wins only with a clear lead on the validation
    /// set. All are, but for the first way to fine-tune and the first head. Of these two, fine-tuning is a challenger if it has
    /// the smaller images, and otherwise the head is a challenger if timm cannot load it.
    pub fn is_challenger(&self, index: usize) -> bool {
        let candidates = Vec::from_iter(self.candidates());
        let first = |fine_tunes| {
            (candidates.iter()).position(|choice| choice.fine_tuning.is_some() == fine_tunes)
        };
        match (first(true), first(false)) {
            (Some(tuning), Some(head)) if candidates[tuning].is_smaller_than(candidates[head]) => {
                index != head
            }
            (Some(tuning), Some(head)) if candidates[head].is_multilayer => index != tuning,
            (tuning, head) => ![tuning, head].contains(&Some(index)),
        }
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
