//! The invariants that must hold after every simulated event, whatever the faults.

use std::collections::BTreeMap;
use std::sync::Arc;

use coordinator_core::balance::Rebalanced;
use coordinator_core::early_stopping::EarlyStoppingState;
use coordinator_core::event::{Fact, FinishedEpoch, Origin, Position};
use coordinator_core::run::MAX_UNSAVED_EPOCHS;
use coordinator_core::{Action, Command, Event};
use protocol::{EpochPlan, EpochReport, SaveState};
use worker_control::Order;

use super::cluster::Cluster;
use super::lineage::{Reference, State, losses};
use super::process::{Doing, Process};

/// The history that the invariants depend on.
#[derive(Default)]
pub(super) struct Invariants {
    pub(super) interrupted: bool,
    /// Whether the coordinator has decided to end the run, which may happen at any step.
    pub(super) stopping: bool,
    /// Whether the coordinator has given up waiting for the last checkpoint.
    pub(super) checkpoint_missed: bool,
    pub(super) early_crash: bool,
    /// The number of workers that were killed, disconnected or suspended.
    pub(super) losses: u32,
    pub(super) gpus_failed: bool,
    /// The number of workers that were asked to drain.
    pub(super) left: u32,
    /// Whether a worker with different data or a different device type was started.
    pub(super) misconfigured: bool,
    /// The number of faulty clients, which count against the maximum number of workers.
    pub(super) extra_clients: u32,
    /// Rank 0 of each generation, by coordinator incarnation and generation number.
    leaders: BTreeMap<(u32, u64), coordinator_core::WorkerId>,
    newest: (u32, u64),
    /// The newest checkpoint that the coordinator knows of.
    known: Option<Position>,
    /// The epoch whose weights were requested as the best. Any weights that the run directory already has for
    /// that epoch predate a rollback, and may differ.
    pub(super) best_asked: Option<u32>,
    /// The largest step grant for each coordinator incarnation, generation and epoch.
    granted: BTreeMap<(u32, u64, u32), u32>,
}

impl Cluster {
    pub(super) fn reset_invariants(&mut self) {
        self.invariants.known = self.disk.newest();
        self.invariants.stopping = false;
        self.invariants.checkpoint_missed = false;
        self.invariants.best_asked = None;
        self.invariants.newest = (self.incarnations, 0);
        self.record.clear();
    }

    /// Checks a step that all ranks have entered: its generation is live, its batch is right, and it was
    /// granted.
    pub(super) fn check_step(
        &mut self,
        group: (u32, u64),
        ranks: &[usize],
        at: Position,
        samples: &[u32],
    ) {
        // Workers whose sessions broke may keep stepping until they notice. A worker that is still a member
        // must not step in an old generation.
        let newer = group.0 == self.invariants.newest.0 && group != self.invariants.newest;
        let live = !newer || !ranks.iter().any(|pid| self.is_member(*pid));
        let newest = self.invariants.newest;
        let what = format_args!("{group:?} makes a step, but {newest:?} has begun");
        self.check(live, "one generation is live at a time", what);
        let batches = self.scenario.reference.batches.get(at.epoch as usize - 1);
        let expected = batches.and_then(|epoch| epoch.get(at.completed as usize));
        let same = expected.map(Vec::as_slice) == Some(samples);
        let invariant = "the samples of a step do not depend on the world";
        let what = format_args!("after {at} came {samples:?} and not {expected:?}");
        self.check(same, invariant, what);
        let granted = self.invariants.granted.get(&(group.0, group.1, at.epoch));
        let granted = granted.is_some_and(|most| at.completed < *most);
        self.check(granted, "no step runs without a grant", at);
        self.check_lag(at);
    }

    /// Checks that the loss of all processes during the step after `at` would repeat a bounded number of epochs.
    fn check_lag(&self, at: Position) {
        let newest = self.disk.newest();
        let is_whole = |at: Position| at.completed == self.scenario.reference.steps;
        let first_unsaved = newest.map_or(1, |at| at.epoch + u32::from(is_whole(at)));
        let is_bounded = at.epoch < first_unsaved + MAX_UNSAVED_EPOCHS;
        let invariant = "the newest checkpoint lags by a bounded amount";
        let what = format_args!("a step follows {at}, and the newest checkpoint is {newest:?}");
        self.check(is_bounded || self.disk.was_corrupt, invariant, what);
    }

