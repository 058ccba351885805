//! The end of a run. An orderly end stores the best weights and a last checkpoint, requests sample
//! predictions and the evaluation of the test set, and shuts the workers down.
//!
//! One worker makes the predictions. All ranks share the test set, and need no
//! collectives for it. If a worker is lost, hangs or fails, the others take over its work, or else a worker that
//! rejoins or replaces it. As in every phase, `stall` finds the workers that hang. Only an interrupt sets a deadline.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::parts::{Member, Readiness, TestSet};
use super::phase::{CheckpointLookup, Finishing, Pause, Phase};
use super::{Run, Scope};
use crate::event::{
    Action, Command, DataError, Fact, Finish, Outcome, Position, RunError, SaveState,
    ShutdownReason, StopReason, ValidationSum, WorkerId,
};
use crate::shard::{Chunk, Shares, validation_chunks};

/// The number of images in the grid of sample predictions.
const SHOWN: usize = 16;

impl Run {
    pub(super) fn on_interrupt(&mut self) {
        match &mut self.phase {
            Phase::Finishing(finishing) => {
                finishing.deadline.get_or_insert(self.now + self.spec.grace);
            }
            _ => self.stop_early(StopReason::Interrupted),
        }
    }

    /// Stops training at the next step boundary that all ranks will reach.
    pub(super) fn stop_early(&mut self, reason: StopReason) {
        if self.goes_on() {
            self.notify(Fact::Stopping(reason));
            self.pause = Some(Pause::Stop(reason));
        }
    }

    pub(super) fn stop_before_training(&mut self, reason: StopReason) {
        // If the run has trained before, reconnected workers may hold a state that is worth saving.
        if self.initialized {
            self.become_finishing(reason);
        } else {
            self.close(Ok(reason), true);
        }
    }

    pub(super) fn become_finishing(&mut self, reason: StopReason) {
        let is_interrupted = self.pause == Some(Pause::Stop(StopReason::Interrupted));
        self.phase = Phase::Finishing(Finishing {
            reason,
            deadline: is_interrupted.then(|| self.now + self.spec.grace),
            rejoin_by: self.now,
            settled: CheckpointLookup::NotYet,
            waits: None,
            prediction_worker: None,
            test: self.test_set(reason),
            test_mistakes: Vec::new(),
            predicts_test_mistakes: false,
        });
    }

    /// Returns the test set to evaluate, if any. An interrupted run skips it, because it will be resumed, and so
    /// does a candidate, because only the winner may see it.
    fn test_set(&self, reason: StopReason) -> Option<TestSet> {
        self.history.best()?;
        let test = &self.dataset.split()?.test;
        let wanted = reason != StopReason::Interrupted
            && self.spec.scope == Scope::Whole
            && !test.is_empty();
        wanted.then(|| {
            let mut chunks =
                validation_chunks(test, self.spec.validation_chunk, 0, &Shares::equal(1));
            if self.ranks_classes(test.len()) {
                for chunk in &mut chunks {
                    chunk.with_logits.clone_from(&chunk.samples);
                }
            }
            TestSet::new(chunks)
        })
    }

