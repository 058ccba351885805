//! Facts: the notifications that a run sends to observers such as the console and the metrics. Data only.

use std::time::Duration;

use scoring::{Breakdown, Evaluation, Metric, Scores, Targets};

use super::{
    AllLimits, Backend, BrokenLink, LaunchError, Location, Loss, LossCause, MemberInfo,
    NcclFeature, OutageCause, Phases, Position, Precision, ProcessStatus, RefusalReason, SplitNote,
    StallReport, StepReport, StopReason, Untrained, WaitReason, WorkerId,
};
use crate::balance::Rebalanced;
use crate::calibration::Calibration;
use crate::early_stopping::EarlyStoppingState;
use crate::scaling::NetworkChoice;
use crate::schedule::GroupLrs;
use crate::search::{Decision, Overview, Trial, TrialResult};
use crate::split::{FlippedClasses, ListedFile, Pair, Split};

/// An image file that cannot be decoded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BadFile {
    /// The file's path, relative to the data directory.
    pub path: String,
    /// The decoder's error message.
    pub error: String,
}

/// A range of an epoch's steps that one generation executed. It is a row of the epoch's ledger.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Span {
    pub generation: u64,
    /// The generation's world size, or 0 for steps that this coordinator did not observe.
    pub world_size: u32,
    /// The first step of the range, counted from 0.
    pub first: u32,
    /// The end of the range, exclusive.
    pub end: u32,
}

/// The reason why NCCL cannot connect the GPUs of one machine directly.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Obstacle {
    /// The ranks differ in their host name or `NCCL_HOSTID`.
    HostNames,
    /// The ranks have different file systems at `/dev/shm`.
    SharedMemory,
    /// The environment disables both P2P and shared memory.
    Disabled,
    /// A rank may not open the GPUs of the others.
    HiddenPeers,
}

/// The reason why a machine gives up a feature of NCCL, for which its workers restart.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RestartCause {
    /// A process group hung before its first step.
    Hang,
    /// A worker has reported an error that the feature is known for.
    Error,
    /// Some of the machine's workers already do without it.
    Disagreement,
}

impl RestartCause {
    /// Returns the name of this cause in the journal.
    pub const fn label(self) -> &'static str {
        match self {
            Self::Hang => "hang",
            Self::Error => "error",
            Self::Disagreement => "disagreement",
        }
    }
}

/// The record of a finished epoch, as stored in the run directory.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct FinishedEpoch {
    /// The epoch number, counted from 1.
    pub epoch: u32,
    /// The mean loss over the training samples.
    pub train_loss: f64,
    /// The mean loss over the validation set.
    pub validation_loss: f64,
    /// The objective's metrics on the validation set. Records of older versions lack the top-5 accuracy.
    pub scores: Scores,
    /// The metric that chooses the best epoch, unless the loss does. It is among the `scores` if it is defined.
    pub metric: Option<Metric>,
    /// The result of temperature scaling. `None` for a tiny validation set, and in records of older versions.
    pub calibration: Option<Calibration>,
    /// The learning rate of each parameter group at the epoch's first step.
    pub lrs: GroupLrs,
    /// The training throughput over all ranks of the epoch's last generation.
    pub images_per_second: f64,
    /// The throughput of one worker alone, if the run has timed that.
    pub one_worker_images_per_second: Option<f64>,
    /// The seconds spent in each phase, averaged over the ranks.
    pub phases: Phases,
    /// The load of the ranks' GPUs. `None` on CPUs, and if no heartbeat with a reading fell into the epoch.
    pub gpu: Option<protocol::GpuUsage>,
    /// The wall time in seconds from the last generation's first step to the end of validation.
    pub seconds: f64,
    /// The wall time that earlier generations of the same coordinator, and the regroupings, have spent on the epoch.
    pub regrouping_seconds: f64,
    /// The run's total wall time in seconds at the end of the epoch, including the time before any resume. 0
    /// in records of older versions.
    pub run_seconds: f64,
    /// The world size at the end of the epoch.
    pub world_size: u32,
    /// The generation that finished the epoch.
    pub generation: u64,
    /// The steps that each generation executed. The spans cover every step of the epoch exactly once.
    pub ledger: Vec<Span>,
}

impl FinishedEpoch {
    /// Returns the value of the [`metric`](Self::metric) as a number that is lower for a better epoch, or else the
    /// calibrated loss if that chooses the epoch.
    pub fn cost(&self) -> Option<f64> {
        let Some(metric) = self.metric else {
            return self
                .calibration
                .filter(|own| own.chooses_epoch)?
                .lowest_loss;
        };
        Some(metric.cost(self.scores.get(metric)?))
    }

    pub fn wall_seconds(&self) -> f64 {
        self.regrouping_seconds + self.seconds
    }
}

/// The metrics of the best weights on the test set.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct TestFigures {
    /// The epoch that produced the evaluated weights.
    pub epoch: u32,
    /// The mean loss over the test set.
    pub loss: f64,
    pub scores: Scores,
    /// The details, which older versions did not record for classes.
    pub evaluation: Option<Evaluation>,
    /// The number of samples in the test set.
    pub samples: u64,
}

