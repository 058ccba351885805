//! Handles members that leave the run: lost, failed, evicted or drained.

use super::parts::{Exit, Member, REJOIN_GRACE, Readiness};
use super::{Phase, Quarantine, Run, Scope};
use crate::event::{
    DataError, EnvironmentError, Fact, FailureKind, Location, Loss, LossCause, MemberInfo, Now,
    OutageCause, Position, RunError, SaveState, ShutdownReason, WorkerId,
};

/// A session that breaks after this long without a heartbeat was cut off, and its worker may well be alive. That of a
/// worker that has died is closed at once.
const CUT_OFF_SILENCE: Now = Now::from_secs(3);

/// Whether and when a lost worker is replaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Successor {
    None,
    AtOnce,
    UnlessItReturns,
}

impl Run {
    pub(super) fn on_lost(&mut self, worker: WorkerId, cause: LossCause) {
        self.drop_member(worker, cause, Successor::UnlessItReturns);
    }

    pub(super) fn on_failed(&mut self, worker: WorkerId, kind: FailureKind, message: String) {
        let Some(member) = self.members.get(worker) else {
            return;
        };
        let is_dispensable = self.is_dispensable(worker);
        let others_can = self.stepped
            || is_dispensable
            || self.initialized && !member.is_assigned()
            || kind == FailureKind::Data && self.has_data_without(worker);
        let (member, local_rank) = (member.info(worker), member.local_rank);
        let reported = |message| LossCause::Reported { kind, message };
        let is_candidate = self.spec.scope == Scope::Candidate && !is_dispensable;
        match kind {
            FailureKind::OutOfMemory if is_candidate => {
                self.fail(EnvironmentError::OutOfMemory(message).into())
            }
            // The other candidates would meet the same files.
            FailureKind::Data if is_candidate && local_rank.is_some() => {
                self.fail(DataError::Reported(message).into())
            }
            FailureKind::Weights if is_candidate => self.fail(RunError::Weights(message)),
            // An earlier trial has fitted into memory, so the search can go on without this one.
            FailureKind::OutOfMemory if self.spec.search.is_some() && self.stepped => {
                self.fail_trial();
                self.evict(worker, reported(message));
            }
            FailureKind::Collective => {
                self.on_nccl_error(worker, &message);
                self.on_broken_group(worker, reported(message));
            }
            FailureKind::NcclTimeout => {
                self.peer_to_peer.hung();
                self.on_broken_group(worker, reported(message));
            }
            // A worker with an internal error is replaced, like a worker that died.
            FailureKind::Internal if self.initialized || is_dispensable => {
                self.evict(worker, reported(message))
            }
            FailureKind::Internal => self.fail(RunError::WorkerDefect { member, message }),
            // Training has already used a GPU, so the fault may be temporary: retry later.
            FailureKind::Device if self.initialized => {
                if let Some(local_rank) = local_rank {
                    self.local_workers.restart_later(local_rank, self.now);
                }
                self.drop_member(worker, reported(message), Successor::None);
            }
            // If other workers have succeeded, only this worker is at fault. Otherwise all would fail alike.
            _ if others_can => {
                self.local_workers.close(local_rank);
                self.drop_member(worker, reported(message), Successor::None);
            }
            FailureKind::Data => self.fail(DataError::Reported(message).into()),
            FailureKind::Weights => self.fail(RunError::Weights(message)),
            FailureKind::Environment | FailureKind::OutOfMemory | FailureKind::Device => {
                self.fail(EnvironmentError::Reported(message).into());
            }
        }
    }

    /// Removes a member from the run, whatever the state of its process. The launcher may restart a local
    /// worker, and an external worker may be replaced externally.
    fn drop_member(&mut self, worker: WorkerId, cause: LossCause, successor: Successor) {
        // Losing a member without a rank does not break the process group.
        let assigned = self.members.get(worker).is_some_and(Member::is_assigned);
        if assigned {
            self.begin_outage(OutageCause::WorkerDied);
            self.forget_broken_groups();
            self.peer_to_peer.lost_rank();
        }
        let location = self.location(worker);
        let Some(member) = self.members.remove(worker) else {
            return;
        };
        let is_silent = |heard| self.now >= heard + CUT_OFF_SILENCE;
        if cause == LossCause::SessionBroke
            && member.local_rank.is_none()
            && member.heard.is_some_and(is_silent)
        {
            self.failures.reconnects_until = self.now + self.spec.hold_timeout;
        }
        self.links.forget(worker);
        self.report_loss(&member, worker, location, cause);
        self.checkpoints.awaited.forget_worker(worker);
        self.best_weights.awaited.forget_worker(worker);
        let replace = successor != Successor::None && !member.draining;
        if let (true, Some(local_rank)) = (replace, member.local_rank) {
            let may_return = successor == Successor::UnlessItReturns;
            if assigned && self.is_full() {
                // A spare takes over. Delay the restart, so that it does not slow down the recovery.
                self.local_workers.restart_later(local_rank, self.now);
            } else if !(may_return && self.waits_for_return(local_rank, &member)) {
                self.restart(local_rank, Some(&member));
            }
        }
        let absent = usize::from(replace && member.local_rank.is_none());
        let breaks_generation = assigned && self.phase.has_generation();
        match &mut self.phase {
            _ if breaks_generation => self.abort_generation(absent),
            Phase::Assembling(assembling) => assembling.absent += absent,
            Phase::Finishing(_) => self.lost_while_finishing(worker, member.local_rank.is_none()),
            _ => {}
        }
    }

