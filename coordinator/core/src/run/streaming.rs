//! Handles the images that workers decode during training: all of them in a run that streams, and otherwise
//! those that the image cache has no room for.
//!
//! The split and the permutations do not depend on which images can be decoded. A corrupt image keeps its
//! place, and the worker leaves it out of the loss and the metrics. So the results do not depend on when, or by
//! which rank, it is found.

use super::Run;
use crate::event::{DataError, Decoded, Fact, RunError, WorkerId};

/// The number of corrupt files that are reported one by one. Later ones are reported at the end of the epoch.
const REPORTED_AT_ONCE: usize = 10;

impl Run {
    pub(super) fn streams(&self) -> bool {
        self.dataset.len() >= self.spec.streams_from
    }

    /// Records the checksums and the corrupt files of a batch. A file that has changed fails the run, because
    /// the rank may already have trained on it.
    pub(super) fn on_decoded(&mut self, worker: WorkerId, decoded: Decoded) {
        let Some(member) = self.members.get(worker) else {
            return;
        };
        let checksums = &mut self.dataset.checksums;
        let changed = checksums.learn(&decoded.samples, &decoded.checksums);
        if !changed.is_empty() {
            let error = self.dataset.changed(&member.host, changed.into_iter());
            return self.fail(RunError::Data(error));
        }
        if let Err(error) = self.skip(decoded) {
            return self.fail(RunError::Data(error));
        }
        if self.dataset.bad.len() <= REPORTED_AT_ONCE {
            let bad = self.dataset.new_bad_files();
            self.notify_all(bad);
        }
    }

    fn skip(&mut self, decoded: Decoded) -> Result<(), DataError> {
        for (sample, error) in decoded.bad {
            let at = decoded.samples.iter().position(|other| *other == sample);
            let is_read =
                at.is_some_and(|at| decoded.checksums.get(at).is_some_and(Option::is_some));
            self.dataset
                .skip(sample, error, is_read, self.spec.strict_data)?;
        }
        Ok(())
    }

    /// Reports what on-demand decoding has found since the last call: corrupt files, and checksums to store.
    pub(super) fn report_decoded(&mut self) {
        let facts: [Option<Fact>; 2] = [self.dataset.new_bad_files(), self.dataset.new_files()];
        self.notify_all(facts.into_iter().flatten());
        if self.streams() {
            self.notify_all(self.dataset.skipped_warning());
        }
    }

    /// Reports duplicates between the sets, and classes whose images are all corrupt, once the first epoch of a run
    /// that streams has read their files.
    pub(super) fn report_on_split(&mut self) {
        if self.streams() && self.position.epoch == 1 {
            self.notify_all(self.dataset.duplicates());
            self.notify_all(self.dataset.conflicts(None));
            self.notify_all(self.dataset.undecodable_classes());
        }
    }
}
