//! What the coordinator tells a worker.

use std::fmt;

use crate::{GroupLrs, Position};

/// What collectives run over.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Backend {
    /// Between CPUs.
    Gloo,
    /// Between GPUs.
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
    /// Autocast to bfloat16.
    Bf16,
}

impl fmt::Display for Precision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Fp32 => "fp32",
            Self::Bf16 => "bf16",
        })
    }
}

/// Where the state of a generation comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    /// The pretrained or random weights of the settings.
    Fresh,
    /// What the source rank retains.
    Retained,
    /// The run directory's checkpoint at the assignment's position.
    Checkpoint,
}

/// What a worker is to upload into the run directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SaveState {
    /// The best weights, of which it has a copy since this epoch.
    Best(u32),
    /// Its whole state, at the next step boundary.
    Checkpoint,
}

/// A rank in a generation, whose process group the worker is to join.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Assignment {
    pub generation: u64,
    pub rank: u32,
    pub world_size: u32,
    /// HOST:PORT of rank 0's store; `None` for rank 0 itself.
    pub store: Option<String>,
    pub backend: Backend,
    pub precision: Precision,
    pub origin: Origin,
    /// The rank that broadcasts its state.
    pub source: u32,
    /// Where in the run the state is.
    pub position: Position,
    pub threads: u32,
}

impl Assignment {
    pub fn is_source(&self) -> bool {
        self.rank == self.source
    }
}

/// A part of the validation set, or of the test set, that one rank evaluates alone, so that the sums over
/// chunks do not depend on who took which.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Chunk {
    /// Its place in the set.
    pub index: u32,
    pub samples: Vec<u32>,
}

/// One rank's part of what is left of an epoch. Step `completed + k` trains on the next
/// `local_counts[k]` of `samples`, as a part of a global batch of `global_counts[k]`.
#[derive(Debug, Clone, PartialEq)]
pub struct EpochPlan {
    pub generation: u64,
    pub epoch: u32,
    pub completed: u32,
    /// The rank's training samples, in order.
    pub samples: Vec<u32>,
    /// Of each step, the rank's samples; 0 where the ragged last batch has none for it.
    pub local_counts: Vec<u32>,
    /// Of each step, the samples of all ranks.
    pub global_counts: Vec<u32>,
    /// Of each step, the sample before the rank's first in the global batch, which is a ring: images are
    /// mixed with their neighbours.
    pub neighbours: Vec<u32>,
    /// The learning rates of the epoch's first step.
    pub lrs: GroupLrs,
    /// The factor of these learning rates in each step.
    pub lr_factors: Vec<f64>,
    /// What a sample of each class counts in the loss; empty if all count alike.
    pub class_weights: Vec<f64>,
    /// Of each step, then, the sum over the samples of all ranks: what the weighted mean divides by.
    pub batch_weights: Vec<f64>,
    pub validation: Vec<Chunk>,
    /// Steps that it may complete until it is granted more.
    pub granted: u32,
}

/// For `--model auto`: cross-validate a linear probe of one candidate. All ranks get the same order, and share the
/// forward pass.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProbeModel {
    pub generation: u64,
    /// The name of the model.
    pub model: String,
    /// The file of its pretrained weights.
    pub weights: String,
    /// Training samples.
    pub samples: Vec<u32>,
}

/// Steps of an epoch that may run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StepGrant {
    pub generation: u64,
    /// From 1.
    pub epoch: u32,
    /// A rank that completed so many waits for more.
    pub granted: u32,
}

/// The coordinator's result of an epoch.
#[derive(Debug, Clone, PartialEq)]
pub struct EpochResult {
    /// From 1.
    pub epoch: u32,
    /// Whether to copy the weights as the best so far.
    pub improved: bool,
    /// Mean cross entropy over the validation set.
    pub validation_loss: f64,
    /// What makes the probabilities of these weights honest, if it is known.
    pub temperature: Option<f64>,
    /// The direction of the features of each class, one after the other, as signed bytes; empty if it is not known.
    pub known: Vec<u8>,
    /// Images whose features have a lower cosine with all of these are unlike those that validated.
    pub unknown_below: Option<f64>,
}

/// Training is over: no further step follows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finish {
    pub generation: u64,
    /// Validation samples to upload predictions of; empty for none.
    pub predict: Vec<u32>,
    /// Chunks of the test set to evaluate with the best weights; empty for none.
    pub test: Vec<Chunk>,
}