    /// Returns whether enough members are available to fill every rank, because spares replace the lost ones.
    fn is_full(&self) -> bool {
        let can_train = |member: &Member| member.is_available() && !member.is_left_out;
        self.members.filter(can_train).count() >= self.spec.max_workers
    }

    fn report_loss(&mut self, lost: &Member, worker: WorkerId, at: Location, cause: LossCause) {
        let member = lost.info(worker);
        if lost.draining {
            return self.notify(Fact::Left { member });
        }
        if self.has_finished(worker) {
            return;
        }
        if let (LossCause::SessionBroke, Some(local_rank)) = (&cause, lost.local_rank) {
            let exit = Exit::AfterLoss;
            self.local_workers.lose(local_rank, lost.pid, exit);
        }
        // A process that reconnects does not count towards its host's quarantine.
        let returns = match &cause {
            LossCause::NewSession => true,
            LossCause::SessionBroke => self.awoke_lately(),
            _ => false,
        };
        self.failures.lose(Loss::Member {
            member: member.clone(),
            location: at,
            cause: cause.clone(),
        });
        self.notify(Fact::Lost {
            member,
            location: at,
            cause,
        });
        if lost.local_rank.is_none()
            && !returns
            && let Some(Quarantine { losses, within }) =
                self.hosts.lose(&lost.host, lost.joined, self.now)
        {
            let host = lost.host.clone();
            self.notify(Fact::HostQuarantined {
                host,
                losses,
                within,
            });
        }
    }

    /// Returns whether the coordinator was suspended until a moment ago. A suspension alone breaks sessions,
    /// and their workers are about to reconnect.
    pub(super) fn awoke_lately(&self) -> bool {
        let awoke = self.awoke;
        awoke.is_some_and(|awoke| self.now < awoke + REJOIN_GRACE)
    }

    /// Gives a lost local worker whose process is alive time to reconnect, if no other member holds a state,
    /// or if the coordinator's suspension may have broken its session. Returns whether the run waits for it.
    fn waits_for_return(&mut self, local_rank: u32, lost: &Member) -> bool {
        let holds = |member: &Member| member.is_assigned() || member.retained.is_some();
        let waits = holds(lost)
            && (self.awoke_lately() || self.members.find(holds).is_none())
            && self.needs_workers()
            && self.local_workers.pid(local_rank) == Some(lost.pid);
        if waits {
            let until = self.now + REJOIN_GRACE;
            self.local_workers.await_rejoin(local_rank, lost.pid, until);
        }
        waits
    }

    /// Evicts a member: its process is shut down and replaced.
    pub(super) fn evict(&mut self, worker: WorkerId, cause: LossCause) {
        if self.members.get(worker).is_some_and(Member::is_assigned) {
            self.begin_outage(OutageCause::WorkerEvicted);
        }
        self.dismiss(worker, ShutdownReason::Removed(cause.clone()), true);
        self.drop_member(worker, cause, Successor::AtOnce);
    }

    /// Shuts a member down without an error, and does not replace it.
    pub(super) fn release(&mut self, worker: WorkerId, cause: LossCause) {
        self.dismiss(worker, ShutdownReason::Removed(cause.clone()), false);
        self.drop_member(worker, cause, Successor::None);
    }

    /// Refuses a member that turns out to have other files while it trains, and does not wait for a replacement.
    pub(super) fn refuse_files(&mut self, worker: WorkerId, error: DataError) {
        let (kind, message) = (FailureKind::Data, error.to_string());
        self.dismiss(worker, ShutdownReason::Refused(error.into()), false);
        self.drop_member(
            worker,
            LossCause::Reported { kind, message },
            Successor::None,
        );
    }

