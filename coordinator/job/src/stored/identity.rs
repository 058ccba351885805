//! Names a run by its id and its place, so that later runs find it after it has moved.

use std::path::{Path, PathBuf};

use coordinator_config::DEFAULT_RUNS;
use dataset::manifest::annotations::ReviewedRun;
use rundir::{StoredRun, run_directories};

use super::find::{self, Needs};

/// Returns a name for `path` that holds in any working directory.
pub fn lasting(path: &Path) -> PathBuf {
    match bucket::is_url(path) {
        true => path.to_owned(),
        false => std::path::absolute(path).unwrap_or_else(|_| path.to_owned()),
    }
}

/// Returns how decisions and later runs refer to `run`.
pub fn reviewed(run: &StoredRun) -> ReviewedRun {
    ReviewedRun {
        id: run.record.run_id().unwrap_or_default().to_owned(),
        location: lasting(&bucket::cache::origin(&run.path)),
    }
}

/// Looks for a run in the directory `hint`, where it was, and in `runs/`.
pub fn find_reviewed(wanted: &ReviewedRun, hint: Option<&Path>) -> Option<StoredRun> {
    let is_wanted = |run: &StoredRun| run.record.run_id().unwrap_or_default() == wanted.id;
    let read = |path: &Path| StoredRun::read(path).ok().filter(is_wanted);
    hint.and_then(read)
        .or_else(|| read(&find::run(&wanted.location, Needs::Nothing).ok()?))
        .or_else(|| {
            run_directories(DEFAULT_RUNS.as_ref())
                .ok()?
                .iter()
                .find_map(|path| read(path))
        })
}
