//! Changes the files of a run that has ended, under its lock, and in a bucket under its lease.

use std::path::Path;
use std::time::Duration;

use coordinator::app::exit::Failure;
use coordinator::app::{ending, remote};
use coordinator_config::RunConfig;
use input::text::printable;
use mirror::{Ending, Intent, Session, WorkingCopy};
use rundir::RunStore;

const UPLOAD_TIMEOUT: Duration = Duration::from_secs(600);

pub(crate) fn change_run(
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

pub(crate) fn update_documents(store: &RunStore) {
    if let Err(error) = ending::update_documents(store) {
        eprintln!(
            "the report and the model card are outdated: {}",
            printable(&error.to_string())
        );
    }
}
