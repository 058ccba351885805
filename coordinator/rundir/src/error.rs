//! The errors of the run directory and their messages.

use std::io;
use std::path::{Path, PathBuf};

use crate::directory::link_in;
use crate::{CONFIG, EVENTS, METRICS};

/// A failure to create, read or write the run directory. Each of these ends a run with exit code 6.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    #[error(
        "the run directory {path} already holds files; choose another --run-dir (an old run is never overwritten)"
    )]
    NotEmpty { path: PathBuf },
    #[error("cannot create the run directory {path}: {source}; choose another --run-dir")]
    Create { path: PathBuf, source: io::Error },
    #[error(
        "{path} is not a run directory: it has no config.toml; name the directory of an earlier run"
    )]
    NotARun { path: PathBuf },
    #[error(
        "the run in {path} is still active: another coordinator is using it; stop that coordinator first"
    )]
    Active { path: PathBuf },
    #[error(
        "the run directory {path} has been removed, renamed or replaced while this job was using it; if it has another name now, resume it under that name"
    )]
    Lost { path: PathBuf },
    #[error(
        "another coordinator has continued or replaced the run in {path} meanwhile, so nothing was stored; repeat the command"
    )]
    Overtaken { path: PathBuf },
    #[error(
        "the file system of {path} cannot {operation}, which a run needs; if it is a mounted bucket, name the bucket itself, as in --run-dir s3://BUCKET/PATH"
    )]
    Unsuitable {
        path: PathBuf,
        operation: &'static str,
    },
    #[error(
        "the run in {path} has format {format}, and this program reads formats up to {known}; upgrade finetune to open it"
    )]
    Newer {
        path: PathBuf,
        format: u64,
        known: u32,
    },
    #[error("cannot read {path}: {source}")]
    Read { path: PathBuf, source: io::Error },
    #[error("{path} is damaged: {what}; restore it from a backup or start a new run")]
    Damaged { path: PathBuf, what: String },
    /// An essential file has other contents than the run gave it.
    #[error(
        "{path} is damaged or has been edited; restore it from a backup, or delete checksums.json beside it to use it as it is"
    )]
    Changed { path: PathBuf },
    /// An essential file is gone, although the run has not removed it.
    #[error("{path} is missing; restore it from a backup or start a new run")]
    Missing { path: PathBuf },
    #[error("{path} is damaged in line {line}: {what}; fix that line or start a new run")]
    DamagedLine {
        path: PathBuf,
        /// The line number, starting at 1.
        line: usize,
        what: String,
    },
    /// The file system has too little space for the checkpoints and best weights. Detected before training
    /// starts.
    #[error(
        "{path} has {free} MiB free, and checkpoints and best weights need {needed} MiB; free some space, or choose another --run-dir"
    )]
    NoSpace {
        path: PathBuf,
        free: u64,
        needed: u64,
    },
    #[error(
        "the run in {path} cannot continue, because `coordinator cache clean --run` or `prune --model-only` has \
         removed its checkpoints; \
         train it anew with its config.toml as --config"
    )]
    CheckpointsRemoved { path: PathBuf },
    /// A file could not be written. Its previous contents, if any, are intact.
    #[error("cannot write {path}: {source}")]
    Write { path: PathBuf, source: io::Error },
}

impl StoreError {
    /// Returns the error for a directory without [`CONFIG`].
    pub fn not_a_run(root: &Path) -> Self {
        let path = shown(root);
        Self::lost_settings(root).unwrap_or(Self::NotARun { path })
    }

    /// Returns an error if `root` has the results of a run, but not its settings.
    pub(super) fn lost_settings(root: &Path) -> Option<Self> {
        let exists = |name| root.join(name).exists();
        let path = root.join(CONFIG);
        (exists(EVENTS) && exists(METRICS) && !path.exists()).then_some(Self::Missing { path })
    }

    pub(super) fn newer(root: &Path, format: u64, known: u32) -> Self {
        let path = shown(root);
        Self::Newer {
            path,
            format,
            known,
        }
    }

    pub fn damaged(path: &Path, what: impl ToString) -> Self {
        Self::Damaged {
            path: shown(path),
            what: what.to_string(),
        }
    }

    pub(super) fn damaged_line(path: &Path, line: usize, what: impl ToString) -> Self {
        let (path, what) = (shown(path), what.to_string());
        Self::DamagedLine { path, line, what }
    }

    pub(super) fn read(path: &Path) -> impl Fn(io::Error) -> Self {
        move |source| Self::Read {
            path: shown(path),
            source,
        }
    }

    pub(super) fn write(path: &Path) -> impl Fn(io::Error) -> Self {
        move |source| Self::Write {
            path: shown(path),
            source: with_shown_path(source, path),
        }
    }

    pub(super) fn create(path: &Path) -> impl Fn(io::Error) -> Self {
        move |source| Self::Create {
            path: path.to_owned(),
            source,
        }
    }
}

/// Returns the path by which the user knows a file in an open [`Directory`](crate::Directory).
pub(crate) fn shown(path: &Path) -> PathBuf {
    let Some((link, target)) = link_in(path) else {
        return path.to_owned();
    };
    let below = path.components().skip(link.components().count());
    target.components().chain(below).collect()
}

/// Does the same for the temporary file beside `path` that an `error` may name.
fn with_shown_path(error: io::Error, path: &Path) -> io::Error {
    let Some((link, target)) = link_in(path).filter(|_| error.get_ref().is_some()) else {
        return error;
    };
    let text = error.to_string();
    let text = text.replace(&*link.to_string_lossy(), &target.to_string_lossy());
    io::Error::new(error.kind(), text)
}
