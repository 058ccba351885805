//! A simulated worker process: its state, its start and its end.

use std::sync::Arc;

use coordinator_core::event::{Activity, Event, Position, ProcessStatus};
use protocol::{EpochPlan, Report, ValidationSum};
use worker_control::{Control, Inbox, Session, Stepped, Task};

use super::cluster::{Blob, Cluster, Item};
use super::lineage::State;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Normal,
    OtherData,
    OtherDevice,
    /// A client that is not a worker and sends arbitrary messages.
    Rogue,
}

/// The current activity of a simulated training thread.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Doing {
    /// The thread waits for an order in its inbox.
    Idle,
    Scanning,
    Preparing,
    Fetching,
    Rendezvous,
    Broadcasting,
    Timing,
    Computing,
    Reducing,
    Validating,
    Predicting,
    Testing,
    /// The process waits for its uploads before it exits.
    Uploading,
}

pub(super) struct Process {
    pub(super) kind: Kind,
    pub(super) local_rank: Option<u32>,
    /// The coordinator incarnation whose launcher started this process.
    pub(super) parent: Option<u32>,
    pub(super) alive: bool,
    /// The time until which the process is suspended.
    pub(super) frozen: Option<u64>,
    pub(super) hung: bool,
    pub(super) session: Option<usize>,
    /// The number of this process's sessions that have broken.
    pub(super) breaks: u64,
    /// The worker's side of the session, once the coordinator has accepted it.
    pub(super) link: Option<Session>,
    pub(super) inbox: Inbox,
    pub(super) control: Control<State>,
    /// The task that the training thread is performing.
    pub(super) task: Task,
    pub(super) doing: Doing,
    pub(super) uploads: u32,
    /// The `Finished` reports that are held back until the uploads have arrived.
    pub(super) finished: Vec<Report>,
    pub(super) since: u64,
    pub(super) place: (u64, Position),
    pub(super) token: u64,
    /// The id of the image cache, which the processes of one launcher share.
    pub(super) cache: u64,
    /// The index of the process's ring (its process group), and its rank in it.
    pub(super) assignment: Option<(usize, u32)>,
    /// The sequence number of the last collective that the process entered in its ring.
    pub(super) waits_for: Option<u32>,
    /// Whether the process waits in the vote on its last collective.
    pub(super) is_voting: bool,
    /// Whether its last collective has ended with wrong data, which the process itself cannot see.
    pub(super) has_wrong_data: bool,
    /// The plan of the epoch being trained, and the index of its next step.
    pub(super) step: Option<(Arc<EpochPlan>, usize)>,
    /// The results that the process's device has not yet returned.
    pub(super) late: Late,
}

/// Pending results of training steps or validation chunks.
#[derive(Default)]
pub(super) struct Late {
    pub(super) steps: Vec<Stepped>,
    pub(super) sums: Vec<ValidationSum>,
}

impl Process {
    pub(super) fn is_draining(&self) -> bool {
        self.link.as_ref().is_some_and(Session::is_draining)
    }

    /// Whether the process is alive, and a wake-up with this token is not stale.
    pub(super) fn awaits(&self, token: u64) -> bool {
        self.alive && self.token == token
    }

    /// Whether the process waits in a collective.
    pub(super) fn is_blocked(&self) -> bool {
        use Doing::{Broadcasting, Reducing, Rendezvous};
        matches!(self.doing, Broadcasting | Reducing | Rendezvous)
    }

    pub(super) fn activity(&self) -> Activity {
        match self.doing {
            Doing::Idle | Doing::Scanning | Doing::Uploading => Activity::Idle,
            Doing::Preparing => Activity::Preparing,
            Doing::Fetching | Doing::Rendezvous | Doing::Broadcasting | Doing::Timing => {
                Activity::Forming
            }
            Doing::Computing => Activity::DataWait,
            Doing::Reducing => Activity::Backward,
            Doing::Validating | Doing::Predicting | Doing::Testing => Activity::Validation,
        }
    }
}