    /// Advances the end of the run in order: the best weights, a last checkpoint, then predictions and the
    /// test set.
    pub(super) fn finish(&mut self) {
        let missing = self.best_is_missing();
        let Phase::Finishing(finishing) = &mut self.phase else {
            return;
        };
        let reason = finishing.reason;
        match finishing.settled {
            CheckpointLookup::NotYet if missing => {
                finishing.settled = CheckpointLookup::Asked;
                return self.out.push(Action::FindCheckpoint);
            }
            CheckpointLookup::Found(_) if missing && finishing.deadline.is_some() => {
                let epoch = self.best_epoch();
                return self.fail(RunError::BestWeightsAbsent { epoch });
            }
            CheckpointLookup::Found(_) if missing => {
                // The best weights are lost, so training continues in order to reproduce them.
                self.pause = None;
                let absent = self.spec.workers.saturating_sub(self.members.len());
                return self.abort_generation(absent);
            }
            _ => {}
        }
        self.ask_for_best();
        if !self.best_is_stored() {
            return;
        }
        // A last checkpoint lets a finished run continue with more epochs or patience.
        if reason != StopReason::NonFiniteLoss && !self.checkpoints.given_up {
            self.ask_for_last_checkpoint();
            if self.checkpoints.awaited.is_any() {
                return;
            }
        }
        self.hand_out();
        if let Phase::Finishing(finishing) = &self.phase
            && finishing.waits.as_ref().is_some_and(BTreeMap::is_empty)
            && !self.expects_a_tester(finishing)
            && (finishing.deadline.is_some() || !self.dataset.own_copy.holds_reports())
        {
            self.close_finished(false);
        }
    }

    /// Returns whether a worker is on its way that can evaluate the rest of the test set.
    fn expects_a_tester(&self, finishing: &Finishing) -> bool {
        let is_starting = |member: &Member| member.readiness < Readiness::Ready;
        let is_coming = self.vacant_local_ranks() > 0 || self.members.find(is_starting).is_some();
        self.needs_workers() && (is_coming || self.now < finishing.rejoin_by)
    }

    /// Ends the run with what it has. It succeeds without predictions, but not without its best weights or its test
    /// results.
    fn close_finished(&mut self, abort: bool) {
        let Phase::Finishing(finishing) = &self.phase else {
            return;
        };
        let misses_test = finishing.lacks_test_results();
        let outcome = if !self.best_is_stored() {
            Err(RunError::BestWeightsLost {
                epoch: self.best_epoch(),
                grace: self.spec.grace,
            })
        } else if !misses_test || !finishing.reason.is_complete() {
            Ok(finishing.reason)
        } else if finishing.deadline.is_some() {
            Ok(StopReason::Interrupted)
        } else {
            let last = self.failures.last.clone().map(Box::new);
            Err(RunError::TestIncomplete { last })
        };
        if misses_test && outcome.is_ok() {
            self.notify(Fact::TestMissed);
        }
        self.close(outcome, abort);
    }

    pub(super) fn fail(&mut self, error: RunError) {
        self.close(Err(error), true);
    }

    pub(super) fn close(&mut self, outcome: Outcome, abort: bool) {
        if self.dataset.split().is_some() && outcome.is_ok() {
            self.report_decoded();
        }
        let reason = match &outcome {
            Ok(reason) => ShutdownReason::Ended(*reason),
            Err(error) => ShutdownReason::Failed(error.clone()),
        };
        for (worker, _) in self.members.iter() {
            let reason = reason.clone();
            let shutdown = Command::Shutdown { reason, abort };
            self.out.push(Action::Send(worker, shutdown));
        }
        self.phase = Phase::Closed;
        self.out.push(Action::End(outcome));
    }

    /// Requests a last checkpoint from the most advanced worker, so that a resumed run continues where it
    /// stopped.
    fn ask_for_last_checkpoint(&mut self) {
        let retained = |(id, member): (WorkerId, &Member)| {
            let at = match member.assignment {
                Some(_) => self.position,
                None => self.restart_of(member.retained?)?,
            };
            Some((at, Reverse(id)))
        };
        if let Some((at, Reverse(worker))) = self.members.iter().filter_map(retained).max()
            && at > Position::start_of(1)
            && !self.is_durable(at)
            && self.checkpoints.ask(worker, at)
        {
            self.ask_for_state(worker, SaveState::Checkpoint);
        }
    }

