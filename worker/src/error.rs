//! The errors that end a worker before its run is over. `main` maps each to an exit code.

/// An error that ends the worker process.
#[derive(Debug, thiserror::Error)]
pub enum AgentError {
    /// A flag, or a file that a flag names, is invalid.
    #[error("{0}")]
    Usage(String),
    /// The coordinator could not be reached before the timeout.
    #[error("no coordinator at {url} within {seconds} s: {cause}")]
    Unreachable {
        /// The coordinator's address, as the user gave it.
        url: String,
        /// The timeout, in seconds.
        seconds: u64,
        /// The error of the last connection attempt.
        cause: String,
    },
    /// The worker lost the coordinator, and could not reach it again before the hold timeout.
    #[error("{0}")]
    Disconnected(String),
    /// The coordinator refused the worker.
    #[error("the coordinator refused this worker: {0}")]
    Refused(String),
    /// The coordinator has another join token. During a rotation, that passes.
    #[error("the coordinator refused this worker: {0}")]
    OtherToken(String),
    /// The coordinator refused this process, but may admit a new one later.
    #[error("the coordinator refused this worker: {0}")]
    NotAdmitted(String),
    /// The run has failed, or another run has taken its place.
    #[error("{0}")]
    RunLost(String),
    /// The session with the coordinator broke.
    #[error("the session with the coordinator broke: {0}")]
    Broken(String),
    /// Training failed. The failure has been reported to the coordinator.
    #[error("{0}")]
    Training(String),
}
