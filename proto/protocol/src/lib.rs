//! The messages between the coordinator and the workers, as plain Rust types. Both state machines and their
//! simulation use these types, and the `proto` crate converts them to and from protobuf messages.

pub mod calibration;
mod data;
mod gpu;
mod grouping;
pub mod groups;
mod image_size;
mod learning_rates;
mod nccl;
mod objective;
mod order;
mod random;
mod report;
pub mod signature;
mod timing;
mod trial;
pub mod warning;

use std::fmt;

pub use data::{DataFile, Part};
pub use gpu::{GpuSummary, GpuUsage};
pub use grouping::Grouping;
pub use image_size::ImageSize;
pub use learning_rates::GroupLrs;
pub use nccl::{NcclCause, NcclFeature};
pub use objective::{Objective, OutputStats, Targets};
pub use order::{
    Assignment, Backend, Chunk, EpochPlan, EpochResult, Finish, Origin, Precision, SaveState,
    StepGrant,
};
pub use random::SplitMix64;
pub use report::{
    Activity, Checksum, Decoded, EpochReport, FailureKind, Locality, OutOfFold, Phases, Prepared,
    Processors, RESIZED, Report, RetainedState, StateChecksum, StepReport, ValidationSum,
};
pub use timing::{Link, StepSeconds, Timing, TimingPlan};
pub use trial::{Ablation, AspectRatios, ProbePlan, Reversals, TrialScore, TrialSetup};

/// Returns how many of an epoch's first batches are used to fit the head, given `steps` batches of `batch`
/// images. The cap of about 50,000 images bounds the memory and the time.
pub fn steps_of_head(steps: usize, batch: usize) -> usize {
    steps.min(50_000_usize.div_ceil(batch.max(1)))
}

/// The minimum number of images that are new to the backbone for a cross-validation to score only those. A choice
/// that rests on fewer would be arbitrary, so all images count then.
pub const MIN_UNSEEN_IMAGES: usize = 10;

/// The factor by which the first step of a group of GPUs may exceed the collective timeout and the stall timeout. cuDNN
/// benchmarks its algorithms for each new shape, and a newcomer has seen none.
pub const FIRST_GPU_STEP_FACTOR: u32 = 10;

/// A position in training: an epoch and the number of its completed steps. Positions are ordered
/// chronologically.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Position {
    /// The epoch number, counted from 1.
    pub epoch: u32,
    /// The number of steps completed in this epoch. 0 is the boundary with the previous epoch.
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
