//! The coordinator's exit codes, for scripts and orchestrators. `--help` prints the variants' doc comments.

use bucket::Kind;
use clap::ValueEnum;
use mirror::MirrorError;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
#[repr(u8)]
pub enum ExitCode {
    /// finished successfully; a run's results are in its run directory
    Success = 0,
    /// a flag or configuration value is invalid
    Usage = 2,
    /// the data set is missing or unusable, has changed, or differs between workers
    Data = 3,
    /// the weights are missing, damaged or do not match the model, or lose too much in int8
    Weights = 4,
    /// a listening address cannot be bound
    Address = 5,
    /// the run directory cannot be created, read or written
    RunDirectory = 6,
    /// a worker was lost and the run could not continue
    WorkerLost = 7,
    /// libtorch, a GPU or the worker program is missing or does not start
    Environment = 8,
    /// internal error
    Internal = 9,
    /// the loss became infinite or NaN
    NonFiniteLoss = 10,
    /// a download or an upload failed; the same command resumes it
    Fetch = 11,
    /// an output file already exists or cannot be written
    Output = 12,
    /// the model misses --required-score or --baseline; its run is complete, and is kept
    ScoreMissed = 13,
    /// interrupted; the best weights so far are kept
    Interrupted = 130,
}

impl ExitCode {
    /// Returns the exit code of `error`, given the code for objects that cannot be used.
    pub(super) fn of_bucket(error: &MirrorError, unusable: Self) -> Self {
        match error {
            MirrorError::Bucket(error) if error.kind == Kind::Invalid => Self::Usage,
            error if error.is_temporary() => Self::Fetch,
            _ => unusable,
        }
    }

    pub fn code(self) -> u8 {
        self as u8
    }

    /// Returns whether the same command, or a resume of the run, may succeed without any other change.
    pub fn is_retryable(self) -> bool {
        matches!(self, Self::WorkerLost | Self::Fetch | Self::Interrupted)
    }
}

impl From<ExitCode> for std::process::ExitCode {
    fn from(code: ExitCode) -> Self {
        Self::from(code.code())
    }
}