/// The worker that holds a rank in a generation, with its host and device.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ranked {
    /// The id of the worker's session.
    pub worker: WorkerId,
    /// The worker's host name.
    pub host: String,
    /// The worker's device: `cpu`, or `cuda:` followed by an index.
    pub device: String,
    /// The GPU's UUID as reported by the driver. Empty on a CPU.
    pub gpu_uuid: String,
}

/// A notification to observers about something that happened in a run.
#[derive(Debug, Clone, PartialEq)]
pub enum Fact {
    /// A worker was admitted as a member of the run.
    Joined {
        /// The new member, which has no rank yet.
        member: MemberInfo,
        members: usize,
        /// The number of members that the run is configured to have.
        expected: usize,
    },
    /// A member was lost, and the run continues without it.
    Lost {
        /// The lost member, with the rank that it held.
        member: MemberInfo,
        location: Location,
        /// The reason why the member was lost.
        cause: LossCause,
    },
    /// A member left the run because it was asked to shut down.
    Left {
        member: MemberInfo,
    },
    /// Something casts doubt on the run's results. The journal records it.
    Warning(protocol::warning::Warning),
    /// A worker reported a non-fatal problem with its host.
    Warned {
        /// The worker's host name.
        host: String,
        /// The text of the worker's warning.
        warning: String,
    },
    /// The workers on a host use more CPU threads than there are processors.
    TooManyThreads {
        /// The name of the oversubscribed host.
        host: String,
        /// The number of workers that share the processors.
        workers: u32,
        /// The total number of threads of these workers.
        threads: u32,
        /// The number of processors available to these workers.
        processors: u32,
    },
    /// GPUs that share a machine will not communicate over NVLink or PCIe.
    SlowTransport {
        /// The host names of the ranks on the affected machines.
        hosts: Vec<String>,
        obstacle: Obstacle,
    },
    /// The workers of these hosts restart without a feature of NCCL.
    WithoutNcclFeature {
        feature: NcclFeature,
        hosts: Vec<String>,
        /// Whether the launcher's workers are among them.
        is_local: bool,
        cause: RestartCause,
    },
    /// A worker was refused admission, or was expelled after joining.
    Refused {
        member: MemberInfo,
        /// The reason for the refusal.
        reason: RefusalReason,
    },
    /// The process of a local worker exited, after the worker was already lost through a broken session.
    Exited {
        /// The local rank of the process that exited.
        local_rank: u32,
        status: ProcessStatus,
    },
    /// A local worker failed to start or to join. The other workers continue without it.
    LaunchFailed {
        /// The local rank of the worker that failed.
        local_rank: u32,
        /// The reason why the launch failed.
        error: LaunchError,
    },
    /// A member has stopped making progress.
    Stalled(StallReport),
    /// The workers' timeouts, derived from measured durations. Sent at first and after a large change.
    Limits(AllLimits),
    /// The run has no process group and is waiting. Sent whenever the reason changes.
    Waiting(WaitReason),
    /// The run rolled back to an older state, and repeats the training from there.
    RolledBack {
        /// The position of the state that training restarts from.
        position: Position,
        /// The early stopping state after the epochs that precede `position`.
        stopping: EarlyStoppingState,
    },
    /// A new process group has formed after a failure.
    Recovered {
        /// The cause of the previous group's failure.
        cause: OutageCause,
        /// The error that broke the previous group, if no lost member explains the failure.
        broken: Option<Loss>,
        /// The number of the new generation.
        generation: u64,
        /// The position from which training continues.
        position: Position,
        /// The world size of the new process group.
        world_size: usize,
        /// The duration of the outage in seconds.
        seconds: f64,
        /// The number of reported steps that must be repeated.
        steps_lost: u32,
    },
    /// The workers have made progress in decoding the images.
    Preparing {
        /// The number of images decoded so far.
        done: usize,
        /// The total number of images to decode.
        total: usize,
    },
    /// The progress, in batches, of the pass that fits the head. Training steps start after the last batch.
    Fitting {
        done: usize,
        total: usize,
    },
    /// `--model auto` has chosen among the candidates that were probed.
    ModelSelected {
        model: String,
        samples: usize,
        candidates: Vec<TrialResult>,
    },
    /// The images of the trials have been drawn.
    TrialSample(Split),
    /// So many trials have ended, of about so many in all. The total changes with their results.
    TrialsCounted {
        done: u64,
        total: u64,
    },
    TrialStarted(Trial),
    TrialEnded(TrialResult),
    /// `--recipe auto` has measured the workers' speed, and knows what it will compare.
    SearchPlanned(Overview),
    /// `--recipe auto` has chosen. A provisional decision is followed by a final one when its fine-tuning ends.
    RecipeChosen(Decision),
    /// The split left these classes without any training image.
    NothingToTrainOn(Vec<Untrained>),
    /// How the split treats groups and duplicates.
    SplitNote(SplitNote),
    /// The run starts without decoding its `images` first.
    Streaming {
        images: usize,
    },
    /// The typical width and height of the images before they are resized.
    OriginalSize([u32; 2]),
    /// These files cannot be decoded, and are skipped. A run that streams reports them as it meets them.
    BadFiles(Vec<BadFile>),
    /// The data set's file list must be stored, because the run directory lacks it or some of its checksums.
    FilesListed {
        /// Every file of the data set, in sample order.
        files: Vec<ListedFile>,
    },
    /// The data set has been split into training, validation and test sets.
    SplitReady {
        /// The data set's fingerprint: a SHA-256 over its paths and file sizes.
        fingerprint: String,
        /// The names of the classes, labels or numeric targets.
        classes: Vec<String>,
        /// The paths relative to the data directory, indexed by sample.
        files: Vec<String>,
        /// The class or the stratum of each sample.
        labels: Vec<u32>,
        /// The targets of each sample. Empty for an objective with classes.
        targets: Vec<Targets>,
        /// The sample indices of the training, validation and test sets.
        split: Split,
        /// The pairs of duplicates that the run treats as groups.
        duplicates: Vec<Pair>,
        /// The classes whose images look like each other's mirror images.
        flipped_classes: Vec<FlippedClasses>,
        /// A provisional split is reported again after the search for duplicates.
        state: crate::split::SplitState,
    },
    /// All ranks of a generation have joined its process group.
    GroupFormed {
        generation: u64,
        /// The worker that holds each rank, indexed by rank.
        ranks: Vec<Ranked>,
        /// The backend that runs the group's collectives.
        backend: Backend,
        /// The floating-point precision in which the ranks compute.
        precision: Precision,
    },
    /// The ranks have timed their steps.
    Timed {
        one_worker_images_per_second: f64,
        /// `None` unless the ranks are on several machines.
        network_choice: Option<NetworkChoice>,
        /// The IP address of the fastest machine. It is empty if the coordinator runs there.
        fastest_machine: String,
    },
    /// Load balancing changed the ranks' slices of the global batch.
    Rebalanced {
        /// The first epoch that uses the new slices, counted from 1.
        epoch: u32,
        /// The new slices, and the measured speeds that led to them.
        change: Rebalanced,
    },
    /// A generation starts an epoch, or continues an interrupted epoch.
    EpochStarted {
        /// The epoch number, counted from 1.
        epoch: u32,
        /// The expected total number of epochs, unless the run stops early.
        epochs: u32,
        /// The number of steps of this epoch that were already completed.
        completed: u32,
        steps: u32,
        /// The generation's world size.
        world_size: u32,
        /// The number of samples that each rank gets of a full batch.
        slices: Vec<u32>,
        /// The learning rate of each parameter group at the epoch's first step.
        lrs: GroupLrs,
    },
    /// A rank has completed one or more training steps.
    Step {
        rank: u32,
        report: StepReport,
    },
    /// The ranks' state checksums differ, which only faulty memory, a faulty device or a bug can cause. The
    /// deviating ranks are evicted, and their replacements get the state of the others or of a checkpoint.
    StatesDiffer {
        /// The position at which the checksums were taken.
        position: Position,
        /// The ranks that disagree with the majority, or all ranks if there is no majority.
        members: Vec<MemberInfo>,
        /// The number of ranks in the majority, or 0 if there is no majority.
        agreeing: usize,
    },
    /// A host has lost so many workers that its workers are refused for a while.
    HostQuarantined {
        host: String,
        losses: u32,
        /// The time window in which the losses occurred. Each loss counts for this long.
        within: Duration,
    },
    /// A member gets no rank while this link between it and a rank is broken.
    LeftOut {
        member: MemberInfo,
        link: Box<BrokenLink>,
    },
    /// The optimizer has skipped steps of an epoch, because their gradients overflowed in fp16.
    StepsSkipped {
        epoch: u32,
        steps: u32,
    },
    /// An epoch has been trained and validated.
    EpochEnded {
        /// The epoch's record for the run directory.
        epoch: FinishedEpoch,
        /// The details of the validation.
        breakdown: Box<Breakdown>,
        /// The seconds spent in each phase, indexed by rank.
        ranks: Vec<Phases>,
        /// The early stopping state after this epoch.
        stopping: EarlyStoppingState,
    },
    /// The steps of `epoch` wait for a checkpoint, because the newest is too old.
    AwaitingCheckpoint {
        epoch: u32,
    },
    /// Training is stopping for the given reason.
    Stopping(StopReason),
    /// The run is ending without the final checkpoint that it requested.
    CheckpointMissed,
    /// A worker has been asked to evaluate the test set.
    Testing {
        samples: u64,
    },
    /// The evaluation of the test set is complete.
    Tested(TestFigures),
    /// The run is ending without having evaluated its test set.
    TestMissed,
}
