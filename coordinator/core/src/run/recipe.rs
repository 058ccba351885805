//! Everything that decides what a run does. Values only.

use std::time::Duration;

use crate::budget::Budget;
use crate::early_stopping::Rule;
use crate::event::Precision;
use crate::schedule::Schedule;
use crate::selection::Candidate;
use crate::split::Division;

/// How often a checkpoint is taken, beside the one after each epoch.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Cadence {
    EpochsOnly,
    Steps(u32),
    Seconds(f64),
}

/// When the workers of a host are no longer admitted: those that a launcher does not start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Quarantine {
    /// After so many losses, at least 1.
    pub losses: u32,
    /// In so long a time, which is also how long a loss counts.
    pub within: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DivisionSetting {
    Split,
    ValidationFraction,
    TestFraction,
}

impl DivisionSetting {
    pub const ALL: [Self; 3] = [Self::Split, Self::ValidationFraction, Self::TestFraction];

    /// Its flag, without the dashes.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Split => "split",
            Self::ValidationFraction => "validation-fraction",
            Self::TestFraction => "test-fraction",
        }
    }
}

#[derive(Debug, Clone, PartialEq)]
pub struct Recipe {
    /// Workers to wait for before training starts.
    pub workers: usize,
    /// Processes of the local launcher: `workers` and `spares`, or 0 where others start them.
    pub local_ranks: u32,
    /// With fewer the run does not go on.
    pub min_workers: usize,
    /// The most ranks of a generation.
    pub max_workers: usize,
    /// Workers beyond those that are ready to take the place of a lost one.
    pub spares: usize,
    /// How long a lost worker's replacement may take before the run continues with fewer.
    pub rejoin_timeout: Duration,
    /// When a host is quarantined; never if `None`.
    pub quarantine: Option<Quarantine>,
    /// How often in a row the launcher restarts a worker that makes no step.
    pub max_restarts: u32,
    /// Time without progress before a worker is replaced, at least: see [`Limits`](super::Limits).
    pub stall_timeout: Duration,
    pub checkpoints: Cadence,
    /// How long the best weights, a last checkpoint and predictions may take at the end.
    pub grace: Duration,
    /// Samples of a step, over all ranks.
    pub global_batch: usize,
    /// How samples are divided where the data does not say.
    pub division: Division,
    /// Those of its settings that someone gave: data that is divided already contradicts them.
    pub division_asked: Vec<DivisionSetting>,
    /// Whether faster ranks may get larger slices of it.
    pub balance: bool,
    /// Whether every class counts alike in the training loss, however many images it has.
    pub balance_classes: bool,
    pub validation_chunk: usize,
    /// Of split, order and fresh weights.
    pub seed: u64,
    /// The models to choose from. Unless it is empty, the run ends with that choice and trains nothing.
    pub candidates: Vec<Candidate>,
    pub schedule: Schedule,
    /// The most epochs, and the most time.
    pub budget: Budget,
    /// When the validation loss ends the run.
    pub stopping: Rule,
    /// A file that does not decode ends the run.
    pub strict_data: bool,
    /// What to compute in; `None` for bf16 where every worker has it natively.
    pub precision: Option<Precision>,
    /// CPU threads of each worker; those of a machine share its processors if `None`.
    pub threads_per_worker: Option<u32>,
}

impl Recipe {
    /// Workers to start: those that train, and the spares.
    pub fn wanted(&self) -> usize {
        self.workers + self.spares
    }
}
