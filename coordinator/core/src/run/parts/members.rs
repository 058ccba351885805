//! The members of the run, and the coordinator's record of each.

use core::net::SocketAddr;
use std::collections::BTreeMap;
use std::ops::Range;

use crate::WorkerId;
use crate::event::{EpochReport, Heartbeat, MemberInfo, NcclFeature, Now, Phases, Position, Scan};

/// A member's progress from joining to being ready to train.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Default)]
pub(crate) enum Readiness {
    /// The member has not reported its data and device yet.
    #[default]
    Joined,
    Scanned,
    /// The member is decoding images.
    Preparing,
    /// The member can be given a rank in a generation.
    Ready,
}

#[derive(Debug, Default)]
pub(crate) struct Member {
    pub(crate) host: String,
    pub(crate) pid: u32,
    /// A random id of the member's process, which is the same in all its sessions.
    pub(crate) instance: u64,
    /// The local rank given by the launcher, or `None` for an external worker.
    pub(crate) local_rank: Option<u32>,
    /// Whether a previous coordinator's launcher started the member's process.
    pub(crate) from_before: bool,
    pub(crate) joined: Now,
    pub(crate) readiness: Readiness,
    /// The member's report of its data and device, without the file list.
    pub(crate) scan: Option<Scan>,
    /// The samples that the member was told to decode, and its progress.
    pub(crate) decoding: Option<Decoding>,
    /// The piece of the images whose signatures the member was asked for, and the time of that request.
    pub(crate) signing: Option<(u32, Now)>,
    /// The position of the training state that the member retains between generations.
    pub(crate) retained: Option<Position>,
    /// The epoch of the best weights of which the member holds a copy.
    pub(crate) best: Option<u32>,
    /// The time at which the member's pending upload was requested.
    pub(crate) uploading: Option<Now>,
    /// Whether the member has completed a step or a trial with the other ranks.
    pub(crate) has_trained: bool,
    /// The number of groups that have broken before the member's first step, although other ranks had trained.
    pub(crate) strikes: u32,
    pub(crate) blame: Blame,
    /// Whether a broken link keeps the member out of the latest generation.
    pub(crate) is_left_out: bool,
    pub(crate) draining: bool,
    /// The feature of NCCL without which the member will restart, if it drains for that.
    pub(crate) restarts_without: Option<NcclFeature>,
    /// The start time of the member's current activity, and its latest heartbeat.
    pub(crate) heartbeat: Option<(Now, Heartbeat)>,
    /// The arrival time of the member's latest heartbeat.
    pub(crate) heard: Option<Now>,
    /// The member's rank in the current generation, until it has left that generation.
    pub(crate) assignment: Option<Assignment>,
}

/// Whether a worker causes the repeated failures of process groups, as found by forming a group without it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Blame {
    #[default]
    Untested,
    /// The next group is without it.
    OnTrial,
    /// That group has trained, so the member is only a spare.
    Guilty,
}

#[derive(Debug)]
pub(crate) struct Decoding {
    pub(crate) samples: Vec<u32>,
    pub(crate) done: u32,
    /// The time of the last progress report, or of the command if there has been no report.
    pub(crate) reported: Now,
    /// Whether the member is done, and its report waits until the coordinator has read the same files.
    pub(crate) is_held: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Assignment {
    pub(crate) rank: u32,
    /// The number of CPU threads that the rank computes with.
    pub(crate) threads: u32,
    pub(crate) since: Now,
    pub(crate) in_group: bool,
    /// The number of steps that the rank has completed in the epoch.
    pub(crate) completed: u32,
    pub(crate) share: Share,
    /// What the rank's steps of the epoch add up to.
    pub(crate) stepped: Stepped,
    /// The part of that which the rank's report lacks, because it has got a new plan in mid-epoch.
    pub(crate) before_cut: Stepped,
    /// The rank's report of the finished epoch.
    pub(crate) report: Option<EpochReport>,
}

#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct Stepped {
    pub(crate) samples: u32,
    pub(crate) phases: Phases,
}

#[derive(Debug, Default)]
pub(crate) struct Share {
    /// The number of training samples assigned to the rank in this epoch and generation.
    pub(crate) samples: u32,
    /// The indices of the validation chunks assigned to the rank.
    pub(crate) chunks: Range<u32>,
}

impl Member {
    pub(crate) fn info(&self, worker: WorkerId) -> MemberInfo {
        MemberInfo {
            worker,
            host: self.host.clone(),
            rank: self.assignment.as_ref().map(|assignment| assignment.rank),
            local_rank: self.local_rank,
        }
    }

