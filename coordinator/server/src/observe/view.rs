//! The state of a running job: its [`RunRecord`], plus what the run directory does not store, such as the current epoch
//! and the ranks. The view accumulates the core's facts; the console, the metrics and the status page read the view.

use std::collections::BTreeMap;
use std::time::{Instant, SystemTime};

use coordinator_core::event::{
    GpuUsage, MemberInfo, Position, Precision, Ranked, StepReport, TestFigures, WaitReason,
};
use coordinator_core::schedule::GroupLrs;
use coordinator_core::search::TrialResult;
use coordinator_core::warning::{Warning, WarningKind};
use coordinator_core::{Fact, WorkerId};
use report::assessment::Assessment;
use rundir::record::{JournalEntry, RunRecord};
use scoring::{Breakdown, Evaluation, Objective, Targets};
use serde::Serialize;

use super::epoch_progress::{CompletedStep, EpochProgress};
use super::metrics::{RunState, WorkerState};
use super::stragglers::Stragglers;
use crate::net::clock::unix_seconds;

#[derive(Debug, Default)]
pub(crate) struct RunView {
    pub(super) objective: Objective,
    pub(super) record: RunRecord,
    /// The validation results of the epochs that were the best, to which a run may roll back.
    breakdowns: BTreeMap<u32, Breakdown>,
    /// The journal's warnings by their kind. `record` keeps only the newest events.
    warnings: BTreeMap<WarningKind, Warning>,
    /// The trials that have ended, which outlast those events too.
    pub(super) trials: Vec<TrialResult>,
    /// The Unix time at which the search expects its trials and candidates to be done.
    pub(super) planned_end: Option<f64>,
    /// The results of the best weights, without the remarks that need the run directory.
    pub(super) results: Option<Assessment>,
    pub(super) epochs: u32,
    pub(super) data: Data,
    pub(super) state: RunState,
    pub(super) waiting_for: Option<String>,
    /// The Unix time of the last step that all ranks completed, or of the last change of `state`.
    pub(super) progressed: f64,
    pub(super) generation: u64,
    pub(super) precision: Option<Precision>,
    /// The workers of the current generation in rank order, followed by those that have no rank.
    pub(super) workers: Vec<WorkerView>,
    pub(super) lrs: Option<GroupLrs>,
    epoch: EpochProgress,
    pub(super) stragglers: Stragglers,
    /// The last step that all ranks have completed.
    pub(super) last_step: Option<CompletedStep>,
    /// Whether the last fact completed `last_step`.
    stepped: bool,
    pub(super) test: Test,
    /// The position of the newest durable checkpoint, or the run's start before the first one.
    pub(super) durable: Position,
    pub(super) predictions: Option<SystemTime>,
    expected: usize,
    /// The number of lost workers that have neither been replaced nor rejoined.
    pub(super) missing: usize,
}

#[derive(Debug, Default)]
pub(super) struct Data {
    pub(super) classes: Vec<String>,
    pub(super) labels: Vec<u32>,
    pub(super) targets: Vec<Targets>,
    /// The numbers of training, validation and test images.
    pub(super) images: [usize; 3],
}

#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct WorkerView {
    #[serde(skip)]
    pub worker: WorkerId,
    /// The number of the candidate that the worker trains, during a comparison.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub candidate: Option<usize>,
    pub rank: Option<usize>,
    pub host: String,
    /// The worker's device: `cpu`, or `cuda:` followed by an index.
    pub device: String,
    pub state: WorkerState,
    pub step: u64,
    /// The worker's fraction of each global batch, from 0 to 1.
    pub batch_share: Option<f64>,
    /// The worker's median compute time per step, divided by the median of all ranks. `None` until the worker
    /// has completed a step.
    pub straggler_ratio: Option<f64>,
    /// The Unix time of the worker's last heartbeat.
    pub heartbeat_timestamp: Option<f64>,
    /// The load of the worker's GPU at that heartbeat.
    pub gpu: Option<GpuUsage>,
}

