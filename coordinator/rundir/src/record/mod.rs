//! The record of a run: its journal, its finished epochs and its early-stopping state. A live run builds the
//! record from facts, and a run directory yields the same record. This module performs no I/O.

mod clock;
mod evaluation;
mod event;
mod scores;
mod trial;
mod warning;

use std::collections::BTreeMap;
use std::time::Duration;

pub use clock::rfc3339;
use coordinator_core::Fact;
use coordinator_core::early_stopping::{Best, EarlyStoppingState};
use coordinator_core::event::{FinishedEpoch, StopReason};
use coordinator_core::run::Former;
use coordinator_core::search::{Decision, SearchState};
use coordinator_core::split::Split;
use coordinator_core::warning::{Warning, WarningKind};
pub(crate) use evaluation::StoredEvaluation;
pub(crate) use event::number_or_null;
pub use event::{CandidateScore, JournalEntry, JournalLine};
use jiff::Timestamp;
pub(crate) use scores::unprefixed;
pub use scores::{TestRecord, prefixed};
pub use trial::{DecisionRecord, TrialRecord};

#[derive(Debug, Clone, Default)]
pub struct RunRecord {
    pub events: Vec<JournalLine>,
    /// The finished epochs. A rollback removes those that have to be trained again.
    pub epochs: Vec<FinishedEpoch>,
    pub stopping: EarlyStoppingState,
}

#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct Recoveries {
    pub count: usize,
    /// The duration of the longest recovery, in seconds.
    pub longest: f64,
    pub steps_lost: u32,
}

impl RunRecord {
    /// Builds a record from stored events and epochs. `best` is the epoch of the stored best weights.
    pub fn new(events: Vec<JournalLine>, epochs: Vec<FinishedEpoch>, best: Option<u32>) -> Self {
        let loss = |best: u32| epochs.iter().find(|epoch| epoch.epoch == best);
        let best = best.map(|epoch| Best {
            epoch,
            loss: loss(epoch).map_or(f64::NAN, |epoch| epoch.validation_loss),
        });
        let wait = epochs.len() as u32 - best.map_or(0, |best| best.epoch.min(epochs.len() as u32));
        Self {
            events,
            epochs,
            stopping: EarlyStoppingState { best, wait },
        }
    }

    /// Updates the epochs and the early-stopping state from a fact. Journal lines are added separately.
    pub fn apply(&mut self, fact: &Fact) {
        match fact {
            Fact::EpochEnded {
                epoch, stopping, ..
            } => {
                self.epochs.push(epoch.clone());
                self.stopping = *stopping;
            }
            Fact::RolledBack { position, stopping } => {
                self.epochs.retain(|epoch| epoch.epoch < position.epoch);
                self.stopping = *stopping;
            }
            _ => {}
        }
    }

    pub fn best_epoch(&self) -> Option<u32> {
        self.stopping.best.map(|best| best.epoch)
    }

    pub fn best(&self) -> Option<&FinishedEpoch> {
        let best = self.best_epoch()?;
        self.epochs.iter().find(|epoch| epoch.epoch == best)
    }

    /// Returns the journal entries without their timestamps.
    pub fn entries(&self) -> impl DoubleEndedIterator<Item = &JournalEntry> {
        self.events.iter().map(|line| &line.entry)
    }

    pub fn count(&self, is: impl Fn(&JournalEntry) -> bool) -> usize {
        self.entries().filter(|entry| is(entry)).count()
    }

    pub fn began(&self) -> Option<&str> {
        self.events.first().map(|line| line.time.as_str())
    }

    /// Returns the id by which workers identify the run, or `None` if no run has started in the directory.
    pub fn run_id(&self) -> Option<&str> {
        self.entries().rev().find_map(|entry| match entry {
            JournalEntry::Started { run_id, .. } => Some(run_id.as_str()),
            _ => None,
        })
    }

    /// Returns the highest generation number in the record.
    pub fn generation(&self) -> u64 {
        let formed = self.entries().filter_map(|entry| match entry {
            JournalEntry::Formed { generation, .. }
            | JournalEntry::Recovered { generation, .. } => Some(*generation),
            _ => None,
        });
        let trained = self.epochs.iter().map(|epoch| epoch.generation);
        formed.chain(trained).max().unwrap_or(0)
    }

    pub fn has_formed(&self) -> bool {
        self.count(|entry| matches!(entry, JournalEntry::Formed { .. })) > 0
    }

