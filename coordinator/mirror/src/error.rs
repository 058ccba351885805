//! The errors of a run in a bucket, and their messages.

use std::path::PathBuf;

use bucket::{Kind, Url};

#[derive(Debug, Clone, thiserror::Error)]
pub enum MirrorError {
    #[error(transparent)]
    Bucket(#[from] bucket::Error),
    #[error(
        "the run in {0} is still active: another coordinator is using it; stop that coordinator first"
    )]
    Active(Url),
    #[error(
        "another coordinator has taken over the run in {0}, or the run was deleted; nothing more is uploaded"
    )]
    Lost(Url),
    #[error(
        "the store of {0} does not support conditional writes (If-Match and If-None-Match), which keep out a second \
         coordinator; use another store, or a local --run-dir"
    )]
    Unconditional(Url),
    #[error(
        "{0} already holds files; choose another --run-dir (an old run is never overwritten), or continue a run \
         with --resume-if-exists"
    )]
    NotEmpty(Url),
    #[error("there is no run in {0}; `coordinator runs` with the folder above it lists the runs")]
    NoRun(Url),
    #[error(
        "this machine has nothing to upload to {0}: it has not worked on that run, or another machine has since; \
         run the command in the directory and with the FINETUNE_CACHE_DIR of the training"
    )]
    NoWorkingCopy(Url),
    #[error(
        "{cause}; the results are in {directory}, but not all are in the bucket, and `coordinator upload {url}` uploads them"
    )]
    NotUploaded {
        cause: String,
        directory: PathBuf,
        /// The run's URL, quoted for a shell.
        url: String,
    },
}

impl MirrorError {
    /// Returns whether the same command may succeed later without any change.
    pub fn is_temporary(&self) -> bool {
        match self {
            Self::Bucket(error) => error.kind == Kind::Unavailable,
            Self::NotUploaded { .. } => true,
            _ => false,
        }
    }
}