    /// Checks that a write has left a checkpoint and best weights that are as recent as those `before` it, and that
    /// a resume from the newest checkpoint has the best weights of the epochs that it does not repeat.
    pub(super) fn check_nothing_is_lost(&self, before: (Option<Position>, Option<(u32, u64)>)) {
        let epoch = |best: Option<(u32, u64)>| best.map(|(epoch, _)| epoch);
        let (newest, best) = (self.disk.newest(), self.disk.best);
        let invariant = "nothing durable is deleted before its replacement is durable";
        let is_kept = newest >= before.0 && epoch(best) >= epoch(before.1);
        self.check(is_kept, invariant, (before, (newest, best)));
        let mut saved = losses(&self.disk.epochs);
        saved.truncate(newest.map_or(0, |at| at.epoch as usize - 1));
        let needed = Reference::replay(&self.scenario.spec, &saved).best;
        let is_stored = epoch(best) >= needed.map(|needed| needed.epoch);
        let invariant = "no checkpoint is ahead of the best weights";
        self.check(is_stored, invariant, (newest, needed, best));
    }

    /// Checks that a state about to be broadcast or saved consists of the expected, complete steps.
    pub(super) fn check_usable(&self, state: &State) {
        // There is no expected mark after the last epoch, where a stopped run may still save a checkpoint.
        let expected = self.scenario.reference.mark(state.position);
        let right = expected.unwrap_or(state.mark) == state.mark;
        let whole = !state.in_step && right && state.mark != State::blank().mark;
        let what = format_args!("in a step: {}, {state:?}", state.in_step);
        self.check(whole, "only complete steps are handed on", what);
    }

    /// Checks that a rank in the middle of an epoch has received no order that belongs between epochs.
    pub(super) fn check_orders(&self, pid: usize) {
        let process = &self.processes[pid];
        let within = |(plan, next): &(Arc<EpochPlan>, usize)| *next < plan.local_counts.len();
        if !process.step.as_ref().is_some_and(within) {
            return;
        }
        let right = match process.inbox.orders().next() {
            Some(Order::Plan(_) | Order::Assign(_)) => false,
            // An interrupted run does not finish its epoch.
            Some(Order::SaveState(SaveState::Best(_))) => self.invariants.stopping,
            _ => true,
        };
        let invariant = "no rank gets another order in the middle of an epoch";
        self.check(right, invariant, (pid, &process.inbox));
    }

    pub(super) fn check_validated(&self, pid: usize, report: &EpochReport) {
        let end = self.scenario.reference.end_of(report.epoch);
        let complete = self.state(pid).is_some_and(|state| state.position == end);
        let what = (report, self.state(pid));
        self.check(complete, "a whole epoch is validated", what);
    }

    /// Checks that a state matches the fault-free reference after a step.
    pub(super) fn check_state(&self, state: &State) {
        let right = self.scenario.reference.mark(state.position) == Some(state.mark);
        self.check(right, "every step is committed exactly once", state);
    }

    /// Returns the validation losses of the epochs that the coordinator has completed.
    fn completed_losses(&self) -> Vec<f64> {
        let coordinator = self.coordinator.as_ref();
        coordinator.map_or_else(Vec::new, |coordinator| losses(&coordinator.epochs))
    }

    /// Checks the core's actions before they are performed.
    pub(super) fn check_actions(&mut self, actions: &[Action]) {
        let end = actions.iter().position(|a| matches!(a, Action::End(_)));
        let last = end.is_none_or(|end| end + 1 == actions.len());
        self.check(last, "nothing follows the end", actions);
        let validation_losses = self.completed_losses();
        let mut rolled_back = false;
        for action in actions {
            match action {
                Action::Notify(Fact::RolledBack { .. }) => rolled_back = true,
                Action::Notify(Fact::Stopping(_)) => self.invariants.stopping = true,
                Action::Notify(Fact::CheckpointMissed) => self.invariants.checkpoint_missed = true,
                Action::Send(_, Command::SaveState(SaveState::Best(epoch))) => {
                    self.invariants.best_asked = Some(*epoch);
                }
                Action::Send(worker, Command::Assign(to)) if to.rank == 0 && to.store.is_none() => {
                    self.count(match to.origin {
                        Origin::Fresh => "generations from the beginning",
                        Origin::Retained => "generations from a retained state",
                        Origin::Checkpoint => "generations from a checkpoint",
                    });
                    let key = (self.incarnations, to.generation);
                    let former = self.invariants.leaders.insert(key, *worker);
                    let new = former.is_none() && key > self.invariants.newest;
                    self.check(new, "a generation has one leader", key);
                    self.invariants.newest = key;
                    self.check_start(to.position, &validation_losses, rolled_back);
                }
                Action::Send(_, Command::Plan(plan)) => {
                    self.check_grant(plan.generation, plan.epoch, plan.granted);
                }
                Action::Send(_, Command::Grant(grant)) => {
                    self.check_grant(grant.generation, grant.epoch, grant.granted);
                }
                _ => {}
            }
        }
    }

    fn check_grant(&mut self, generation: u64, epoch: u32, granted: u32) {
        let key = (self.incarnations, generation, epoch);
        let most = self.invariants.granted.entry(key).or_default();
        *most = (*most).max(granted);
        let there = granted <= self.scenario.reference.steps;
        let invariant = "no more steps are granted than there are";
        self.check(there, invariant, granted);
    }

