//! What coordinator and workers say to each other, as plain types. The state machines on both sides speak in
//! them, and so does their simulation; `proto` makes messages of them, and them of messages.

pub mod calibration;
mod data;
mod learning_rates;
mod order;
mod random;
mod report;

pub use data::{DataFile, Part};
pub use learning_rates::GroupLrs;
pub use order::{
    Assignment, Backend, Chunk, EpochPlan, EpochResult, Finish, Origin, Precision, ProbeModel,
    SaveState, StepGrant,
};
pub use random::SplitMix64;
pub use report::{
    Activity, Checksum, EpochReport, FailureKind, Phases, Prepared, ProbeScore, Processors, Report,
    RetainedState, StateChecksum, StepReport, ValidationSum,
};

use std::fmt;

/// Of an epoch of so many `steps` of `batch` images, the first ones, to whose images a head is fitted. That bounds
/// the memory and the time.
pub fn steps_of_head(steps: usize, batch: usize) -> usize {
    steps.min(50_000_usize.div_ceil(batch.max(1)))
}

/// How far a state has come: the steps completed in an epoch. The order is that of the run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Position {
    /// From 1.
    pub epoch: u32,
    /// Steps completed in this epoch; 0 is between it and the epoch before.
    pub completed: u32,
}

impl Position {
    pub const fn start_of(epoch: u32) -> Self {
        Self {
            epoch,
            completed: 0,
        }
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.epoch, self.completed) {
            (0 | 1, 0) => f.write_str("the start"),
            (epoch, 0) => write!(f, "the end of epoch {}", epoch - 1),
            (epoch, completed) => write!(f, "step {completed} of epoch {epoch}"),
        }
    }
}
