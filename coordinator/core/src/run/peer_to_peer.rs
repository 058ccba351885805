//! Tries again without an [`NcclFeature`] if the transfers between the GPUs of a machine hang or fail.
//!
//! NCCL reads its variables once per process, so the workers restart. They leave as draining workers do, which
//! loses no state, and keep their pids. The restart therefore needs no launcher, and counts against no limit.

use std::collections::BTreeSet;

use super::parts::BrokenGroups;
use super::parts::Member;
use super::{Run, Work};
use crate::event::{Fact, NcclCause, NcclFeature, RestartCause, WorkerId};

impl Run {
    /// Gives P2P up wherever it may have made the latest generation hang.
    pub(super) fn blame_peer_to_peer(&mut self) {
        let hosts = self.peer_to_peer.blame(self.failures.broken_groups());
        self.report_without(NcclFeature::P2p, hosts, RestartCause::Hang);
    }

    /// Draws the conclusions from the `error` with which a collective or the set-up of `worker` has failed.
    pub(super) fn on_nccl_error(&mut self, worker: WorkerId, error: &str) {
        match NcclCause::of(error) {
            Some(NcclCause::UnsharedHostMemory) => {
                let feature = NcclFeature::CumemHost;
                let hosts = self
                    .peer_to_peer
                    .give_up(feature, worker, self.members.iter());
                self.report_without(feature, hosts, RestartCause::Error);
            }
            Some(NcclCause::FullShm | NcclCause::LimitedLockedMemory) => {
                self.peer_to_peer.explained()
            }
            None => {}
        }
    }

    /// Restarts those of the `ready` workers that must do without a feature, and returns whether there are any.
    pub(super) fn restart_without_nccl_features(&mut self, ready: &[WorkerId]) -> bool {
        // Only now is it certain that all ranks were alive.
        self.blame_peer_to_peer();
        let mut features = NcclFeature::ALL.into_iter();
        features.any(|feature| self.restart_without(feature, ready))
    }

    fn restart_without(&mut self, feature: NcclFeature, ready: &[WorkerId]) -> bool {
        let ranks = self.members.iter().filter(|(id, _)| ready.contains(id));
        let restarts = self.peer_to_peer.restarts(feature, ranks);
        self.report_without(feature, restarts.disagreeing, RestartCause::Disagreement);
        for worker in &restarts.workers {
            if let Some(member) = self.members.get_mut(*worker) {
                member.draining = true;
                member.restarts_without = Some(feature);
            }
        }
        if !restarts.workers.is_empty() {
            // The groups that have broken may work once NCCL does without the feature.
            self.broken_groups = BrokenGroups::default();
        }
        self.release_draining();
        !restarts.workers.is_empty()
    }

    pub(super) fn restarts_without(&self, worker: WorkerId) -> Option<NcclFeature> {
        self.members.get(worker)?.restarts_without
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

    fn report_without(
        &mut self,
        feature: NcclFeature,
        hosts: BTreeSet<String>,
        cause: RestartCause,
    ) {
        if !hosts.is_empty() {
            let is_ours =
                |member: &Member| member.local_rank.is_some() && hosts.contains(&member.host);
            let is_local = self.members.find(is_ours).is_some();
            let hosts = Vec::from_iter(hosts);
            self.notify(Fact::WithoutNcclFeature {
                feature,
                hosts,
                is_local,
                cause,
            });
        }
    }
}
