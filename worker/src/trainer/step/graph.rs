//! Captures the training step in CUDA graphs. Two graph launches replace several hundred kernel launches,
//! which would take longer than computing a small batch.

use std::rc::Rc;

use cuda::Graph;
use kernels::Ranks;
use protocol::Grouping;
use tch::Tensor;
use worker_control::TrainError;
use worker_data::Batch;

use crate::model::Statistics;
use crate::trainer::failure::{catching, device, internal};
use crate::trainer::setup::BatchNorm;

/// The shapes and modes of a training step. Steps of the same kind differ only in data, learning rates and
/// weights, so they can share a CUDA graph.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct StepKind {
    /// The local batch size. `global` is the sum over all ranks.
    pub(crate) local: u32,
    pub(crate) global: u32,
    /// The width of the images in pixels. Within a run, it determines their height.
    pub(crate) width: i64,
    pub(crate) frozen_stages: usize,
    /// Whether the step starts from the outputs of the frozen stages instead of images.
    pub(crate) is_cached: bool,
    /// Whether the step updates BatchNorm's running statistics.
    pub(crate) updates_statistics: bool,
    /// Whether BatchNorm normalizes ghost groups.
    pub(crate) is_ghost: bool,
    /// Whether BatchNorm normalizes the samples of each rank.
    pub(crate) is_per_rank: bool,
}

impl StepKind {
    pub(crate) fn new(
        local: u32,
        global: u32,
        width: i64,
        frozen_stages: usize,
        batch_norm: BatchNorm,
    ) -> Self {
        Self {
            local,
            global,
            width,
            frozen_stages,
            is_cached: false,
            updates_statistics: batch_norm != BatchNorm::Frozen,
            is_ghost: batch_norm == BatchNorm::Ghost,
            is_per_rank: batch_norm == BatchNorm::PerRank,
        }
    }

    /// Returns the weight of each local sample in the global batch's mean loss.
    pub(crate) fn share(self) -> f64 {
        match self.local {
            // A rank without samples takes part with a placeholder of weight 0.
            0 => 0.0,
            _ => 1.0 / f64::from(self.global),
        }
    }

    /// Returns the statistics that BatchNorm normalizes the micro-batch with that begins at the local sample `first`.
    /// `ranks` is given for synchronized BatchNorm.
    pub(crate) fn statistics(self, first: i64, ranks: Option<&Ranks>) -> Statistics<'_> {
        match ranks {
            _ if !self.updates_statistics || self.local == 0 && ranks.is_none() => {
                Statistics::Running
            }
            _ if self.is_ghost => Statistics::Ghost {
                before: first as usize / Grouping::GHOST.size(),
            },
            None => Statistics::Batch,
            Some(ranks) => Statistics::AllRanks(ranks),
        }
    }

    /// Returns the fraction of the global batch's ghost BatchNorm groups that this rank computes. It weights the
    /// rank's mean and variance in the all-reduce that updates the running statistics.
    pub(crate) fn share_of_groups(self) -> f64 {
        let groups = |samples: u32| Grouping::GHOST.count(samples as usize) as f64;
        groups(self.local) / groups(self.global)
    }

    /// Returns whether the step needs the running statistics from before it: to be undone if a peer fails, or to
    /// combine them with those of the ghost groups.
    pub(crate) fn saves_statistics(self, is_alone: bool) -> bool {
        self.updates_statistics && (self.is_ghost || !is_alone)
    }
}

/// The number of eager steps of one kind before a CUDA graph is captured. By then cuDNN has chosen its
/// algorithms.
const WARM_UP_STEPS: u32 = 3;
/// The step after the captured one, counted from 1.
pub(crate) const FIRST_REPLAYED_STEP: u32 = WARM_UP_STEPS + 2;

/// The CUDA graphs of one generation's training step, and the state of their warm-up.
#[derive(Debug, Default)]
pub(crate) struct StepGraph {
    /// The kind of step that is being counted and captured.
    kind: Option<StepKind>,
    seen: u32,
    mode: Mode,
    /// The static input tensors that the captured graph reads.
    batch: Option<Batch>,
    /// The graph of the forward and backward pass. It writes the gradients and returns this rank's part of
    /// the mean loss.
    gradients: Part<Rc<Tensor>>,
    /// The graph of the optimizer update. It reads the gradients at their captured addresses, so both graphs
    /// are captured together.
    update: Part<()>,
}

