//! Tracks the launcher's worker processes: one per local rank, restarted a limited number of times.

use std::collections::BTreeMap;

use crate::event::{Now, RefusalReason};

/// The time that a worker gets to reconnect before it is replaced. It applies to the previous coordinator's
/// workers after a resume, and to the last worker that retained a state.
pub(crate) const REJOIN_GRACE: Now = Now::from_secs(3);

/// The initial backoff before a worker is restarted, for example because its GPU was unusable.
const FIRST_PAUSE: Now = Now::from_secs(2);

#[derive(Debug)]
pub(crate) struct LocalWorkers {
    /// The number of local ranks that the launcher manages.
    count: u32,
    /// The maximum number of consecutive restarts of one local rank without a completed step.
    max_restarts: u32,
    /// Whether processes that a previous coordinator started may still be running.
    inherited: bool,
    /// The state of each local rank that has been started or closed.
    workers: BTreeMap<u32, LocalWorker>,
}

#[derive(Debug, Default)]
struct LocalWorker {
    process: Process,
    /// The number of restarts since this local rank last completed a step.
    restarts: u32,
    /// Whether this local rank is closed, so that no further process is started for it.
    closed: bool,
    /// The abandoned processes that have not exited yet, by pid, with the meaning of their exit.
    lost: BTreeMap<u32, Exit>,
}

/// The state of a local rank's process.
#[derive(Debug, Clone, Copy, Default)]
enum Process {
    #[default]
    Absent,
    /// No process runs, and none may be started before this time.
    Paused(Now),
    /// A start has been requested, but the pid is not known yet.
    Starting,
    Running {
        pid: u32,
        since: Now,
    },
    /// The process is running but its session broke. It may reconnect before `until`.
    Returning {
        pid: u32,
        until: Now,
    },
}

/// The meaning of a process's exit, which depends on its role at that time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Exit {
    OfMember,
    BeforeJoining,
    /// The process's session had already broken, and the exit explains why.
    AfterLoss,
    /// Another process held the local rank, perhaps one that a previous coordinator started.
    Displaced,
}

/// The process of a lost local worker.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Lost {
    pub(crate) pid: u32,
    /// Whether a previous coordinator's launcher started the process.
    pub(crate) from_before: bool,
}

impl LocalWorkers {
    pub(crate) fn new(count: u32, max_restarts: u32, inherited: bool) -> Self {
        Self {
            count,
            max_restarts,
            inherited,
            workers: BTreeMap::new(),
        }
    }

    /// Returns whether the launcher starts any workers.
    pub(crate) fn are_launched(&self) -> bool {
        self.count > 0
    }

    /// Returns whether this launcher manages `local_rank`.
    pub(crate) fn includes(&self, local_rank: u32) -> bool {
        local_rank < self.count
    }

    pub(crate) fn pid(&self, local_rank: u32) -> Option<u32> {
        self.workers.get(&local_rank)?.process.pid()
    }

    /// Marks every local rank that needs a process now as starting, and returns those local ranks.
    pub(crate) fn start_missing(&mut self, now: Now, has_member: impl Fn(u32) -> bool) -> Vec<u32> {
        if self.inherited && now < REJOIN_GRACE {
            return Vec::new();
        }
        let local_ranks = 0..self.count;
        let starts = |rank: &u32| !has_member(*rank) && self.start_if_missing(now, *rank);
        local_ranks.filter(starts).collect()
    }

    fn start_if_missing(&mut self, now: Now, local_rank: u32) -> bool {
        let Some(worker) = self.workers.get_mut(&local_rank) else {
            self.workers.entry(local_rank).or_default().process = Process::Starting;
            return true;
        };
        match worker.process {
            Process::Paused(until) | Process::Returning { until, .. } if until <= now => {
                worker.process = Process::Absent;
            }
            _ => {}
        }
        matches!(worker.process, Process::Absent) && self.restart(local_rank, None)
    }

    /// Marks the replacement of `lost` as starting, and returns whether to start it. Returns false if the
    /// local rank has reached the restart limit, or another process is running or pending.
    pub(crate) fn restart(&mut self, local_rank: u32, lost: Option<Lost>) -> bool {
        let worker = self.workers.entry(local_rank).or_default();
        let runs = worker.process.pid();
        if matches!(worker.process, Process::Paused(_) | Process::Starting)
            || runs.is_some() && runs != lost.map(|lost| lost.pid)
        {
            return false;
        }
        // Losing a previous launcher's process does not count against the restart limit.
        let counts = lost.is_none_or(|lost| !lost.from_before);
        worker.closed |= counts && worker.restarts >= self.max_restarts;
        if worker.closed {
            worker.process = Process::Absent;
            return false;
        }
        worker.restarts += u32::from(counts);
        worker.process = Process::Starting;
        true
    }