    pub fn recoveries(&self) -> Recoveries {
        let mut all = Recoveries::default();
        for entry in self.entries() {
            if let JournalEntry::Recovered {
                seconds,
                steps_lost,
                ..
            } = entry
            {
                all.count += 1;
                all.longest = all.longest.max(*seconds);
                all.steps_lost += steps_lost;
            }
        }
        all
    }

    /// Returns the run's wall time: the sum over its coordinator processes, each from its first event to its
    /// last. A process during which the clock was set back counts as zero.
    pub fn taken(&self) -> Duration {
        let at = |line: Option<&JournalLine>| line?.time.parse::<Timestamp>().ok();
        let coordinators = self
            .events
            .chunk_by(|_, next| !matches!(next.entry, JournalEntry::Resumed { .. }));
        let each = coordinators.filter_map(|events| {
            let taken = at(events.last())?.duration_since(at(events.first())?);
            Duration::try_from(taken).ok()
        });
        // A killed coordinator may have written no event since its last epoch.
        let until_epoch = self.epochs.last().map_or(0.0, |epoch| epoch.run_seconds);
        let until_epoch = Duration::try_from_secs_f64(until_epoch).unwrap_or_default();
        each.sum::<Duration>().max(until_epoch)
    }

    /// Returns why the last coordinator ended, and whether it succeeded. Returns `None` if it was killed or
    /// is still running.
    pub fn outcome(&self) -> Option<(&str, bool)> {
        self.entries().rev().find_map(|entry| match entry {
            JournalEntry::Ended { reason, ok, .. } => Some(Some((reason.as_str(), *ok))),
            JournalEntry::Resumed { .. } => Some(None),
            _ => None,
        })?
    }

    /// Returns why the run finished. Returns `None` if it was interrupted, has failed, or has been resumed
    /// since.
    pub fn end(&self) -> Option<StopReason> {
        let (reason, _) = self.outcome()?;
        StopReason::named(reason).filter(|reason| *reason != StopReason::Interrupted)
    }

    /// Whether a resume is useful: the run has an epoch, a checkpoint, a study, or state that workers may still hold,
    /// or it failed in a way that a retry can fix.
    pub fn has_progress(&self) -> bool {
        !self.epochs.is_empty()
            || self.count(|entry| {
                matches!(
                    entry,
                    JournalEntry::Checkpoint { .. } | JournalEntry::Study { .. }
                )
            }) > 0
            || match self.entries().next_back() {
                // A resume with other learning rates may succeed.
                Some(JournalEntry::Ended {
                    ok: false,
                    retryable,
                    reason,
                    ..
                }) => *retryable || reason == StopReason::NonFiniteLoss.label(),
                _ => self.has_formed(),
            }
    }

    /// Returns the latest warning of each kind by its kind. A resumed run may repeat a warning.
    pub fn warnings(&self) -> BTreeMap<WarningKind, Warning> {
        let warnings = self.entries().filter_map(|entry| match entry {
            JournalEntry::Warning(warning) => Some((warning.kind, warning.clone())),
            _ => None,
        });
        warnings.collect()
    }

    /// The model that `--model auto` has chosen.
    pub fn selected_model(&self) -> Option<&str> {
        self.entries().rev().find_map(|entry| match entry {
            JournalEntry::ModelSelected { model, .. } => Some(model.as_str()),
            _ => None,
        })
    }

    /// Returns the last decision of `--recipe auto`.
    pub fn decision(&self) -> Option<Decision> {
        self.entries().rev().find_map(|entry| match entry {
            JournalEntry::RecipeChosen(record) => Some(record.into()),
            _ => None,
        })
    }

    /// Returns what the trials have found. Results that were measured on another sample, or before a resume changed
    /// the settings, do not count.
    pub fn search_state(&self) -> SearchState {
        let mut search_state = SearchState::default();
        for entry in self.entries() {
            match entry {
                JournalEntry::TrialSample { train, validation } => {
                    let (train, validation) = (train.clone(), validation.clone());
                    search_state.sample = Some(Split {
                        train,
                        validation,
                        test: Vec::new(),
                    });
                    search_state.results.clear();
                }
                JournalEntry::Resumed { changed, .. } if !changed.is_empty() => {
                    search_state.results.clear();
                }
                JournalEntry::Trial(trial) => search_state.results.push(trial.into()),
                _ => {}
            }
        }
        search_state
    }

