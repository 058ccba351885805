//! The kinds of faults, and what they can hit.

use std::time::Duration;

use super::interrupt::sleep;
use crate::{kill, pause, unpause};

/// The processes or the host that a fault is injected into.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Target {
    RankZero,
    RankOne,
    Coordinator,
    /// The coordinator and all workers.
    All,
    /// The live worker that this number selects. There may be none between two phases of a job.
    Worker(usize),
    /// A `worker --nproc-per-node`.
    Launcher,
    /// The launcher's worker with this local rank.
    Launched(u32),
    /// The last host that has had a worker from the start.
    LastHost,
    /// The worker that a fault adds.
    Newcomer,
}

/// A fault. One with a duration is undone after it, and the others last.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    Kill,
    /// SIGSTOP, and then SIGCONT.
    Pause(Duration),
    /// SIGINT for the coordinator.
    Interrupt,
    /// SIGTERM for a worker, which then starts again.
    Leave(Duration),
    /// A worker runs only an eighth of the time.
    Throttle,
    /// The host reaches no other.
    Disconnect(Duration),
    /// The host has this bandwidth in Mbit/s.
    SlowLink(Duration, u32),
    /// The host no longer reaches the one before it.
    BrokenLink,
    /// The host reaches the other workers long enough to form a process group, and then not for a while.
    FlappingLink,
    /// Only small packets pass between the host and the other workers, as with a wrong MTU.
    BlackHole,
    /// The join token is replaced, and the target is killed. A new coordinator has the new token before its workers.
    RotateToken,
    /// The host's clock is wrong by these seconds.
    SetClock(i64),
    /// Each `fsync` of the coordinator takes a tenth of the duration.
    SlowDisk(Duration),
    /// The disk is full until the coordinator has exited.
    FullDisk,
    /// The newcomer joins.
    Join,
    /// The newcomer joins, and reaches only the coordinator.
    Firewall,
    /// The newcomer is the first to join, with other pixels in files of the same sizes.
    StaleCopy,
}

impl Target {
    /// The targets in a run whose coordinator starts two workers.
    pub const ALL: [Self; 4] = [Self::RankZero, Self::RankOne, Self::Coordinator, Self::All];

    pub fn name(self) -> &'static str {
        match self {
            Self::RankZero => "rank 0",
            Self::RankOne => "rank 1",
            Self::Coordinator => "coordinator",
            Self::All => "all",
            Self::Worker(_) => "a worker",
            Self::Launcher => "launcher",
            Self::Launched(_) => "worker of a launcher",
            Self::LastHost => "last host",
            Self::Newcomer => "newcomer",
        }
    }

    pub(super) fn includes_coordinator(self) -> bool {
        matches!(self, Self::Coordinator | Self::All)
    }
}

impl Fault {
    /// Returns the name of its kind, which tables show and `ONLY` matches.
    pub fn name(self) -> &'static str {
        match self {
            Self::Kill => "SIGKILL",
            Self::Pause(_) => "SIGSTOP",
            Self::Interrupt => "SIGINT",
            Self::Leave(_) => "leaves (SIGTERM) and comes back",
            Self::Throttle => "throttled",
            Self::Disconnect(_) => "link down",
            Self::SlowLink(..) => "link slow",
            Self::BrokenLink => "broken link",
            Self::FlappingLink => "flapping link",
            Self::BlackHole => "black hole",
            Self::RotateToken => "rotated token",
            Self::SetClock(_) => "clock set",
            Self::SlowDisk(_) => "slow disk",
            Self::FullDisk => "full disk",
            Self::Join => "joins late",
            Self::Firewall => "behind a firewall",
            Self::StaleCopy => "stale copy",
        }
    }

    /// Kills or pauses these processes. Every other fault needs a cluster.
    pub fn inject(self, pids: &[u32]) {
        match self {
            Self::Kill => pids.iter().copied().for_each(kill),
            Self::Pause(time) => {
                pids.iter().copied().for_each(pause);
                sleep(time);
                pids.iter().copied().for_each(unpause);
            }
            _ => panic!("{self:?} needs a cluster"),
        }
    }
}
