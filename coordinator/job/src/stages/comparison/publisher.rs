//! The only writer of a study's own directory. Beside the study's record and journal, that holds the results of one
//! candidate under the usual names, so that programs can follow the job and use its model at any time.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use coordinator_core::event::StopReason;
use rundir::record::JournalEntry;
use rundir::study::StudyRecord;
use rundir::{BEST_WEIGHTS, CONFIG, Journal, METRICS, RunStore, StoredRun};
use tokio::sync::mpsc;
use tokio::task::block_in_place;

use super::candidate;
use super::lineup::Lineup;
use crate::exit::Failure;
use crate::run::open;

const POLL: Duration = Duration::from_millis(250);
/// The pause after copying a running candidate, as a multiple of the time that the copy took.
const PAUSE_FACTOR: u32 = 20;

pub(crate) enum Update {
    Record(StudyRecord),
    Event(JournalEntry),
    /// The candidate with this index is on this machine's disk as it is in the bucket, or newer.
    Opened(usize),
}

pub(crate) struct Publisher {
    pub(crate) store: RunStore,
    pub(crate) journal: Journal,
    lineup: Arc<Lineup>,
    study: StudyRecord,
    opened: BTreeSet<usize>,
    /// The candidate whose results the directory has, and the times at which its metrics and weights were written.
    shown: Option<(usize, [Option<SystemTime>; 2])>,
    next_copy: Instant,
}

impl Publisher {
    pub(crate) fn new(
        store: RunStore,
        journal: Journal,
        lineup: Arc<Lineup>,
        study: StudyRecord,
    ) -> Self {
        Self {
            store,
            journal,
            lineup,
            study,
            opened: BTreeSet::new(),
            shown: None,
            next_copy: Instant::now(),
        }
    }

    /// Applies the `updates` until their sender is dropped, or until a write fails.
    pub(crate) async fn follow(
        &mut self,
        mut updates: mpsc::UnboundedReceiver<Update>,
    ) -> Result<(), Failure> {
        block_in_place(|| self.count_candidates())?;
        loop {
            match tokio::time::timeout(POLL, updates.recv()).await {
                Ok(None) => return Ok(()),
                Ok(Some(update)) => block_in_place(|| self.apply(update))?,
                Err(_) => {
                    let is_due = |index: &usize| {
                        self.study.candidates[*index].result.is_some()
                            || Instant::now() >= self.next_copy
                    };
                    if let Some(index) = self.running().or(self.study.leader()).filter(is_due) {
                        self.show(index).await?;
                    }
                }
            }
        }
    }

    fn apply(&mut self, update: Update) -> Result<(), Failure> {
        match update {
            Update::Record(study) => {
                self.store.write_study(&study)?;
                self.study = study;
                self.count_candidates()?;
            }
            Update::Event(entry) => self.journal.append(entry)?,
            Update::Opened(index) => drop(self.opened.insert(index)),
        }
        Ok(())
    }

    /// Reports how many candidates have ended.
    fn count_candidates(&self) -> Result<(), Failure> {
        let candidates = &self.study.candidates;
        let ended = candidates
            .iter()
            .filter(|candidate| candidate.result.is_some());
        let stages = &self.lineup.job.stages;
        stages.change(|plan| plan.count(ended.count() as u64, candidates.len() as u64));
        Ok(self.store.write_plan(&stages.plan())?)
    }

    /// Returns the first candidate that has not failed, if it is training and can replace the leader's weights.
    fn running(&self) -> Option<usize> {
        let index = self
            .study
            .candidates
            .iter()
            .position(|candidate| !candidate.has_failed())?;
        let is_usable = self.study.leader().is_none()
            || self.lineup.directory(index).join(BEST_WEIGHTS).exists();
        (self.study.candidates[index].result.is_none() && self.opened.contains(&index) && is_usable)
            .then_some(index)
    }

    /// Leaves the best finished candidate in the directory, or else the one that it has been following.
    pub(crate) async fn show_best(&mut self) -> Result<(), Failure> {
        match self.study.leader().or(self.running()) {
            Some(index) => self.show(index).await,
            None => Ok(()),
        }
    }

    /// Gives the directory the results and the settings of a candidate, unless it has them.
    async fn show(&mut self, index: usize) -> Result<(), Failure> {
        if self.study.is_migrating {
            return Ok(());
        }
        if !self.opened.contains(&index) && candidate::fetch(&self.lineup, index).await? {
            self.opened.insert(index);
        }
        let source = self.lineup.directory(index);
        let written = [METRICS, BEST_WEIGHTS].map(|name| {
            source
                .join(name)
                .metadata()
                .and_then(|file| file.modified())
                .ok()
        });
        if written[0].is_none() || self.shown == Some((index, written)) {
            return Ok(());
        }
        let began = Instant::now();
        block_in_place(|| {
            // The copy that this replaces may be the only sound one. A running candidate has checked its own files.
            if self.study.candidates[index].result.is_some() {
                rundir::verify(&source)
                    .map_err(|error| candidate::with_remedy(&source)(error.into()))?;
            }
            self.store.copy_results(&source)?;
            let config = self.lineup.candidates[index]
                .config
                .on_workers_of(&self.lineup.config);
            Ok::<_, Failure>(self.store.write(CONFIG, config.to_toml().as_bytes())?)
        })?;
        self.shown = Some((index, written));
        self.next_copy = Instant::now() + PAUSE_FACTOR * began.elapsed();
        Ok(())
    }

    /// Makes the directory a complete copy of the `winner`, which can be resumed. Limits the `study` to what the winner
    /// has trained, so that the job's last run only evaluates it.
    pub(crate) async fn publish(
        &mut self,
        winner: usize,
        study: &mut StudyRecord,
    ) -> Result<(), Failure> {
        let source = self.lineup.directory(winner);
        // A run writes its plots and its model card last.
        self.shown = None;
        self.show(winner).await?;
        block_in_place(|| {
            let run = StoredRun::read(&source)?;
            let divergence = candidate::divergence(&run);
            self.store.copy_checkpoint(&source)?;
            if divergence.is_some() {
                open::forget_diverged(&mut self.store)?;
                study.winner_epochs = Some(self.store.epochs().len() as u32);
            }
            if let (Some(StopReason::MaxTime), Some(last)) =
                (run.record.end(), run.record.epochs.last())
                && !study.is_sweep()
            {
                // The deadline may have left it less than its share.
                study.seconds_per_candidate = Some(last.run_seconds as u64);
            }
            self.journal
                .add_warnings(run.record.warnings().into_values().chain(divergence))?;
            self.store.compact(winner);
            Ok(())
        })
    }
}
