//! The failures that several subcommands share. Each message is one line and says how to fix the problem.

use std::fmt::Display;
use std::path::Path;

use rundir::OutputError;

use crate::exit::Failure;
use crate::exit_code::ExitCode;

pub fn data(message: impl Display) -> Failure {
    Failure::new(ExitCode::Data, message)
}

/// A worker process could not be started, or failed.
pub fn worker(message: impl Display) -> Failure {
    Failure::new(ExitCode::Environment, message)
}

pub fn unwritable(path: &Path, source: std::io::Error) -> OutputError {
    let path = path.to_owned();
    OutputError::Write { path, source }
}
