//! Tries again without NCCL's peer-to-peer transfers if a group of GPUs hangs before its first step.
//!
//! NCCL reads `NCCL_P2P_DISABLE` once per process, so the workers restart. They leave as draining workers do, which
//! loses no state, and keep their pids. The restart therefore needs no launcher, and counts against no limit.

use std::collections::BTreeSet;

use super::parts::Member;
use super::{Run, Work};
use crate::event::{Fact, P2pCause, WorkerId};

impl Run {
    /// Gives P2P up wherever it may have made the latest generation hang.
    pub(super) fn blame_peer_to_peer(&mut self) {
        let hosts = self.peer_to_peer.blame(self.failures.broken_groups());
        self.report_without_p2p(hosts, P2pCause::Hang);
    }

    /// Restarts those of the `ready` workers that must do without P2P, and returns whether there are any.
    pub(super) fn restart_without_p2p(&mut self, ready: &[WorkerId]) -> bool {
        // Only now is it certain that all ranks were alive.
        self.blame_peer_to_peer();
        let ranks = self.members.iter().filter(|(id, _)| ready.contains(id));
        let restarts = self.peer_to_peer.restarts(ranks);
        self.report_without_p2p(restarts.disagreeing, P2pCause::Disagreement);
        for worker in &restarts.workers {
            if let Some(member) = self.members.get_mut(*worker) {
                member.draining = true;
                member.restarts = true;
            }
        }
        self.release_draining();
        !restarts.workers.is_empty()
    }

    /// Makes the run wait for `worker`, which is about to restart.
    pub(super) fn await_restart(&mut self, worker: WorkerId) {
        let Some(member) = self.members.get(worker) else {
            return;
        };
        let until = self.now + self.limits.of(Work::Start);
        match member.local_rank {
            None => self.peer_to_peer.await_restart(until),
            // It exits without the coordinator that started it, so the launcher starts another.
            Some(_) if member.from_before => {}
            Some(rank) => self.local_workers.await_rejoin(rank, member.pid, until),
        }
    }

    fn report_without_p2p(&mut self, hosts: BTreeSet<String>, cause: P2pCause) {
        if !hosts.is_empty() {
            let is_ours =
                |member: &Member| member.local_rank.is_some() && hosts.contains(&member.host);
            let is_local = self.members.find(is_ours).is_some();
            let hosts = Vec::from_iter(hosts);
            self.notify(Fact::WithoutP2p {
                hosts,
                is_local,
                cause,
            });
        }
    }
}
