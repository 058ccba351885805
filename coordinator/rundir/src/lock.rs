//! One coordinator for a run directory: an advisory lock on a file in it, which the kernel
//! drops with the process that held it, however that ends.

use std::fs::File;
use std::path::Path;
use std::time::{Duration, Instant};

use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;

use super::StoreError;

/// The lock's file. It stays behind, because a lock on a removed file excludes no process.
pub const LOCK: &str = "lock";

/// A child that is about to start its own program shares the lock until then, even if its parent
/// has just died.
const MOMENT: Duration = Duration::from_millis(300);

/// Held for as long as it lives. Workers started meanwhile do not inherit it: the standard
/// library opens files close-on-exec.
#[derive(Debug)]
pub(super) struct Lock(#[allow(dead_code, reason = "it only has to stay open")] File);

impl Lock {
    /// Takes the lock of the directory `root`; without one, and with a warning, where the file
    /// system has none.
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
        let give_up = Instant::now() + MOMENT;
        loop {
            match lock(&file) {
                Ok(()) => return Ok(Self(file)),
                Err(error @ (Errno::NOSYS | Errno::OPNOTSUPP | Errno::NOLCK)) => {
                    tracing::warn!(
                        "the file system of {} has no locks ({error}): start no second \
                         coordinator on this run; Lustre has them if it is mounted with flock",
                        root.display()
                    );
                    return Ok(Self(file));
                }
                Err(Errno::WOULDBLOCK) if Instant::now() < give_up => {
                    std::thread::sleep(MOMENT / 30);
                }
                Err(Errno::WOULDBLOCK) => {
                    return Err(StoreError::Active {
                        path: root.to_owned(),
                    });
                }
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
