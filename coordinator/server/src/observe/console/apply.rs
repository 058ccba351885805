//! Prints the journal and the current state of a run or a study.

use coordinator_core::Fact;
use coordinator_core::event::FinishedEpoch;
use coordinator_core::event::{StopReason, WaitReason};
use coordinator_core::search::{Choice, Decision, TrialResult};
use coordinator_core::words::count;
use report::leaderboard::warnings_of_others;
use report::{trials, words};
use rundir::record::{JournalEntry, RunRecord};
use rundir::study::StudyRecord;
use scoring::Objective;

use super::{Progress, format, search};
use crate::observe::view::RunView;

impl Progress {
    /// Prints a journal entry, if it is an incident or a decision that the user should see.
    pub(in crate::observe) fn happened(&mut self, entry: &JournalEntry) {
        match entry {
            JournalEntry::ModelSelected {
                model, candidates, ..
            } if !self.sentences => {
                self.detail(&search::models(self.objective, model, candidates));
                self.brief(&format!("model auto chose {model}"));
            }
            JournalEntry::RecipeChosen(decision) if !self.sentences => {
                let decision = Decision::from(decision);
                self.detail(&search::decision(self.objective, &decision));
                if decision.rivals.is_empty() {
                    let choice = trials::choice(&decision.choice);
                    self.brief(&format!("recipe auto chose {choice}"));
                    self.note_multilayer(&decision.choice);
                }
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
            | JournalEntry::LeftOut { .. }
            | JournalEntry::Quarantined { .. }
            | JournalEntry::WithoutP2p { .. }
            | JournalEntry::WithoutCumemHost { .. }
            | JournalEntry::StatesDiffer { .. }
            | JournalEntry::Timed { .. }
            | JournalEntry::Rebalanced { .. }
            | JournalEntry::Recovered { .. } => {
                self.say(&words::event(entry, self.objective).to_string())
            }
            _ => {}
        }
    }

    /// Says what the model of `choice` lacks, if it has a multilayer head.
    pub fn note_multilayer(&mut self, choice: &Choice) {
        if choice.is_multilayer {
            self.say("a multilayer head has no heat maps, and timm does not load it; --timm-compatible avoids it");
        }
    }

    /// Prints as a detail that a task has started, and shows it in the progress line.
    fn announce(&mut self, task: String) {
        self.detail(&task);
        self.begin(task);
    }

    /// Prints the row of the newest trial in `record`. The first row is preceded by the heading.
    fn trial_ended(&mut self, record: &RunRecord) {
        let ended = record.events.iter().filter_map(|line| match &line.entry {
            JournalEntry::Trial(result) => Some(result.into()),
            _ => None,
        });
        let ended: Vec<TrialResult> = ended.collect();
        if let Some(row) = search::last_trial(self.objective, &ended).filter(|_| !self.verbose) {
            self.say_once(search::trials_heading(self.objective));
            self.say(&row);
        }
    }

    /// Prints a row for each candidate that has ended and has none yet. The first row is preceded by the heading.
    pub(in crate::observe) fn list_candidates(
        &mut self,
        objective: Objective,
        study: &StudyRecord,
    ) {
        for index in 0..study.candidates.len() {
            if !self.listed_candidates.contains(&index)
                && let Some(row) = search::candidate(objective, study, index)
            {
                if self.listed_candidates.is_empty() {
                    self.brief(&search::candidates_heading(objective, study));
                }
                self.listed_candidates.insert(index);
                self.brief(&row);
            }
        }
    }

    /// Prints what the rows of the candidates lack of the leaderboard: the means of folds, the warnings and the winner.
    pub(in crate::observe) fn conclude_study(&mut self, objective: Objective, study: &StudyRecord) {
        self.list_candidates(objective, study);
        let mut lines = search::means(objective, study);
        lines.extend(warnings_of_others(study));
        lines.extend(search::winner(study));
        for line in lines {
            self.brief(&line);
        }
    }

    /// Shows the part of `view` that `fact` has changed, in the progress line or as a row of the epoch table.
    pub(in crate::observe) fn update(&mut self, fact: &Fact, view: &RunView) {
        match fact {
            // The user has to act, so this has a permanent line instead of a progress line.
            Fact::Waiting(WaitReason::SameFiles { .. }) => {}
            Fact::Waiting(reason @ WaitReason::Workers { .. }) => {
                self.waiting(&format!("{reason} (--rejoin-timeout)"));
            }
            Fact::Waiting(reason) => self.waiting(&reason.to_string()),
            Fact::AwaitingCheckpoint { .. } => self.begin("waiting for a checkpoint".to_owned()),
            Fact::Preparing { done, total } => self.counted("decoding images", *done, *total),
            Fact::Fitting { done, total } => self.counted("fitting the head, batch", *done, *total),
            Fact::TrialStarted(trial) => self.announce(trials::trial(trial)),
            Fact::TrialEnded(_) => self.trial_ended(&view.record),
            Fact::SearchPlanned(overview) => {
                self.detail(&trials::overview(overview));
                let time = words::duration(overview.seconds.round());
                let longer = if overview.may_take_longer {
                    ", or longer with fine-tuning"
                } else {
                    ""
                };
                self.brief(&format!(
                    "plan: run trials, then train the best models; about {time}{longer}"
                ));
            }
            Fact::Testing { samples } => {
                let images = count(*samples as usize, "test image");
                self.announce(format!("evaluating the best weights on {images}"));
            }
            Fact::Lost { .. } => {
                // The worker may have joined since the last count, and its loss is a new shortage all the same.
                self.count_workers(None);
                self.begin("recovering".to_owned());
            }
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
                    && is_unbeaten(epoch, &view.record.epochs);
                self.epoch(epoch, view.epochs, is_best);
            }
            _ => {}
        }
    }
}

/// Returns whether none of `epochs` has a better result than `epoch`. A run keeps the weights of the epoch at which
/// early stopping starts, even if they are worse.
pub(super) fn is_unbeaten(epoch: &FinishedEpoch, epochs: &[FinishedEpoch]) -> bool {
    let rank = |epoch: &FinishedEpoch| (epoch.cost(), epoch.validation_loss);
    !epochs.iter().any(|other| rank(other) < rank(epoch))
}
