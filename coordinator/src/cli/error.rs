//! The errors of the subcommands other than `train`.

use std::path::PathBuf;

use crate::cli::exit_code::ExitCode;
use export::ExportError;
use rundir::{BEST_WEIGHTS, OutputError, StoreError};

/// The error of a subcommand. Each message is one line and says how to fix the problem.
#[derive(Debug, thiserror::Error)]
pub enum CommandError {
    #[error("{0}")]
    Usage(String),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("there is no run in {folder}; name the directory of a run")]
    NoRuns { folder: PathBuf },
    #[error("the run in {run} has no weights yet: it writes {BEST_WEIGHTS} after its first epoch")]
    NoWeights { run: PathBuf },
    #[error("{path} {source}")]
    Weights { path: PathBuf, source: ExportError },
    #[error("{path} is not a run directory; `coordinator runs` lists the runs")]
    NoRun { path: PathBuf },
    #[error("{0}")]
    Input(String),
    /// A worker process could not be started, or failed.
    #[error("{0}")]
    Worker(String),
    #[error("{message}")]
    WorkerExited { code: ExitCode, message: String },
    #[error(transparent)]
    Output(#[from] OutputError),
    #[error("{0}")]
    Internal(String),
}

impl CommandError {
    pub fn code(&self) -> ExitCode {
        match self {
            Self::Usage(_) => ExitCode::Usage,
            Self::Input(_) => ExitCode::Data,
            Self::Worker(_) => ExitCode::Environment,
            Self::WorkerExited { code, .. } => *code,
            Self::Store(_) | Self::NoRuns { .. } | Self::NoRun { .. } => ExitCode::RunDirectory,
            Self::NoWeights { .. } | Self::Weights { .. } => ExitCode::Weights,
            Self::Output(_) => ExitCode::Output,
            Self::Internal(_) => ExitCode::Internal,
        }
    }
}
