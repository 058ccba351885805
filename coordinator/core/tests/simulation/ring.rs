//! The simulated process group of one generation. A collective completes only when every rank has entered it,
//! and fails for the waiting ranks when a rank is lost. With NCCL, it may instead end with wrong data and without
//! an error, which the ranks find by the vote that follows each collective.

use std::collections::BTreeMap;

use coordinator_core::event::Position;

use super::cluster::{Cluster, Item};
use super::lineage::State;
use super::process::Doing;

/// The library that runs the collectives.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Backend {
    Gloo,
    Nccl,
    /// NCCL with ranks that trust every collective that ends without an error. It shows that the invariants notice
    /// wrong data.
    NcclWithoutVote,
}

#[derive(Default)]
pub(super) struct Ring {
    pub(super) incarnation: u32,
    pub(super) generation: u64,
    world_size: u32,
    /// The pid of each rank.
    members: BTreeMap<u32, usize>,
    broken: bool,
    /// The number of completed collectives.
    pub(super) complete: u32,
    entered: BTreeMap<u32, Part>,
    /// The state that the source rank has broadcast.
    pub(super) shared: Option<State>,
    /// The global batch of the last step, over which the gradients were all-reduced.
    pub(super) reduced: Vec<u32>,
}

/// One rank's contribution to a collective.
pub(super) enum Part {
    Rendezvous,
    /// A broadcast of the state, which only the source rank supplies.
    Broadcast(Option<State>),
    /// A step's all-reduce, with the position and mark before the step, and the rank's samples.
    Step(Position, u64, Vec<u32>),
    Ballot,
}

pub(super) enum Waited {
    Complete,
    Broken,
    NotYet,
}

impl Ring {
    pub(super) fn new(incarnation: u32, generation: u64, world_size: u32) -> Self {
        Self {
            incarnation,
            generation,
            world_size,
            ..Self::default()
        }
    }

    /// Completes a collective, and returns whether all ranks had entered the same one.
    fn close(&mut self, parts: Vec<Part>) -> bool {
        let same = parts.windows(2).all(|pair| match (&pair[0], &pair[1]) {
            (Part::Step(a, m, _), Part::Step(b, n, _)) => (a, m) == (b, n),
            (a, b) => std::mem::discriminant(a) == std::mem::discriminant(b),
        });
        if matches!(parts[0], Part::Step(..)) {
            self.reduced.clear();
        }
        for part in parts {
            match part {
                Part::Broadcast(Some(state)) => self.shared = Some(state),
                Part::Step(_, _, samples) => self.reduced.extend(samples),
                _ => {}
            }
        }
        self.complete += 1;
        same
    }
}

impl Cluster {
    /// Enters a process into the next collective of its group. The last rank to enter completes it.
    pub(super) fn enter(&mut self, pid: usize, part: Part) {
        let Some((at, rank)) = self.processes[pid].assignment else {
            return;
        };
        self.processes[pid].waits_for = self.processes[pid].waits_for.map(|n| n + 1).or(Some(1));
        if self.rings[at].members.insert(rank, pid).is_none() {
            self.break_if_disconnected(at);
        }
        let ring = &mut self.rings[at];
        if ring.broken {
            return self.notice_break(pid);
        }
        ring.entered.insert(rank, part);
        if ring.entered.len() < ring.world_size as usize {
            return;
        }
        let parts: Vec<Part> = std::mem::take(&mut ring.entered).into_values().collect();
        let position = match &parts[0] {
            Part::Step(position, ..) => Some(*position),
            _ => None,
        };
        let same = ring.close(parts);
        let (incarnation, generation) = (ring.incarnation, ring.generation);
        let members: Vec<usize> = ring.members.values().copied().collect();
        let what = format_args!("those of generation {generation} are not");
        self.check(same, "the ranks of a step are in the same step", what);
        if let Some(position) = position {
            let samples = std::mem::take(&mut self.rings[at].reduced);
            self.check_step((incarnation, generation), &members, position, &samples);
            self.rings[at].reduced = samples;
        }
        for pid in members {
            let delay = self.between(0, 12);
            self.wake_in(pid, delay);
        }
    }

    /// Polls the collective that a process is waiting for, and the vote on it.
    pub(super) fn look(&mut self, pid: usize) -> Waited {
        let waited = self.poll(pid);
        let process = &self.processes[pid];
        if self.backend == Backend::Gloo || process.doing == Doing::Rendezvous {
            return waited;
        }
        if process.is_voting {
            // A vote that ends with wrong data has a wrong sum, so it fails like one that ends with an error.
            self.processes[pid].is_voting = matches!(waited, Waited::NotYet);
            return waited;
        }
        let has_wrong_data = match waited {
            Waited::Complete => false,
            Waited::Broken if self.is_misled(pid) => true,
            Waited::Broken | Waited::NotYet => return waited,
        };
        if has_wrong_data {
            self.count("collectives that ended with wrong data");
        }
        self.processes[pid].has_wrong_data = has_wrong_data;
        if self.backend == Backend::NcclWithoutVote {
            return Waited::Complete;
        }
        self.processes[pid].is_voting = true;
        self.enter(pid, Part::Ballot);
        Waited::NotYet
    }

    fn poll(&mut self, pid: usize) -> Waited {
        let process = &self.processes[pid];
        let (Some((at, _)), Some(number)) = (process.assignment, process.waits_for) else {
            return Waited::Broken;
        };
        let ring = &self.rings[at];
        let (complete, broken) = (ring.complete >= number, ring.broken);
        match (complete, broken) {
            // All ranks have entered, so timing decides whether a rank gets the result before the group
            // breaks.
            (true, true) if self.one_in(2) => Waited::Broken,
            (true, _) => Waited::Complete,
            (false, true) => Waited::Broken,
            (false, false) => Waited::NotYet,
        }
    }

    /// Decides whether the aborted kernel of a peer tells this process that its data has arrived. A process that has
    /// aborted the group itself knows better.
    fn is_misled(&mut self, pid: usize) -> bool {
        let process = &self.processes[pid];
        let Some((at, rank)) = process.assignment else {
            return false;
        };
        let has_waiting_peer = self.rings[at].entered.keys().any(|peer| *peer != rank);
        has_waiting_peer && !process.inbox.is_cancelled() && self.one_in(2)
    }

    pub(super) fn break_if_disconnected(&mut self, at: usize) {
        let pids = || self.rings[at].members.values();
        if !pids().all(|from| pids().all(|to| self.reaches(*from, *to))) {
            self.break_ring(at);
        }
    }

    /// Breaks a process group, as the loss of a rank or of its connections does.
    pub(super) fn break_ring(&mut self, at: usize) {
        if std::mem::replace(&mut self.rings[at].broken, true) {
            return;
        }
        let members: Vec<usize> = self.rings[at].members.values().copied().collect();
        for pid in members {
            let process = &self.processes[pid];
            if process.assignment.map(|(ring, _)| ring) == Some(at) && process.is_blocked() {
                self.notice_break(pid);
            }
        }
    }

    /// Lets a rank notice that its group is broken: usually at once, but sometimes only through a timeout.
    fn notice_break(&mut self, pid: usize) {
        let delay = self.mostly((0, 300), (500, 9_000));
        self.wake_in(pid, delay);
    }

    pub(super) fn wake_in(&mut self, pid: usize, delay: u64) {
        let token = self.processes[pid].token;
        self.after(delay, Item::Wake(pid, token));
    }
}
