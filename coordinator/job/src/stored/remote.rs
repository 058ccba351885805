//! Connects a run to object storage. The rest of the program sees a local run directory, and mounted data.

use std::path::{Path, PathBuf};
use std::time::Duration;

use bucket::Url;
use coordinator_config::{RunConfig, Sources, TrainArgs};
use mirror::read::{self, Part};
use mirror::{Ending, Intent, MirrorError, Session, WorkingCopy};
use rundir::CONFIG;
use tokio::time::timeout;

use crate::exit::Failure;
use crate::exit_code::ExitCode;
use crate::output::Output;

/// The time for which a run that has not trained tries to release its lease.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);
/// The variable of the workers' `--download-limit`, which applies to the cache that the coordinator shares with its own.
const DOWNLOAD_LIMIT: &str = "FINETUNE_DOWNLOAD_LIMIT";

/// Parses the name of a run, or returns `None` if it is a local path.
pub fn url(name: impl AsRef<Path>) -> Result<Option<Url>, MirrorError> {
    Ok(Url::of(name)?)
}

/// Parses the name of a run that has to be in a bucket.
pub fn required_url(name: &str) -> Result<Url, Failure> {
    let message = format!("{name} is not in a bucket: name the run as s3://BUCKET/PATH");
    url(name)?.ok_or_else(|| Failure::usage(message))
}

/// Downloads the file of `--config` if that is a URL, and returns its local path.
pub fn config_file(name: &Path) -> Result<PathBuf, Failure> {
    let Some(file) = url(name)? else {
        return Ok(name.to_owned());
    };
    let cache_dir = RunConfig::cache_dir();
    // The settings of a run may refer to the architecture beside them.
    match file.parent().filter(|_| file.name() == CONFIG) {
        Some(run) => Ok(read::run(&run, &cache_dir, Part::Records)?
            .directory
            .join(CONFIG)),
        None => read::file(&file, &cache_dir)?
            .ok_or_else(|| Failure::usage(format!("there is no file {file}"))),
    }
}

/// If the run is kept in a bucket, takes its lease and points `arguments` to its working copy.
pub(crate) async fn open(
    arguments: &mut TrainArgs,
    output: &Output,
) -> Result<Option<Session>, Failure> {
    arguments.config = arguments.config.as_deref().map(config_file).transpose()?;
    let sources = arguments.sources();
    let (name, intent) = match &arguments.resume {
        Some(name) => (Some(name.clone()), Intent::Resume),
        None => {
            // Invalid settings are reported when they are loaded.
            let name = sources.merged().ok().and_then(|asked| asked.run_dir);
            let intent = match arguments.resume_if_exists {
                true => Intent::CreateOrResume,
                false => Intent::Create,
            };
            (name, intent)
        }
    };
    let Some(url) = url(name.unwrap_or_default())? else {
        return Ok(None);
    };
    let copy = WorkingCopy::new(&RunConfig::cache_dir(), &url);
    let session = Session::start(copy, intent, |line| output.note(line)).await?;
    let directory = session.directory();
    match &mut arguments.resume {
        Some(name) => *name = directory,
        None => arguments.settings.run_dir = Some(directory),
    }
    Ok(Some(session))
}

/// Releases the lease of a run that has ended before it trained. That succeeds only if the bucket is up to date.
/// A failure uploads nothing.
pub(crate) async fn close(
    session: Session,
    result: Result<ExitCode, Failure>,
    patience: Duration,
    output: &Output,
) -> Result<ExitCode, Failure> {
    // With a JSON log, a failure has been logged already and arrives as its exit code.
    if matches!(result, Ok(ExitCode::Success)) {
        session
            .finish(Ending::Upload(patience), |line| output.note(line))
            .await?;
    } else {
        // The first error matters more, and the lease expires by itself.
        let _ = timeout(RELEASE_TIMEOUT, session.finish(Ending::Release, |_| {})).await;
    }
    result
}

/// Mounts the data sets that the settings in `sources` name by a URL. Invalid settings are reported when they are
/// loaded.
pub(crate) fn mount_data_sets(sources: &Sources) -> Result<(), Failure> {
    let asked = sources.merged().unwrap_or_default();
    let data = asked.data.as_ref().and_then(|data| data.path());
    mount_data(data.into_iter().chain(asked.validation.as_deref()))
}

/// Lists those of `paths` that are URLs, so that they can be read like local paths.
pub fn mount_data<'a>(paths: impl IntoIterator<Item = &'a Path>) -> Result<(), Failure> {
    let urls = Vec::from_iter(paths.into_iter().filter(|path| bucket::is_url(path)));
    let limit = std::env::var(DOWNLOAD_LIMIT).ok();
    // Without a URL here, it matters only if a list names some.
    let limit = limit.map(|limit| limit.parse());
    let limit = limit
        .filter(|limit| limit.is_ok() || !urls.is_empty())
        .transpose();
    let limit =
        limit.map_err(|_| Failure::usage(format!("{DOWNLOAD_LIMIT} must be a number of MiB")))?;
    bucket::data::mount(&urls, &RunConfig::cache_dir(), limit).map_err(data_failure)
}

pub fn data_failure(error: bucket::Error) -> Failure {
    let error = MirrorError::from(error);
    Failure::new(ExitCode::of_bucket(&error, ExitCode::Data), error)
}
