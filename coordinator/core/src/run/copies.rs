//! Decides whose copy of the data set is right, and what becomes of a worker with another.
//!
//! What a resumed run has stored decides first, and then the coordinator's own copy, which local workers read too. The
//! coordinator reads a file when an external worker does. That worker trains on meanwhile, and only its report waits.
//! If the coordinator has no copy, the first worker that reads a file defines it.

use protocol::RESIZED;

use super::parts::{Member, Readiness};
use super::{Phase, Run};
use crate::event::{Action, Checksum, DataError, Decoded, WorkerId};

/// Files that a worker has read, and that are not the run's.
pub(super) struct Conflict {
    pub(super) samples: Vec<u32>,
    /// Whether the worker's host had the right files before.
    pub(super) is_change: bool,
    pub(super) error: DataError,
}

impl Run {
    /// Has the coordinator read those of `samples` that an external `worker` cannot be trusted with. Returns a sample
    /// whose checksum has yet to arrive.
    pub(super) fn read_own_copy(&mut self, worker: WorkerId, samples: &[u32]) -> Option<u32> {
        if self.members.local_rank(worker).is_some() {
            return None;
        }
        let requested = self.dataset.request(samples);
        if !requested.is_empty() {
            self.out.push(Action::ReadFiles(requested));
        }
        self.dataset.own_copy.awaited(samples)
    }

    /// Like [`Self::read_own_copy`], for what `worker` has `read`. The coordinator also reads a file on which two workers
    /// disagree, because of a bucket it has read only a few.
    pub(super) fn check_with_own_copy(&mut self, worker: WorkerId, read: &Decoded) -> Option<u32> {
        self.read_own_copy(worker, &read.samples).or_else(|| {
            let sample = self.dataset.contested(read)?;
            if self.dataset.own_copy.request(sample) {
                self.out.push(Action::ReadFiles(vec![sample]));
            }
            self.dataset.own_copy.awaited(&[sample])
        })
    }

    /// Refuses the workers of `cache`, whose file of `sample` has turned out not to be the coordinator's.
    fn refuse_copy(&mut self, cache: u64, sample: u32) {
        self.dataset.dispute(sample);
        if self.dataset.split().is_some() {
            let files = self.dataset.new_files();
            self.notify_all(files);
        }
        while let Some(worker) = self.members.find(|member| member.cache() == Some(cache))
            && let Some(member) = self.members.get(worker)
        {
            if member.local_rank.is_some() {
                return self.fail(self.dataset.changed(&member.host, &[sample]).into());
            }
            let error = self.dataset.other_contents(&member.host, &[sample]);
            match member.is_assigned() {
                true => self.refuse_files(worker, error),
                false => self.expel(worker, error.into()),
            }
        }
    }

    pub(super) fn on_files_read(&mut self, read: &[(u32, Option<Checksum>)]) {
        for (cache, sample) in self.dataset.learn_own(read) {
            self.refuse_copy(cache, sample);
            if matches!(self.phase, Phase::Closed) {
                return;
            }
        }
        // A worker that has decoded all its images, and waits for the coordinator, is not stalled.
        let decodes = self
            .members
            .values_mut()
            .filter_map(|member| member.decoding.as_mut());
        for decoding in decodes.filter(|decoding| decoding.is_held) {
            decoding.reported = self.now;
        }
        while let Some((worker, report)) = self.dataset.own_copy.release() {
            self.on_report(worker, report);
            if matches!(self.phase, Phase::Closed) {
                return;
            }
        }
        self.warn_of_split();
    }

    /// Compares the contents that `member` has `read` with those that the run knows.
    pub(super) fn conflict(&self, member: &Member, read: &Decoded) -> Option<Conflict> {
        let (dataset, host) = (&self.dataset, &member.host);
        let samples = dataset.checksums.differing(read);
        let has_read = |sample: &u32| {
            member
                .cache()
                .is_some_and(|cache| dataset.has_read(cache, *sample))
        };
        let is_change = read.checksums.contains(&Some(RESIZED))
            || samples.iter().any(has_read)
            || member.local_rank.is_some()
                && dataset.split().is_some()
                && !dataset.checksums.stored;
        let error = match (samples.is_empty(), is_change) {
            (true, _) => return None,
            (false, true) => dataset.changed(host, &samples),
            (false, false) => dataset.other_contents(host, &samples),
        };
        Some(Conflict {
            samples,
            is_change,
            error,
        })
    }

    /// Returns whether other data on `member` must fail a run that has not begun. A local worker has the only copy that
    /// matters. Among the first external workers of a new run, nobody knows who is right unless the coordinator has a copy.
    pub(super) fn fails_with_data_of(&self, member: &Member) -> bool {
        let is_open =
            !self.resumed && !self.dataset.own_copy.is_listed() && !self.dataset.has_newcomer;
        member.local_rank.is_some() || is_open
    }

    /// Returns whether `worker`, which cannot read its data, is an external one, and the run knows of a usable copy.
    pub(super) fn has_data_without(&self, worker: WorkerId) -> bool {
        let has_listed = |member: &Member| member.readiness > Readiness::Joined;
        let is_elsewhere = self.members.filter(has_listed).any(|other| other != worker);
        self.members.local_rank(worker).is_none()
            && (self.dataset.own_copy.is_listed() || is_elsewhere)
    }
}