    /// Handles a process group that broke although all its members are alive.
    pub(super) fn on_broken_group(&mut self, worker: WorkerId, cause: LossCause) {
        let member = self
            .members
            .get(worker)
            .filter(|member| member.is_assigned());
        let Some(member) = member.filter(|_| self.phase.has_generation()) else {
            return;
        };
        let loss = Loss::Member {
            member: member.info(worker),
            location: self.location(worker),
            cause,
        };
        let host = member.host.clone();
        self.note_broken_group();
        if let Some(groups) = self.failures.break_group(loss.clone())
            && !self.try_without_next()
        {
            let last = Box::new(loss);
            let p2p = self.peer_to_peer.usage();
            return self.fail(RunError::GroupsFailing { groups, last, p2p });
        }
        self.report_broken_groups(host, &loss);
        self.begin_outage(OutageCause::GroupBroke);
        if let Some(outage) = &mut self.outage {
            outage.broke_by(loss);
        }
        self.suspect_newcomers();
        self.abort_generation(0);
        if let Phase::Assembling(assembling) = &mut self.phase {
            assembling.doubts_links = true;
        }
    }

    pub(super) fn on_draining(&mut self, worker: WorkerId) {
        let Some(member) = self.members.get_mut(worker) else {
            return;
        };
        member.draining = true;
        member.restarts_without = None;
        // A client that claims a local rank of the previous coordinator, and leaves before it has reported
        // its data, must not block that local rank.
        if !(member.from_before && member.readiness == Readiness::Joined) {
            self.local_workers.close(member.local_rank);
        }
    }

    /// Shuts down the draining members that have left their process group, once that loses no state.
    pub(super) fn release_draining(&mut self) {
        if matches!(self.phase, Phase::Finishing(_) | Phase::Closed) {
            return;
        }
        let free = |member: &Member| member.draining && !member.is_assigned();
        for worker in Vec::from_iter(self.members.filter(free)) {
            if self.is_needed(worker) {
                continue;
            }
            if let Some(feature) = self.restarts_without(worker) {
                self.await_restart(worker);
                self.dismiss(worker, ShutdownReason::RestartWithout(feature), false);
                self.drop_member(worker, LossCause::DrainRequested, Successor::None);
            } else {
                self.release(worker, LossCause::DrainRequested);
            }
        }
    }

    /// Returns whether `worker` holds a state that would be lost with it, and if so requests its upload.
    fn is_needed(&mut self, worker: WorkerId) -> bool {
        // Until a model is selected, workers hold a placeholder with random weights, which must never be saved.
        if self.spec.search.is_some() || self.spec.scope == Scope::Split {
            return false;
        }
        if self.must_upload_best(worker) {
            return true;
        }
        let retained = |member: &Member| member.retained.and_then(|at| self.restart_of(at));
        let Some(mine) = self.members.get(worker).and_then(retained) else {
            return false;
        };
        let has = |other: &Member| {
            !other.draining && (other.is_assigned() || retained(other) >= Some(mine))
        };
        let is_created_again =
            mine == Position::start_of(1) && self.restarts_without(worker).is_some();
        let spared = is_created_again || self.is_durable(mine) || self.members.find(has).is_some();
        if spared || self.best_is_missing() {
            return false;
        }
        if self.best_is_stored() && !self.checkpoints.awaited.is_any() {
            self.checkpoints.ask(worker, mine);
            self.ask_for_state(worker, SaveState::Checkpoint);
        }
        true
    }

    pub(super) fn info(&self, worker: WorkerId) -> Option<MemberInfo> {
        Some(self.members.get(worker)?.info(worker))
    }

    /// Returns the stage of the run that `worker` is in.
    fn location(&self, worker: WorkerId) -> Location {
        let member = self.members.get(worker);
        let completed = member.and_then(|member| Some(member.assignment.as_ref()?.completed));
        let epoch = self.position.epoch;
        let at = |completed| Position { epoch, completed };
        match (&self.phase, completed) {
            (Phase::Training(training), Some(completed)) if completed >= training.steps => {
                Location::Validation { epoch }
            }
            (Phase::Training(_), Some(completed)) => Location::Training(at(completed)),
            (Phase::Forming(_) | Phase::Timing { .. }, Some(_)) => Location::Rendezvous,
            (Phase::Assembling(_), Some(completed)) => Location::Aborting(at(completed)),
            (Phase::Finishing(_) | Phase::Closed, _) => Location::Ending,
            _ => Location::Preparing,
        }
    }
}
