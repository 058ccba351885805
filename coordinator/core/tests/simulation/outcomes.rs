//! The invariants at the end of a run: it reproduces the reference result or fails for a valid reason, and
//! its results are durable.

use coordinator_core::Outcome;
use coordinator_core::event::{EnvironmentError, Position, RunError, StopReason};

use super::cluster::Cluster;
use super::lineage::{Reference, losses};

impl Cluster {
    pub(super) fn check_end(&self, outcome: &Outcome) {
        let name = "a run has the expected result";
        match outcome {
            Ok(StopReason::Interrupted) if self.invariants.interrupted => self.check_resumable(),
            Ok(StopReason::MaxTime) => self.check_time_is_up(),
            Ok(reason) => {
                let reference = &self.scenario.reference;
                let epochs = self.disk.epochs.len();
                let whole = epochs == reference.validation_losses.len()
                    || *reason == StopReason::NonFiniteLoss
                        && epochs + 1 == reference.validation_losses.len();
                let what = format_args!("{reason:?} after {epochs} epochs: {reference:?}");
                self.check(whole && *reason == reference.reason, name, what);
            }
            Err(error) => self.check_failure(error),
        }
        if let Ok(reason) = outcome {
            self.check_best();
            if *reason != StopReason::Interrupted {
                self.check_test(*reason);
            }
        }
    }

    /// Checks that no epoch starts after the run's time budget is spent.
    pub(super) fn check_time_is_left(&self) {
        let last = self.coordinator.as_ref().and_then(|c| c.epochs.last());
        if let (Some(last), Some(time)) = (last, self.scenario.spec.budget.time) {
            let taken = last.run_seconds;
            let invariant = "a run keeps to its time";
            let what = format_args!("{taken} s of {time:?}");
            self.check(taken < time.as_secs_f64(), invariant, what);
        }
    }

    /// Checks that a run which stopped for its time budget had epochs left, but no time for another.
    fn check_time_is_up(&self) {
        let (epochs, reference) = (&self.disk.epochs, &self.scenario.reference);
        let another = epochs.iter().rev().filter_map(|epoch| epoch.seconds);
        let another = another.take(2).fold(0.0, f64::max);
        let (Some(time), Some(last)) = (self.scenario.spec.budget.time, epochs.last()) else {
            self.fail("only time that is limited is up", epochs);
        };
        let over = last.run_seconds + another >= time.as_secs_f64();
        let open = epochs.len() < reference.validation_losses.len();
        let what = format_args!("{epochs:?} in {time:?}");
        self.check(over && open, "a run uses its time", what);
    }

    /// Returns whether a member is left that could evaluate the test set.
    fn has_a_tester(&self) -> bool {
        (0..self.processes.len()).any(|pid| {
            let process = &self.processes[pid];
            let is_ready = self
                .session_of(pid)
                .is_some_and(|session| session.scanned && session.prepared);
            let hangs = process.hung || process.frozen.is_some();
            !hangs && self.is_member(pid) && is_ready
        })
    }

    /// Checks that a completed run has test set metrics. One that has diverged may lack them if it has no worker
    /// left, or was interrupted.
    fn check_test(&self, reason: StopReason) {
        let (test, bad) = (&self.scenario.reference.split.test, &self.scenario.bad);
        let samples = test.iter().filter(|sample| !bad.contains(sample)).count() as u64;
        let Some((epoch, mark)) = self.disk.best.filter(|_| samples > 0) else {
            return;
        };
        let Some(figures) = &self.tested else {
            let is_excused =
                !reason.is_complete() && (self.invariants.interrupted || !self.has_a_tester());
            let invariant = "a completed run has the figures of its test";
            return self.check(is_excused, invariant, (epoch, samples));
        };
        let right = (figures.epoch, figures.samples) == (epoch, samples)
            && figures.loss == Reference::test_loss(mark);
        let invariant = "the test is that of all its samples by the best weights";
        let what = format_args!("{figures:?}, of epoch {epoch} and {samples} samples");
        self.check(right, invariant, what);
    }

    /// Checks that the stored weights are those of the best epoch. After a rollback, they may instead be
    /// those of a later epoch that the stopped run has not yet repeated.
    fn check_best(&self) {
        let losses = losses(&self.disk.epochs);
        let Some(best) = Reference::replay(&self.scenario.spec, &losses).best else {
            return;
        };
        let right = self.disk.best.is_some_and(|(epoch, mark)| {
            let whole = self.scenario.reference.end_of(epoch);
            let again = epoch as usize > self.disk.epochs.len();
            (epoch == best.epoch || again) && self.scenario.reference.mark(whole) == Some(mark)
        });
        let invariant = "the best weights are stored when a run is over";
        self.check(right, invariant, (best, self.disk.best));
    }