impl WorkerView {
    pub(super) fn new(worker: WorkerId, host: &str, state: WorkerState) -> Self {
        Self {
            worker,
            candidate: None,
            rank: None,
            host: host.to_owned(),
            device: String::new(),
            state,
            step: 0,
            batch_share: None,
            straggler_ratio: None,
            heartbeat_timestamp: None,
            gpu: None,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Default)]
pub(super) enum Test {
    /// The run has no test set, or is still training.
    #[default]
    None,
    Made(Box<TestFigures>),
    Missed,
}

impl RunView {
    pub(crate) fn new(epochs: u32, expected: usize, record: RunRecord) -> Self {
        let trials = record.events.iter().filter_map(|line| match &line.entry {
            JournalEntry::Trial(result) => Some(result.into()),
            _ => None,
        });
        Self {
            warnings: record.warnings(),
            trials: trials.collect(),
            record,
            epochs,
            expected,
            waiting_for: Some(WaitReason::Workers { missing: expected }.to_string()),
            progressed: unix_seconds(),
            durable: Position::start_of(1),
            ..Self::default()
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
            Fact::Preparing { .. } | Fact::TrialStarted(_) => self.enter(RunState::Preparing),
            // No step is expected while the head is fitted, and the throughput is measured from the end of
            // the fit.
            Fact::Fitting { .. } => {
                self.enter(RunState::Preparing);
                self.epoch.started = Some(Instant::now());
            }
            Fact::SearchPlanned(plan) => self.planned_end = Some(unix_seconds() + plan.seconds),
            Fact::TrialEnded(result) => self.trials.push(result.clone()),
            Fact::Stopping(_) => self.enter(RunState::Finishing),
            Fact::SplitReady {
                classes,
                labels,
                targets,
                split,
                ..
            } => {
                self.data = Data {
                    classes: classes.clone(),
                    labels: labels.clone(),
                    targets: targets.clone(),
                    images: [&split.train, &split.validation, &split.test].map(Vec::len),
                };
                self.assess();
            }
            Fact::EpochEnded {
                epoch, breakdown, ..
            } => self.validated(epoch.epoch, Breakdown::clone(breakdown)),
            Fact::Joined {
                member,
                members,
                expected,
            } => self.joined(member, *members, *expected),
            Fact::Lost { member, .. } => self.lost(member.worker),
            Fact::Left { member } | Fact::Refused { member, .. } => self.gone(member.worker),
            Fact::GroupFormed {
                generation,
                ranks,
                precision,
                ..
            } => {
                self.precision = Some(*precision);
                self.formed(*generation, ranks);
            }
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
                let next = EpochProgress::new(*epoch, *completed, *steps, slices.len() as u32);
                self.epoch = next.after(&self.epoch);
                self.share_batch(slices, *completed);
            }
            Fact::Step { rank, report } => self.step(*rank, report),
            Fact::Tested(figures) => self.tested(figures.clone()),
            Fact::TestMissed => self.test = Test::Missed,
            Fact::RolledBack { position, .. } => {
                self.durable = self.durable.min(*position);
                self.assess();
            }
            _ => {}
        }
    }

    /// Records each rank's fraction of the global batch when an epoch starts, or resumes after `completed` steps.
    fn share_batch(&mut self, slices: &[u32], completed: u32) {
        let batch: u32 = slices.iter().sum();
        for (worker, samples) in self.workers.iter_mut().zip(slices) {
            worker.batch_share = Some(f64::from(*samples) / f64::from(batch.max(1)));
            worker.step = completed.into();
        }
    }

    /// Takes the validation results of an epoch. They come again once they have their confidence intervals.
    pub(super) fn validated(&mut self, epoch: u32, breakdown: Breakdown) {
        if self.record.best_epoch() == Some(epoch) || self.breakdowns.contains_key(&epoch) {
            self.breakdowns.insert(epoch, breakdown);
            self.assess();
        }
    }

    pub(super) fn tested(&mut self, figures: TestFigures) {
        self.test = Test::Made(Box::new(figures));
        self.assess();
    }

    pub(super) fn has_warning(&self, warning: &Warning) -> bool {
        self.warnings.get(&warning.kind) == Some(warning)
    }

