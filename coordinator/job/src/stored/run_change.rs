//! Changes the files of a run that has ended, under its lock, and in a bucket under its lease.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bucket::Url;
use coordinator_config::RunConfig;
use input::text::printable;
use mirror::{Ending, Intent, Session, WorkingCopy};
use rundir::journal::Revision;
use rundir::trade_off::MeasuredModel;
use rundir::{CONFIG, Destination, Lock, RunStore};

use crate::exit::Failure;
use crate::run::ending;
use crate::stored::remote;

const UPLOAD_TIMEOUT: Duration = Duration::from_secs(600);

/// The right to store what has been computed from a run. No change reaches a run that has been replaced or has trained on.
#[derive(Clone)]
pub struct OwnedRun(Hold);

#[derive(Clone)]
enum Hold {
    Directory(Arc<Lock>),
    /// Other commands read a run from its bucket, so each change takes the lease and ends with an upload.
    Bucket(Url, Revision),
}

impl OwnedRun {
    /// Takes the run in `directory`, which may be the local copy of one in a bucket.
    pub fn take(directory: &Path) -> Result<Self, Failure> {
        match Self::in_bucket(directory)? {
            Some(run) => Ok(run),
            None => Self::keep(RunStore::open(directory)?.lock()),
        }
    }

    /// Keeps the run under this `lock`. Its new files are no more readable than its settings.
    pub(crate) fn keep(lock: Arc<Lock>) -> Result<Self, Failure> {
        let name = lock.directory().name();
        Destination::at(name).protect(&name.join(CONFIG));
        let in_bucket = Self::in_bucket(name)?;
        Ok(in_bucket.unwrap_or(Self(Hold::Directory(lock))))
    }

    fn in_bucket(copy: &Path) -> Result<Option<Self>, Failure> {
        let Some(url) = remote::url(bucket::cache::origin(copy))? else {
            return Ok(None);
        };
        Ok(Some(Self(Hold::Bucket(url, Revision::of(copy)?))))
    }

    /// Returns the directory or the URL of the run.
    pub fn location(&self) -> PathBuf {
        match &self.0 {
            Hold::Directory(lock) => lock.directory().name().to_owned(),
            Hold::Bucket(url, _) => url.to_string().into(),
        }
    }

    pub(crate) fn change(
        &self,
        change: impl FnOnce(&RunStore) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let (url, revision) = match &self.0 {
            Hold::Directory(lock) => return change(&RunStore::under(Arc::clone(lock))?),
            Hold::Bucket(url, revision) => (url, revision),
        };
        let say = |line: &str| eprintln!("{}", printable(line));
        let runtime = tokio::runtime::Runtime::new().map_err(Failure::internal)?;
        runtime.block_on(async {
            let copy = WorkingCopy::new(&RunConfig::cache_dir(), url);
            let session = Session::start(copy, Intent::Resume, say).await?;
            if let Err(changed) = revision.check(&session.directory(), &self.location()) {
                // Otherwise the lease expires by itself.
                let _ = session.finish(Ending::Release, say).await;
                return Err(changed.into());
            }
            change(&RunStore::open(&session.directory())?)?;
            Ok(session.finish(Ending::Upload(UPLOAD_TIMEOUT), say).await?)
        })
    }

    /// Fails if the run's directory has been removed or renamed.
    pub(crate) fn check(&self) -> Result<(), Failure> {
        if let Hold::Directory(lock) = &self.0 {
            lock.directory().checked()?;
        }
        Ok(())
    }
}

/// Adds `models` to the report of the run in `directory`. They have been printed too, so a failure is only reported.
pub fn record_measurements(directory: &Path, models: &[MeasuredModel]) {
    let stored = OwnedRun::take(directory).and_then(|run| {
        run.change(|store| {
            store.add_measurements(models)?;
            update_documents(store);
            Ok(())
        })
    });
    if let Err(failure) = stored {
        eprintln!("the figures are not stored in the run: {}", failure.message);
    }
}

pub fn update_documents(store: &RunStore) {
    if let Err(error) = ending::update_documents(store) {
        eprintln!(
            "the report and the model card are outdated: {}",
            printable(&error.to_string())
        );
    }
}
