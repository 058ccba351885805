//! Prints the journal and the current state of a run.

use coordinator_core::Fact;
use coordinator_core::event::FinishedEpoch;
use coordinator_core::event::{StopReason, WaitReason};
use coordinator_core::words::count;
use report::{trials, words};
use rundir::record::JournalEntry;

use super::{Progress, format};
use crate::observe::view::RunView;

impl Progress {
    /// Prints a journal entry, if it is an incident or a decision that the user should see.
    pub(in crate::observe) fn happened(&mut self, entry: &JournalEntry) {
        match entry {
            JournalEntry::ModelSelected {
                model, candidates, ..
            } if !self.sentences => {
                self.say(&format::candidates(self.objective, model, candidates));
            }
            JournalEntry::RecipeChosen(decision) if !self.sentences => {
                self.say(&format::decision(self.objective, &decision.into()));
            }
            JournalEntry::Trial(_) if !self.sentences => {}
            JournalEntry::Timed { network, .. } if network.is_empty() => {}
            JournalEntry::ModelSelected { .. }
            | JournalEntry::Trial(_)
            | JournalEntry::RecipeChosen { .. }
            | JournalEntry::Lost { .. }
            | JournalEntry::Exited { .. }
            | JournalEntry::Left { .. }
            | JournalEntry::Stalled { .. }
            | JournalEntry::Quarantined { .. }
            | JournalEntry::WithoutP2p { .. }
            | JournalEntry::StatesDiffer { .. }
            | JournalEntry::Timed { .. }
            | JournalEntry::Rebalanced { .. }
            | JournalEntry::Recovered { .. } => {
                self.say(&words::event(entry, self.objective).to_string())
            }
            _ => {}
        }
    }

    /// Prints that a task has started, and shows it in the progress line.
    fn announce(&mut self, task: String) {
        self.say(&task);
        self.begin(task);
    }

    /// Shows the part of `view` that `fact` has changed, in the progress line or as a row of the epoch table.
    pub(in crate::observe) fn update(&mut self, fact: &Fact, view: &RunView) {
        match fact {
            // The user has to act, so this has a permanent line instead of a progress line.
            Fact::Waiting(WaitReason::SameFiles { .. }) => {}
            Fact::Waiting(reason) => self.waiting(&reason.to_string()),
            Fact::AwaitingCheckpoint { .. } => self.begin("waiting for a checkpoint".to_owned()),
            Fact::Preparing { done, total } => self.counted("decoding images", *done, *total),
            Fact::Fitting { done, total } => self.counted("fitting the head, batch", *done, *total),
            Fact::TrialStarted(trial) => self.announce(trials::trial(trial)),
            Fact::SearchPlanned(overview) => self.say(&trials::overview(overview)),
            Fact::Testing { samples } => {
                let images = count(*samples as usize, "test image");
                self.announce(format!("evaluating the best weights on {images}"));
            }
            Fact::Lost { .. } => self.begin("recovering".to_owned()),
            Fact::Stopping(StopReason::Interrupted) => {
                self.say(format::stopping(self.sentences));
                self.stopping = true;
            }
            Fact::Stopping(_) => self.begin("saving the results".to_owned()),
            Fact::EpochStarted { .. } => {
                let (epoch, completed, steps) = view.position();
                self.epoch_started(epoch, view.epochs, completed, steps);
            }
            Fact::Step { .. } => {
                if let Some(step) = view.completed() {
                    self.step(step);
                }
            }
            Fact::EpochEnded { epoch, .. } => {
                let is_best = view.record.best_epoch() == Some(epoch.epoch)
                    && has_lowest_loss(epoch, &view.record.epochs);
                self.epoch(epoch, view.epochs, is_best);
            }
            _ => {}
        }
    }
}

/// Returns whether none of `epochs` has a lower validation loss than `epoch`. Until early stopping starts, a run keeps
/// the weights of each epoch, even if its loss is higher.
pub(super) fn has_lowest_loss(epoch: &FinishedEpoch, epochs: &[FinishedEpoch]) -> bool {
    !(epochs.iter()).any(|other| other.validation_loss < epoch.validation_loss)
}
