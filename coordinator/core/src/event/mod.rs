//! The events, actions and facts of the core, and the reports and commands in them. Values only.

mod confusion;
mod difference;
mod fact;
mod member;
mod reason;
mod run_error;

use std::time::Duration;

pub use confusion::{Confusion, Evaluated, MISTAKES};
pub use difference::Difference;
pub use fact::{BadFile, Fact, FinishedEpoch, ListedFile, Ranked, Span, TestFigures};
pub use member::{
    LaunchError, Location, Loss, LossCause, MemberInfo, OutageCause, ProcessStatus, StallReport,
    WaitingRanks,
};
pub use protocol::{
    Activity, Assignment, Backend, Checksum, DataFile, EpochPlan, EpochReport, EpochResult,
    FailureKind, Finish, Origin, Part, Phases, Position, Precision, Prepared, ProbeModel,
    ProbeScore, Processors, Report, RetainedState, SaveState, StateChecksum, StepGrant, StepReport,
    ValidationSum,
};
pub use reason::{
    DataError, DataFolder, EnvironmentError, RefusalReason, ShutdownReason, StopReason, Untrained,
    WaitReason,
};
pub use run_error::{Outcome, RunError, is_retryable};

/// The name of a worker's session within a run, given at its first message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WorkerId(pub u64);

/// What happened outside.
#[derive(Debug, Clone, PartialEq)]
pub enum Event {
    /// A worker opened a session.
    Joined {
        worker: WorkerId,
        host: String,
        pid: u32,
        /// The same for all sessions of a process, and no other's.
        instance: u64,
        /// Which of the launcher's processes it claims to be.
        local_rank: Option<u32>,
    },
    /// A worker knows its data and its device.
    Scanned { worker: WorkerId, scan: Scan },
    /// A worker has decoded so many images; of a rank, the head has seen so many batches.
    Preparing { worker: WorkerId, done: u32 },
    /// Its training thread has something to report.
    Reported(WorkerId, Report),
    /// Rank 0 listens for the other ranks.
    StoreListening {
        worker: WorkerId,
        generation: u64,
        address: String,
    },
    /// The best weights of this epoch are durable.
    BestStored { epoch: u32 },
    /// The state has arrived that a worker was asked for, and is about to be written.
    Uploaded { worker: WorkerId },
    /// A checkpoint is durable.
    CheckpointStored { position: Position },
    /// A checkpoint was not kept, because its weights are not finite.
    CheckpointUnsound,
    /// The answer to [`Action::FindCheckpoint`].
    CheckpointFound { position: Option<Position> },
    /// A worker is alive.
    Heartbeat {
        worker: WorkerId,
        heartbeat: Heartbeat,
    },
    /// A worker was asked to end.
    Draining { worker: WorkerId },
    /// A worker does not read its commands, and its session was cut off.
    NotReading { worker: WorkerId },
    /// A worker's session broke.
    Lost { worker: WorkerId },
    /// The launcher started a process.
    ProcessStarted { local_rank: u32, pid: u32 },
    /// A process of the launcher ended.
    ProcessExited {
        local_rank: u32,
        pid: u32,
        status: ProcessStatus,
    },
    /// The launcher could not start a process.
    LaunchFailed { local_rank: u32, error: String },
    /// Something that the run must keep could not be written.
    StoreFailed { error: String },
    /// SIGINT or SIGTERM.
    Interrupt,
    /// Time has passed; it comes several times a second.
    Tick,
    /// The coordinator was stopped until now. No time-out counts that time, but the run took it. What
    /// workers report next may be of it.
    Awoke { stopped: Duration },
}

/// What the core asks for, in the order in which it is to be done.
#[derive(Debug, Clone, PartialEq)]
pub enum Action {
    /// To a worker.
    Send(WorkerId, Command),
    /// Tell the observers.
    Notify(Fact),
    /// Start a worker process, after ending what may still run under its local rank.
    Launch { local_rank: u32 },
    /// Look for the newest valid checkpoint, after what is being written is written.
    FindCheckpoint,
    /// The last action of a run.
    End(Outcome),
}

/// What a worker is told; the `.proto` file describes what it does.
#[derive(Debug, Clone, PartialEq)]
pub enum Command {
    /// It is a member of the run.
    Registered,
    /// Decode images.
    Prepare {
        samples: Vec<u32>,
        /// Images of the whole data folder.
        images: usize,
        /// Whether to decode into the cache that the launcher's workers share.
        shared: bool,
        threads: u32,
        /// Whether the run is for more than one rank.
        has_peers: bool,
    },
    /// Join the process group of a generation.
    Assign(Assignment),
    /// The rank's part of an epoch.
    Plan(EpochPlan),
    /// The rank may complete more steps.
    Grant(StepGrant),
    /// How an epoch was validated.
    EpochResult(EpochResult),
    /// Leave the generation and retain the state.
    AbortGeneration { generation: u64 },
    /// Upload a state into the run directory.
    SaveState(SaveState),
    /// Score a candidate of `--model auto`.
    Probe(ProbeModel),
    /// Training is over.
    Finish(Finish),
    Shutdown {
        reason: ShutdownReason,
        /// Whether the process is to exit with an error.
        abort: bool,
    },
}

/// The data folder and the device of a worker.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Scan {
    /// sha256 over paths and sizes.
    pub fingerprint: String,
    /// Class names, sorted.
    pub classes: Vec<String>,
    pub files: Vec<DataFile>,
    /// `cpu`, or `cuda:` and an index.
    pub device: String,
    pub on_gpu: bool,
    /// Whether the device has native bf16.
    pub native_bf16: bool,
    /// As the driver names its GPU; empty on a CPU.
    pub gpu_uuid: String,
    /// What it may compute with beside a GPU.
    pub processors: Processors,
    /// What a worker that rejoins has retained.
    pub state: RetainedState,
    /// Problems of the worker's machine, in its messages.
    pub warnings: Vec<String>,
}

/// The heartbeat that a worker sends every second, however busy its training thread is.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Heartbeat {
    pub generation: u64,
    pub position: Position,
    pub activity: Activity,
    /// Since how many seconds.
    pub seconds: f64,
}