    /// Returns the images per second of one worker, if the search has timed fine-tuning and has then chosen it without a
    /// study.
    pub fn one_worker_of_search(&self) -> Option<f64> {
        let mut latest = self.entries().rev().filter(|entry| {
            matches!(
                entry,
                JournalEntry::Timed { .. }
                    | JournalEntry::RecipeChosen(_)
                    | JournalEntry::Study { .. }
                    | JournalEntry::Checkpoint { .. }
                    | JournalEntry::Ended { .. }
            )
        });
        match (latest.next()?, latest.next()?) {
            (
                JournalEntry::RecipeChosen(record),
                JournalEntry::Timed {
                    one_worker_images_per_second,
                    ..
                },
            ) => Decision::from(record)
                .choice
                .fine_tuning
                .map(|_| *one_worker_images_per_second),
            _ => None,
        }
    }

    /// Returns the address of the machine that the last timing found to be the fastest.
    pub fn fastest_machine(&self) -> String {
        let latest = self.entries().rev().find_map(|entry| match entry {
            JournalEntry::Timed {
                fastest_machine, ..
            } => Some(fastest_machine.clone()),
            _ => None,
        });
        latest.unwrap_or_default()
    }

    pub fn former(&self) -> Former {
        Former {
            taken: self.taken(),
            ended: !self.may_come_back(),
        }
    }

    /// Whether workers of a killed coordinator may still try to reconnect. They cannot if their coordinator
    /// recorded its end, or if a later coordinator has formed a process group.
    fn may_come_back(&self) -> bool {
        let (mut strays, mut works) = (false, false);
        for entry in self.entries() {
            match entry {
                JournalEntry::Started { .. } | JournalEntry::Resumed { .. } => {
                    strays |= works;
                    works = true;
                }
                JournalEntry::Formed { .. } => strays = false,
                JournalEntry::Ended { .. } => works = false,
                _ => {}
            }
        }
        strays || works
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(entries: impl IntoIterator<Item = JournalEntry>) -> RunRecord {
        let events = entries.into_iter().map(JournalLine::now).collect();
        RunRecord::new(events, Vec::new(), None)
    }

    #[test]
    fn the_time_of_a_run_is_that_of_its_coordinators() {
        let left = || JournalEntry::Left { who: String::new() };
        let events = [
            ("10:00:00", left()),
            ("10:00:20", left()),
            ("10:01:30.5", left()),
            ("12:00:00", JournalEntry::a_resume()),
            ("13:00:00", JournalEntry::a_resume()),
            ("13:00:02", left()),
            ("14:00:00", JournalEntry::a_resume()),
            ("13:30:00", left()),
        ];
        let events = events.map(|(time, entry)| JournalLine {
            time: format!("2026-01-31T{time}Z"),
            entry,
        });
        let mut run = RunRecord::new(events.to_vec(), Vec::new(), None);
        assert_eq!(run.taken(), Duration::from_millis(92_500));
        run.epochs.push(FinishedEpoch {
            run_seconds: 100.0,
            ..FinishedEpoch::default()
        });
        assert_eq!(run.taken(), Duration::from_secs(100));
        assert_eq!(record([]).taken(), Duration::ZERO);
    }

    #[test]
    fn only_workers_of_a_coordinator_that_was_killed_may_come_back() {
        let formed = || JournalEntry::Formed {
            generation: 1,
            world_size: 1,
            workers: Vec::new(),
        };
        let (resumed, ended) = (JournalEntry::a_resume, JournalEntry::an_end);
        let interrupted = || ended("interrupted", true);
        for (entries, expected) in [
            (vec![resumed()], true),
            (vec![resumed(), formed(), interrupted()], false),
            // The second coordinator ended before it had a group.
            (vec![resumed(), formed(), resumed(), interrupted()], true),
            (vec![resumed(), resumed(), formed(), interrupted()], false),
        ] {
            let run = record(entries);
            assert_eq!(run.may_come_back(), expected, "{run:?}");
        }
    }

    #[test]
    fn the_last_end_counts_and_a_resume_takes_it_back() {
        let (resumed, ended) = (JournalEntry::a_resume, JournalEntry::an_end);
        let patience = || ended("patience", true);
        for (entries, expected) in [
            (vec![], None),
            (vec![ended("interrupted", true)], None),
            (vec![ended("the disk is full", false)], None),
            (vec![patience()], Some(StopReason::Patience)),
            (vec![patience(), resumed()], None),
            // Older versions recorded a non-finite loss with `ok: true`.
            (
                vec![patience(), resumed(), ended("non_finite_loss", true)],
                Some(StopReason::NonFiniteLoss),
            ),
        ] {
            assert_eq!(record(entries).end(), expected);
        }
    }
}
