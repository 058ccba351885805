//! Ensures that only one coordinator uses a run directory, with an advisory file lock. The kernel releases
//! the lock when the process exits, even after a crash.

use std::fs::File;
use std::path::Path;
use std::time::{Duration, Instant};

use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;

use super::StoreError;

/// The name of the lock file. It is never deleted, because a lock on a deleted file excludes no other
/// process.
pub const LOCK: &str = "lock";

/// How long to retry a lock that is held. A forked child shares the lock until it calls `exec`, even if its
/// parent has just died.
const LOCK_TIMEOUT: Duration = Duration::from_millis(300);

/// The lock on a run directory, released on drop. Spawned workers do not inherit it, because the standard
/// library opens files close-on-exec.
#[derive(Debug)]
pub(super) struct Lock(#[allow(dead_code, reason = "it only has to stay open")] File);

impl Lock {
    /// Locks the run directory `root`. If the file system does not support locks, logs a warning and
    /// continues unlocked.
    pub(super) fn take(root: &Path) -> Result<Self, StoreError> {
        Self::take_by(root, |file| {
            flock(file, FlockOperation::NonBlockingLockExclusive)
        })
    }

    fn take_by(root: &Path, lock: impl Fn(&File) -> Result<(), Errno>) -> Result<Self, StoreError> {
        let path = root.join(LOCK);
        let file = File::options()
            .create(true)
            .truncate(false)
            .write(true)
            .open(&path)
            .map_err(StoreError::write(&path))?;
        let give_up = Instant::now() + LOCK_TIMEOUT;
        loop {
            match lock(&file) {
                Ok(()) => return Ok(Self(file)),
                Err(error @ (Errno::NOSYS | Errno::OPNOTSUPP | Errno::NOLCK)) => {
                    tracing::warn!(
                        "the file system of {} does not support locks ({error}): do not start a second \
                         coordinator on this run; on Lustre, mount with the flock option",
                        root.display()
                    );
                    return Ok(Self(file));
                }
                Err(Errno::WOULDBLOCK) if Instant::now() < give_up => {
                    std::thread::sleep(LOCK_TIMEOUT / 30);
                }
                Err(Errno::WOULDBLOCK) => return Err(StoreError::Active { path: root.into() }),
                Err(error) => return Err(StoreError::write(&path)(error.into())),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_system_without_locks_keeps_no_run_from_its_start() {
        let root = tempfile::tempdir().unwrap();
        let take = |error| Lock::take_by(root.path(), |_| Err(error));
        for error in [Errno::NOSYS, Errno::OPNOTSUPP, Errno::NOLCK] {
            assert!(take(error).is_ok(), "{error}");
        }
        assert!(matches!(take(Errno::IO), Err(StoreError::Write { .. })));
    }
}
