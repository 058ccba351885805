//! Changes the files of a run that has ended, under its lock, and in a bucket under its lease.

use std::path::Path;
use std::time::Duration;

use coordinator_config::RunConfig;
use input::text::printable;
use mirror::{Ending, Intent, Session, WorkingCopy};
use rundir::RunStore;
use rundir::trade_off::MeasuredModel;

use crate::exit::Failure;
use crate::run::ending;
use crate::stored::remote;

const UPLOAD_TIMEOUT: Duration = Duration::from_secs(600);

pub fn change_run(
    location: &Path,
    change: impl FnOnce(&RunStore) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let Some(url) = remote::url(location)? else {
        return change(&RunStore::open(location)?);
    };
    let say = |line: &str| eprintln!("{}", printable(line));
    let runtime = tokio::runtime::Runtime::new().map_err(Failure::internal)?;
    runtime.block_on(async {
        let copy = WorkingCopy::new(&RunConfig::cache_dir(), &url);
        let session = Session::start(copy, Intent::Resume, say).await?;
        change(&RunStore::open(&session.directory())?)?;
        Ok(session.finish(Ending::Upload(UPLOAD_TIMEOUT), say).await?)
    })
}

/// Adds `models` to the run's report. They have been printed too, so a failure is only reported.
pub fn record_measurements(location: &Path, models: &[MeasuredModel]) {
    let stored = change_run(location, |store| {
        store.add_measurements(models)?;
        update_documents(store);
        Ok(())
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
