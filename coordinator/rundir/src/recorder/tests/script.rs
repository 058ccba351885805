//! Generates the sequence of recorder jobs that a run's driver would submit.

use std::collections::BTreeSet;

use coordinator_core::Fact;
use coordinator_core::early_stopping::{EarlyStopping, EarlyStoppingState, Rule};
use coordinator_core::event::{FinishedEpoch, Position};

use crate::checkpoints::kept;
use crate::record::{JournalEntry, JournalLine, RunRecord};
use crate::tests::{at, staged, weights};
use crate::{Job, LargeFile, Split};

pub(super) const RULE: Rule = Rule {
    start_epoch: 1,
    patience_start: 1,
    patience: 99,
    min_delta: 0.0,
};

pub(super) fn split() -> Split {
    let paths = |range: std::ops::Range<u32>| range.map(|at| format!("a/{at}.jpg")).collect();
    Split {
        fingerprint: "f".to_owned(),
        classes: vec!["a".to_owned(), "b".to_owned()],
        train: paths(0..8),
        validation: paths(8..10),
        ..Split::default()
    }
}

pub(super) fn best_job(epoch: u32) -> Job {
    let weights = staged(&weights(epoch)).blob;
    Job::File(LargeFile::Best { epoch, weights })
}

pub(super) fn checkpoint_job(position: Position, state: &[u8]) -> Job {
    let state = staged(state);
    Job::File(LargeFile::Checkpoint { position, state })
}

pub(super) fn epoch_job(epoch: u32, validation_loss: f64) -> Job {
    let breakdown = Box::default();
    Job::Epoch(Box::new(finished(epoch, validation_loss)), breakdown)
}

fn finished(epoch: u32, validation_loss: f64) -> FinishedEpoch {
    FinishedEpoch {
        epoch,
        validation_loss,
        generation: u64::from(epoch),
        ..FinishedEpoch::default()
    }
}

pub(super) fn event(line: &str) -> Job {
    let (line, worker) = (line.to_owned(), None);
    Job::Event(JournalLine::now(JournalEntry::Stalled { line, worker }))
}

pub(super) fn standing(epochs: &[FinishedEpoch]) -> EarlyStoppingState {
    let mut stopping = EarlyStopping::new(RULE);
    for epoch in epochs {
        stopping.observe(epoch.epoch, epoch.validation_loss, None);
    }
    stopping.state()
}

/// The recorder jobs of a simulated run, generated from one random byte per epoch.
#[derive(Default)]
pub(super) struct Script {
    pub(super) jobs: Vec<Box<dyn Fn() -> Job>>,
    /// The record of the live run after all the jobs.
    pub(super) record: RunRecord,
    pub(super) checkpoints: BTreeSet<Position>,
}

impl Script {
    pub(super) fn of(dice: &[u8]) -> Self {
        let mut script = Self::default();
        script.happens("formed");
        script.add(|| Job::Split(Box::new(split())));
        for die in dice {
            script.epoch(*die);
        }
        script
    }

    /// Returns the first `count` jobs without the last `in_progress` large files. A large file stays if a
    /// later job waits for it.
    pub(super) fn first(&self, count: usize, in_progress: usize) -> Vec<Job> {
        let mut jobs: Vec<Job> = self.jobs[..count].iter().map(|job| job()).collect();
        let waits = |job: &Job| matches!(job, Job::RollBack(_) | Job::FindCheckpoint);
        let settled = jobs.iter().rposition(waits).unwrap_or(0);
        for _ in 0..in_progress {
            let last = jobs.iter().rposition(|job| matches!(job, Job::File(_)));
            match last {
                Some(at) if at > settled => drop(jobs.remove(at)),
                _ => break,
            }
        }
        jobs
    }

    pub(super) fn add(&mut self, job: impl Fn() -> Job + 'static) {
        self.jobs.push(Box::new(job));
    }

    fn happens(&mut self, what: &'static str) {
        if let Job::Event(line) = event(what) {
            self.record.events.push(line);
        }
        self.add(move || event(what));
    }

    /// Adds the jobs of one epoch. The bits of `die` select checkpoints, a recovery, the validation loss, and
    /// a rollback such as follows the loss of all workers.
    pub(super) fn epoch(&mut self, die: u8) {
        let epoch = self.record.epochs.len() as u32 + 1;
        if die & 1 != 0 {
            self.checkpoint(at(epoch, 2));
        }
        if die & 2 != 0 {
            self.happens("lost");
            self.happens("recovered");
        }
        let loss = f64::from(die / 32) + 1.0 / f64::from(epoch);
        let mut epochs = self.record.epochs.clone();
        epochs.push(finished(epoch, loss));
        self.record.apply(&Fact::EpochEnded {
            epoch: finished(epoch, loss),
            breakdown: Box::default(),
            ranks: Vec::new(),
            stopping: standing(&epochs),
        });
        self.add(move || epoch_job(epoch, loss));
        if self.record.best_epoch() == Some(epoch) {
            self.add(move || best_job(epoch));
        }
        if die & 4 != 0 {
            self.checkpoint(Position::start_of(epoch + 1));
        }
        if die & 24 == 24 {
            let back = self.checkpoints.iter().rev().nth(1).copied();
            let back = back.unwrap_or(Position::start_of(1));
            self.checkpoints.retain(|kept| *kept <= back);
            let left = &self.record.epochs[..back.epoch as usize - 1];
            let stopping = standing(left);
            self.record.apply(&Fact::RolledBack {
                position: back,
                stopping,
            });
            self.add(move || Job::RollBack(back));
        }
    }

    pub(super) fn checkpoint(&mut self, position: Position) {
        self.checkpoints.insert(position);
        let kept = kept(self.checkpoints.iter().rev().copied().collect());
        self.checkpoints.retain(|at| kept.contains(at));
        self.add(move || checkpoint_job(position, format!("{position:?}").as_bytes()));
        self.happens("checkpoint");
    }
}
