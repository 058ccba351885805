//! The one place to which the stages of a job report. The console, `/status`, the metrics and `plan.json` all show
//! what it holds.

use coordinator_core::Fact;
use coordinator_core::event::{Outcome, StopReason};
use coordinator_core::plan::{Plan, Task};
use report::scores::format_score;
use scoring::{Metric, Scores};
use tokio::sync::watch;

use super::view::{RunView, Test};

/// A handle to the plan of the job. It is cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Stages(watch::Sender<Plan>);

impl Stages {
    pub fn plan(&self) -> Plan {
        self.0.borrow().clone()
    }

    /// Changes the plan. Only the current stage does so, from one thread at a time.
    pub fn change<T>(&self, change: impl FnOnce(&mut Plan) -> T) -> T {
        let mut plan = self.plan();
        let returned = change(&mut plan);
        self.0.send_replace(plan);
        returned
    }

    pub fn subscribe(&self) -> watch::Receiver<Plan> {
        self.0.subscribe()
    }

    /// Reports the work that a `fact` of the job's own run shows. Returns the plan if the fact concerns it.
    pub(super) fn apply(&self, fact: &Fact, view: &RunView) -> Option<Plan> {
        match fact {
            Fact::TrialsCounted { done, total } => self.change(|plan| plan.count(*done, *total)),
            Fact::EpochStarted { .. } | Fact::EpochEnded { .. } => {
                self.change(|plan| count_epochs(plan, view))
            }
            Fact::Testing { samples } => self.change(|plan| {
                if is_test_next(plan) {
                    finish_training(plan, view);
                    plan.start_next();
                    plan.count(0, *samples);
                }
            }),
            _ => return None,
        }
        Some(self.plan())
    }

    /// Reports the end of the job's own run. A run that has only prepared the next one leaves its stage running.
    pub(super) fn end(&self, outcome: &Outcome, is_complete: bool, view: &RunView) -> Plan {
        self.change(|plan| {
            if !is_complete {
                if *outcome != Ok(StopReason::ModelSelected) {
                    plan.stop();
                }
                return;
            }
            // The time may run out in the trials.
            while plan
                .current()
                .is_some_and(|stage| stage.task < Task::Training)
            {
                plan.skip("the run has ended");
            }
            let has_tested = plan.is_at(Task::Test) || is_test_next(plan);
            finish_training(plan, view);
            match &view.test {
                _ if !has_tested => {}
                Test::Made(figures) => {
                    let samples = figures.samples;
                    plan.count(samples, samples);
                    plan.finish(format!("test {}", headline(view, &figures.scores)));
                }
                Test::None | Test::Missed => plan.skip("no test set"),
            }
        });
        self.plan()
    }
}

/// Whether the run is training, and its workers will go on to the test.
fn is_test_next(plan: &Plan) -> bool {
    let training = plan.current().filter(|stage| stage.task == Task::Training);
    training.is_some_and(|stage| plan.tests_in_training(stage.subject))
}

fn count_epochs(plan: &mut Plan, view: &RunView) {
    if plan.is_at(Task::Training) {
        plan.count(view.record.epochs.len() as u64, view.epochs.into());
    }
}

fn finish_training(plan: &mut Plan, view: &RunView) {
    if !plan.is_at(Task::Training) {
        return;
    }
    count_epochs(plan, view);
    plan.finish(match view.record.best() {
        Some(best) => format!(
            "validation {} in epoch {}",
            headline(view, &best.scores),
            best.epoch
        ),
        None => "no best epoch".to_owned(),
    });
}

fn headline(view: &RunView, scores: &Scores) -> String {
    let metric = Metric::headline(view.objective);
    format!("{} {}", metric.title(), format_score(metric, scores))
}
