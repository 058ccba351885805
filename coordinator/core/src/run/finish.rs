//! The end of a run. An orderly end stores the best weights and a last checkpoint, requests sample
//! predictions and the evaluation of the test set, and shuts the workers down.
//!
//! One worker makes the predictions. All ranks share the test set, and need no collectives for it. If a worker is
//! lost, hangs or fails, the others take over its work. Each evaluated chunk renews its worker's deadline, so a large
//! test set does not time out.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::parts::{Member, Stage, TestSet};
use super::phase::{CheckpointLookup, Finishing, Pause, Phase};
use super::{Now, Run, Work};
use crate::event::{
    Action, Activity, Command, Fact, Finish, Outcome, Position, RunError, SaveState,
    ShutdownReason, StopReason, ValidationSum, WorkerId,
};
use crate::shard::{Chunk, Shares, validation_chunks};

/// The number of images in the grid of sample predictions.
const SHOWN: usize = 16;

impl Run {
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
        let Some(reason) = self.conclude_search(reason) else {
            return;
        };
        let limit = match reason {
            StopReason::Interrupted => self.recipe.grace,
            _ => self.upload_limit(),
        };
        self.phase = Phase::Finishing(Finishing {
            reason,
            until: self.now + limit,
            settled: CheckpointLookup::NotYet,
            waits: None,
            prediction_worker: None,
            test: self.test_set(reason),
        });
    }

    /// Returns the test set to evaluate, if any. An interrupted run skips it, because it will be resumed.
    fn test_set(&self, reason: StopReason) -> Option<TestSet> {
        self.history.best()?;
        let test = &self.dataset.split()?.test;
        let wanted = reason != StopReason::Interrupted && !test.is_empty();
        let chunks = || validation_chunks(test, self.recipe.validation_chunk, 0, &Shares::equal(1));
        wanted.then(|| TestSet::new(chunks()))
    }

    /// Advances the end of the run in order: the best weights, a last checkpoint, then predictions and the
    /// test set.
    pub(super) fn finish(&mut self) {
        let missing = self.best_is_missing();
        let Phase::Finishing(finishing) = &mut self.phase else {
            return;
        };
        let (reason, until) = (finishing.reason, finishing.until);
        match finishing.settled {
            CheckpointLookup::NotYet if missing => {
                finishing.settled = CheckpointLookup::Asked;
                return self.out.push(Action::FindCheckpoint);
            }
            CheckpointLookup::Found(_) if missing && reason == StopReason::Interrupted => {
                let epoch = self.best_epoch();
                return self.fail(RunError::BestWeightsAbsent { epoch });
            }
            CheckpointLookup::Found(_) if missing => {
                // The best weights are lost, so training continues in order to reproduce them.
                self.pause = None;
                let absent = self.recipe.workers.saturating_sub(self.members.len());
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
            // An interrupted run needs the checkpoint. A completed run also needs time for its predictions,
            // so it stops waiting when half of the grace period is left.
            let in_time = self.now + self.recipe.grace / 2 < until;
            if self.checkpoints.awaited.is_any() && (in_time || reason == StopReason::Interrupted) {
                return;
            }
        }
        if let Phase::Finishing(Finishing { waits: None, .. }) = self.phase {
            self.send_finish();
        }
        if let Phase::Finishing(finishing) = &self.phase
            && finishing.waits.as_ref().is_some_and(BTreeSet::is_empty)
        {
            self.close_finished(Ok(reason), false);
        }
    }

    fn close_finished(&mut self, outcome: Outcome, abort: bool) {
        if let Phase::Finishing(finishing) = &self.phase
            && let Some(test) = &finishing.test
            && outcome.is_ok()
            && !test.is_complete()
        {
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

    /// Sends `Finish` to all ranks, with the predictions and the test set.
    fn send_finish(&mut self) {
        let ranks = BTreeMap::from_iter(self.members.assigned_ids().map(|id| (id, Vec::new())));
        if let Phase::Finishing(finishing) = &mut self.phase {
            finishing.waits = Some(BTreeSet::new());
            if let Some(test) = &finishing.test {
                let samples = test.samples();
                self.notify(Fact::Testing { samples });
            }
        }
        self.hand_out(ranks);
    }

    /// Sends `Finish` to the workers in `requests`, and to those that get the work that no worker has: the
    /// predictions, and chunks of the test set.
    fn hand_out(&mut self, mut requests: BTreeMap<WorkerId, Vec<Chunk>>) {
        let (first, deadline) = (self.prediction_worker(), self.now + self.chunk_limit());
        let testers = self.members.assigned_ids().chain(first).collect();
        let Phase::Finishing(finishing) = &mut self.phase else {
            return;
        };
        let predicts = first.filter(|_| finishing.prediction_worker.is_none());
        if let Some(worker) = predicts {
            finishing.prediction_worker = predicts;
            requests.entry(worker).or_default();
        }
        if let Some(test) = &mut finishing.test {
            requests.extend(test.distribute(&testers, deadline));
        }
        finishing.await_next_result(finishing.until);
        let waits = finishing.waits.get_or_insert_default();
        waits.extend(requests.keys());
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

    /// Returns the samples to predict: evenly spaced validation samples, followed by the worst mistakes.
    fn to_predict(&self) -> Vec<u32> {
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

    /// Chooses the worker that makes the predictions: the lowest rank. Without a process group, it is a
    /// worker that retains a model or, if there is a test set, any worker that can read the images.
    fn prediction_worker(&self) -> Option<WorkerId> {
        let tests = matches!(&self.phase, Phase::Finishing(finishing) if finishing.test.is_some());
        let ready = |member: &Member| member.stage == Stage::Ready;
        let holds = |member: &Member| ready(member) && member.retained.is_some();
        let reader = || self.members.find(ready).filter(|_| tests);
        let holder = || self.members.find(holds).or_else(reader);
        self.members.lowest_rank().or_else(holder)
    }

    /// Returns the timeout for uploading the best weights. A linear probe can end before any upload was
    /// measured, and the weights of its backbone may be large.
    fn upload_limit(&self) -> Now {
        let limit = if self.recipe.schedule.probes_first {
            self.limits.of(Work::Upload)
        } else {
            self.limits.by_measure(Work::Upload)
        };
        self.recipe.grace.max(limit)
    }

    /// Returns the timeout for one chunk of the test set. After a linear probe, validation reads the feature
    /// cache, so its time says little about test images, which pass through the whole backbone.
    fn chunk_limit(&self) -> Now {
        let mut measured = self.limits.by_measure(Work::Validation);
        if self.recipe.schedule.probes_first {
            measured = measured.max(self.upload_limit());
        }
        self.recipe.grace.max(measured)
    }

    pub(super) fn on_tested(&mut self, worker: WorkerId, generation: u64, sum: ValidationSum) {
        let (epoch, deadline) = (self.best_weights.stored(), self.now + self.chunk_limit());
        if generation == self.generation
            && let Phase::Finishing(finishing) = &mut self.phase
            && let Some(test) = &mut finishing.test
            && let Some(samples) = test.samples_of(worker, sum.chunk)
            && self.dataset.evaluator().accepts(samples, &sum)
        {
            test.add(worker, sum, deadline);
            let figures = test.figures(epoch, &self.dataset.evaluator());
            finishing.await_next_result(deadline);
            if let Some(figures) = figures {
                self.notify(Fact::Tested(figures));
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
            self.hand_out(BTreeMap::new());
        }
    }

    /// Whether `Finish` has been sent and the run is not waiting for this worker's answer.
    pub(super) fn has_finished(&self, worker: WorkerId) -> bool {
        match &self.phase {
            Phase::Finishing(finishing) => {
                (finishing.waits.as_ref()).is_some_and(|waits| !waits.contains(&worker))
            }
            _ => false,
        }
    }

    pub(super) fn lost_while_finishing(&mut self, worker: WorkerId) {
        if let Phase::Finishing(finishing) = &mut self.phase
            && let Some(waits) = &mut finishing.waits
            && waits.remove(&worker)
        {
            finishing.prediction_worker.take_if(|id| *id == worker);
            if let Some(test) = &mut finishing.test {
                test.release(worker);
            }
            self.hand_out(BTreeMap::new());
        }
    }

    pub(super) fn finish_in_time(&mut self) {
        if let Phase::Finishing(Finishing { reason, until, .. }) = self.phase
            && self.now >= until
            && !self.hands_over()
        {
            if self.checkpoints.awaited.is_any() {
                self.notify(Fact::CheckpointMissed);
            }
            // The results are complete without predictions, but not without the best weights.
            let outcome = if self.best_is_stored() {
                Ok(reason)
            } else {
                Err(RunError::BestWeightsLost {
                    epoch: self.best_epoch(),
                    grace: self.recipe.grace,
                })
            };
            self.close_finished(outcome, true);
        }
    }

    /// Evicts the worker that is holding up the end of a completed run, if another worker can take over its
    /// task. Returns whether a worker was evicted.
    fn hands_over(&mut self) -> bool {
        let (upload_limit, chunk_limit) = (self.upload_limit(), self.chunk_limit());
        let Phase::Finishing(finishing) = &mut self.phase else {
            return false;
        };
        let best = self.history.best();
        let (late, activity, limit) = if self.best_weights.are_stored(best) {
            (finishing.tester(), Activity::Validation, chunk_limit)
        } else {
            let awaited = &self.best_weights.awaited;
            let uploads = |(worker, member): &(WorkerId, &Member)| {
                member.uploading.is_some() && awaited.is_from(*worker)
            };
            let late = self.members.iter().find(uploads).map(|(worker, _)| worker);
            (late, Activity::Uploading, upload_limit)
        };
        let best = best.map(|best| best.epoch);
        let able = |(worker, member): (WorkerId, &Member)| {
            let has = activity == Activity::Validation || member.best == best;
            has && member.stage == Stage::Ready && Some(worker) != late
        };
        let replaced = finishing.reason != StopReason::Interrupted && self.members.iter().any(able);
        let Some(worker) = late.filter(|_| replaced) else {
            return false;
        };
        finishing.until = self.now + limit;
        self.evict_stalled(worker, activity, self.now.saturating_sub(limit));
        true
    }

    fn best_epoch(&self) -> u32 {
        self.history.best().map_or(0, |best| best.epoch)
    }
}
