//! The coordinator's own copy of the data set: the files that it is reading, and the reports that wait for them.

use std::collections::{HashSet, VecDeque};

use crate::event::{Listing, Report, WorkerId};

#[derive(Debug, Default)]
pub(crate) struct OwnCopy {
    /// The listing, if the coordinator has the run's data. Its files are dropped once the run has adopted a list.
    pub(super) listing: Option<Listing>,
    /// The samples whose checksums have been requested, and have not arrived.
    pending: HashSet<u32>,
    /// The samples whose files the coordinator cannot read.
    unreadable: HashSet<u32>,
    /// The reports that wait, oldest first, each with the last of its samples that is pending.
    held: VecDeque<(u32, WorkerId, Report)>,
    /// Whether the first epoch has ended, and its warnings wait for the held reports.
    pub(crate) owes_warnings: bool,
}

impl OwnCopy {
    pub(crate) fn is_listed(&self) -> bool {
        self.listing.is_some()
    }

    /// Returns whether the file of `sample` has yet to be requested. It then counts as requested.
    pub(crate) fn request(&mut self, sample: u32) -> bool {
        !self.unreadable.contains(&sample) && self.pending.insert(sample)
    }

    pub(super) fn answer(&mut self, sample: u32, is_read: bool) {
        self.pending.remove(&sample);
        if !is_read {
            self.unreadable.insert(sample);
        }
    }

    /// Returns the last of `samples` whose checksum is pending.
    pub(crate) fn awaited(&self, samples: &[u32]) -> Option<u32> {
        samples
            .iter()
            .copied()
            .rfind(|sample| self.pending.contains(sample))
    }

    /// Keeps a worker's `report` until the checksum of the `awaited` sample has arrived.
    pub(crate) fn hold(&mut self, awaited: u32, worker: WorkerId, report: Report) {
        self.held.push_back((awaited, worker, report));
    }

    /// Returns the oldest held report, if its wait is over.
    pub(crate) fn release(&mut self) -> Option<(WorkerId, Report)> {
        self.held
            .front()
            .filter(|(awaited, ..)| !self.pending.contains(awaited))?;
        self.held
            .pop_front()
            .map(|(_, worker, report)| (worker, report))
    }

    pub(crate) fn holds_reports(&self) -> bool {
        !self.held.is_empty()
    }
}
