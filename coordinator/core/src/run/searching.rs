//! The trials of `--recipe auto` and `--model auto`. Their results survive the loss of a worker or of the coordinator.
//! Once the search has chosen, this state machine ends, and a new one trains the choice on the same split. That one
//! ends in the same way if the choice was provisional and loses to its fallback.

use std::collections::BTreeMap;

use super::Run;
use super::phase::{Pause, Phase};
use crate::event::{Action, Fact, ShutdownReason, StopReason, WorkerId};
use crate::search::{self, Job, Step, TimeLimit, Trial, TrialResult, TrialScore};

impl Run {
    pub(super) fn become_searching(&mut self) {
        if self.search_state.sample.is_none() {
            // The journal has lost the sample that was drawn with the split.
            self.search_state.results.clear();
            self.search_state.sample = self.dataset.trial_sample(&self.spec, None);
            self.notify_all(self.search_state.sample.clone().map(Fact::TrialSample));
        }
        self.phase = Phase::Searching(BTreeMap::new());
    }

    /// Gives the trials that the search needs to idle ranks, or ends the search with its choice. A stop or a draining
    /// rank takes effect immediately, since a trial has no state worth saving.
    pub(super) fn search(&mut self) {
        if let Some(Pause::Stop(reason)) = self.pause {
            return self.close(Ok(reason), true);
        }
        if self.members.draining_ranks() > 0 {
            return self.abort_generation(0);
        }
        let (Some(space), Some(job)) = (&self.spec.search, self.job()) else {
            return;
        };
        let fact = match search::next(space, &job, &self.search_state.results) {
            Step::Run(trials) => {
                return trials.into_iter().for_each(|trial| self.start_trial(trial));
            }
            Step::Choose(decision) => Fact::RecipeChosen(decision),
            Step::Select(model) => Fact::ModelSelected {
                model,
                samples: job.sample[0],
                candidates: self.search_state.results.clone(),
            },
        };
        self.notify(fact);
        self.end_with_choice();
    }

    fn job(&self) -> Option<Job> {
        let (split, sample) = (self.dataset.split()?, self.search_state.sample.as_ref()?);
        Some(Job {
            train: split.train.len(),
            validation: split.validation.len(),
            test: split.test.len(),
            sample: [sample.train.len(), sample.validation.len()],
            on_gpu: self.all_scans(|scan| scan.on_gpu),
            time: self.spec.budget.time.map(|total| TimeLimit {
                total,
                left: total.saturating_sub(self.before + self.now),
                workers: self.spec.workers,
            }),
        })
    }

    /// Starts `trial`, unless it is running, or the ranks that it needs are busy.
    fn start_trial(&mut self, trial: Trial) {
        let (Phase::Searching(running), Some(space), Some(sample), Some(split)) = (
            &mut self.phase,
            &self.spec.search,
            &self.search_state.sample,
            self.dataset.split(),
        ) else {
            return;
        };
        let excludes =
            |other: &Trial| *other == trial || other.is_collective() || trial.is_collective();
        let reporter = match trial.is_collective() {
            true => self.members.lowest_rank(),
            false => (self.members.assigned_ids()).find(|worker| !running.contains_key(worker)),
        };
        let Some(reporter) = reporter.filter(|_| !running.values().any(excludes)) else {
            return;
        };
        running.insert(reporter, trial.clone());
        let command = space.command(&trial, [sample, split], self.spec.seed, self.generation);
        match trial.is_collective() {
            true => self.send_ranks(&command),
            false => self.send(reporter, command),
        }
        self.notify(Fact::TrialStarted(trial));
    }

    pub(super) fn on_trial_ended(&mut self, worker: WorkerId, generation: u64, score: TrialScore) {
        if let Phase::Searching(running) = &mut self.phase
            && generation == self.generation
            && let Some(trial) = running.remove(&worker)
        {
            // A finished trial shows that the workers can compute, as a training step does.
            self.stepped = true;
            self.failures.reset_group_failures();
            let local_rank = self.members.local_rank(worker);
            self.local_workers.reset_restarts(local_rank);
            let result = TrialResult { trial, score };
            let search = self.spec.search.as_ref().zip(self.job());
            let overview = search.and_then(|(space, job)| search::overview(space, &job, &result));
            self.search_state.results.push(result.clone());
            self.notify(Fact::TrialEnded(result));
            self.notify_all(overview.map(Fact::SearchPlanned));
        }
    }

    /// Returns whether this state machine may end with a choice of other settings than its own.
    pub fn has_fallback(&self) -> bool {
        self.spec.search.is_none() && self.search_state.provisional.is_some()
    }

    /// Makes a provisional decision final, now that its fine-tuning has stopped for `reason`. Returns the reason for
    /// which the run ends, or `None` if the fallback has won, which ends only this state machine.
    pub(super) fn conclude_search(&mut self, reason: StopReason) -> Option<StopReason> {
        // An interrupt in the last epoch must not start the fallback. A resume makes the decision.
        let is_interrupted = self.pause == Some(Pause::Stop(StopReason::Interrupted));
        if is_interrupted && self.search_state.provisional.is_some() {
            return Some(StopReason::Interrupted);
        }
        let Some(provisional) = self.search_state.provisional.take() else {
            return Some(reason);
        };
        let split = self.dataset.split();
        let images = split.map_or([0, 0], |split| [split.train.len(), split.validation.len()]);
        // A run that has diverged would end with an error, whatever its best epoch was.
        let best = self
            .history
            .best_epoch()
            .filter(|_| reason != StopReason::NonFiniteLoss);
        let score = TrialScore {
            loss: best.map_or(f64::NAN, |best| best.scaled_loss),
            metric: best.map_or(f64::NAN, |best| best.headline),
            ..TrialScore::default()
        };
        let decision = provisional.conclude(score, images);
        let falls_back = decision.choice.fine_tuning.is_none();
        self.notify(Fact::RecipeChosen(decision));
        if falls_back {
            self.end_with_choice();
        }
        (!falls_back).then_some(reason)
    }

    /// Ends this state machine and shuts down the local workers. External workers lose their session, and
    /// reconnect to get the chosen settings.
    fn end_with_choice(&mut self) {
        let reason = StopReason::ModelSelected;
        for worker in Vec::from_iter(self.members.filter(|member| member.local_rank.is_some())) {
            self.dismiss(worker, ShutdownReason::Ended(reason), false);
        }
        self.phase = Phase::Closed;
        self.out.push(Action::End(Ok(reason)));
    }
}
