//! The contents of a run directory, for the coordinator that resumes the run. It only reads; the
//! caller decides whether and where the run continues.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::SystemTime;

use coordinator_core::event::{ListedFile, Position};
use coordinator_core::run::{Resumed, SplitPaths};

use super::{Checkpoints, PREDICTIONS, RunStore, Split, StoreError, StoredRun, files};
use crate::record::RunRecord;

#[derive(Debug)]
pub struct RunHistory {
    pub record: RunRecord,
    /// Where its workers look for a coordinator.
    pub address: Option<SocketAddr>,
    /// None when nothing was trained yet.
    pub split: Option<Split>,
    /// The files of the data; none in the directory of an older version.
    pub files: Option<Vec<ListedFile>>,
    /// The samples of the worst mistakes after each epoch.
    pub mistakes: BTreeMap<u32, Vec<u32>>,
    pub checkpoint: Option<Position>,
    /// Checkpoints that cannot be used, a line each.
    pub corrupt: Vec<String>,
    pub predictions: Option<SystemTime>,
}

impl RunHistory {
    /// Reads the directory of `store`; all of the newest checkpoint is read to prove it.
    pub fn read(store: &RunStore, checkpoints: &Checkpoints) -> Result<Self, StoreError> {
        let run = StoredRun::read(store.root())?;
        let split = run.split()?;
        let mut record = run.record.clone();
        if split.is_none() {
            record.epochs.clear();
        }
        let mut mistakes = BTreeMap::new();
        for epoch in record.epochs.iter().map(|epoch| epoch.epoch) {
            // Without them the report lacks images, and the run has all that it needs.
            let confusion = run.confusion(epoch).ok().flatten().unwrap_or_default();
            let samples = confusion.mistakes().iter().map(|of| of.sample).collect();
            mistakes.insert(epoch, samples);
        }
        let newest = checkpoints.newest(record.epochs.len() as u32)?;
        Ok(Self {
            record,
            address: store.read_address()?,
            split,
            files: files::read(store.root())?,
            mistakes,
            checkpoint: newest.checkpoint,
            corrupt: newest.corrupt.iter().map(ToString::to_string).collect(),
            predictions: store.modified(PREDICTIONS),
        })
    }

    /// What the core needs of it to resume the run; none when nothing was trained yet.
    pub fn resumed(&self) -> Option<Resumed> {
        let split = self.split.clone()?;
        Some(Resumed {
            fingerprint: split.fingerprint,
            split: SplitPaths {
                train: split.train,
                validation: split.validation,
                test: split.test,
            },
            files: self.files.clone(),
            epochs: self.record.epochs.iter().map(Into::into).collect(),
            mistakes: self.mistakes.clone(),
            best_epoch: self.record.best_epoch(),
            checkpoint: self.checkpoint,
            generation: self.record.generation(),
            former: self.record.former(),
        })
    }

    /// Where the run continues if no worker retains a later state.
    pub fn position(&self) -> Position {
        self.checkpoint.unwrap_or(Position::start_of(1))
    }
}
