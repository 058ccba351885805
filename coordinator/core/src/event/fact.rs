//! What observers should know of a run. Values only.

use std::time::Duration;

use super::{
    Backend, Checksum, Confusion, LaunchError, Location, Loss, LossCause, MemberInfo, OutageCause,
    Phases, Position, Precision, ProcessStatus, RefusalReason, StallReport, StepReport, StopReason,
    Untrained, WaitReason, WorkerId,
};
use crate::balance::Rebalanced;
use crate::calibration::Calibration;
use crate::early_stopping::Standing;
use crate::run::AllLimits;
use crate::schedule::GroupLrs;
use crate::selection::Scored;
use crate::split::Split;

/// A file that does not decode.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BadFile {
    /// Relative to the folder of classes.
    pub path: String,
    /// The decoder's error.
    pub error: String,
}

/// A file of the data, as the run directory lists it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedFile {
    /// Relative to the data folder.
    pub path: String,
    /// Bytes.
    pub size: u64,
    /// Of its contents, once a worker has read it.
    pub checksum: Option<Checksum>,
}

/// A row of the ledger: these steps of an epoch were made once, by this generation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Span {
    pub generation: u64,
    /// Its ranks; 0 for steps that a former coordinator saw.
    pub world_size: u32,
    /// The first step, from 0.
    pub first: u32,
    /// The step after the last one.
    pub end: u32,
}

/// A finished epoch, as the run directory keeps it.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct FinishedEpoch {
    /// From 1.
    pub epoch: u32,
    /// Mean cross entropy over the training samples.
    pub train_loss: f64,
    /// Mean cross entropy over the validation samples.
    pub validation_loss: f64,
    /// Top-1 accuracy over the validation samples, 0 to 1.
    pub validation_accuracy: f64,
    /// Top-5 accuracy over the validation samples, 0 to 1; none in the records of older versions.
    pub validation_top5_accuracy: Option<f64>,
    /// None of a few images, and in the records of older versions.
    pub calibration: Option<Calibration>,
    /// The learning rates.
    pub lrs: GroupLrs,
    /// Training samples per second over all ranks of the last generation.
    pub images_per_second: f64,
    /// Seconds of each phase, as the mean over the ranks.
    pub phases: Phases,
    /// Wall seconds from the last generation's first step to the end of the validation.
    pub seconds: f64,
    /// Wall seconds of the run until then, over all its coordinators; 0 in the records of older
    /// versions.
    pub run_seconds: f64,
    /// Ranks at the end of the epoch.
    pub world_size: u32,
    /// Generation at the end of the epoch.
    pub generation: u64,
    /// Which generation made which steps; together they are all, each once.
    pub ledger: Vec<Span>,
}

/// How the best weights do on the test set.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct TestFigures {
    /// The epoch of the weights.
    pub epoch: u32,
    /// Mean cross entropy over the test samples.
    pub loss: f64,
    /// Top-1 accuracy over the test samples, 0 to 1.
    pub accuracy: f64,
    /// Samples of the test set.
    pub samples: u64,
}

/// The holder of a rank, while a generation lasts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ranked {
    /// The name of its session.
    pub worker: WorkerId,
    /// Its machine.
    pub host: String,
    /// `cpu`, or `cuda:` and an index.
    pub device: String,
    /// The GPU as the driver names it; empty on a CPU.
    pub gpu_uuid: String,
}