    /// Schedules a restart of the local rank after an exponential backoff.
    pub(crate) fn restart_later(&mut self, local_rank: u32, now: Now) {
        let worker = self.workers.entry(local_rank).or_default();
        worker.process = Process::Paused(now + FIRST_PAUSE * (1 << worker.restarts.min(4)));
    }

    /// Records that a process has lost or was refused its session, and what its exit will mean.
    pub(crate) fn lose(&mut self, local_rank: u32, pid: u32, exit: Exit) {
        if let Some(worker) = self.workers.get_mut(&local_rank) {
            worker.lost.insert(pid, exit);
        }
    }

    /// Gives the still running process of a lost member until `until` to reconnect.
    pub(crate) fn await_rejoin(&mut self, local_rank: u32, pid: u32, until: Now) {
        let worker = self.workers.entry(local_rank).or_default();
        worker.process = Process::Returning { pid, until };
    }

    /// Stops restarting a local rank, because its worker was asked to shut down or cannot work.
    pub(crate) fn close(&mut self, local_rank: Option<u32>) {
        if let Some(local_rank) = local_rank {
            self.workers.entry(local_rank).or_default().closed = true;
        }
    }

    /// Resets the restart count of a local rank whose worker has completed a step.
    pub(crate) fn reset_restarts(&mut self, local_rank: Option<u32>) {
        if let Some(worker) = local_rank.and_then(|rank| self.workers.get_mut(&rank)) {
            worker.restarts = 0;
        }
    }

    pub(crate) fn started(&mut self, local_rank: u32, pid: u32, since: Now) {
        let worker = self.workers.entry(local_rank).or_default();
        worker.process = Process::Running { pid, since };
    }

    /// Returns the start time of a local rank's process, if that process is expected to join.
    pub(crate) fn started_at(&self, local_rank: u32) -> Option<Now> {
        let worker = self.workers.get(&local_rank)?;
        match worker.process {
            Process::Running { since, .. } if !worker.closed => Some(since),
            _ => None,
        }
    }

    /// Abandons a local rank's process, which could not be started or did not join.
    pub(crate) fn give_up(&mut self, local_rank: u32) {
        if let Some(worker) = self.workers.get_mut(&local_rank) {
            worker.process = Process::Absent;
        }
    }

    /// Records a process's exit. Returns its meaning, and whether it was the local rank's current process.
    pub(crate) fn exited(&mut self, local_rank: u32, pid: u32, of_member: bool) -> (Exit, bool) {
        let worker = self.workers.entry(local_rank).or_default();
        let current = worker.process.pid() == Some(pid);
        if current {
            worker.process = Process::Absent;
        }
        let lost = worker.lost.remove(&pid).unwrap_or(Exit::BeforeJoining);
        (if of_member { Exit::OfMember } else { lost }, current)
    }

    pub(crate) fn is_closed(&self, local_rank: u32) -> bool {
        let worker = self.workers.get(&local_rank);
        worker.is_some_and(|worker| worker.closed)
    }

    /// Returns whether a local rank has a process that is running or about to start.
    pub(crate) fn is_coming(&self, local_rank: u32) -> bool {
        let worker = self.workers.get(&local_rank);
        worker.is_some_and(|worker| {
            let absent = matches!(worker.process, Process::Absent | Process::Paused(_));
            !worker.closed && !absent
        })
    }

    /// Returns the number of local ranks that have no member but may still get one.
    pub(crate) fn vacant(&self, has_member: impl Fn(u32) -> bool) -> usize {
        (0..self.count)
            .filter(|local_rank| !has_member(*local_rank) && !self.is_closed(*local_rank))
            .count()
    }

    /// Checks that the process `pid` may take the vacant local rank that it claims.
    pub(crate) fn claim(&self, local_rank: u32, pid: u32) -> Result<(), RefusalReason> {
        if self.inherited || self.pid(local_rank) == Some(pid) {
            Ok(())
        } else {
            Err(RefusalReason::NotLaunched { local_rank, pid })
        }
    }
}

impl Process {
    fn pid(self) -> Option<u32> {
        match self {
            Self::Running { pid, .. } | Self::Returning { pid, .. } => Some(pid),
            Self::Absent | Self::Paused(_) | Self::Starting => None,
        }
    }
}
