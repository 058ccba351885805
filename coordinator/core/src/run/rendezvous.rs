//! The rendezvous of a generation: assigns ranks, shares the store's address, and names the initial state.

use std::collections::BTreeMap;

use super::parts::{Assignment, Member};
use super::phase::{Forming, Pause, Phase};
use super::regroup::Start;
use super::{Run, Work};
use crate::event::{self, Action, Backend, Command, Fact, Precision, Ranked, Scan, WorkerId};

impl Run {
    /// Assigns ranks to `members`, ordered by their places and then by joining order. If no worker is the
    /// `source`, rank 0 loads the state, and finishes any download before the other ranks are told to join.
    pub(super) fn become_forming(&mut self, members: &[WorkerId], start: &Start) {
        self.move_to(start.position);
        self.ask_for_best();
        self.generation += 1;
        let mut order = members.to_vec();
        order.sort_by_key(|id| (self.members.get(*id).map(Member::place), *id));
        let threads = self.threads_of(order.iter().copied());
        self.balance.begin(order.len());
        for (worker, rank) in order.iter().zip(0..) {
            if let Some(member) = self.members.get_mut(*worker) {
                // The old heartbeat may come from a more advanced group with the same generation number,
                // since a coordinator can die before it has stored its last generation number.
                member.heartbeat = None;
                member.assignment = Some(Assignment {
                    rank,
                    threads: threads.get(worker).copied().unwrap_or(1),
                    since: self.now,
                    completed: start.position.completed,
                    ..Assignment::default()
                });
            }
        }
        // This precedes the rendezvous, because an obstacle can make it fail.
        self.report_obstacles();
        self.report_left_out();
        self.generation_stepped = false;
        let ranks = self.members.assigned().map(|(id, member, _)| (id, member));
        self.peer_to_peer.begin(ranks);
        let source = order.iter().position(|id| Some(*id) == start.source);
        let forming = Forming {
            origin: start.origin,
            source: source.unwrap_or(0) as u32,
            announced: false,
        };
        self.assign(&forming, |rank| rank == 0, None);
        self.phase = Phase::Forming(forming);
    }

    /// Sends the `Assignment` to every rank for which `told` returns true.
    fn assign(&mut self, forming: &Forming, told: impl Fn(u32) -> bool, store: Option<&str>) {
        let world_size = self.members.world_size() as u32;
        let (backend, precision) = (self.backend(), self.precision());
        let ranks = self.members.assigned();
        let assigned = ranks.filter(|(_, _, assignment)| told(assignment.rank));
        self.out.extend(assigned.map(|(id, _, assignment)| {
            let assignment = event::Assignment {
                generation: self.generation,
                rank: assignment.rank,
                world_size,
                store: store.map(str::to_owned),
                backend,
                precision,
                origin: forming.origin,
                source: forming.source,
                position: self.position,
                threads: assignment.threads,
                duplicates: self.dataset.duplicate_pairs.clone(),
                fine_tuned: self.dataset.fine_tuned.clone(),
            };
            Action::Send(id, Command::Assign(assignment))
        }));
    }

    pub(super) fn all_scans(&self, holds: impl Fn(&Scan) -> bool) -> bool {
        self.members
            .assigned()
            .all(|(_, member, _)| member.scan.as_ref().is_some_and(&holds))
    }

    fn backend(&self) -> Backend {
        if self.all_scans(|scan| scan.on_gpu) {
            Backend::Nccl
        } else {
            Backend::Gloo
        }
    }

    fn precision(&self) -> Precision {
        let native_bf16 = self.all_scans(|scan| scan.native_bf16);
        let reliable_fp16 = self.all_scans(|scan| scan.on_gpu && !scan.unreliable_fp16);
        let fastest = Precision::fastest(native_bf16, reliable_fp16);
        self.spec.precision.unwrap_or(fastest)
    }

    pub(super) fn on_store_listening(&mut self, worker: WorkerId, generation: u64, address: &str) {
        let Phase::Forming(mut forming) = self.phase else {
            return;
        };
        let is_first = self.members.lowest_rank() == Some(worker);
        if generation != self.generation || !is_first || forming.announced {
            return;
        }
        forming.announced = true;
        self.phase = Phase::Forming(forming);
        // The timeouts restart now, however long rank 0 took to load its state. Earlier heartbeats describe
        // the previous group.
        for member in self.members.values_mut() {
            if let Some(assignment) = &mut member.assignment {
                assignment.since = self.now;
                member.heartbeat = None;
            }
        }
        self.assign(&forming, |rank| rank != 0, Some(address));
    }

    pub(super) fn on_group_ready(&mut self, worker: WorkerId, generation: u64) {
        if matches!(self.phase, Phase::Forming(_))
            && generation == self.generation
            && let Some(member) = self.members.get_mut(worker)
            && let Some(assignment) = &mut member.assignment
        {
            assignment.in_group = true;
            let since = assignment.since;
            member.retained = Some(self.position);
            self.measure(Work::Rendezvous, since);
        }
    }

    /// Starts training once all ranks have joined the process group. Aborts the rendezvous instead if the run
    /// is stopping or a rank is draining.
    pub(super) fn form(&mut self) {
        let leaves = self.members.draining_ranks() > 0;
        if leaves || matches!(self.pause, Some(Pause::Stop(_))) {
            return self.abort_generation(0);
        }
        if self.members.assigned().all(|(_, _, rank)| rank.in_group) {
            self.initialized = true;
            self.report_group();
            if self.spec.search.is_some() {
                self.become_searching();
            } else if let Some(plan) = self.timing_before_training() {
                self.become_timing(plan);
            } else {
                self.begin_training();
            }
        }
    }

    fn report_group(&mut self) {
        let by_rank =
            |(id, member, assignment): (_, _, &Assignment)| (assignment.rank, ranked(id, member));
        let ranks = BTreeMap::from_iter(self.members.assigned().map(by_rank));
        // With GPUs, the CPU threads only decode images.
        if self.backend() == Backend::Gloo {
            self.report_excess_threads();
        }
        let generation = (self.generation, ranks.len());
        self.notify(Fact::GroupFormed {
            generation: self.generation,
            ranks: ranks.into_values().collect(),
            backend: self.backend(),
            precision: self.precision(),
        });
        let steps = self.steps_of_an_epoch();
        if let Some(outage) = self.outage.take() {
            self.notify(outage.end(self.now, generation, self.position, steps));
        }
    }
}

fn ranked(worker: WorkerId, member: &Member) -> Ranked {
    let scan = member.scan.as_ref();
    let reported = |field: fn(&Scan) -> &String| scan.map(field).cloned().unwrap_or_default();
    Ranked {
        worker,
        host: member.host.clone(),
        device: reported(|scan| &scan.device),
        gpu_uuid: reported(|scan| &scan.gpu_uuid),
    }
}