    /// Sends `Finish` to the workers that get the work that no worker has: the predictions, and chunks of the test
    /// set. The first call sends it to all ranks.
    fn hand_out(&mut self) {
        let (first, testers) = (self.prediction_worker(), self.testers());
        let Phase::Finishing(finishing) = &mut self.phase else {
            return;
        };
        let is_idle = finishing.waits.as_ref().is_some_and(BTreeMap::is_empty);
        if is_idle && !finishing.test_mistakes.is_empty() && !finishing.predicts_test_mistakes {
            (
                finishing.predicts_test_mistakes,
                finishing.prediction_worker,
            ) = (true, None);
        }
        let mut requests: BTreeMap<WorkerId, Vec<Chunk>> = BTreeMap::new();
        if finishing.waits.is_none() {
            requests.extend(self.members.assigned_ids().map(|rank| (rank, Vec::new())));
            let samples = finishing.test.as_ref().map(TestSet::samples);
            let testing = samples.map(|samples| Action::Notify(Fact::Testing { samples }));
            self.out.extend(testing);
        }
        let predicts = first.filter(|_| finishing.prediction_worker.is_none());
        if let Some(worker) = predicts {
            finishing.prediction_worker = predicts;
            requests.entry(worker).or_default();
        }
        if let Some(test) = &mut finishing.test {
            requests.extend(test.distribute(&testers));
        }
        let waits = finishing.waits.get_or_insert_default();
        waits.extend(requests.keys().map(|worker| (*worker, self.now)));
        for (worker, test) in requests {
            let predict = (predicts == Some(worker)).then(|| self.to_predict());
            let finish = Finish {
                generation: self.generation,
                predict: predict.unwrap_or_default(),
                test,
            };
            self.send(worker, Command::Finish(finish));
        }
    }

    /// Returns the samples to predict: evenly spaced validation samples, followed by the worst mistakes. After the test,
    /// they are its worst mistakes.
    fn to_predict(&self) -> Vec<u32> {
        if let Phase::Finishing(finishing) = &self.phase
            && finishing.predicts_test_mistakes
        {
            return finishing.test_mistakes.clone();
        }
        let (Some(split), Some(_)) = (self.dataset.split(), self.history.best()) else {
            return Vec::new();
        };
        let is_sound = |sample: &&u32| !self.dataset.bad.contains_key(sample);
        let sound: Vec<&u32> = split.validation.iter().filter(is_sound).collect();
        let shown = SHOWN.min(sound.len());
        let shown = (0..shown).map(|at| sound[at * sound.len() / shown]);
        shown.chain(self.worst_mistakes()).copied().collect()
    }

    /// Returns the best epoch's misclassified validation samples with the highest loss, the worst first. They
    /// come last in the run's sample predictions.
    pub fn worst_mistakes(&self) -> &[u32] {
        let of_best = self.mistakes.get(&self.best_epoch());
        of_best.map_or(&[], Vec::as_slice)
    }

    /// Returns whether the predictions that `worker` is to upload are those of the test set's worst mistakes.
    pub fn awaits_test_mistakes(&self, worker: WorkerId) -> bool {
        self.awaits_predictions(worker)
            && matches!(&self.phase, Phase::Finishing(finishing) if finishing.predicts_test_mistakes)
    }

    /// Chooses the worker that makes the predictions: the lowest rank. Without a process group, it is a
    /// worker that retains a model or, if there is a test set, any worker that can read the images.
    fn prediction_worker(&self) -> Option<WorkerId> {
        let tests = matches!(&self.phase, Phase::Finishing(finishing) if finishing.test.is_some());
        let ready = |member: &Member| member.readiness == Readiness::Ready;
        let holds = |member: &Member| ready(member) && member.retained.is_some();
        let reader = || self.members.find(ready).filter(|_| tests);
        let holder = || self.members.find(holds).or_else(reader);
        self.members.lowest_rank().or_else(holder)
    }

