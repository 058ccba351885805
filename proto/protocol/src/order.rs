//! The commands that the coordinator sends to a worker.

use std::fmt;

use crate::groups::Pair;
use crate::{GroupLrs, OutputStats, Position};

/// The c10d backend that runs a process group's collectives.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Backend {
    /// Gloo, for training on CPUs.
    Gloo,
    /// NCCL, for training on GPUs.
    Nccl,
}

impl fmt::Display for Backend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Gloo => "Gloo",
            Self::Nccl => "NCCL",
        })
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Precision {
    Fp32,
    /// Mixed precision, with autocast to bfloat16.
    Bf16,
    /// Mixed precision, with autocast to float16 and dynamic loss scaling.
    Fp16,
}

impl Precision {
    /// Returns the choice of `--precision auto`.
    pub const fn fastest(native_bf16: bool, reliable_fp16: bool) -> Self {
        match (native_bf16, reliable_fp16) {
            (true, _) => Self::Bf16,
            (false, true) => Self::Fp16,
            (false, false) => Self::Fp32,
        }
    }
}

impl fmt::Display for Precision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Fp32 => "fp32",
            Self::Bf16 => "bf16",
            Self::Fp16 => "fp16",
        })
    }
}

/// The origin of a generation's initial training state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    /// The pretrained or randomly initialized weights that the settings specify.
    Fresh,
    /// The state that the source rank retains in memory.
    Retained,
    /// The run directory's checkpoint at the assignment's position.
    Checkpoint,
}

/// A state that a worker must upload into the run directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SaveState {
    /// The worker's copy of the best weights, from this epoch.
    Best(u32),
    /// A checkpoint of the full training state, taken at the next step boundary.
    Checkpoint,
}

/// A worker's rank in a generation, and the details needed to join its process group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Assignment {
    pub generation: u64,
    pub rank: u32,
    pub world_size: u32,
    /// The `HOST:PORT` of rank 0's rendezvous store, or `None` for rank 0 itself.
    pub store: Option<String>,
    pub backend: Backend,
    pub precision: Precision,
    pub origin: Origin,
    /// The rank that broadcasts its state.
    pub source: u32,
    /// The position of the state from which the generation starts.
    pub position: Position,
    pub threads: u32,
    /// The pairs of duplicates, which share a fold when a linear probe is cross-validated.
    pub duplicates: Vec<Pair>,
    /// The samples on which an earlier run fine-tuned the initial backbone, in ascending order. They train like any
    /// other, but neither calibrate the model nor count in a cross-validated loss.
    pub fine_tuned: Vec<u32>,
}

impl Assignment {
    pub fn is_source(&self) -> bool {
        self.rank == self.source
    }
}

/// A fixed slice of the validation or test set. One rank evaluates a whole chunk, so the totals do not depend
/// on how the chunks are distributed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Chunk {
    /// The chunk's index within its set.
    pub index: u32,
    pub samples: Vec<u32>,
    /// Those of the `samples` whose logits the rank reports, if the objective has classes.
    pub with_logits: Vec<u32>,
}

/// One rank's work for the rest of an epoch. Step `completed + k` trains on the next `local_counts[k]` of
/// `samples`, as part of a global batch of `global_counts[k]` samples.
#[derive(Debug, Clone, PartialEq)]
pub struct EpochPlan {
    pub generation: u64,
    pub epoch: u32,
    pub completed: u32,
    /// The rank's training samples, in order.
    pub samples: Vec<u32>,
    /// The rank's number of samples in each step. It can be 0 in the last, partial batch.
    pub local_counts: Vec<u32>,
    /// The global batch size of each step.
    pub global_counts: Vec<u32>,
    /// For each step, the sample that precedes the rank's slice in the global batch, wrapping around. Mixup
    /// and CutMix pair each image with its predecessor.
    pub neighbours: Vec<u32>,
    /// The learning rates of the epoch's first step.
    pub lrs: GroupLrs,
    /// The multiplier of `lrs` in each step.
    pub lr_factors: Vec<f64>,
    /// The loss weight of each class, or of each label's positive samples. Empty if the loss is unweighted.
    pub class_weights: Vec<f64>,
    /// For each step, the sum of the sample weights over all ranks: the denominator of the weighted mean.
    /// Empty if the loss is unweighted.
    pub batch_weights: Vec<f64>,
    /// The training samples from which BatchNorm's statistics are recomputed before validation. All ranks get the
    /// same ones. Empty if the running statistics are validated.
    pub batch_norm_samples: Vec<u32>,
    /// Before a run's first step, the training samples to which BatchNorm's statistics are adapted if a head is fitted.
    /// All ranks get the same ones.
    pub adaptation_samples: Vec<u32>,
    /// Whether horizontal and vertical flips are left out, because they would turn one class into another.
    pub omitted_flips: [bool; 2],
    pub validation: Vec<Chunk>,
    /// The number of steps of the epoch that the rank may complete before it needs another grant.
    pub granted: u32,
}

/// Permission for the ranks to run an epoch up to a given step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StepGrant {
    pub generation: u64,
    /// The epoch number, counted from 1.
    pub epoch: u32,
    /// The number of steps of the epoch that a rank may complete before it needs another grant.
    pub granted: u32,
}

/// The validation result of an epoch, aggregated over all ranks by the coordinator.
#[derive(Debug, Clone, PartialEq)]
pub struct EpochResult {
    /// The epoch number, counted from 1.
    pub epoch: u32,
    /// Whether these weights are the best so far, so that the worker must keep a copy.
    pub improved: bool,
    /// The mean loss over the validation set.
    pub validation_loss: f64,
    /// The temperature that calibrates these weights' probabilities, if one was fitted.
    pub temperature: Option<f64>,
    /// The class centroids for out-of-distribution detection, as concatenated signed bytes. Empty if there
    /// are none.
    pub known: Vec<u8>,
    /// The out-of-distribution threshold on the highest cosine similarity between an image's features and a
    /// centroid.
    pub unknown_below: Option<f64>,
    /// The threshold or prediction interval of each output. Empty for an objective with classes.
    pub output_stats: Vec<OutputStats>,
}

/// The command that ends training, and may request predictions and a test evaluation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finish {
    pub generation: u64,
    /// The validation samples whose predictions the worker must upload. May be empty.
    pub predict: Vec<u32>,
    /// The chunks of the test set that the worker must evaluate with the best weights. May be empty.
    pub test: Vec<Chunk>,
}
