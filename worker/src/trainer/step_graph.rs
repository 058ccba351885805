//! The CUDA graph of the usual training step: two calls replay it instead of some hundred, which
//! take longer than a small batch computes.

use kernels::Ranks;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;

use c10d::Graph;
use tch::Tensor;
use worker_control::TrainError;

use super::failure::{device, internal, panicked};
use super::setup::BatchNorm;
use crate::model::Statistics;
use worker_data::Batch;

/// What makes a step: two of the same kind differ in nothing but the batch, the learning rates and
/// the state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct StepKind {
    /// Samples of this rank, and of all.
    pub(super) local: u32,
    pub(super) global: u32,
    /// Pixels a side of the images.
    pub(super) size: i64,
    frozen_stages: usize,
    /// Whether BatchNorm's running statistics move.
    pub(super) moves: bool,
}

impl StepKind {
    pub(super) fn new(
        local: u32,
        global: u32,
        size: i64,
        frozen_stages: usize,
        batch_norm: BatchNorm,
    ) -> Self {
        let moves = match batch_norm {
            BatchNorm::PerRank => local > 0,
            BatchNorm::Sync => true,
            BatchNorm::Frozen => false,
        };
        Self {
            local,
            global,
            size,
            frozen_stages,
            moves,
        }
    }

    /// Of the mean loss over the global batch, per sample of this rank.
    pub(super) fn share(self) -> f64 {
        match self.local {
            // A rank without samples takes part with a sample of weight 0.
            0 => 0.0,
            _ => 1.0 / f64::from(self.global),
        }
    }

    /// What BatchNorm computes with; `ranks` are those whose samples have a part in it.
    pub(super) fn statistics(self, ranks: Option<&Ranks>) -> Statistics<'_> {
        match (self.moves, ranks) {
            (false, _) => Statistics::Running,
            (true, None) => Statistics::Batch,
            (true, Some(ranks)) => Statistics::AllRanks(ranks),
        }
    }
}

/// Steps of one kind that are launched as any other before one is recorded. By then cuDNN has
/// chosen its algorithms.
const BEFORE: u32 = 3;

/// The recording of a generation, and what led to it.
#[derive(Debug, Default)]
pub(super) struct StepGraph {
    /// Of the steps that are counted, and recorded.
    kind: Option<StepKind>,
    seen: u32,
    mode: Mode,
    /// What a recorded step reads.
    batch: Option<Batch>,
    /// Gradients in place, and the rank's part of the mean loss.
    gradients: Part<Rc<Tensor>>,
    /// Reads those gradients where they were recorded: neither part is recorded without the other.
    update: Part<()>,
}

/// How the step under way gets to the device.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Mode {
    #[default]
    Launch,
    /// It is recorded on this GPU, and replayed.
    Record(u32),
    Replay,
    /// As `Launch`, from now on: CUDA has refused to record, and would again.
    Refused,
}

/// A recorded part of the step, and what its work returned.
#[derive(Debug)]
struct Part<T>(Option<(Graph, T)>);

impl StepGraph {
    /// Begins a step, on `gpu` if it may be repeated; the batch, where its work reads it.
    pub(super) fn begin(
        &mut self,
        kind: StepKind,
        gpu: Option<u32>,
        batch: Batch,
    ) -> Result<Batch, TrainError> {
        if self.mode == Mode::Refused {
            // The part that was recorded, if one was, holds much memory.
            self.gradients = Part::default();
            return Ok(batch);
        }
        let Some(gpu) = gpu else {
            self.mode = Mode::Launch;
            return Ok(batch);
        };
        if self.kind != Some(kind) {
            *self = Self {
                kind: Some(kind),
                ..Self::default()
            };
        }
        self.mode = match self.seen {
            0..BEFORE => Mode::Launch,
            BEFORE => Mode::Record(gpu),
            _ => Mode::Replay,
        };
        self.seen = self.seen.saturating_add(1);
        let Some(place) = &mut self.batch else {
            self.batch = Some(batch.share());
            return Ok(batch);
        };
        place.images.f_copy_(&batch.images).map_err(internal)?;
        place.labels.f_copy_(&batch.labels).map_err(internal)?;
        Ok(place.share())
    }

    /// Forgets the recording of a generation; what was refused once stays so.
    pub(super) fn forget(&mut self) {
        let mode = match self.mode {
            Mode::Refused => Mode::Refused,
            _ => Mode::default(),
        };
        *self = Self {
            mode,
            ..Self::default()
        };
    }

    /// Gives up recording for good, and frees the memory of a recording. Whether there was one.
    pub(super) fn give_up(&mut self) -> bool {
        let recorded = self.gradients.0.is_some() || self.update.0.is_some();
        if recorded {
            self.mode = Mode::Refused;
            self.forget();
        }
        recorded
    }

    /// Does `work`, which computes the gradients.
    pub(super) fn gradients(
        &mut self,
        work: impl FnMut() -> Result<Rc<Tensor>, TrainError>,
    ) -> Result<Rc<Tensor>, TrainError> {
        self.gradients.run(&mut self.mode, work)
    }

    /// Does `work`, which updates the state by the gradients.
    pub(super) fn update(
        &mut self,
        work: impl FnMut() -> Result<(), TrainError>,
    ) -> Result<(), TrainError> {
        self.update.run(&mut self.mode, work)
    }
}

impl<T> Default for Part<T> {
    fn default() -> Self {
        Self(None)
    }
}

impl<T: Clone> Part<T> {
    fn run(
        &mut self,
        mode: &mut Mode,
        mut work: impl FnMut() -> Result<T, TrainError>,
    ) -> Result<T, TrainError> {
        if let Mode::Record(gpu) = *mode {
            match record(gpu, &mut work) {
                Ok(recorded) => self.0 = Some(recorded),
                Err(error) => {
                    tracing::warn!(
                        reason = %error,
                        "cannot capture a CUDA graph of the training step: small batches are slower"
                    );
                    *mode = Mode::Refused;
                }
            }
        }
        match (*mode, &self.0) {
            (Mode::Record(_) | Mode::Replay, Some((graph, result))) => {
                graph.replay().map_err(device)?;
                Ok(result.clone())
            }
            _ => work(),
        }
    }
}

/// Records `work`, which is not done by that.
fn record<T>(
    gpu: u32,
    work: impl FnOnce() -> Result<T, TrainError>,
) -> Result<(Graph, T), TrainError> {
    let recorded = catch_unwind(AssertUnwindSafe(|| {
        let (graph, result) = Graph::record(gpu, work).map_err(device)?;
        Ok((graph, result?))
    }));
    recorded.unwrap_or_else(|panic| Err(panicked(panic.as_ref())))
}
