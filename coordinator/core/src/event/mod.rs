//! The inputs and outputs of the state machine: events, actions, facts, reports and commands. Data only.

mod difference;
mod display;
mod fact;
mod member;
mod reason;
mod run_error;
mod split_note;
mod warnings;
mod work;

use core::net::SocketAddr;
use std::time::Duration;

pub use difference::Difference;
pub use fact::{BadFile, Fact, FinishedEpoch, Obstacle, Ranked, RestartCause, Span, TestFigures};
pub use member::{
    BrokenLink, LaunchError, Location, Loss, LossCause, MemberInfo, OutageCause, ProcessStatus,
    StallReport, WaitingRanks,
};
pub use protocol::{
    Activity, Assignment, Backend, Checksum, DataFile, Decoded, EpochPlan, EpochReport,
    EpochResult, FailureKind, Finish, GpuSummary, GpuUsage, Locality, NcclCause, NcclFeature,
    Objective, Origin, Part, Phases, Position, Precision, Prepared, ProbePlan, Processors, Report,
    RetainedState, SaveState, StateChecksum, StepGrant, StepReport, Timing, TimingPlan,
    ValidationSum,
};
pub use reason::{
    DataError, DataFolder, EnvironmentError, RefusalReason, ShutdownReason, StopReason, Untrained,
    WaitReason,
};
pub use run_error::{Outcome, P2pUse, RunError, is_retryable};
pub use split_note::{Leak, LeakCause, SplitNote};
pub use work::{AllLimits, Work};

pub use crate::split::ListedFile;

/// The time since the coordinator started, excluding periods in which its process was suspended.
pub type Now = Duration;

/// The id of a worker's session, unique within a run and assigned when the worker registers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WorkerId(pub u64);

/// An input to the state machine: a worker's message, a result of I/O, a signal or a timer tick.
#[derive(Debug, Clone, PartialEq)]
pub enum Event {
    /// A worker opened a session.
    Joined {
        worker: WorkerId,
        host: String,
        pid: u32,
        /// A random id of the worker's process, which is the same in all its sessions.
        instance: u64,
        /// The local rank that the worker claims the launcher gave it.
        local_rank: Option<u32>,
    },
    /// A worker reported its data set and its device.
    Scanned { worker: WorkerId, scan: Box<Scan> },
    /// The coordinator has listed its own copy of the data. This precedes the reports of all external workers.
    Listed(Listing),
    /// A part of the answer to [`Action::ReadFiles`]: samples with their checksums, or `None` for an unreadable file.
    FilesRead(Vec<(u32, Option<Checksum>)>),
    /// A worker has decoded `done` images. If the worker has a rank, `done` counts the batches used to fit
    /// the head.
    Preparing { worker: WorkerId, done: u32 },
    /// A worker's training thread sent a report.
    Reported(WorkerId, Report),
    /// Rank 0 has opened the rendezvous store, to which the other ranks can now connect.
    StoreListening {
        worker: WorkerId,
        generation: u64,
        address: String,
    },
    /// A worker tells, for some of the peers of a [`Command::CheckLinks`], whether it has reached them.
    LinksChecked {
        worker: WorkerId,
        reached: Vec<(WorkerId, bool)>,
    },
    /// The best weights, from this epoch, have been durably written to the run directory.
    BestStored { epoch: u32 },
    /// An upload has made progress, or has waited for the disk, for so long, which does not count against its worker.
    UploadDelayed { worker: WorkerId, by: Now },
    /// A state that was requested from a worker has been uploaded, and is about to be made durable.
    Uploaded { worker: WorkerId },
    /// A checkpoint has been durably written to the run directory.
    CheckpointStored { position: Position },
    /// A checkpoint was discarded because its weights are not finite.
    CheckpointUnsound,
    /// The answer to [`Action::FindCheckpoint`].
    CheckpointFound { position: Option<Position> },
    /// A worker sent its periodic heartbeat.
    Heartbeat {
        worker: WorkerId,
        heartbeat: Heartbeat,
    },
    /// A worker was asked to shut down (SIGTERM), and waits to be released.
    Draining { worker: WorkerId },
    /// A worker's session was closed because the worker does not read its commands.
    NotReading { worker: WorkerId },
    /// A worker's session broke.
    Lost { worker: WorkerId },
    /// The launcher started a worker process.
    ProcessStarted { local_rank: u32, pid: u32 },
    /// A worker process that the launcher started has exited.
    ProcessExited {
        local_rank: u32,
        pid: u32,
        status: ProcessStatus,
    },
    /// The launcher could not start a worker process.
    LaunchFailed { local_rank: u32, error: String },
    /// An essential file could not be written to the run directory.
    StoreFailed { error: String },
    /// The coordinator received SIGINT or SIGTERM.
    Interrupt,
    /// A timer tick, sent several times a second, on which timeouts are checked.
    Tick,
    /// The coordinator's process has resumed after being suspended for `stopped`. That time counts towards
    /// the run's duration, but towards no timeout. The workers' next reports may still include it.
    Awoke { stopped: Duration },
}

