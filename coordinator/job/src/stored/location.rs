//! Tells whether a directory or a URL holds a run, or is free for a new one.

use std::path::Path;

use mirror::MirrorError;
use rundir::{CONFIG, StoredRun};

use super::find::{self, FindError, Needs};
use super::remote;
use crate::exit::Failure;

/// Returns the run in this directory or at this URL, if there is one.
pub(crate) fn stored_run(location: &Path) -> Result<Option<StoredRun>, Failure> {
    if bucket::is_url(location) {
        named_run(location)
    } else if location.join(CONFIG).is_file() {
        Ok(Some(StoredRun::read(location)?))
    } else {
        Ok(None)
    }
}

/// Like [`stored_run`], but also takes `latest` and the bare name of a run.
pub(crate) fn named_run(name: &Path) -> Result<Option<StoredRun>, Failure> {
    match find::run(name, Needs::Progress) {
        Ok(path) if path.join(CONFIG).is_file() => Ok(Some(StoredRun::read(&path)?)),
        Ok(_) | Err(FindError::Bucket(MirrorError::NoRun(_))) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

pub(crate) fn check_new(location: &Path) -> Result<(), Failure> {
    match remote::url(location)? {
        Some(url) => Ok(mirror::read::check_new(&url)?),
        None => Ok(rundir::check_new(location)?),
    }
}
