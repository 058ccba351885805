//! The last read of a mount that has failed for good, and whether further reads fail with it.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use crate::{Error, Kind};

/// The time after a failure during which reads fail without a request. A scan of many files then ends at once, while a
/// coordinator that serves the data can do so again when the store has recovered.
const PAUSE: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(super) struct LastFailure(Mutex<Option<(Error, Instant)>>);

impl LastFailure {
    fn lock(&self) -> MutexGuard<'_, Option<(Error, Instant)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn get(&self) -> Option<Error> {
        self.lock().as_ref().map(|(error, _)| error.clone())
    }

    /// Returns the error with which a read fails at `now`. A changed object invalidates the listing forever.
    pub(super) fn in_force(&self, now: Instant) -> Option<Error> {
        let last = self.lock();
        let (error, at) = last.as_ref()?;
        (error.kind == Kind::Conflict || now < *at + PAUSE).then(|| error.clone())
    }

    /// Records `error` unless a changed object is on record, and returns the error to report.
    pub(super) fn record(&self, error: Error, now: Instant) -> Error {
        let mut last = self.lock();
        last.take_if(|(earlier, _)| earlier.kind != Kind::Conflict);
        last.get_or_insert((error, now)).0.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_changed_object_fails_reads_forever() {
        let (failure, start) = (LastFailure::default(), Instant::now());
        let kind_at = |now| failure.in_force(now).map(|error| error.kind);
        failure.record(Error::new(Kind::Refused, "expired"), start);
        assert_eq!(kind_at(start), Some(Kind::Refused));
        assert_eq!(kind_at(start + PAUSE), None);
        assert!(failure.get().is_some(), "a scan still learns of it");
        failure.record(Error::new(Kind::Conflict, "changed"), start);
        failure.record(Error::new(Kind::Unavailable, "down"), start);
        assert_eq!(kind_at(start + 100 * PAUSE), Some(Kind::Conflict));
    }
}
