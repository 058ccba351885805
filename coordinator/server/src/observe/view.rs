//! A run that goes on, as its facts tell it: its record, and what the run directory does not have, such as the epoch
//! under way and the ranks. The observers show this, and rebuild nothing.

use std::collections::BTreeMap;
use std::time::{Instant, SystemTime};

use super::metrics::{RunState, WorkerState};
use super::stragglers::Stragglers;
use crate::net::clock::unix_seconds;
use coordinator_core::event::{MemberInfo, Position, Ranked, StepReport, TestFigures, WaitReason};
use coordinator_core::schedule::GroupLrs;
use coordinator_core::{Fact, WorkerId};
use rundir::record::RunRecord;
use serde::{Serialize, Serializer};

#[derive(Debug)]
pub(crate) struct RunView {
    pub(super) record: RunRecord,
    pub(super) epochs: u32,
    pub(super) data: Data,
    pub(super) state: RunState,
    pub(super) waiting_for: Option<String>,
    /// Unix time of the last step of all ranks, or of the beginning of this state.
    pub(super) progressed: f64,
    pub(super) generation: u64,
    /// The ranks of the current generation in their order, then those that wait for one.
    pub(super) workers: Vec<WorkerView>,
    pub(super) lrs: Option<GroupLrs>,
    epoch: EpochSoFar,
    stragglers: Stragglers,
    /// The last step that all ranks have completed.
    pub(super) last_step: Option<CompletedStep>,
    /// The last fact completed it.
    stepped: bool,
    pub(super) test: Test,
    /// The newest durable checkpoint; at first what a run begins with.
    pub(super) durable: Position,
    pub(super) predictions: Option<SystemTime>,
    expected: usize,
    /// Workers that were lost, and neither replaced nor come back.
    missing: usize,
}

#[derive(Debug, Default)]
pub(super) struct Data {
    pub(super) classes: Vec<String>,
    pub(super) labels: Vec<u32>,
    /// Images that train, validate and test.
    pub(super) images: [usize; 3],
}

#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct WorkerView {
    #[serde(skip)]
    pub worker: WorkerId,
    pub rank: Option<usize>,
    pub host: String,
    /// Its device, `cpu`, or `cuda:` and an index.
    pub device: String,
    #[serde(serialize_with = "worker_label")]
    pub state: WorkerState,
    pub step: u64,
    /// Its slice of each batch, 0 to 1.
    pub batch_share: Option<f64>,
    /// Its median busy time of a step over the group's, once all have made one.
    pub straggler_ratio: Option<f64>,
    /// Unix time of its last heartbeat.
    pub heartbeat_timestamp: Option<f64>,
}

fn worker_label<S: Serializer>(state: &WorkerState, to: S) -> Result<S::Ok, S::Error> {
    to.serialize_str(state.label())
}

