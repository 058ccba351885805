//! The trials of `--recipe auto`: each rank runs one at a time, by itself. Results survive the loss of a worker or
//! of the coordinator. Once the search has chosen, this state machine ends, and a new one trains the choice on the
//! same split.

use std::collections::BTreeMap;

use super::Run;
use super::phase::Phase;
use crate::event::{Command, Fact, WorkerId};
use crate::search::{self, Job, Step, TimeLimit, Trial, TrialResult, TrialScore};

impl Run {
    pub(super) fn become_searching(&mut self) {
        if self.search_state.sample.is_none() {
            // The journal has lost the sample that was drawn with the split.
            self.search_state.results.clear();
            self.search_state.sample = self.dataset.trial_sample(&self.recipe, None);
            self.notify_all(self.search_state.sample.clone().map(Fact::TrialSample));
        }
        self.phase = Phase::Searching(BTreeMap::new());
    }

    /// Gives the trials that the search needs to idle ranks, or ends the search with its choice.
    pub(super) fn search(&mut self) {
        if self.interrupt_selection() {
            return;
        }
        let (Some(space), Some(job)) = (&self.recipe.search, self.job()) else {
            return;
        };
        match search::next(space, &job, &self.search_state.results) {
            Step::Run(trials) => trials.into_iter().for_each(|trial| self.start_trial(trial)),
            Step::Choose(choice) => {
                let trials = self.search_state.results.clone();
                self.notify(Fact::RecipeChosen { choice, trials });
                self.end_selection();
            }
        }
    }

    fn job(&self) -> Option<Job> {
        let (split, sample) = (self.dataset.split()?, self.search_state.sample.as_ref()?);
        Some(Job {
            train: split.train.len(),
            validation: split.validation.len(),
            test: split.test.len(),
            classes: self.dataset.classes(),
            objective: self.recipe.objective,
            sample: [sample.train.len(), sample.validation.len()],
            on_gpu: self.all_scans(|scan| scan.on_gpu),
            time: self.recipe.budget.time.map(|total| TimeLimit {
                total,
                left: total.saturating_sub(self.before + self.now),
                workers: self.recipe.workers,
            }),
        })
    }

    /// Starts `trial`, unless it is running or no rank is idle.
    fn start_trial(&mut self, trial: Trial) {
        let (Phase::Searching(running), Some(space), Some(sample)) = (
            &mut self.phase,
            &self.recipe.search,
            &self.search_state.sample,
        ) else {
            return;
        };
        let mut ranks = self.members.assigned_ids();
        let idle = ranks.find(|worker| !running.contains_key(worker));
        drop(ranks);
        if let Some(worker) = idle.filter(|_| !running.values().any(|other| *other == trial)) {
            running.insert(worker, trial.clone());
            let plan = space.plan(&trial, sample, self.recipe.seed, self.generation);
            self.send(worker, Command::Trial(plan));
            self.notify(Fact::TrialStarted(trial));
        }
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
            self.search_state.results.push(result.clone());
            self.notify(Fact::TrialEnded(result));
        }
    }
}
