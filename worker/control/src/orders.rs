//! The orders to a training thread, and why it cannot carry them out.

use std::path::PathBuf;
use std::sync::Arc;

use protocol::{Assignment, EpochPlan, EpochResult, Finish, ProbeModel, SaveState};

/// The orders to the training thread, which carries them out one after the other.
#[derive(Debug, Clone, PartialEq)]
pub enum Order {
    /// Report data, device and retained state. The first order of each session.
    Scan,
    /// Decode images.
    Prepare(Prepare),
    /// Join the process group of a generation.
    Assign(Assignment),
    /// Score a candidate of `--model auto`.
    Probe(ProbeModel),
    Plan(Arc<EpochPlan>),
    /// How the epoch was validated.
    EpochResult(EpochResult),
    /// Leave this generation and retain the state.
    AbortGeneration(u64),
    /// Upload a state into the run directory.
    SaveState(SaveState),
    Finish(Finish),
    /// End the thread.
    Shutdown,
}

/// Images to decode.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Prepare {
    /// Places in the list of images.
    pub samples: Vec<u32>,
    /// The cache that workers of one host share; `None` for a cache in memory.
    pub cache_file: Option<PathBuf>,
    /// CPU threads to decode with.
    pub threads: u32,
    /// Whether the run is for more than one rank.
    pub has_peers: bool,
}

/// Why the training thread cannot carry out an order.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TrainError {
    /// The data folder cannot be used.
    #[error("{0}")]
    Data(String),
    /// The pretrained weights cannot be used.
    #[error("{0}")]
    Weights(String),
    /// A library is missing, or there is too little memory.
    #[error("{0}")]
    Environment(String),
    /// The memory of the machine or of the GPU is too small for what was asked for.
    #[error(
        "out of memory: a smaller --micro-batch or --global-batch, or more workers, need less of each \
         ({0})"
    )]
    OutOfMemory(String),
    /// The GPU cannot be used.
    #[error("{0}")]
    Device(String),
    /// A collective or a session broke, usually because a peer died: the worker can continue.
    #[error("{0}")]
    Collective(String),
    /// Anything else.
    #[error("{0}")]
    Internal(String),
}
