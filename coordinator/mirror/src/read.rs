//! Local copies of runs in a bucket, for the commands that only read. They need no lease and no right to write.

use std::path::{Path, PathBuf};

use bucket::cache::{LocalCopy, Wanted};
use bucket::{Bucket, Error, Kind, Url, block_on};
use futures_util::{StreamExt, TryStreamExt, stream};
use rundir::checkpoints::CHECKPOINTS;
use rundir::journal::EVENTS;
use rundir::{BEST_WEIGHTS, CONFIG, METRICS, REPORT, Role};

use crate::MirrorError;
use crate::audit::{Fault, ObjectState, judge};
use crate::protocol::Entry;
use crate::store::{Found, as_it_is, committed, damaged};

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
        let is_state = name.starts_with(CHECKPOINTS) || Role::of(name) == Role::Log;
        let is_export = name.starts_with("model.") || name.starts_with(rundir::exports::PREVIOUS);
        let is_needed = match self {
            Self::Records => !is_state && !is_export && name != REPORT,
            Self::Weights => !is_state && !is_export,
            Self::All => true,
        };
        file.header_only = self == Self::Records
            && name.ends_with(".safetensors")
            && Role::of(name) != Role::Foreign;
        is_needed.then_some(file)
    }

    /// Returns whether no command can use this part without the file.
    fn requires(self, name: &str) -> bool {
        match self {
            Self::Records => [CONFIG, EVENTS, METRICS, BEST_WEIGHTS].contains(&name),
            Self::Weights => name == BEST_WEIGHTS,
            Self::All => Role::of(name) == Role::Essential,
        }
    }
}

#[derive(Debug)]
pub struct LocalRun {
    pub directory: PathBuf,
    /// Whether a coordinator seems to be working on the run.
    pub is_active: bool,
    /// The URLs of the files that are left out, because they are missing or damaged.
    pub damaged: Vec<Url>,
}

/// Returns a local directory with `part` of the run at `url`. Files that are already there are not downloaded again.
pub fn run(url: &Url, cache_dir: &Path, part: Part) -> Result<LocalRun, MirrorError> {
    block_on(async || download(&Bucket::open(url).await?, cache_dir, part).await)
}

/// A run below a folder, or the reason why it cannot be read.
pub type Listed = (Url, Result<LocalRun, MirrorError>);

/// Returns the records of the runs directly below `folder`.
pub fn runs(folder: &Url, cache_dir: &Path) -> Result<Vec<Listed>, MirrorError> {
    block_on(async || {
        let bucket = Bucket::open(folder).await?;
        let names = stream::iter(bucket.folders().await?);
        let runs = names.map(async |name| {
            let url = folder.join(&name);
            match download(&bucket.at(url.clone()), cache_dir, Part::Records).await {
                Err(MirrorError::NoRun(_)) => Ok(None),
                // An outage or a full disk says nothing about this run.
                Err(MirrorError::Bucket(error))
                    if matches!(error.kind, Kind::Unavailable | Kind::Local) =>
                {
                    Err(error)
                }
                result => Ok(Some((url, result))),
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

/// Returns what to download for a file of the run.
fn wanted(found: &Found, name: &str, entry: &Entry) -> Wanted {
    let mut file = committed(name, entry);
    let verdict = (found.objects.as_ref()).map(|objects| judge(name, entry, objects));
    let etag = match verdict {
        None | Some(ObjectState::Sound) => return file,
        Some(ObjectState::Faulty(Fault::Missing)) => String::new(),
        Some(ObjectState::Faulty(Fault::Altered(object)) | ObjectState::Unknown(object)) => {
            match as_it_is(name, &object).filter(|_| entry.staged.is_none()) {
                Some(edited) => return edited,
                None => object.etag,
            }
        }
    };
    if name == BEST_WEIGHTS {
        // Somebody may have put another model there, so the cached one must not answer in its place.
        file.version = format!("{} {etag}", file.version);
    }
    file
}

pub(crate) async fn download(
    bucket: &Bucket,
    cache_dir: &Path,
    part: Part,
) -> Result<LocalRun, MirrorError> {
    let url = bucket.url();
    let read = async || {
        let found = Found::read_run(bucket).await?;
        let found = found.ok_or_else(|| MirrorError::NoRun(url.clone()))?;
        let files = found.index.files.iter();
        let files = files.filter_map(|(name, entry)| part.select(wanted(&found, name, entry)));
        Ok::<_, MirrorError>((Vec::from_iter(files), found.is_active()))
    };
    let (mut files, is_active) = read().await?;
    let copy = LocalCopy::new(cache_dir, url, part.purpose());
    for _ in 0..ATTEMPTS {
        let mut gone = refresh(&copy, bucket, files.clone()).await?;
        gone.retain(|file| Role::of(&file.name) != Role::Log);
        if !gone.is_empty() {
            // The run changes a file under its own name only after it has changed the index.
            let (now, _) = read().await?;
            if !gone.iter().all(|file| now.contains(file)) {
                files = now;
                continue;
            }
            if let Some(file) = gone.iter().find(|file| part.requires(&file.name)) {
                return Err(damaged(url, &file.name).into());
            }
            // An outdated local file must not stand in for a damaged one.
            files.retain(|file| !gone.contains(file));
            refresh(&copy, bucket, files).await?;
        }
        return Ok(LocalRun {
            directory: copy.directory(),
            is_active,
            damaged: gone.iter().map(|file| url.join(&file.name)).collect(),
        });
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
