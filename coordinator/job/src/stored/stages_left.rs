//! Finds the stages that a job has left after its training, which the journal of its run does not show.

use std::path::Path;

use coordinator_core::event::StopReason;
use coordinator_core::plan::{Plan, Report, Stage, State, Subject, Task};
use input::text::printable;
use rundir::{RunState, STUDENT, StoredRun};

use crate::stored::teacher::awaits_student;

pub struct StagesLeft {
    pub names: Vec<String>,
    /// The state of the whole job. That of a [`StoredRun`] is the state of its training.
    pub state: RunState,
}

impl StagesLeft {
    pub fn of(run: &StoredRun) -> Self {
        let has_trained = matches!(run.state, RunState::Ended(_))
            && run.record.end() != Some(StopReason::NonFiniteLoss);
        let plan = has_trained.then(|| rundir::plan::read(&run.path).ok().flatten());
        let plan = plan.flatten().unwrap_or_default();
        let is_teacher = run.path.join(STUDENT).exists();
        let mut left = after_training(&plan, is_teacher);
        // Once its student trains, the student's directory has the plan.
        if is_teacher && !left.is_empty() && !awaits_student(&run.path).unwrap_or(true) {
            left.clear();
        }
        // In a bucket, these stages hold no lease while they compute.
        let is_active = match bucket::is_url(bucket::cache::origin(&run.path)) {
            true => left
                .iter()
                .any(|(_, report)| report.state == State::Running),
            false => rundir::is_running(&run.path),
        };
        Self {
            names: left.iter().map(|(stage, _)| stage.name()).collect(),
            state: match (left.is_empty(), is_active) {
                (true, _) => run.state.clone(),
                (false, true) => RunState::Running,
                (false, false) => RunState::Interrupted,
            },
        }
    }

    /// Describes the stages, if there are any.
    pub fn line(&self) -> Option<String> {
        (!self.names.is_empty()).then(|| format!("stages left: {}", self.names.join(", ")))
    }
}

/// Returns the unfinished stages of the `plan` in a run whose training has ended. A crash may have kept the plan from
/// recording that end.
fn after_training(plan: &Plan, is_teacher: bool) -> Vec<(&Stage, &Report)> {
    let subject = match is_teacher && plan.trains_teacher() {
        true => Subject::Teacher,
        false => Subject::Model,
    };
    let task = match plan.tests_in_training(subject) {
        true => Task::Test,
        false => Task::Training,
    };
    let last = Stage { subject, task };
    let stages = plan.stages.iter();
    stages
        .filter(|(stage, report)| **stage > last && !report.state.is_over())
        .collect()
}

/// Prints a note on stderr if the job in `run` has stages left, which may replace its model.
pub fn note_stages_left(run: &Path) {
    let Ok(stored) = StoredRun::read(run) else {
        return;
    };
    let left = StagesLeft::of(&stored);
    let Some(line) = left.line() else { return };
    let name = bucket::cache::origin(run);
    let name = name.display();
    let remedy = match left.state {
        RunState::Running => "wait for its job".to_owned(),
        _ => format!("`coordinator train --resume {name}` completes its job"),
    };
    let note = format!("{name} may not have its final model ({line}): {remedy}");
    eprintln!("{}", printable(&note));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(plan: &Plan, is_teacher: bool) -> Vec<String> {
        let left = after_training(plan, is_teacher).into_iter();
        left.map(|(stage, _)| stage.name()).collect()
    }

    #[test]
    fn the_end_of_training_settles_the_stages_that_its_workers_perform() {
        let mut plan = Plan::default();
        plan.require(Subject::Model, [Task::Training, Task::Test]);
        assert!(names(&plan, false).is_empty());
        plan.require(Subject::Model, [Task::Ensemble]);
        assert_eq!(names(&plan, false), ["ensemble", "test"]);
        (0..2).for_each(|_| plan.finish(String::new()));
        assert_eq!(names(&plan, false), ["test"]);
    }

    #[test]
    fn a_teacher_has_the_stages_of_its_student_left() {
        let mut plan = Plan::default();
        plan.require(Subject::Teacher, [Task::Training, Task::Test]);
        plan.require(
            Subject::Model,
            [Task::Teaching, Task::Training, Task::Export],
        );
        assert_eq!(names(&plan, true), ["teaching", "training", "export"]);
        assert_eq!(names(&plan, false), ["export"]);
    }
}