impl WorkerView {
    pub(super) fn new(worker: WorkerId, host: &str, state: WorkerState) -> Self {
        Self {
            worker,
            rank: None,
            host: host.to_owned(),
            device: String::new(),
            state,
            step: 0,
            batch_share: None,
            straggler_ratio: None,
            heartbeat_timestamp: None,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Test {
    /// There is no test set, or training goes on.
    None,
    Made(TestFigures),
    Missed,
}

#[derive(Debug, Clone, PartialEq)]
pub struct CompletedStep {
    pub epoch: u32,
    pub epochs: u32,
    pub step: u64,
    pub steps: u64,
    /// Mean training loss of this epoch so far. After a resume it begins with the next step: the sum of those
    /// before is in the workers' state, which adds it to the loss of the whole epoch.
    pub loss: f64,
    pub images_per_second: f64,
    /// Steps of these that the current generation has made.
    pub made: u64,
    pub elapsed: f64,
    pub samples: u64,
}

#[derive(Debug, Clone, Copy, Default)]
struct Losses {
    samples: u64,
    sum: f64,
}

impl Losses {
    fn add(&mut self, other: Self) {
        self.samples += other.samples;
        self.sum += other.sum;
    }
}

/// The epoch under way: its losses, and the speed of the current generation.
#[derive(Debug)]
struct EpochSoFar {
    epoch: u32,
    steps: u32,
    /// Steps that former generations have made.
    before: u32,
    started: Instant,
    /// The steps of rank 0: more than the time since the start where its reports came late.
    seconds: f64,
    samples: u64,
    /// Of each step, those of former generations too.
    by_step: Vec<Losses>,
    losses: Losses,
    /// Of a step that not all ranks have completed.
    uncounted: u64,
    completed: BTreeMap<u32, u32>,
}

impl EpochSoFar {
    fn new(epoch: u32, completed: u32, steps: u32, world_size: u32) -> Self {
        Self {
            epoch,
            steps,
            before: completed,
            started: Instant::now(),
            seconds: 0.0,
            samples: 0,
            by_step: Vec::new(),
            losses: Losses::default(),
            uncounted: 0,
            completed: (0..world_size).map(|rank| (rank, completed)).collect(),
        }
    }

    /// Takes over the steps that are not made again, if `former` is the same epoch.
    fn after(mut self, former: &Self) -> Self {
        if former.epoch == self.epoch {
            let made = former.by_step.iter().take(self.before as usize);
            self.by_step.extend(made);
            self.by_step.iter().for_each(|step| self.losses.add(*step));
        }
        self
    }

    /// Steps that every rank has completed.
    fn slowest(&self) -> u32 {
        self.completed.values().copied().min().unwrap_or(0)
    }

    fn add(&mut self, rank: u32, report: &StepReport, epochs: u32) -> Option<CompletedStep> {
        let before = self.slowest();
        self.completed.insert(rank, report.completed);
        let samples = u64::from(report.samples);
        self.samples += samples;
        self.uncounted += samples;
        let losses = Losses {
            samples,
            sum: report.loss_sum,
        };
        let made = report.completed.max(1) as usize;
        if self.by_step.len() < made {
            self.by_step.resize(made, Losses::default());
        }
        self.by_step[made - 1].add(losses);
        self.losses.add(losses);
        if rank == 0 {
            self.seconds += report.seconds;
        }
        let step = self.slowest();
        if step == before {
            return None;
        }
        let elapsed = self.started.elapsed().as_secs_f64().max(self.seconds);
        Some(CompletedStep {
            epoch: self.epoch,
            epochs,
            step: step.into(),
            steps: self.steps.into(),
            loss: self.losses.sum / self.losses.samples.max(1) as f64,
            images_per_second: self.samples as f64 / elapsed.max(1e-9),
            made: step.saturating_sub(self.before).into(),
            elapsed,
            samples: std::mem::take(&mut self.uncounted),
        })
    }
}

impl RunView {
    pub(crate) fn new(epochs: u32, expected: usize, record: RunRecord) -> Self {
        Self {
            record,
            epochs,
            data: Data::default(),
            state: RunState::Waiting,
            waiting_for: Some(WaitReason::Workers { missing: expected }.to_string()),
            progressed: unix_seconds(),
            generation: 0,
            workers: Vec::new(),
            lrs: None,
            epoch: EpochSoFar::new(0, 0, 0, 0),
            stragglers: Stragglers::default(),
            last_step: None,
            stepped: false,
            test: Test::None,
            durable: Position::start_of(1),
            predictions: None,
            expected,
            missing: 0,
        }
    }

    pub(super) fn apply(&mut self, fact: &Fact) {
        self.stepped = false;
        self.record.apply(fact);
        match fact {
            Fact::Waiting(reason) => {
                self.enter(RunState::Waiting);
                self.waiting_for = Some(reason.to_string());
            }
            Fact::Preparing { .. } | Fact::Probing { .. } => self.enter(RunState::Preparing),
            // No step is expected meanwhile, and their speed counts from its end.
            Fact::Fitting { .. } => {
                self.enter(RunState::Preparing);
                self.epoch.started = Instant::now();
            }
            Fact::Stopping(_) => self.enter(RunState::Finishing),
            Fact::SplitReady {
                classes,
                labels,
                split,
                ..
            } => {
                self.data = Data {
                    classes: classes.clone(),
                    labels: labels.clone(),
                    images: [&split.train, &split.validation, &split.test].map(Vec::len),
                }
            }
            Fact::Joined {
                member,
                members,
                expected,
            } => self.joined(member, *members, *expected),
            Fact::Lost { member, .. } => {
                self.missing += 1;
                self.gone(member.worker);
            }
            Fact::Left { member } | Fact::Refused { member, .. } => self.gone(member.worker),
            Fact::GroupFormed {
                generation, ranks, ..
            } => self.formed(*generation, ranks),
            Fact::EpochStarted {
                epoch,
                epochs,
                completed,
                steps,
                slices,
                lrs,
                ..
            } => {
                self.enter(RunState::Training);
                self.epochs = *epochs;
                self.lrs = Some(lrs.clone());
                let next = EpochSoFar::new(*epoch, *completed, *steps, slices.len() as u32);
                self.epoch = next.after(&self.epoch);
                let batch: u32 = slices.iter().sum();
                for (worker, samples) in self.workers.iter_mut().zip(slices) {
                    worker.batch_share = Some(f64::from(*samples) / f64::from(batch.max(1)));
                    worker.step = (*completed).into();
                }
            }
            Fact::Step { rank, report } => self.step(*rank, report),
            Fact::Tested(figures) => self.test = Test::Made(*figures),
            Fact::TestMissed => self.test = Test::Missed,
            Fact::RolledBack { position, .. } => self.durable = self.durable.min(*position),
            _ => {}
        }
    }

    pub(super) fn enter(&mut self, state: RunState) {
        if self.state != state {
            self.progressed = unix_seconds();
        }
        self.state = state;
        if state != RunState::Waiting {
            self.waiting_for = None;
        }
    }

    fn formed(&mut self, generation: u64, ranks: &[Ranked]) {
        self.generation = generation;
        self.stragglers = Stragglers::of(ranks.len());
        let waits = |worker: &WorkerView| {
            worker.rank.is_none() && ranks.iter().all(|rank| rank.worker != worker.worker)
        };
        self.workers.retain(waits);
        let ranks = ranks.iter().enumerate().map(|(rank, of)| WorkerView {
            rank: Some(rank),
            device: of.device.clone(),
            ..WorkerView::new(of.worker, &of.host, WorkerState::Healthy)
        });
        self.workers.splice(0..0, ranks);
    }

    fn step(&mut self, rank: u32, report: &StepReport) {
        if self.state == RunState::Preparing {
            self.enter(RunState::Training);
        }
        self.stragglers.add(rank as usize, report.busy_seconds());
        if let Some(worker) = self.workers.get_mut(rank as usize) {
            worker.step = report.completed.into();
        }
        let Some(step) = self.epoch.add(rank, report, self.epochs) else {
            return;
        };
        self.progressed = unix_seconds();
        if step.step == step.steps {
            self.enter(RunState::Validating);
        }
        self.last_step = Some(step);
        self.stepped = true;
    }

    /// A worker joined: until the next group is formed it has no rank.
    fn joined(&mut self, member: &MemberInfo, members: usize, expected: usize) {
        self.expected = expected;
        // Later the core says what the run waits for.
        if self.generation == 0 && self.state == RunState::Waiting {
            let missing = expected.saturating_sub(members);
            self.waiting_for = (missing > 0).then(|| WaitReason::Workers { missing }.to_string());
        }
        self.workers.push(WorkerView {
            heartbeat_timestamp: Some(unix_seconds()),
            ..WorkerView::new(member.worker, &member.host, WorkerState::Joined)
        });
    }

    /// A worker is no member any more: a rank is shown as lost, until another holds it.
    fn gone(&mut self, worker: WorkerId) {
        self.workers.retain_mut(|view| {
            let gone = view.worker == worker;
            if gone {
                view.state = WorkerState::Lost;
            }
            !gone || view.rank.is_some()
        });
    }

    /// A worker sent a heartbeat; its rank, if it has one.
    pub(super) fn heard(&mut self, worker: WorkerId, now: f64) -> Option<usize> {
        let view = self.workers.iter_mut().find(|view| view.worker == worker)?;
        view.rank.inspect(|_| view.heartbeat_timestamp = Some(now))
    }

    /// So many workers have joined; how many are missing: a worker that joins takes the place of
    /// one that was lost.
    pub(super) fn census(&mut self, joined: usize) -> usize {
        self.missing = self.missing.min(self.expected.saturating_sub(joined));
        self.missing
    }

    pub(super) fn forget_missing(&mut self) {
        self.missing = 0;
    }

    pub(super) fn completed(&self) -> Option<&CompletedStep> {
        self.last_step.as_ref().filter(|_| self.stepped)
    }

    /// The epoch under way, the steps that all ranks have made of it, and all of its steps. Before the first step of
    /// a resumed run, its last epoch.
    pub(super) fn position(&self) -> (u32, u32, u32) {
        let epoch = match self.epoch.epoch {
            0 => self.record.epochs.len() as u32,
            epoch => epoch,
        };
        (epoch, self.epoch.slowest(), self.epoch.steps)
    }

    pub(super) fn straggler_ratios(&self) -> Vec<f64> {
        self.stragglers.ratios()
    }

    pub(super) fn checkpoint_lag(&self) -> u64 {
        let steps = u64::from(self.epoch.steps);
        let index = |epoch: u32, completed: u32| u64::from(epoch) * steps + u64::from(completed);
        let durable = index(self.durable.epoch, self.durable.completed);
        let now = index(self.epoch.epoch, self.epoch.slowest());
        now.saturating_sub(durable)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::observe::fixture::report;

    #[test]
    fn the_speed_at_the_start_of_an_epoch_is_that_of_its_steps() {
        let mut epoch = EpochSoFar::new(1, 0, 10, 1);
        // It arrives at once with the start.
        let step = epoch.add(0, &report(1, 1, 16, 1.0), 1).unwrap();
        assert_eq!(step.images_per_second, 16.0);
    }

    #[test]
    fn the_loss_after_a_recovery_is_that_of_all_steps_but_those_made_again() {
        let mut first = EpochSoFar::new(1, 0, 10, 1);
        for (completed, loss) in [(1, 3.0), (2, 2.0), (3, 9.0)] {
            first.add(0, &report(1, completed, 16, 16.0 * loss), 1);
        }
        // The third step is made again.
        let mut second = EpochSoFar::new(1, 2, 10, 1).after(&first);
        let step = second.add(0, &report(1, 3, 16, 16.0), 1).unwrap();
        assert_eq!((step.loss, step.images_per_second), (2.0, 16.0));
        let mut next = EpochSoFar::new(2, 0, 10, 1).after(&second);
        assert_eq!(next.add(0, &report(2, 1, 16, 8.0), 1).unwrap().loss, 0.5);
    }
}
