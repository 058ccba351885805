//! Descriptions of a run's members for messages: their identity, their progress, and why they were lost.

use core::net::{IpAddr, SocketAddr};

use super::{Activity, FailureKind, Position, RefusalReason, WorkerId};

/// The identity of a member of the run, as shown in the logs, the journal and the live page.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberInfo {
    pub worker: WorkerId,
    /// The host name that the worker reported.
    pub host: String,
    /// The member's rank, or `None` if it is not part of the current generation.
    pub rank: Option<u32>,
    /// The local rank given by the launcher, or `None` for a worker that was started externally.
    pub local_rank: Option<u32>,
}

/// A connection that one member cannot open to another.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{from} ({source_ip}) cannot connect to {to} ({destination}); workers must reach each other on all TCP ports, \
     with one version of IP, so check the firewalls and --advertise"
)]
pub struct BrokenLink {
    pub from: MemberInfo,
    pub source_ip: IpAddr,
    pub to: MemberInfo,
    pub destination: SocketAddr,
}

/// The stage of the run that a member was in when it was lost or failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Location {
    /// The member was scanning or decoding its data, or waiting for a generation.
    #[error("while preparing its data")]
    Preparing,
    /// The member was joining the process group of a new generation.
    #[error("during rendezvous")]
    Rendezvous,
    /// The member was training, and had reported its steps up to this position.
    #[error("after {0}")]
    Training(Position),
    /// The member was validating this epoch (counted from 1), after reporting all its training steps.
    #[error("during validation of epoch {epoch}")]
    Validation { epoch: u32 },
    /// The member was leaving an aborted generation at this position.
    #[error("while leaving its process group after {0}")]
    Aborting(Position),
    /// Training had already ended.
    #[error("while the run was ending")]
    Ending,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProcessStatus {
    /// The process exited on its own with this exit code.
    Code(i32),
    /// The process was terminated by the signal with this Linux number.
    Signal(i32),
    /// The operating system did not report an exit status.
    Unknown,
}

/// The reason why a member was lost or evicted.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum LossCause {
    #[error("its connection to the coordinator broke")]
    SessionBroke,
    #[error("its process {0}")]
    ProcessExited(ProcessStatus),
    /// The worker reported an error after which it cannot continue.
    #[error("{message}")]
    Reported { kind: FailureKind, message: String },
    /// The worker made no progress for longer than the stall timeout, which blocked the other workers.
    #[error("{0}")]
    Stalled(Box<StallReport>),
    #[error("it was asked to end")]
    DrainRequested,
    #[error("its process opened a new session")]
    NewSession,
    #[error("it does not read the coordinator's messages")]
    NotReading,
    #[error("it did not leave its former process group in time")]
    UnresponsiveToAbort,
    #[error("its state differs from that of the other ranks after step {} of epoch {}", .0.completed, .0.epoch)]
    StateDiffers(Position),
    #[error("it reported samples of epoch {epoch} that it was not assigned")]
    WrongSamples { epoch: u32 },
}

impl LossCause {
    /// Returns the name under which the journal records this cause.
    pub const fn label(&self) -> &'static str {
        match self {
            Self::SessionBroke => "session_broke",
            Self::ProcessExited(_) => "process_exited",
            Self::Reported { .. } => "failed",
            Self::Stalled(_) => "stalled",
            Self::DrainRequested => "drained",
            Self::NewSession => "new_session",
            Self::NotReading => "not_reading",
            Self::UnresponsiveToAbort => "unresponsive",
            Self::StateDiffers(_) => "state_differs",
            Self::WrongSamples { .. } => "wrong_samples",
        }
    }
}

#[derive(Debug, Clone, PartialEq)]
pub struct StallReport {
    /// The stalled member. It has no rank if it is rejoining or still decoding.
    pub member: MemberInfo,
    pub activity: Activity,
    /// The number of steps that the member has completed in the epoch.
    pub step: u32,
    /// The seconds since the member's current activity began.
    pub seconds: f64,
    /// The other ranks that are blocked as well, if there are any.
    pub waiting: Option<WaitingRanks>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WaitingRanks {
    /// The blocked ranks, ordered by worker id.
    pub ranks: Vec<u32>,
    /// The current activity of the first blocked rank.
    pub activity: Activity,
}

/// The failure of a worker or a process group. The latest one is quoted in the error of a run that has too
/// few workers left.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum Loss {
    /// A member was lost, or its process group broke.
    #[error("{member} {location}: {cause}")]
    Member {
        member: MemberInfo,
        location: Location,
        cause: LossCause,
    },
    #[error(transparent)]
    Link(BrokenLink),
    #[error("{member}: {reason}")]
    Expelled {
        member: MemberInfo,
        reason: RefusalReason,
    },
    #[error("local worker {local_rank} {status} before it joined")]
    ExitedEarly {
        local_rank: u32,
        status: ProcessStatus,
    },
    /// The process of a local worker exited after its session had broken.
    #[error("local worker {local_rank} {status}")]
    Exited {
        local_rank: u32,
        status: ProcessStatus,
    },
    /// A local worker failed to start or to join.
    #[error("local worker {local_rank} {error}")]
    LaunchFailed { local_rank: u32, error: LaunchError },
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LaunchError {
    /// The process could not be spawned. Holds the launcher's error message.
    #[error("cannot be started: {0}")]
    NotStarted(String),
    /// The process is running, but did not join before the timeout.
    #[error("has not joined {seconds} s after its process started")]
    NotJoined { seconds: u64 },
}

impl Loss {
    /// Returns the local rank of the affected worker, if the launcher started it.
    pub fn local_rank(&self) -> Option<u32> {
        match self {
            Self::Member { member, .. } | Self::Expelled { member, .. } => member.local_rank,
            Self::Link(_) => None,
            Self::ExitedEarly { local_rank, .. }
            | Self::Exited { local_rank, .. }
            | Self::LaunchFailed { local_rank, .. } => Some(*local_rank),
        }
    }

    /// Returns whether the message already includes the process's exit status.
    pub fn tells_exit(&self) -> bool {
        match self {
            Self::Member { cause, .. } => matches!(cause, LossCause::ProcessExited(_)),
            Self::ExitedEarly { .. } | Self::Exited { .. } => true,
            Self::Link(_) | Self::Expelled { .. } | Self::LaunchFailed { .. } => false,
        }
    }
}

/// The reason why a process group broke. If there are several, the greatest in `Ord` order is reported: a
/// member's death also breaks the survivors' collectives, and they may report that first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum OutageCause {
    /// A collective failed although all members are alive.
    GroupBroke,
    /// A member's session with the coordinator broke.
    WorkerDied,
    /// The coordinator evicted a member, for example after a stall or an internal error.
    WorkerEvicted,
}

impl OutageCause {
    pub const ALL: [Self; 3] = [Self::GroupBroke, Self::WorkerDied, Self::WorkerEvicted];

    /// Returns the name of this cause in metrics and traces.
    pub fn label(self) -> &'static str {
        match self {
            Self::GroupBroke => "group_broke",
            Self::WorkerDied => "worker_died",
            Self::WorkerEvicted => "worker_evicted",
        }
    }
}
