//! The interface between the control flow and the code that performs it: tasks, their results,
//! and the state that they change.

use std::sync::Arc;

use crate::orders::{Prepare, TrainError};
use protocol::{
    Assignment, Chunk, EpochPlan, EpochResult, Phases, Position, Prepared, ProbeModel, ProbeScore,
    Report, RetainedState, SaveState, ValidationSum,
};

/// The replicated state of a rank: weights, optimizer, position. It outlives the process group in
/// which it was trained.
pub trait State {
    type Weights;
    /// How far it has come.
    fn position(&self) -> Position;
    /// Loss over all samples of the epoch so far, of all ranks.
    fn loss_sum(&self) -> f64;
    /// Moves on to the start of the next epoch.
    fn next_epoch(&mut self);
    /// Reverts the changes of a step that failed.
    fn undo_step(&mut self);
}

/// The weights after the best epoch so far.
#[derive(Debug, Clone)]
pub struct Best<W> {
    /// The result of that epoch.
    pub of: EpochResult,
    pub weights: W,
}

/// The next task. [`Control::done`](crate::Control::done) takes the result of each but
/// [`Wait`](Self::Wait).
#[derive(Debug, Clone, PartialEq)]
pub enum Task {
    /// Wait until the inbox changes.
    Wait,
    /// Find data and device, and report them with what is retained.
    Scan(RetainedState),
    /// Decode images: [`Done::Prepared`].
    Prepare(Prepare),
    /// Leave the process group, if there is one.
    Leave,
    /// Form the process group; rank 0 reports where its store listens.
    Rendezvous(Assignment),
    /// Create a state, from the pretrained weights or to be overwritten: [`Done::Created`].
    Create {
        /// Whether to load the pretrained weights.
        pretrained: bool,
    },
    /// Replace the state by the run directory's checkpoint with which this generation begins, all or
    /// nothing.
    LoadCheckpoint(Assignment),
    /// Broadcast the source's state to all ranks. A retained state stays valid until all of the
    /// other has arrived.
    Broadcast(Assignment),
    /// Score a candidate of `--model auto`: [`Done::Probed`] on rank 0.
    Probe(ProbeModel),
    /// Train one step: [`Done::Stepped`]. A device may still work on it when the task is done.
    Step {
        plan: Arc<EpochPlan>,
        /// Which step of the plan, from 0.
        index: usize,
    },
    /// Make the running statistics of all ranks equal to their mean.
    AverageBatchNorm,
    /// Compute the checksum of the state: [`Done::Checksum`].
    Checksum {
        /// Whether BatchNorm's statistics are part of it.
        statistics: bool,
    },
    /// Evaluate one chunk: [`Done::Validated`]. Here, too, a device may still work on it.
    Validate {
        plan: Arc<EpochPlan>,
        /// Which chunk of the plan.
        index: usize,
    },
    /// Wait for all results that are still to come, of steps or of chunks: done as their tasks are.
    Settle,
    /// Copy the weights, which are the best so far: [`Done::Copied`].
    CopyWeights,
    /// Upload this state, which the worker has.
    Upload(SaveState),
    /// Upload predictions of these samples by the best weights. A failure ends nothing.
    Predict(Vec<u32>),
    /// Evaluate a chunk of the test set by the best weights: [`Done::Tested`]. A failure ends nothing.
    Test(Chunk),
    /// Send this to the coordinator.
    Report(Report),
    End(Result<(), TrainError>),
}

/// The state has made a step.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Stepped {
    /// The rank's part, by samples, of the loss of the global batch.
    pub loss_sum: f64,
    /// Samples that the rank computed at once.
    pub micro_batch: u32,
    /// Wall seconds.
    pub seconds: f64,
    /// The same seconds, by phase.
    pub phases: Phases,
}

/// The result of a task.
#[derive(Debug)]
pub enum Done<S: State> {
    /// Done, without a value.
    Plain,
    /// Images are decoded.
    Prepared(Prepared),
    /// The score of a candidate.
    Probed(ProbeScore),
    /// A state to fill.
    Created(S),
    /// The results of this step, and of those before, that are known by now; in order.
    Stepped(Vec<Stepped>),
    /// Equal for two states that are equal to the last bit.
    Checksum(u64),
    /// Chunks are evaluated.
    Validated {
        /// The sums that are known by now, in order.
        sums: Vec<ValidationSum>,
        /// Wall seconds.
        seconds: f64,
    },
    /// The sum of a chunk of the test set; none if it cannot be evaluated.
    Tested(Option<ValidationSum>),
    Copied(S::Weights),
}