/// An output of the state machine. The driver must perform the actions in the order in which they are
/// returned.
#[derive(Debug, Clone, PartialEq)]
pub enum Action {
    /// Send a command to a worker.
    Send(WorkerId, Command),
    /// Pass a fact to the observers.
    Notify(Fact),
    /// Start a worker process, after terminating any process that still runs with this local rank.
    Launch { local_rank: u32 },
    /// Compute the checksums of these samples in the coordinator's own copy of the data, in order.
    ReadFiles(Vec<u32>),
    /// Find the newest valid checkpoint, once all pending writes have completed.
    FindCheckpoint,
    /// End the run with this outcome. No further action follows.
    End(Outcome),
}

/// A command to a worker. `trainer.proto` describes how the worker responds to each.
#[derive(Debug, Clone, PartialEq)]
pub enum Command {
    /// Confirms that the worker has been admitted to the run.
    Registered,
    /// Decode the given samples into the image cache.
    Prepare {
        samples: Vec<u32>,
        /// Whether the run streams: `samples` is at most a spot check, and images are decoded when a batch needs them.
        streams: bool,
        /// Whether the run searches for duplicates, and needs the signatures of `samples`.
        signatures: bool,
        threads: u32,
        /// Whether the run can have more than one rank.
        has_peers: bool,
    },
    /// Report the signatures of these samples, for the search for duplicates.
    Sign(Vec<u32>),
    /// Try to connect to these peers.
    CheckLinks(Vec<(WorkerId, SocketAddr)>),
    /// Join the process group of a generation.
    Assign(Assignment),
    /// Train and validate the rank's shard of an epoch.
    Plan(EpochPlan),
    /// Allows the rank to run more steps.
    Grant(StepGrant),
    /// Announces the validation result of an epoch.
    EpochResult(EpochResult),
    /// Leave the generation's process group, and keep the training state in memory.
    AbortGeneration { generation: u64 },
    /// Upload the best weights or a checkpoint to the run directory.
    SaveState(SaveState),
    /// Score a linear probe together with the other ranks.
    Probe(ProbePlan),
    /// Time training steps, and perhaps the network together with the other ranks.
    Time(TimingPlan),
    /// Announces the end of training, and may request predictions and a test evaluation.
    Finish(Finish),
    Shutdown {
        reason: ShutdownReason,
        /// Whether the worker's process must exit with an error.
        abort: bool,
    },
}

/// The coordinator's own copy of the data set.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listing {
    pub fingerprint: String,
    /// The path and the size of each file.
    pub files: Vec<(String, u64)>,
    /// Whether reading a file means downloading it.
    pub is_in_bucket: bool,
}

/// A worker's description of its data set and its device.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Scan {
    /// The SHA-256 over the paths and sizes of the data set's files.
    pub fingerprint: String,
    /// The class names, sorted.
    pub classes: Vec<String>,
    pub files: Vec<DataFile>,
    /// The worker's device: `cpu`, or `cuda:` followed by an index.
    pub device: String,
    pub on_gpu: bool,
    /// Whether the device supports bf16 natively.
    pub native_bf16: bool,
    /// Whether the device is a GPU that is known to give NaN losses in fp16.
    pub unreliable_fp16: bool,
    /// The GPU's UUID as reported by the driver. Empty on a CPU.
    pub gpu_uuid: String,
    /// The CPUs that the worker may use.
    pub processors: Processors,
    pub locality: Locality,
    /// The address at which peers can check that they reach the worker.
    pub link_address: Option<SocketAddr>,
    /// The id of the worker's image cache, which the workers of one launcher share.
    pub cache: u64,
    /// The state that a rejoining worker still holds in memory.
    pub state: RetainedState,
    /// Remarks on the worker's host and on how it read the data set, as text for the user.
    pub warnings: Vec<String>,
    /// What casts doubt on results from the data set.
    pub data_warnings: Vec<protocol::warning::Warning>,
}

/// The heartbeat that a worker sends every second, however busy its training thread is.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Heartbeat {
    pub generation: u64,
    pub position: Position,
    pub activity: Activity,
    /// The seconds since the current activity began.
    pub seconds: f64,
    pub gpu: Option<GpuUsage>,
}