    pub(crate) fn is_assigned(&self) -> bool {
        self.assignment.is_some()
    }

    /// Returns whether the member can be given a rank in the next generation.
    pub(crate) fn is_available(&self) -> bool {
        self.readiness == Readiness::Ready && !self.draining
    }

    /// Returns the address that stands for the member's machine. It is empty for that of the coordinator.
    pub(crate) fn address(&self) -> &str {
        self.scan.as_ref().map_or("", |scan| &scan.locality.address)
    }

    pub(crate) fn link_address(&self) -> Option<SocketAddr> {
        self.scan.as_ref()?.link_address
    }

    /// Returns what ranks are ordered by: the local rank, and then the machine, with the coordinator's first.
    pub(crate) fn place(&self) -> (u32, &str) {
        (self.local_rank.unwrap_or(u32::MAX), self.address())
    }

    /// Returns the id of the member's image cache, once it has reported it.
    pub(crate) fn cache(&self) -> Option<u64> {
        self.scan.as_ref().map(|scan| scan.cache)
    }
}

#[derive(Debug, Default)]
pub(crate) struct Members(BTreeMap<WorkerId, Member>);

impl Members {
    pub(crate) fn insert(&mut self, worker: WorkerId, member: Member) {
        self.0.insert(worker, member);
    }

    pub(crate) fn remove(&mut self, worker: WorkerId) -> Option<Member> {
        self.0.remove(&worker)
    }

    pub(crate) fn get(&self, worker: WorkerId) -> Option<&Member> {
        self.0.get(&worker)
    }

    pub(crate) fn get_mut(&mut self, worker: WorkerId) -> Option<&mut Member> {
        self.0.get_mut(&worker)
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (WorkerId, &Member)> {
        self.0.iter().map(|(id, member)| (*id, member))
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = (WorkerId, &mut Member)> {
        self.0.iter_mut().map(|(id, member)| (*id, member))
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &Member> + Clone {
        self.0.values()
    }

    pub(crate) fn values_mut(&mut self) -> impl Iterator<Item = &mut Member> {
        self.0.values_mut()
    }

    /// Returns the members that still have a rank in the current generation.
    pub(crate) fn assigned(&self) -> impl Iterator<Item = (WorkerId, &Member, &Assignment)> {
        self.iter()
            .filter_map(|(id, member)| Some((id, member, member.assignment.as_ref()?)))
    }

    /// Returns the ids of the members that have a rank.
    pub(crate) fn assigned_ids(&self) -> impl Iterator<Item = WorkerId> {
        self.assigned().map(|(id, ..)| id)
    }

    /// Returns the number of ranks that are draining.
    pub(crate) fn draining_ranks(&self) -> usize {
        self.assigned()
            .filter(|(_, member, _)| member.draining)
            .count()
    }

    pub(crate) fn assignment_mut(&mut self, worker: WorkerId) -> Option<&mut Assignment> {
        self.get_mut(worker)?.assignment.as_mut()
    }

    pub(crate) fn local_rank(&self, worker: WorkerId) -> Option<u32> {
        self.get(worker)?.local_rank
    }

    pub(crate) fn assignments_mut(&mut self) -> impl Iterator<Item = (WorkerId, &mut Assignment)> {
        self.0
            .iter_mut()
            .filter_map(|(id, member)| Some((*id, member.assignment.as_mut()?)))
    }

    /// Returns the number of members that still have a rank in the current generation.
    pub(crate) fn world_size(&self) -> usize {
        self.assigned().count()
    }

    /// Returns the worker with the lowest remaining rank in the current generation.
    pub(crate) fn lowest_rank(&self) -> Option<WorkerId> {
        self.assigned()
            .min_by_key(|(_, _, assignment)| assignment.rank)
            .map(|(id, _, _)| id)
    }

    /// Returns the number of steps that each rank has completed in the epoch.
    pub(crate) fn completed(&self) -> impl Iterator<Item = u32> {
        self.assigned().map(|(_, _, rank)| rank.completed)
    }

    pub(crate) fn with_local_rank(&self, local_rank: u32) -> Option<WorkerId> {
        self.find(|member| member.local_rank == Some(local_rank))
    }

    /// Returns the members that satisfy the predicate `holds`.
    pub(crate) fn filter(&self, holds: impl Fn(&Member) -> bool) -> impl Iterator<Item = WorkerId> {
        self.iter()
            .filter_map(move |(id, member)| holds(member).then_some(id))
    }

    /// Returns the first member that satisfies the predicate `holds`.
    pub(crate) fn find(&self, holds: impl Fn(&Member) -> bool) -> Option<WorkerId> {
        self.filter(holds).next()
    }
}