    /// Checks that an interrupted run has a checkpoint of the most advanced state that a connected worker
    /// retains. Only a hang or slow storage can outlast the grace period.
    fn check_resumable(&self) {
        if self.scenario.has_slow_storage() && self.invariants.checkpoint_missed {
            return;
        }
        let steps = self.scenario.reference.steps;
        let epochs = self.disk.epochs.len() as u32;
        let normal = |at: Position| {
            if at.epoch <= epochs && at.completed >= steps {
                Position::start_of(at.epoch + 1)
            } else {
                at
            }
        };
        let newest = self.disk.newest().map(normal);
        let hangs =
            self.disk.was_corrupt || self.processes.iter().any(|p| p.hung || p.frozen.is_some());
        // A run whose split was never stored cannot be resumed.
        let split = self.disk.split.is_some();
        let Some(coordinator) = self.coordinator.as_ref().filter(|_| split && !hangs) else {
            return;
        };
        for (worker, sid) in &coordinator.sessions {
            let session = &self.sessions[*sid];
            let process = &self.processes[session.pid];
            let there = session.scanned && !session.cut && coordinator.run.is_member(*worker);
            let retained = process.control.retained().retained;
            let Some(at) = retained.filter(|_| there && process.alive) else {
                continue;
            };
            let at = normal(at);
            let usable = at.epoch <= epochs + 1 && at > Position::start_of(1);
            let stored = !usable || newest >= Some(at);
            let invariant = "a stopped run can be resumed from its last state";
            let what =
                format_args!("{worker} retains {at}, but the newest checkpoint is {newest:?}");
            self.check(stored, invariant, what);
        }
    }

    /// Whether the coordinator knows of a worker that holds a trained state.
    fn retains_a_state(&self) -> bool {
        (0..self.processes.len()).any(|pid| {
            let process = &self.processes[pid];
            let scanned = self.session_of(pid).is_some_and(|session| session.scanned);
            scanned && self.is_member(pid) && process.control.retained().retained.is_some()
        })
    }

    fn check_failure(&self, error: &RunError) {
        let invariants = &self.invariants;
        let spec = &self.scenario.spec;
        let restartable = spec.local_ranks > 0
            && invariants.left == 0
            && invariants.losses <= spec.max_restarts
            && !invariants.early_crash;
        let allowed = match error {
            RunError::TooFewWorkers { .. } => {
                let there = (0..self.processes.len()).filter(|pid| {
                    let process = &self.processes[*pid];
                    let usable = process.kind == super::process::Kind::Normal;
                    usable
                        && !process.hung
                        && !process.is_draining()
                        && self.is_member(*pid)
                        // A worker whose first report is still in flight does not count.
                        && process.session.is_some_and(|sid| self.sessions[sid].scanned)
                        && process.frozen.is_none_or(|until| until < self.now)
                });
                // The coordinator may not know yet that a link works again.
                let there = Vec::from_iter(there);
                let has_mended = self
                    .broken_links
                    .iter()
                    .any(|link| link.until <= self.now && self.now < link.until + 10_000);
                let enough = self.largest_group(&there) >= spec.min_workers && !has_mended;
                !enough
                    && !restartable
                    && (invariants.early_crash
                        || !self.broken_links.is_empty()
                        || invariants.losses + invariants.left + invariants.extra_clients > 0)
                    || invariants.misconfigured
            }
            RunError::TestIncomplete { .. } => {
                !self.has_a_tester() && !restartable || invariants.misconfigured
            }
            RunError::ExitedEarly { .. } => {
                invariants.early_crash || invariants.losses + invariants.left > 0
            }
            RunError::BestWeightsLost { .. } | RunError::BestWeightsAbsent { .. } => {
                let is_slow = self.scenario.has_slow_storage();
                invariants.interrupted
                    && (invariants.losses > 0 || self.incarnations > 1 || is_slow)
            }
            // A GPU error is fatal if no group has used the GPU yet and the run has recorded nothing.
            RunError::Environment(EnvironmentError::Reported(_))
                if self.disk.split.is_none() && !self.retains_a_state() =>
            {
                invariants.misconfigured || invariants.gpus_failed
            }
            RunError::Data(_) | RunError::Environment(_) | RunError::GroupsFailing { .. } => {
                invariants.misconfigured
            }
            RunError::StartTimeout { hosts, timeout, .. } => {
                spec.budget.time == Some(*timeout)
                    && hosts.values().sum::<usize>() < spec.min_workers
            }
            RunError::Weights(_)
            | RunError::RunDirectory(_)
            | RunError::WorkerDefect { .. }
            | RunError::InconsistentEpoch { .. } => false,
        };
        self.check(allowed, "a run fails only when it must", error);
    }
}