    /// Records the newest checkpoint that the core knows to be durable.
    pub(super) fn note_durable(&mut self, event: &Event) {
        match event {
            Event::CheckpointStored { position } => {
                self.invariants.known = self.invariants.known.max(Some(*position));
            }
            Event::CheckpointFound { position } => self.invariants.known = *position,
            _ => {}
        }
    }

    /// Checks that a generation starts from the most advanced state that can still give the expected result.
    fn check_start(&self, position: Position, validation_losses: &[f64], rolled_back: bool) {
        let steps = self.scenario.reference.steps;
        let known = validation_losses.len() as u32;
        let best = Reference::replay(&self.scenario.spec, validation_losses).best;
        let Some(coordinator) = &self.coordinator else {
            return;
        };
        let workers = coordinator.sessions.iter().filter_map(|(worker, sid)| {
            let session = &self.sessions[*sid];
            let process = &self.processes[session.pid];
            let there = session.scanned
                && session.prepared
                && !session.cut
                && process.alive
                && !process.is_draining()
                && process.session == Some(*sid)
                && process.doing == Doing::Idle
                && process.assignment.is_none()
                && coordinator.run.is_member(*worker);
            there.then_some(process)
        });
        let workers: Vec<_> = workers.collect();
        let missing = best.filter(|best| {
            let stored = self.disk.best.is_some_and(|(epoch, _)| epoch >= best.epoch)
                && self.invariants.best_asked != Some(best.epoch);
            let mut retained = workers.iter().map(|p| p.control.retained().best);
            !stored && !retained.any(|epoch| epoch == Some(best.epoch))
        });
        let whole = |epoch| self.scenario.reference.end_of(epoch);
        let usable = |at: &Position| missing.is_none_or(|best| *at <= whole(best.epoch));
        // The state of a worker that is left out is beyond reach.
        let is_linked = |process: &&&Process| {
            let session = process.session.map(|sid| &self.sessions[sid]);
            session.is_some_and(|session| !self.has_lost_a_link(session.pid))
        };
        let retained = workers.iter().filter(is_linked).filter_map(|process| {
            let at = process.control.retained().retained?;
            let is_over = missing.is_none() && at.epoch <= known && at.completed == steps;
            let next = Position::start_of(at.epoch + 1);
            Some(if is_over { next } else { at })
        });
        let past = |at: &Position| at.epoch <= known + 1;
        let stored = self.disk.checkpoints.keys().copied();
        let stored = stored.filter(|at| Some(*at) <= self.invariants.known);
        let furthest = retained.chain(stored).filter(past).filter(usable).max();
        let invariant = "no state is lost that a worker or the run directory has";
        let what = format_args!("it continues from {position}, not from {furthest:?}");
        self.check(Some(position) >= furthest, invariant, what);
        let kept = position.epoch > known || rolled_back;
        let invariant = "early stopping is reset only by a rollback";
        self.check(kept, invariant, position);
    }

    pub(super) fn check_epoch(&self, summary: &FinishedEpoch, told: EarlyStoppingState) {
        let validation_losses = self.completed_losses();
        let next = summary.epoch as usize == validation_losses.len() + 1;
        self.check(next, "each epoch is completed once", summary);
        let reference = &self.scenario.reference;
        let expected = reference.validation_losses.get(validation_losses.len());
        let loss = summary.validation_loss;
        let same = expected
            .is_some_and(|expected| *expected == loss || expected.is_nan() && loss.is_nan());
        let invariant = "an epoch has the result of a run without faults";
        self.check(same, invariant, (expected, summary));
        let tiled = summary.ledger.iter().try_fold(0, |at, span| {
            (span.first == at && span.end >= at).then_some(span.end)
        });
        let whole = tiled == Some(reference.steps);
        self.check(whole, "the ledger holds each step once", summary);
        let mut losses = validation_losses;
        losses.push(summary.validation_loss);
        let stopping = Reference::replay(&self.scenario.spec, &losses);
        let invariant = "early stopping counts every epoch";
        self.check(stopping == told, invariant, (summary, stopping, told));
    }

    pub(super) fn check_slices(&self, change: &Rebalanced) {
        let batch = self.scenario.spec.global_batch;
        let whole = change.samples.iter().sum::<u32>() as usize == batch;
        let all = whole && !change.samples.contains(&0) && change.samples.len() > 1;
        let what = format_args!("{change:?} of {batch}");
        self.check(all, "slices are the batch, and each rank has one", what);
    }

    /// Whether a process has a working session with the current coordinator, as a member.
    pub(super) fn is_member(&self, pid: usize) -> bool {
        let (Some(session), Some(coordinator)) = (self.session_of(pid), &self.coordinator) else {
            return false;
        };
        let works = session.incarnation == coordinator.incarnation && !session.cut;
        let is_member = |worker| coordinator.run.is_member(worker);
        self.processes[pid].alive && works && session.worker.is_some_and(is_member)
    }
}
