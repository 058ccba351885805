//! The trials of `--recipe auto` and `--model auto`. Their results survive the loss of a worker or of the coordinator.
//! Once the search has chosen, this state machine ends, and others train the choice on the same split.

use super::Run;
use super::phase::{Pause, Phase};
use crate::event::{Action, Command, Fact, ShutdownReason, StopReason, WorkerId};
use crate::search::{self, Job, Step, TimeLimit, Trial, TrialResult, TrialScore};

impl Run {
    pub(super) fn become_searching(&mut self) {
        if self.search_state.sample.is_none() {
            // The journal has lost the sample that was drawn with the split.
            self.search_state.results.clear();
            self.search_state.sample = self.dataset.trial_sample(&self.spec);
            self.notify_all(self.search_state.sample.clone().map(Fact::TrialSample));
        }
        if let Some(split) = self
            .dataset
            .split()
            .filter(|_| self.balanced_sample.is_empty())
        {
            let label = |sample| self.dataset.label(sample);
            let duplicates = &self.dataset.duplicate_pairs;
            self.balanced_sample =
                search::sample::draw_balanced(split, label, duplicates, self.spec.seed);
        }
        self.phase = Phase::Searching(None);
    }

    /// Starts the trial that the search needs, or ends the search with its choice. A stop or a draining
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
        if self.has_untimed_network()
            && matches!(self.phase, Phase::Searching(None))
            && let Some(plan) = search::timing(space, &job, &self.search_state.results)
        {
            return self.become_timing(plan);
        }
        let fact = match search::next(space, &job, &self.search_state.results) {
            Step::Run(trial) => return self.start_trial(trial),
            Step::Choose(decision) if space.constraints.chooses_only_model => Fact::ModelSelected {
                model: decision.choice.model,
                samples: job.sample.iter().sum(),
                // The first trial has only measured the speed.
                candidates: decision.trials[1..].to_vec(),
            },
            Step::Choose(decision) => Fact::RecipeChosen(decision),
        };
        self.count_trials();
        self.notify(fact);
        self.end_with_choice();
    }

    fn count_trials(&mut self) {
        let results = &self.search_state.results;
        let counted = self
            .spec
            .search
            .as_ref()
            .zip(self.job())
            .map(|(space, job)| Fact::TrialsCounted {
                done: results.len() as u64,
                total: search::expected_trials(space, &job, results) as u64,
            });
        self.notify_all(counted);
    }

    pub(super) fn job(&self) -> Option<Job> {
        let (split, sample) = (self.dataset.split()?, self.search_state.sample.as_ref()?);
        Some(Job {
            train: split.train.len(),
            validation: split.validation.len(),
            test: split.test.len(),
            outputs: self.dataset.outputs(),
            sample: [sample.train.len(), sample.validation.len()],
            balanced_sample: self.balanced_sample.len(),
            // An elastic job may have more than it started with.
            workers: self.spec.workers.max(self.members.world_size()),
            on_gpu: self.all_scans(|scan| scan.on_gpu),
            network: self.timer.network,
            ranks: self.members.world_size(),
            time: self.spec.budget.time.map(|total| TimeLimit {
                total,
                left: total.saturating_sub(self.before + self.now),
            }),
        })
    }

    /// Starts `trial` on all ranks, unless one is running.
    fn start_trial(&mut self, trial: Trial) {
        let (Phase::Searching(running @ None), Some(space), Some(sample)) = (
            &mut self.phase,
            &self.spec.search,
            &self.search_state.sample,
        ) else {
            return;
        };
        *running = Some(trial.clone());
        let plan = space.probe_plan(&trial, sample, &self.balanced_sample, self.generation);
        self.send_ranks(&Command::Probe(plan));
        self.count_trials();
        self.notify(Fact::TrialStarted(trial));
    }

    pub(super) fn on_trial_ended(&mut self, worker: WorkerId, generation: u64, score: TrialScore) {
        if let Phase::Searching(running) = &mut self.phase
            && generation == self.generation
            && self.members.lowest_rank() == Some(worker)
            && let Some(trial) = running.take()
        {
            self.mark_stepped();
            let local_rank = self.members.local_rank(worker);
            self.local_workers.reset_restarts(local_rank);
            self.record_trial(TrialResult { trial, score });
        }
    }

    /// Records that the running trial has no score, so that neither this run nor a resumed one repeats it.
    pub(super) fn fail_trial(&mut self) {
        if let Phase::Searching(running) = &mut self.phase
            && let Some(trial) = running.take()
        {
            let score = TrialScore {
                loss: f64::NAN,
                metric: f64::NAN,
                ..TrialScore::default()
            };
            self.record_trial(TrialResult { trial, score });
        }
    }

    fn record_trial(&mut self, result: TrialResult) {
        let search = self.spec.search.as_ref().zip(self.job());
        let overview = search.and_then(|(space, job)| search::overview(space, &job, &result));
        self.search_state.results.push(result.clone());
        self.notify(Fact::TrialEnded(result));
        self.notify_all(overview.map(Fact::SearchPlanned));
    }

    /// Ends this state machine and shuts down the local workers. External workers lose their session, and
    /// reconnect to get the chosen settings.
    pub(super) fn end_with_choice(&mut self) {
        let reason = StopReason::ModelSelected;
        for worker in Vec::from_iter(self.members.filter(|member| member.local_rank.is_some())) {
            self.dismiss(worker, ShutdownReason::Ended(reason), false);
        }
        self.phase = Phase::Closed;
        self.out.push(Action::End(Ok(reason)));
    }
}