    /// Returns the workers that share the test set: the ranks that have not failed at it, or else one other worker.
    fn testers(&self) -> BTreeSet<WorkerId> {
        let Phase::Finishing(Finishing {
            test: Some(test), ..
        }) = &self.phase
        else {
            return BTreeSet::new();
        };
        let is_able = |worker: &WorkerId| !test.has_failed(*worker);
        let mut testers = BTreeSet::from_iter(self.members.assigned_ids().filter(is_able));
        if testers.is_empty() {
            let ready = self
                .members
                .filter(|member| member.readiness == Readiness::Ready);
            let mut others = self.prediction_worker().into_iter().chain(ready);
            testers.extend(others.find(is_able));
        }
        testers
    }

    pub(super) fn on_tested(&mut self, worker: WorkerId, generation: u64, sum: ValidationSum) {
        let epoch = self.best_weights.stored();
        if generation == self.generation
            && let Phase::Finishing(finishing) = &mut self.phase
            && let Some(test) = &mut finishing.test
            && let Some(samples) = test.samples_of(worker, sum.chunk)
            && self.dataset.evaluator().accepts(samples, &sum)
        {
            test.add(worker, sum);
            finishing
                .waits
                .get_or_insert_default()
                .insert(worker, self.now);
            match test.figures(
                epoch,
                self.history.temperature(epoch),
                &self.dataset.evaluator(),
                &self.dataset.duplicate_pairs,
            ) {
                Some(figures) => {
                    let mistakes = figures.evaluation.iter().flat_map(|all| &all.mistakes);
                    finishing.test_mistakes = mistakes.map(|mistake| mistake.sample).collect();
                    self.notify(Fact::Tested(figures));
                }
                // A run that streams learns only now that all its test images are corrupt.
                None if test.is_complete() => {
                    self.report_decoded();
                    self.fail(DataError::EmptyPart { part: "test" }.into());
                }
                None => {}
            }
        }
    }

    /// Handles the answer to a `Finish`. `tested` says whether that had chunks of the test set.
    pub(super) fn on_finished(&mut self, worker: WorkerId, generation: u64, tested: bool) {
        if generation == self.generation
            && let Phase::Finishing(finishing) = &mut self.phase
            && let Some(waits) = &mut finishing.waits
        {
            if let Some(test) = finishing.test.as_mut().filter(|_| tested) {
                test.answered(worker);
            }
            // A worker that took over from a lost one has to answer a second `Finish`.
            if !matches!(&finishing.test, Some(test) if test.awaits(worker)) {
                waits.remove(&worker);
            }
        }
    }

    /// Whether `Finish` has been sent, and the run needs nothing more from this worker.
    pub(super) fn has_finished(&self, worker: WorkerId) -> bool {
        let Phase::Finishing(finishing) = &self.phase else {
            return false;
        };
        let has_answered = finishing.waits.is_some() && finishing.awaited_since(worker).is_none();
        has_answered && !self.needs_workers()
    }

    /// Takes back the work of a lost worker, for [`Self::hand_out`].
    pub(super) fn lost_while_finishing(&mut self, worker: WorkerId, is_external: bool) {
        let Phase::Finishing(finishing) = &mut self.phase else {
            return;
        };
        if is_external {
            finishing.rejoin_by = self.now + self.spec.rejoin_timeout;
        }
        if finishing.awaited_since(worker).is_some() {
            finishing.waits.get_or_insert_default().remove(&worker);
            finishing.prediction_worker.take_if(|id| *id == worker);
            if let Some(test) = &mut finishing.test {
                test.release(worker);
            }
        }
    }

    /// Ends an interrupted run whose grace period is over.
    pub(super) fn end_at_deadline(&mut self) {
        if let Phase::Finishing(finishing) = &self.phase
            && finishing
                .deadline
                .is_some_and(|deadline| self.now >= deadline)
        {
            if self.checkpoints.awaited.is_any() {
                self.notify(Fact::CheckpointMissed);
            }
            self.close_finished(true);
        }
    }

    fn best_epoch(&self) -> u32 {
        self.history.best().map_or(0, |best| best.epoch)
    }
}
