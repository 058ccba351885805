//! The errors of the subcommands other than `train`.

use std::path::PathBuf;

use coordinator::app::exit::Failure;
use coordinator::app::exit_code::ExitCode;
use coordinator::app::find::FindError;
use export::ExportError;
use rundir::{OutputError, StoreError};

/// The error of a subcommand. Each message is one line and says how to fix the problem.
#[derive(Debug, thiserror::Error)]
pub enum CommandError {
    #[error("{0}")]
    Usage(String),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Find(#[from] FindError),
    #[error("{path} {source}")]
    Weights { path: PathBuf, source: ExportError },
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
            Self::Store(_) => ExitCode::RunDirectory,
            Self::Find(error) => error.code(),
            Self::Weights { .. } => ExitCode::Weights,
            Self::Output(_) => ExitCode::Output,
            Self::Internal(_) => ExitCode::Internal,
        }
    }
}

impl From<CommandError> for Failure {
    fn from(error: CommandError) -> Self {
        Self::new(error.code(), error)
    }
}
