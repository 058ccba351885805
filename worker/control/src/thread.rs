//! What the training thread does, one task after the other.
//!
//! ```text
//! Scan ─▶ Prepare ─▶ Assign ─▶ ( Plan ─▶ EpochResult )* ─▶ Finish ─▶ Shutdown
//!                           ▲             │ a peer or the coordinator is lost
//!                           └──── AbortGeneration ◀──┘
//! ```
//!
//! A broken group is not a failure of this worker: the worker reports it, retains its state, and
//! waits for the next order.

mod forming;
mod testing;
#[cfg(test)]
mod tests;
mod training;

use std::collections::VecDeque;
use std::sync::Arc;

use crate::inbox::Inbox;
use crate::orders::{Order, TrainError};
use crate::task::{Best, Done, State, Task};
use protocol::{
    Assignment, EpochPlan, EpochResult, FailureKind, Finish, Phases, Report, RetainedState,
    SaveState, ValidationSum,
};
use testing::TestSet;

#[derive(Debug)]
enum Doing {
    Idle,
    Preparing,
    Loading(Assignment),
    Rendezvous(Assignment),
    Broadcasting(Assignment),
    /// In this generation.
    Probing(u64),
    Training(Progress),
    Averaging(Progress),
    Checking(Progress),
    Validating(Progress),
    Copying(EpochResult),
    Predicting(TestSet),
    Testing(TestSet),
}

/// An epoch, and the rank's progress in it.
#[derive(Debug)]
struct Progress {
    plan: Arc<EpochPlan>,
    /// Steps, and chunks, that the thread has begun.
    begun: usize,
    chunks_begun: usize,
    /// Steps whose results are known.
    steps: usize,
    /// The step after which the state was last compared with those of the other ranks.
    checked: usize,
    sums: Vec<ValidationSum>,
    phases: Phases,
}

impl Progress {
    fn new(plan: Arc<EpochPlan>) -> Self {
        Self {
            plan,
            begun: 0,
            chunks_begun: 0,
            steps: 0,
            checked: 0,
            sums: Vec::new(),
            phases: Phases::default(),
        }
    }
}

/// The training thread's control flow. It owns the state and the best weights.
#[derive(Debug)]
pub struct Control<S: State> {
    /// Whether an epoch ends with [`Task::AverageBatchNorm`].
    averages: bool,
    /// Steps of an epoch after which states are compared; 0 for none but the last.
    check_every: u32,
    /// It was in a group since it decoded its part, which begins when all is decoded.
    prepared: bool,
    state: Option<S>,
    /// The state is being filled for the first time, and is not usable yet.
    incomplete: bool,
    best: Option<Best<S::Weights>>,
    /// Of the group that is formed.
    generation: Option<u64>,
    doing: Doing,
    /// Tasks before whatever else `doing` asks for.
    queue: VecDeque<Task>,
}

impl<S: State> Control<S> {
    /// A thread without a state. With `averages`, ranks average their BatchNorm statistics at
    /// the end of each epoch. States are compared after every `check_every` steps of an epoch (0 for
    /// never), and after its last one.
    pub fn new(averages: bool, check_every: u32) -> Self {
        Self {
            averages,
            check_every,
            prepared: false,
            state: None,
            incomplete: false,
            best: None,
            generation: None,
            doing: Doing::Idle,
            queue: VecDeque::new(),
        }
    }

    /// The state, also one that is being filled.
    pub fn state(&self) -> Option<&S> {
        self.state.as_ref()
    }

    /// The same, for the task that changes it.
    pub fn state_mut(&mut self) -> Option<&mut S> {
        self.state.as_mut()
    }

    pub fn best(&self) -> Option<&Best<S::Weights>> {
        self.best.as_ref()
    }

    /// What the worker keeps without a group.
    pub fn retained(&self) -> RetainedState {
        let state = self.state.as_ref().filter(|_| !self.incomplete);
        RetainedState {
            prepared: self.prepared,
            retained: state.map(State::position),
            best: self.best.as_ref().map(|best| best.of.epoch),
        }
    }

    /// The next task. Orders are taken from `inbox` one at a time, and only between tasks.
    pub fn next(&mut self, inbox: &mut Inbox) -> Task {
        loop {
            if let Some(task) = self.queue.pop_front() {
                if let Task::Broadcast(assignment) = &task {
                    self.catch_up(assignment);
                }
                return task;
            }
            match std::mem::replace(&mut self.doing, Doing::Idle) {
                Doing::Training(progress) => {
                    if let Some(task) = self.next_step(progress, inbox) {
                        return task;
                    }
                }
                Doing::Validating(progress) => {
                    if let Some(task) = self.next_chunk(progress, inbox) {
                        return task;
                    }
                }
                Doing::Testing(test) => self.next_test(test, inbox),
                Doing::Idle => match inbox.pop() {
                    Some(order) => self.begin(order),
                    None => return Task::Wait,
                },
                // Its task is still being performed.
                busy => {
                    self.doing = busy;
                    return Task::Wait;
                }
            }
        }
    }

