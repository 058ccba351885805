//! Prints the journal, the messages and the current state of a run.

use report::words;
use rundir::record::JournalEntry;

use super::{Progress, format};
use crate::observe::messages::Message;
use crate::observe::view::{RunView, Update};

impl Progress {
    /// Prints a journal entry, if it is an incident or a decision that the user should see.
    pub(in crate::observe) fn happened(&mut self, entry: &JournalEntry) {
        match entry {
            JournalEntry::ModelSelected {
                model, candidates, ..
            } if !self.sentences => {
                self.say(&format::candidates(self.objective, model, candidates));
            }
            JournalEntry::RecipeChosen { choice, trials } if !self.sentences => {
                let trials = Vec::from_iter(trials.iter().map(Into::into));
                self.say(&format::trials(self.objective, &choice.into(), &trials));
            }
            JournalEntry::Trial(_) if !self.sentences => {}
            JournalEntry::ModelSelected { .. }
            | JournalEntry::Trial(_)
            | JournalEntry::RecipeChosen { .. }
            | JournalEntry::Lost { .. }
            | JournalEntry::Exited { .. }
            | JournalEntry::Left { .. }
            | JournalEntry::Stalled { .. }
            | JournalEntry::Quarantined { .. }
            | JournalEntry::StatesDiffer { .. }
            | JournalEntry::Rebalanced { .. }
            | JournalEntry::Recovered { .. } => {
                self.say(&words::event(entry, self.objective).to_string())
            }
            _ => {}
        }
    }

    pub(in crate::observe) fn message(&mut self, message: Message) {
        match message {
            Message::Log(line) => self.note(line),
            Message::Line(line) => self.say(&line),
            Message::Warning(line) => self.warn(line),
        }
    }

    /// Shows the part of `view` that has changed, in the progress line or as a row of the epoch table.
    pub(in crate::observe) fn update(&mut self, update: &Update, view: &RunView) {
        match update {
            Update::Waiting => {
                if let Some(reason) = &view.waiting_for {
                    self.waiting(reason);
                }
            }
            Update::Task(what) => self.begin(what.clone()),
            Update::CountedTask { what, done, total } => self.counted(what, *done, *total),
            Update::Interrupted => {
                self.say(format::stopping(self.sentences));
                self.stopping = true;
            }
            Update::EpochStarted => {
                let (epoch, completed, steps) = view.position();
                self.epoch_started(epoch, view.epochs, completed, steps);
            }
            Update::Step { .. } => {
                if let Some(step) = view.completed() {
                    self.step(step);
                }
            }
            Update::EpochEnded { .. } => {
                if let Some(epoch) = view.record.epochs.last() {
                    self.epoch(
                        epoch,
                        view.epochs,
                        view.record.best_epoch() == Some(epoch.epoch),
                    );
                }
            }
            Update::GroupFormed | Update::FilesSkipped(_) => {}
        }
    }
}