/// What happened to a run.
#[derive(Debug, Clone, PartialEq)]
pub enum Fact {
    /// A worker became a member.
    Joined {
        /// The new member, which has no rank yet.
        member: MemberInfo,
        members: usize,
        /// Members that the run is configured to have.
        expected: usize,
    },
    /// A member was lost, and the run continues.
    Lost {
        /// Which, with the rank that it had.
        member: MemberInfo,
        location: Location,
        /// Why.
        cause: LossCause,
    },
    /// A member ended because it was asked to.
    Left { member: MemberInfo },
    /// The machine of a worker has a problem, with which the worker can continue.
    Warned {
        /// The machine.
        host: String,
        /// The worker's message.
        warning: String,
    },
    /// The workers of a machine compute with more threads than it has processors.
    TooManyThreads {
        /// The machine.
        host: String,
        /// Workers that share processors there.
        workers: u32,
        /// Threads of all of them.
        threads: u32,
        /// Processors that they have between them.
        processors: u32,
    },
    /// A worker was refused, or expelled.
    Refused {
        member: MemberInfo,
        /// Why.
        reason: RefusalReason,
    },
    /// The process ended of a local worker that was lost when its session broke.
    Exited {
        /// Which of the launcher's processes.
        local_rank: u32,
        status: ProcessStatus,
    },
    /// A local worker does not join; the others continue without it.
    LaunchFailed {
        /// Which of the launcher's processes.
        local_rank: u32,
        /// Why.
        error: LaunchError,
    },
    /// A member makes no progress.
    Stalled(StallReport),
    /// How long workers may take, by what was measured.
    Limits(AllLimits),
    /// What a run without a process group waits for; reported when it changes.
    Waiting(WaitReason),
    /// The run continues from an older state: the epochs from there on are trained again.
    RolledBack {
        /// The state.
        position: Position,
        /// Early stopping, after the epochs before.
        stopping: Standing,
    },
    /// A process group works again after one was lost.
    Recovered {
        /// What broke the former one.
        cause: OutageCause,
        /// How that broke, where no member was lost that says it.
        broken: Option<Loss>,
        /// The new generation.
        generation: u64,
        /// The state from which it continues.
        position: Position,
        /// Its ranks.
        world_size: usize,
        /// Seconds since the loss.
        seconds: f64,
        /// Reported steps that have to be made again.
        steps_lost: u32,
    },
    /// Progress of the decoding.
    Preparing {
        /// Images decoded.
        done: usize,
        /// Images to decode.
        total: usize,
    },
    /// Progress of the pass that fits the head, in batches. With the last one, the steps begin.
    Fitting { done: usize, total: usize },
    /// A candidate of `--model auto` is being probed on so many images.
    Probing { model: String, samples: usize },
    /// `--model auto` has chosen among the candidates that were probed.
    ModelSelected {
        model: String,
        samples: usize,
        candidates: Vec<Scored>,
    },
    /// The split left nothing to train on of these classes.
    NothingToTrainOn(Vec<Untrained>),
    /// Images that validate or test have the contents of images that train.
    Repeated {
        images: usize,
        /// The path of one that trains.
        trained: String,
        /// The path of the one that validates or tests.
        other: String,
    },
    /// These files do not decode, and are left out.
    BadFiles(Vec<BadFile>),
    /// All files of the data, which the run directory does not have yet, or not with all checksums.
    FilesListed {
        /// As it lists them.
        files: Vec<ListedFile>,
    },
    /// The training and validation sets are known.
    SplitReady {
        /// Of the data folder.
        fingerprint: String,
        /// Class names; the position is the label.
        classes: Vec<String>,
        /// Paths relative to the data folder; the position is the sample.
        files: Vec<String>,
        /// The class of each of them.
        labels: Vec<u32>,
        /// Which samples train, which validate, and which are for the test.
        split: Split,
    },
    /// All ranks of a generation are in its process group.
    GroupFormed {
        generation: u64,
        /// The worker of each rank.
        ranks: Vec<Ranked>,
        /// What its collectives run over.
        backend: Backend,
        /// What it computes in.
        precision: Precision,
    },
    /// From this epoch on, the ranks have other slices of each batch.
    Rebalanced {
        /// From 1.
        epoch: u32,
        /// The slices, and why.
        change: Rebalanced,
    },
    /// A generation begins an epoch, or continues one.
    EpochStarted {
        /// From 1.
        epoch: u32,
        /// Epochs that the run is expected to have, if it keeps improving.
        epochs: u32,
        /// Steps of it that were made before.
        completed: u32,
        steps: u32,
        /// The generation's ranks.
        world_size: u32,
        /// Samples of each of them in a full batch.
        slices: Vec<u32>,
        /// The learning rates.
        lrs: GroupLrs,
    },
    /// A rank has made steps.
    Step { rank: u32, report: StepReport },
    /// The states of ranks differ, which nothing but a defect of memory, of a device or of the
    /// program explains. These are lost, and get the state of the others, or of a checkpoint.
    StatesDiffer {
        /// Where in the run.
        position: Position,
        /// The ranks that are not of the majority; all, if there is none.
        members: Vec<MemberInfo>,
        /// Ranks that agree with each other; 0 if they are no majority.
        agreeing: usize,
    },
    /// A host has lost so many workers that no more are admitted for a while.
    HostQuarantined {
        host: String,
        losses: u32,
        /// In so long a time, which is also how long one counts.
        within: Duration,
    },
    /// An epoch is finished and validated.
    EpochEnded {
        /// What the run directory keeps of it.
        epoch: FinishedEpoch,
        /// The validation set by true and predicted class.
        confusion: Confusion,
        /// Seconds of each phase, by rank.
        ranks: Vec<Phases>,
        /// Early stopping, after this epoch.
        stopping: Standing,
    },
    /// Training ends.
    Stopping(StopReason),
    /// The run ends without the last checkpoint that it asked for.
    CheckpointMissed,
    /// A worker evaluates the test set.
    Testing { samples: u64 },
    /// The test set is evaluated.
    Tested(TestFigures),
    /// The run ends without an evaluation of its test set.
    TestMissed,
}
