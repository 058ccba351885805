//! What a worker tells the coordinator.

use std::collections::BTreeSet;
use std::fmt;
use std::num::NonZeroU64;
use std::time::Duration;

use crate::Position;

/// XXH3 of a file's bytes. The 64 bits never are 0, which stands for a file that was not read.
pub type Checksum = NonZeroU64;

/// What a training thread reports.
#[derive(Debug, Clone, PartialEq)]
pub enum Report {
    /// Images are decoded.
    Prepared(Prepared),
    /// The rank is in the group, with the state of the source.
    GroupReady { generation: u64 },
    /// Rank 0 has cross-validated the candidate that it was ordered to.
    Probed { generation: u64, score: ProbeScore },
    /// The rank has made a step.
    Step(StepReport),
    /// The checksum of the rank's state, which is that of all ranks.
    Checksum(StateChecksum),
    /// An epoch, with the rank's part of the validation.
    EpochDone(EpochReport),
    /// The thread has left its group.
    GenerationAborted {
        /// As in the order.
        generation: u64,
        /// The state that it retains.
        retained: Option<Position>,
    },
    /// A chunk of the test set is evaluated.
    Tested {
        /// As in the order.
        generation: u64,
        sum: ValidationSum,
    },
    /// Everything that the run needs of this worker is uploaded.
    Finished {
        generation: u64,
        /// Whether the order was to evaluate a test set.
        tested: bool,
    },
    /// It cannot go on. After [`FailureKind::Collective`], it has left its group and waits for an order.
    Failed { kind: FailureKind, message: String },
}

/// The cross-validated result of a linear probe.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct ProbeScore {
    /// The mean cross-entropy of held-out samples.
    pub loss: f64,
    pub accuracy: f64,
    /// The wall time of the forward pass over all samples.
    pub seconds: f64,
}

/// What a worker has read of its data.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Prepared {
    /// Places of files that cannot be decoded, with the decoder's error.
    pub bad: Vec<(u32, String)>,
    /// Of the file of each ordered sample, in that order; `None` for one that could not be read.
    pub checksums: Vec<Option<Checksum>>,
    /// Expected of the first step; zero if not known.
    pub step: Duration,
}

/// The ways in which a worker cannot go on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailureKind {
    /// Its data folder cannot be used.
    Data,
    /// The pretrained weights cannot be used.
    Weights,
    /// A library is missing, or there is too little memory.
    Environment,
    /// Its GPU cannot be used, perhaps for a while only: a GPU resets after some faults.
    Device,
    /// A collective failed, usually because a peer died.
    Collective,
    Internal,
}

/// What a worker keeps while it has no coordinator or no group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RetainedState {
    /// Its images are decoded, also those that others decode for it.
    pub prepared: bool,
    pub retained: Option<Position>,
    /// The epoch of the best weights of which it has a copy.
    pub best: Option<u32>,
}

/// The processors that a worker may use.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Processors {
    /// The same for all processes of a machine, containers too.
    pub machine: String,
    /// Those in its CPU affinity.
    pub ids: BTreeSet<u32>,
    /// Threads that it may run at once.
    pub threads: u32,
    /// The cgroup whose CPU quota it shares with others; empty if there is none.
    pub cgroup: String,
    /// Processors of that quota.
    pub quota: u32,
}

/// What a training thread does; heartbeats carry it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Activity {
    /// It waits for the coordinator.
    Idle,
    /// It lists its files, and looks for its device.
    Starting,
    Preparing,
    /// It joins a process group.
    Forming,
    DataWait,
    Forward,
    /// Backward pass, and the all-reduce that overlaps it.
    Backward,
    Optimizer,
    /// It evaluates its part of the validation set, or the test set.
    Validation,
    Uploading,
}

impl fmt::Display for Activity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Idle => "waiting for the coordinator",
            Self::Starting => "starting",
            Self::Preparing => "decoding",
            Self::Forming => "rendezvous",
            Self::DataWait => "data wait",
            Self::Forward => "forward",
            Self::Backward => "backward and all-reduce",
            Self::Optimizer => "optimizer",
            Self::Validation => "validation",
            Self::Uploading => "uploading",
        })
    }
}

/// Seconds spent in each phase.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct Phases {
    pub data_wait: f64,
    pub forward_backward: f64,
    /// Waiting for the gradients of the other ranks.
    pub allreduce_wait: f64,
    pub optimizer: f64,
    pub validation: f64,
}

impl Phases {
    pub fn named(&self) -> [(&'static str, f64); 5] {
        [
            ("data_wait", self.data_wait),
            ("forward_backward", self.forward_backward),
            ("allreduce_wait", self.allreduce_wait),
            ("optimizer", self.optimizer),
            ("validation", self.validation),
        ]
    }

    /// Adds `other`, each phase by this factor.
    pub fn add(&mut self, other: &Self, factor: f64) {
        self.data_wait += factor * other.data_wait;
        self.forward_backward += factor * other.forward_backward;
        self.allreduce_wait += factor * other.allreduce_wait;
        self.optimizer += factor * other.optimizer;
        self.validation += factor * other.validation;
    }

    /// The mean of each phase over `ranks`; 0 where there are none.
    pub fn mean(ranks: &[Self]) -> Self {
        let mut mean = Self::default();
        let share = 1.0 / ranks.len() as f64;
        ranks.iter().for_each(|rank| mean.add(rank, share));
        mean
    }
}

/// One rank's progress since its last report.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct StepReport {
    pub generation: u64,
    pub epoch: u32,
    pub completed: u32,
    /// The rank's part, by samples, of the loss of the global batches since its last report.
    pub loss_sum: f64,
    /// The rank's samples since its last report.
    pub samples: u32,
    /// Samples that it computed at once.
    pub micro_batch: u32,
    /// Wall seconds since its last report.
    pub seconds: f64,
    pub phases: Phases,
}

impl StepReport {
    /// Without the time that the rank waited for the others.
    pub fn busy_seconds(&self) -> f64 {
        self.seconds - self.phases.allreduce_wait
    }
}

/// What tells whether two ranks have the same state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StateChecksum {
    pub generation: u64,
    pub epoch: u32,
    pub completed: u32,
    /// Of parameters, optimizer and buffers. Of buffers only after the last step where BatchNorm's
    /// statistics are each rank's own until then.
    pub checksum: u64,
}

/// A chunk, evaluated.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct ValidationSum {
    /// Its place in the set.
    pub chunk: u32,
    /// Cross entropy of each of its samples, in their order.
    pub losses: Vec<f64>,
    /// Samples whose true class is among the five most probable.
    pub top5_correct: u32,
    /// The most probable class of each of its samples, in their order.
    pub predicted: Vec<u32>,
    /// What the classifier gets of its first sample, and of each that is [`every`](crate::calibration::every) so many
    /// further: signed bytes in proportion.
    pub features: Vec<u8>,
    /// The sums of [`calibration`](crate::calibration). Of a large set, only some chunks have them.
    pub calibration: Vec<f64>,
}

impl ValidationSum {
    pub fn loss_sum(&self) -> f64 {
        self.losses.iter().sum()
    }
}

#[derive(Debug, Clone, PartialEq)]
pub struct EpochReport {
    pub generation: u64,
    pub epoch: u32,
    /// Over all training samples of the epoch, of all ranks and generations.
    pub loss_sum: f64,
    /// The rank's training samples in this generation.
    pub samples: u32,
    /// Of each of the rank's chunks.
    pub validation: Vec<ValidationSum>,
    pub phases: Phases,
}