/// How the current step is run on the device.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Mode {
    #[default]
    Eager,
    /// The step is captured on this GPU and then replayed.
    Capture(u32),
    Replay,
    /// All steps run eagerly from now on, because capturing failed or the graphs took too much memory.
    Disabled,
}

/// A captured part of the step, with the value that its closure returned during capture.
type Part<T> = Option<(Graph, T)>;

impl StepGraph {
    /// Starts a step, and returns the batch that it must read, which for a graph is the static input. `gpu`
    /// is `None` if the step cannot be captured.
    pub(crate) fn begin(
        &mut self,
        kind: StepKind,
        gpu: Option<u32>,
        batch: Batch,
    ) -> Result<Batch, TrainError> {
        if self.mode == Mode::Disabled {
            // Free the graph of the backward pass, if it was captured, as it holds much memory.
            self.gradients = None;
            return Ok(batch);
        }
        let Some(gpu) = gpu else {
            self.mode = Mode::Eager;
            return Ok(batch);
        };
        if self.kind != Some(kind) {
            self.forget();
            self.kind = Some(kind);
        }
        self.mode = match self.seen {
            0..WARM_UP_STEPS => Mode::Eager,
            WARM_UP_STEPS => Mode::Capture(gpu),
            _ => Mode::Replay,
        };
        self.seen = self.seen.saturating_add(1);
        let Some(place) = &mut self.batch else {
            self.batch = Some(batch.share());
            return Ok(batch);
        };
        place.images.f_copy_(&batch.images).map_err(internal)?;
        place.labels.f_copy_(&batch.labels).map_err(internal)?;
        if let (Some(place), Some(keys)) = (&mut place.keys, &batch.keys) {
            place.f_copy_(keys).map_err(internal)?;
        }
        Ok(place.share())
    }

    /// Drops the captured graphs. If graphs were disabled, they stay disabled.
    pub(crate) fn forget(&mut self) {
        let was_disabled = self.mode == Mode::Disabled;
        *self = Self::default();
        if was_disabled {
            self.mode = Mode::Disabled;
        }
    }

    /// Frees the captured graphs, if any, and then disables capturing permanently. Returns whether there were
    /// any.
    pub(crate) fn give_up(&mut self) -> bool {
        let recorded = self.gradients.is_some() || self.update.is_some();
        if recorded {
            self.mode = Mode::Disabled;
            self.forget();
        }
        recorded
    }

    /// Runs, captures or replays `work`, which computes the gradients.
    pub(crate) fn gradients(
        &mut self,
        work: impl FnMut() -> Result<Rc<Tensor>, TrainError>,
    ) -> Result<Rc<Tensor>, TrainError> {
        self.mode.run(&mut self.gradients, work)
    }

    /// Runs, captures or replays `work`, which performs the optimizer update.
    pub(crate) fn update(
        &mut self,
        work: impl FnMut() -> Result<(), TrainError>,
    ) -> Result<(), TrainError> {
        self.mode.run(&mut self.update, work)?;
        if self.mode == Mode::Replay && self.seen == FIRST_REPLAYED_STEP {
            // `coordinator doctor` looks for this line.
            tracing::info!("replaying the training step as CUDA graphs");
        }
        Ok(())
    }
}

impl Mode {
    fn run<T: Clone>(
        &mut self,
        part: &mut Part<T>,
        mut work: impl FnMut() -> Result<T, TrainError>,
    ) -> Result<T, TrainError> {
        if let Mode::Capture(gpu) = *self {
            // Capturing does not execute the kernels.
            let record = || {
                let (graph, result) = Graph::record(gpu, &mut work).map_err(device)?;
                Ok((graph, result?))
            };
            match catching(record) {
                Ok(recorded) => *part = Some(recorded),
                Err(error) => {
                    tracing::warn!(
                        reason = %error,
                        "cannot capture a CUDA graph of the training step: small batches are slower"
                    );
                    *self = Mode::Disabled;
                }
            }
        }
        match (*self, part) {
            (Mode::Capture(_) | Mode::Replay, Some((graph, result))) => {
                graph.replay().map_err(device)?;
                Ok(result.clone())
            }
            _ => work(),
        }
    }
}