    pub(super) fn warned(&mut self, warning: Warning) {
        self.warnings.insert(warning.kind, warning);
        self.assess();
    }

    fn assess(&mut self) {
        let test = match &self.test {
            Test::Made(test) => Some(TestFigures::clone(test)),
            Test::None | Test::Missed => None,
        };
        self.results = self.record.best().map(|best| Assessment {
            names: self.data.classes.clone(),
            data_warnings: self.warnings.values().cloned().collect(),
            ..Assessment::new(
                self.objective,
                best,
                self.breakdowns.get(&best.epoch).cloned(),
                test,
            )
        });
    }

    pub(super) fn best_evaluation(&self) -> Option<&Evaluation> {
        Some(&self.breakdowns.get(&self.record.best_epoch()?)?.validation)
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
        let ranks = ranks.iter().enumerate().map(|(rank, worker)| WorkerView {
            rank: Some(rank),
            device: worker.device.clone(),
            ..WorkerView::new(worker.worker, &worker.host, WorkerState::Healthy)
        });
        self.workers.splice(0..0, ranks);
    }

    fn step(&mut self, rank: u32, report: &StepReport) {
        if self.state == RunState::Preparing {
            self.enter(RunState::Training);
        }
        self.stragglers
            .add(rank as usize, report.busy_seconds(), report.samples);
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

    /// Adds a worker that has joined. It has no rank until the next process group forms.
    fn joined(&mut self, member: &MemberInfo, members: usize, expected: usize) {
        self.expected = expected;
        // After the first generation, the core reports what the run waits for.
        if self.generation == 0 && self.state == RunState::Waiting {
            let missing = expected.saturating_sub(members);
            self.waiting_for = (missing > 0).then(|| WaitReason::Workers { missing }.to_string());
        }
        self.workers.push(WorkerView {
            heartbeat_timestamp: Some(unix_seconds()),
            ..WorkerView::new(member.worker, &member.host, WorkerState::Joined)
        });
    }

    fn lost(&mut self, worker: WorkerId) {
        self.missing += 1;
        self.gone(worker);
    }

    /// Removes a worker that has left the run. If it had a rank, that rank is shown as lost until another
    /// worker holds it.
    fn gone(&mut self, worker: WorkerId) {
        self.workers.retain_mut(|view| {
            let gone = view.worker == worker;
            if gone {
                view.state = WorkerState::Lost;
                view.gpu = None;
            }
            !gone || view.rank.is_some()
        });
    }

    /// Records a heartbeat, and returns the worker's rank if it has one.
    pub(super) fn heard(
        &mut self,
        worker: WorkerId,
        now: f64,
        gpu: Option<GpuUsage>,
    ) -> Option<usize> {
        let view = self.workers.iter_mut().find(|view| view.worker == worker)?;
        (view.heartbeat_timestamp, view.gpu) = (Some(now), gpu);
        view.rank
    }

    /// Returns the number of missing workers, given the number that have joined. A worker that joins replaces
    /// a lost one.
    pub(super) fn census(&mut self, joined: usize) -> usize {
        self.missing = self.missing.min(self.expected.saturating_sub(joined));
        self.missing
    }

    pub(super) fn completed(&self) -> Option<&CompletedStep> {
        self.last_step.as_ref().filter(|_| self.stepped)
    }

    /// Returns the current epoch, the steps of it that all ranks have completed, and its total steps. Before
    /// the first step of a resumed run, the epoch is the last finished one.
    pub(super) fn position(&self) -> (u32, u32, u32) {
        let epoch = match self.epoch.epoch {
            0 => self.record.epochs.len() as u32,
            epoch => epoch,
        };
        (epoch, self.epoch.slowest(), self.epoch.steps)
    }

    pub(super) fn checkpoint_lag(&self) -> u64 {
        let steps = u64::from(self.epoch.steps);
        let index = |epoch: u32, completed: u32| u64::from(epoch) * steps + u64::from(completed);
        let durable = index(self.durable.epoch, self.durable.completed);
        let now = index(self.epoch.epoch, self.epoch.slowest());
        now.saturating_sub(durable)
    }
}
