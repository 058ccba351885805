//! Shows a run: metrics, status page, terminal, traces. It takes no decision and writes no file:
//! what it prepares to be drawn is drawn and kept by the recorder. Each observer takes facts by
//! itself; this module only hands them on.

pub mod console;
pub mod metrics;
pub mod mistakes;
pub mod status;
pub(crate) mod view;

#[cfg(test)]
mod fixture;
mod lr_finder;
mod model_card;
mod results;
mod stragglers;
mod tensorboard;
mod traces;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use common::trace::{Spans, TraceId};
use tokio::sync::watch;

use self::tensorboard::TensorBoard;
use self::traces::Traces;
use self::view::RunView;
use crate::launcher::WorkerExit;
use crate::net::clock::unix_seconds;
use crate::observe::console::Progress;
use crate::observe::metrics::{Metrics, WorkerState};
use crate::observe::status::Status;
use coordinator_core::event::Position;
use coordinator_core::words::count;
use coordinator_core::{Fact, WorkerId};
pub use lr_finder::LrFinder;
pub use model_card::About;
pub use results::{Prediction, Predictions};
use rundir::RunHistory;
use rundir::record::{JournalEntry, JournalLine, RunRecord};
use rundir::tensorboard::{Entry, Settings};
pub use tensorboard::JUDGED_BY;

pub struct Setup {
    pub run_dir: PathBuf,
    pub about: status::About,
    pub epochs: u32,
    /// A tenth of its learning rates, as `--layer-lr` reads them.
    pub lower_lrs: String,
    pub card: About,
    /// The settings that TensorBoard shows, if it is to show the run.
    pub tensorboard: Option<Settings>,
    pub lr_finder: Option<LrFinder>,
    pub record: RunRecord,
}

pub struct Observers {
    setup: Setup,
    view: RunView,
    began: Instant,
    /// What former coordinators of the run took.
    before: Duration,
    status: watch::Sender<Arc<Status>>,
    /// The view has changed since the last status.
    changed: bool,
    metrics: Metrics,
    progress: Progress,
    traces: Option<Traces>,
    tensorboard: Option<TensorBoard>,
    entries: Vec<Entry>,
    exits: BTreeMap<u32, WorkerExit>,
}

impl Observers {
    pub fn new(
        mut setup: Setup,
        metrics: Metrics,
        mut progress: Progress,
    ) -> (Self, watch::Receiver<Arc<Status>>) {
        progress.waiting("workers");
        let record = std::mem::take(&mut setup.record);
        let resumed = record.count(|entry| matches!(entry, JournalEntry::Resumed { .. })) > 0;
        let tensorboard = setup.tensorboard.take();
        let before = record.taken();
        let view = RunView::new(setup.epochs, setup.about.workers_expected, record);
        let (status, shown) = watch::channel(Arc::new(Status::of(&setup.about, &view)));
        let observers = Self {
            setup,
            view,
            began: Instant::now(),
            before,
            status,
            changed: true,
            metrics,
            progress,
            traces: None,
            tensorboard: tensorboard.map(|settings| TensorBoard::new(settings, resumed)),
            entries: Vec::new(),
            exits: BTreeMap::new(),
        };
        (observers, shown)
    }

    /// Starts to send the spans of this run to the collector at `endpoint`. The caller finishes
    /// the result after [`Observers::ended`].
    pub fn begin_traces(&mut self, endpoint: &str, trace: TraceId) -> Option<Spans> {
        let spans = Spans::start(endpoint, "finetune-coordinator", trace)?;
        self.traces = Some(Traces::new(spans.clone(), trace));
        self.say(&format!("traces:  {endpoint}, trace {trace}"));
        Some(spans)
    }

    pub fn take_entries(&mut self) -> Vec<Entry> {
        std::mem::take(&mut self.entries)
    }

    /// The predictions are drawn before the entries that are taken next are shown.
    pub fn predictions_follow(&mut self) {
        if let (Some(_), Some(best)) = (&self.tensorboard, self.view.record.best()) {
            self.entries.push(TensorBoard::predictions(best.epoch));
        }
    }

    pub fn resuming(&mut self, history: &RunHistory) {
        // The same coordinator goes on after model selection.
        let last = self.view.record.events.last().map(|line| &line.entry);
        if !matches!(last, Some(JournalEntry::Resumed { .. })) {
            return;
        }
        self.progress.say(&format!(
            "resuming after {}{}",
            count(history.record.epochs.len(), "epoch"),
            match history.checkpoint {
                Some(position) => format!("; the newest checkpoint is at {position}"),
                None => String::new(),
            }
        ));
        self.view.durable = history.position();
        self.view.predictions = history.predictions;
    }

    pub fn apply(&mut self, fact: &Fact) {
        self.changed = true;
        self.view.apply(fact);
        self.metrics.apply(fact, &self.view);
        // Weights that learning rates have ruined have no loss worth a line.
        if self.setup.lr_finder.is_none() || !matches!(fact, Fact::EpochEnded { .. }) {
            self.progress.apply(fact, &self.view);
        }
        if let Some(traces) = &mut self.traces {
            traces.apply(fact);
        }
        if let Some(finder) = &mut self.setup.lr_finder {
            finder.apply(fact);
        }
        if let Some(board) = &mut self.tensorboard {
            self.entries.extend(board.apply(fact, &self.view));
        }
    }

    pub fn happened(&mut self, line: JournalLine) {
        self.changed = true;
        // The run directory has them all; those of a run of months would fill the memory.
        let events = &mut self.view.record.events;
        events.push(line);
        let surplus = events.len().saturating_sub(status::EVENTS);
        events.drain(..surplus);
    }

    /// Shows how many workers have joined, and how many of them are in the generation, gives
    /// readers the newest values, and moves the clock of the terminal. To be called a few times a second.
    pub fn tick(&mut self, joined: usize, healthy: usize) {
        self.publish(joined, healthy);
        self.progress.tick();
    }

    fn publish(&mut self, joined: usize, healthy: usize) {
        let missing = self.view.census(joined);
        self.metrics.set_workers(WorkerState::Joined, joined);
        self.metrics.set_workers(WorkerState::Healthy, healthy);
        self.metrics.set_workers(WorkerState::Lost, missing);
        if std::mem::take(&mut self.changed) {
            self.metrics.show(&self.view);
            let status = Status::of(&self.setup.about, &self.view);
            self.status.send_replace(Arc::new(status));
        }
    }

    pub fn heard(&mut self, worker: WorkerId) {
        let now = unix_seconds();
        if let Some(rank) = self.view.heard(worker, now) {
            self.changed = true;
            self.metrics.heard(rank, now);
        }
    }

    pub fn checkpoint(&mut self, position: Position, bytes: u64) {
        self.changed = true;
        self.view.durable = self.view.durable.max(position);
        self.metrics.checkpoint(bytes);
    }

    pub fn predictions_drawn(&mut self, at: SystemTime) {
        self.changed = true;
        self.view.predictions = Some(at);
    }

    pub fn say(&mut self, line: &str) {
        self.progress.say(line);
    }

    pub fn run_dir(&self) -> &Path {
        &self.setup.run_dir
    }

    /// How the last process of each local rank ended, if it did.
    pub fn exits(&self) -> &BTreeMap<u32, WorkerExit> {
        &self.exits
    }

    pub fn started(&mut self, local_rank: u32) {
        self.exits.remove(&local_rank);
    }

    pub fn exited(&mut self, exit: WorkerExit) {
        self.exits.insert(exit.local_rank, exit);
    }
}