    /// Handles the result of the last task. [`TrainError::Collective`] breaks only the group; any
    /// other error ends the thread.
    pub fn done(&mut self, result: Result<Done<S>, TrainError>) {
        let done = match result {
            Ok(done) => done,
            Err(TrainError::Collective(message)) => {
                self.leave();
                let kind = FailureKind::Collective;
                let report = Report::Failed { kind, message };
                return self.queue.push_back(Task::Report(report));
            }
            Err(error) => return self.end(Err(error)),
        };
        // A task that was queued before the one that `doing` waits for has succeeded.
        let before = !self.queue.is_empty();
        match (std::mem::replace(&mut self.doing, Doing::Idle), done) {
            (doing, Done::Plain) if before => self.doing = doing,
            (Doing::Preparing, Done::Prepared(prepared)) => self.report(Report::Prepared(prepared)),
            (doing @ (Doing::Loading(_) | Doing::Broadcasting(_)), Done::Created(state)) => {
                self.state = Some(state);
                self.doing = doing;
            }
            (Doing::Loading(assignment), _) => self.loaded(assignment),
            (Doing::Rendezvous(assignment), _) => self.joined(assignment),
            (Doing::Broadcasting(assignment), _) => self.received(&assignment),
            (Doing::Probing(generation), Done::Probed(score)) => {
                self.report(Report::Probed { generation, score });
            }
            (Doing::Probing(_), _) => {}
            (Doing::Training(progress), Done::Stepped(results)) => self.stepped(progress, results),
            (Doing::Averaging(progress), _) => self.check(progress),
            (Doing::Checking(progress), Done::Checksum(checksum)) => {
                self.checked(progress, checksum);
            }
            (Doing::Validating(mut progress), Done::Validated { sums, seconds }) => {
                progress.sums.extend(sums);
                progress.phases.validation += seconds;
                self.doing = Doing::Validating(progress);
            }
            (Doing::Copying(result), Done::Copied(weights)) => {
                self.best = Some(Best {
                    of: result,
                    weights,
                });
                self.next_epoch();
            }
            (Doing::Predicting(test), _) => self.doing = Doing::Testing(test),
            (Doing::Testing(test), Done::Tested(sum)) => self.tested(test, sum),
            // A report or a checkpoint between two steps.
            (doing, _) => self.doing = doing,
        }
    }

    fn begin(&mut self, order: Order) {
        match order {
            Order::Scan => {
                self.leave();
                self.queue.push_back(Task::Scan(self.retained()));
            }
            Order::Prepare(prepare) => {
                // It may be a part of a cache that others never fill.
                self.prepared = false;
                self.doing = Doing::Preparing;
                self.queue.push_back(Task::Prepare(prepare));
            }
            Order::Assign(assignment) => {
                self.leave();
                self.assigned(assignment);
            }
            // A plan for a group that this worker has left meanwhile is ignored.
            Order::Plan(plan) if self.generation == Some(plan.generation) => {
                self.doing = Doing::Training(Progress::new(plan));
            }
            Order::Probe(order) if self.generation == Some(order.generation) => {
                self.doing = Doing::Probing(order.generation);
                self.queue.push_back(Task::Probe(order));
            }
            Order::Plan(_) | Order::Probe(_) => {}
            Order::EpochResult(result) => self.take_result(result),
            Order::AbortGeneration(generation) => {
                self.leave();
                self.report(Report::GenerationAborted {
                    generation,
                    retained: self.retained().retained,
                });
            }
            Order::SaveState(what) => self.save(what),
            Order::Finish(Finish {
                generation,
                predict,
                test,
            }) => {
                let test = TestSet::new(generation, test);
                if predict.is_empty() {
                    self.doing = Doing::Testing(test);
                } else {
                    self.doing = Doing::Predicting(test);
                    self.queue.push_back(Task::Predict(predict));
                }
            }
            Order::Shutdown => self.end(Ok(())),
        }
    }

    fn take_result(&mut self, result: EpochResult) {
        let epoch = self.state.as_ref().map(|state| state.position().epoch);
        match (epoch == Some(result.epoch), result.improved) {
            (true, true) => {
                self.doing = Doing::Copying(result);
                self.queue.push_back(Task::CopyWeights);
            }
            (true, false) => self.next_epoch(),
            // The state is of another epoch: it came from another rank.
            (false, _) => {}
        }
    }

    fn next_epoch(&mut self) {
        if let Some(state) = &mut self.state {
            state.next_epoch();
        }
    }

    fn save(&mut self, what: SaveState) {
        let retained = self.retained();
        let there = match what {
            SaveState::Best(epoch) => retained.best == Some(epoch),
            SaveState::Checkpoint => retained.retained.is_some(),
        };
        if there {
            return self.queue.push_back(Task::Upload(what));
        }
        let what = match what {
            SaveState::Best(epoch) => format!("the best weights of epoch {epoch}"),
            SaveState::Checkpoint => "a checkpoint".to_owned(),
        };
        let message = format!("the coordinator asked for {what}, which this worker does not have");
        self.end(Err(TrainError::Internal(message)));
    }

    /// Leaves the group. The changes of a failed step are reverted, and a state that is not
    /// complete is dropped.
    fn leave(&mut self) {
        if let Some(state) = &mut self.state {
            state.undo_step();
        }
        if std::mem::replace(&mut self.incomplete, false) {
            self.state = None;
        }
        self.generation = None;
        self.doing = Doing::Idle;
        self.queue.clear();
        self.queue.push_back(Task::Leave);
    }

    fn report(&mut self, report: Report) {
        self.queue.push_back(Task::Report(report));
    }

    fn end(&mut self, result: Result<(), TrainError>) {
        self.queue.clear();
        self.queue.push_back(Task::End(result));
    }
}
