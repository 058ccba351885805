//! Connects a run to object storage. The rest of the program sees only local paths.

use std::path::{Path, PathBuf};
use std::time::Duration;

use bucket::Url;
use coordinator_config::{Given, RunConfig, Sources, TrainArgs};
use input::text::printable;
use mirror::read::{self, Part};
use mirror::{Intent, MirrorError, Session, WorkingCopy};
use rundir::CONFIG;

use crate::app::exit::Failure;
use crate::app::exit_code::ExitCode;

/// The time for which a run that has not trained tries to release its lease.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);

/// Parses the name of a run, or returns `None` if it is a local path.
pub fn url(name: impl AsRef<Path>) -> Result<Option<Url>, MirrorError> {
    Ok(Url::of(name)?)
}

/// Prints a line before the log exists. A JSON log must have no other lines, so it goes without.
fn printer(json: bool) -> impl Fn(&str) + Sync {
    move |line| {
        if !json {
            eprintln!("{}", printable(line));
        }
    }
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
pub(super) async fn open(
    arguments: &mut TrainArgs,
    json: bool,
) -> Result<Option<Session>, Failure> {
    arguments.config = arguments.config.as_deref().map(config_file).transpose()?;
    let sources = Sources::of_process(arguments.config.clone(), arguments.settings.clone());
    let (name, intent) = match &arguments.resume {
        Some(name) => (Some(name.clone()), Intent::Resume),
        None => {
            // Invalid settings are reported when they are loaded.
            let name = sources
                .merged()
                .ok()
                .and_then(|asked| asked.text("run-dir"));
            let intent = match arguments.resume_if_exists {
                true => Intent::CreateOrResume,
                false => Intent::Create,
            };
            (name.map(PathBuf::from), intent)
        }
    };
    let Some(url) = url(name.unwrap_or_default())? else {
        return Ok(None);
    };
    let copy = WorkingCopy::new(&RunConfig::cache_dir(), &url);
    let session = Session::start(copy, intent, printer(json)).await?;
    let directory = session.directory();
    match &mut arguments.resume {
        Some(name) => *name = directory,
        None => (arguments.settings).set("run-dir", &directory.to_string_lossy()),
    }
    Ok(Some(session))
}

/// Releases the lease of a run that has ended before it trained. That succeeds only if the bucket is up to date.
pub(super) async fn close(
    session: Session,
    result: Result<ExitCode, Failure>,
    patience: Duration,
    json: bool,
) -> Result<ExitCode, Failure> {
    // With a JSON log, a failure has been logged already and arrives as its exit code.
    if matches!(result, Ok(ExitCode::Success)) {
        session.finish(patience, printer(json)).await?;
    } else {
        // The first error matters more, and the lease expires by itself.
        let _ = session.finish(RELEASE_TIMEOUT, |_| {}).await;
    }
    result
}

/// Downloads the data sets that the `asked` settings name by a URL.
pub(super) fn download_data_sets(asked: &Given) -> Result<(), Failure> {
    let json = asked.text("log-format").as_deref() == Some("json");
    for data in ["data", "validation"]
        .iter()
        .filter_map(|key| asked.text(key))
    {
        download_data(data.as_ref(), json)?;
    }
    Ok(())
}

/// Downloads `data` if it is a URL, and returns its local path.
pub fn download_data(data: &Path, json: bool) -> Result<PathBuf, Failure> {
    let downloaded = bucket::data::download(data, &RunConfig::cache_dir(), None, &printer(json));
    downloaded.map_err(|error| {
        let error = MirrorError::from(error);
        Failure::new(ExitCode::of_bucket(&error, ExitCode::Data), error)
    })
}
