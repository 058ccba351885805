//! Local copies of runs in a bucket, for the commands that only read. They need no lease and no right to write.

use std::path::{Path, PathBuf};

use bucket::cache::{LocalCopy, Wanted};
use bucket::{Bucket, Error, Kind, Url, block_on};
use futures_util::{StreamExt, TryStreamExt, stream};
use rundir::checkpoints::CHECKPOINTS;
use rundir::{BEST_WEIGHTS, REPORT};

use crate::MirrorError;
use crate::snapshot::is_log;
use crate::store::{Found, committed_files, damaged};

/// The number of times that the download of a run which keeps changing is continued with its newer files.
const ATTEMPTS: usize = 10;
const RUNS_AT_ONCE: usize = 8;

/// The part of a run that a command needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Part {
    /// The settings, the metrics, the split and the metadata of the best weights.
    Records,
    /// These, the best weights themselves and the report.
    Weights,
    All,
}

impl Part {
    fn purpose(self) -> &'static str {
        match self {
            Self::Records => "records",
            Self::Weights => "weights",
            Self::All => "all",
        }
    }

    fn select(self, mut file: Wanted) -> Option<Wanted> {
        let name = file.name.as_str();
        let is_state = name.starts_with(CHECKPOINTS) || is_log(name);
        let is_export = name.starts_with("model.") || name.starts_with(rundir::exports::PREVIOUS);
        let is_needed = match self {
            Self::Records => !is_state && !is_export && name != REPORT,
            Self::Weights => !is_state && !is_export,
            Self::All => true,
        };
        file.header_only = self == Self::Records && name == BEST_WEIGHTS;
        is_needed.then_some(file)
    }
}

#[derive(Debug)]
pub struct LocalRun {
    pub directory: PathBuf,
    /// Whether a coordinator seems to be working on the run.
    pub is_active: bool,
}

/// Returns a local directory with `part` of the run at `url`. Files that are already there are not downloaded again.
pub fn run(url: &Url, cache_dir: &Path, part: Part) -> Result<LocalRun, MirrorError> {
    block_on(async || download(&Bucket::open(url).await?, cache_dir, part).await)
}

/// Returns the records of the runs directly below `folder`.
pub fn runs(folder: &Url, cache_dir: &Path) -> Result<Vec<LocalRun>, MirrorError> {
    block_on(async || {
        let bucket = Bucket::open(folder).await?;
        let names = stream::iter(bucket.folders().await?);
        let runs = names.map(async |name| {
            match download(&bucket.at(folder.join(&name)), cache_dir, Part::Records).await {
                Err(MirrorError::NoRun(_)) => Ok(None),
                result => result.map(Some),
            }
        });
        let runs: Vec<_> = runs.buffered(RUNS_AT_ONCE).try_collect().await?;
        Ok(runs.into_iter().flatten().collect())
    })
}

/// Returns a local copy of the single object at `url`, or `None` if there is none.
pub fn file(url: &Url, cache_dir: &Path) -> Result<Option<PathBuf>, MirrorError> {
    let Some(folder) = url.parent() else {
        return Ok(None);
    };
    block_on(async || {
        let bucket = Bucket::open(&folder).await?;
        let Some(object) = bucket.find(url.name()).await? else {
            return Ok(None);
        };
        let copy = LocalCopy::new(cache_dir, url, "file");
        match refresh(&copy, &bucket, vec![object.into()])
            .await?
            .is_empty()
        {
            true => Ok(Some(copy.directory().join(url.name()))),
            false => Err(changing(url)),
        }
    })
}

/// Checks that a new run could be started at `url`, without writing anything.
pub fn check_new(url: &Url) -> Result<(), MirrorError> {
    let found = block_on(async || Found::read(&Bucket::open(url).await?).await)?;
    let is_used = found.has_run() || found.stored.is_none() && !found.index.files.is_empty();
    match is_used {
        true => Err(MirrorError::NotEmpty(url.clone())),
        false => Ok(()),
    }
}

async fn download(bucket: &Bucket, cache_dir: &Path, part: Part) -> Result<LocalRun, MirrorError> {
    let url = bucket.url();
    let read = async || {
        Found::read_run(bucket)
            .await?
            .ok_or_else(|| MirrorError::NoRun(url.clone()))
    };
    let mut found = read().await?;
    let is_active = found.is_active();
    let copy = LocalCopy::new(cache_dir, url, part.purpose());
    let wanted = |found: &Found| {
        Vec::from_iter(committed_files(&found.index).filter_map(|file| part.select(file)))
    };
    for _ in 0..ATTEMPTS {
        let files = wanted(&found);
        let gone = refresh(&copy, bucket, files.clone()).await?;
        let Some(file) = gone.iter().find(|file| !is_log(&file.name)) else {
            let directory = copy.directory();
            return Ok(LocalRun {
                directory,
                is_active,
            });
        };
        // A file changes under its own name only after the index has changed.
        found = read().await?;
        if wanted(&found) == files {
            return Err(damaged(bucket, file).into());
        }
    }
    Err(changing(url))
}

/// Brings `copy` up to date, and returns the files whose objects are missing or have other contents.
async fn refresh(
    copy: &LocalCopy,
    bucket: &Bucket,
    files: Vec<Wanted>,
) -> Result<Vec<Wanted>, Error> {
    let lock = copy.create()?;
    lock.lock().map_err(Error::local(&copy.directory()))?;
    copy.download(bucket, copy.prune(files)?).await
}

fn changing(url: &Url) -> MirrorError {
    let message = format!("{url} changes faster than it is downloaded; repeat the command");
    Error::new(Kind::Unavailable, message).into()
}