impl Cluster {
    /// Starts a process, which connects after a random delay, and returns its pid.
    pub(super) fn spawn(
        &mut self,
        kind: Kind,
        local_rank: Option<u32>,
        parent: Option<u32>,
    ) -> usize {
        let pid = self.processes.len();
        // An external worker runs alone, or under one of two launchers.
        let cache = match (parent, self.between(0, 2)) {
            (Some(incarnation), _) => incarnation.into(),
            (None, 0) => 2_000 + pid as u64,
            (None, launcher) => 1_000 + launcher,
        };
        self.processes.push(Process {
            kind,
            local_rank,
            parent,
            alive: true,
            frozen: None,
            hung: false,
            session: None,
            breaks: 0,
            link: None,
            inbox: Inbox::default(),
            control: Control::new(self.scenario.check_every),
            task: Task::Wait,
            doing: Doing::Idle,
            uploads: 0,
            finished: Vec::new(),
            since: 0,
            place: (0, Position::start_of(0)),
            token: 0,
            cache,
            assignment: None,
            waits_for: None,
            is_voting: false,
            has_wrong_data: false,
            step: None,
            late: Late::default(),
        });
        self.after_between(20, 1_500, Item::Connect(pid));
        pid
    }

    /// Starts all workers, if the run has no launcher.
    pub(super) fn start_by_hand(&mut self) {
        if self.scenario.spec.local_ranks == 0 {
            for _ in 0..self.scenario.spec.wanted() {
                self.spawn(Kind::Normal, None, None);
            }
        }
    }

    /// Ends a process. Its last messages may still arrive.
    pub(super) fn end_process(&mut self, pid: usize, signalled: bool) {
        let process = &mut self.processes[pid];
        if !std::mem::replace(&mut process.alive, false) {
            return;
        }
        process.token += 1;
        let assignment = process.assignment.take();
        let (session, local_rank, parent) =
            (process.session.take(), process.local_rank, process.parent);
        if let Some(sid) = session {
            let heard = self.one_in(2);
            self.close_session(sid, heard);
        }
        if let Some((ring, _)) = assignment {
            self.break_ring(ring);
        }
        let delay = self.between(0, 100);
        match (local_rank, parent) {
            (Some(local_rank), Some(parent)) if Some(parent) == self.incarnation() => {
                let exited = Event::ProcessExited {
                    local_rank,
                    pid: pid as u32,
                    status: if signalled {
                        ProcessStatus::Signal(9)
                    } else {
                        ProcessStatus::Code(1)
                    },
                };
                self.after(delay, Item::Local(parent, exited));
            }
            (None, _) if self.scenario.spec.local_ranks == 0 && !self.one_in(4) => {
                self.after_between(100, 4_000, Item::Supervise);
            }
            _ => {}
        }
    }

    /// Starts a missing worker in a run without a launcher, as an operator or orchestrator would.
    pub(super) fn supervise(&mut self) {
        let usable = |p: &&Process| {
            p.alive && p.kind == Kind::Normal && p.frozen != Some(u64::MAX) && !p.is_draining()
        };
        let running = self.processes.iter().filter(usable).count();
        if running < self.scenario.spec.wanted() && self.scenario.spec.local_ranks == 0 {
            self.spawn(Kind::Normal, None, None);
        }
    }

    /// Reads samples for a batch, and checks the `invariant` that they are all decoded. A run that streams decodes
    /// those that the process's cache lacks, and reports them.
    pub(super) fn read(&mut self, pid: usize, samples: &[u32], invariant: &str) {
        let cached = self.caches.entry(self.processes[pid].cache).or_default();
        let mut missing = samples.to_vec();
        missing.retain(|sample| !cached.contains(sample));
        if missing.is_empty() || !self.scenario.streams() {
            let what = format_args!("process {pid} has not all of {samples:?}");
            return self.check(missing.is_empty(), invariant, what);
        }
        self.count("batches decoded on demand");
        let report = Report::Decoded(self.decode(pid, missing));
        self.report(pid, report);
    }

    /// Uploads a blob in the background, while the training thread continues.
    pub(super) fn upload(&mut self, pid: usize, blob: Blob) {
        let Some(sid) = self.processes[pid].session else {
            return;
        };
        self.processes[pid].uploads += 1;
        let delay = self.mostly((1, 100), (0, 700)) + self.scenario.slow_uploads;
        let at = self.sessions[sid].last_upload.max(self.now) + delay;
        self.sessions[sid].last_upload = at;
        self.at(at, Item::Blob(sid, blob));
    }
}
