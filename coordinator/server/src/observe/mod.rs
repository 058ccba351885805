//! The observers of a run: metrics, status page, console, traces and TensorBoard. They make no decisions and write no
//! files; the recorder renders and stores what they prepare.

pub mod console;
pub mod metrics;
pub mod mistakes;
pub mod stages;
pub mod status;
pub mod study;
pub(crate) mod view;

mod epoch_progress;
#[cfg(test)]
mod fixture;
mod lr_finder;
mod messages;
mod model_card;
mod results;
mod skipped;
mod stragglers;
mod tensorboard;
mod traces;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use common::trace::{Spans, TraceId};
use coordinator_core::event::{GpuUsage, Outcome, Position, StopReason, TestFigures};
use coordinator_core::plan::Plan;
use coordinator_core::words::count;
use coordinator_core::{Fact, WorkerId};
use input::text::printable;
pub use lr_finder::LrFinder;
use mirror::{Ending, MirrorError, Session, Watch};
pub use model_card::{About, Course};
use prometheus::Registry;
pub use results::{Prediction, Predictions};
use rundir::record::{JournalEntry, JournalLine, RunRecord};
use rundir::tensorboard::{Entry, Settings};
use rundir::{RunHistory, StoredRun};
use scoring::Breakdown;
pub use tensorboard::metric_tags;
use tokio::sync::watch;

use self::stages::Stages;
use self::tensorboard::TensorBoard;
use self::traces::Traces;
use self::view::RunView;
use crate::launcher::WorkerExit;
use crate::net::clock::unix_seconds;
use crate::observe::console::Progress;
use crate::observe::metrics::{Metrics, WorkerState};
use crate::observe::status::Status;

/// What the observers of a run or of a study publish for the HTTP server.
#[derive(Debug, Clone)]
pub struct Dashboard {
    pub status: watch::Receiver<Arc<Status>>,
    pub registry: Registry,
}

pub struct Setup {
    pub run_dir: PathBuf,
    pub about: status::About,
    pub epochs: u32,
    pub min_delta: f64,
    /// A tenth of the run's learning rates, in the syntax of `--layer-lr`. It is suggested after a
    /// divergence.
    pub lower_lrs: String,
    /// A note on the visible GPUs that have no worker.
    pub unused_gpus: Option<String>,
    pub card: About,
    /// The hyperparameters to log to TensorBoard, or `None` if TensorBoard is disabled.
    pub tensorboard: Option<Settings>,
    pub lr_finder: Option<LrFinder>,
    pub record: RunRecord,
}

/// A function that returns a line for the user, given the classes of the data set.
pub type ClassNote = Box<dyn FnOnce(&[String]) -> Option<String> + Send>;

pub struct Observers {
    setup: Setup,
    view: RunView,
    began: Instant,
    /// The wall time that the run spent before it was resumed.
    before: Duration,
    status: watch::Sender<Arc<Status>>,
    /// Whether the view has changed since the last status was published.
    changed: bool,
    pub(crate) metrics: Metrics,
    progress: Progress,
    traces: Option<Traces>,
    tensorboard: Option<TensorBoard>,
    exits: BTreeMap<u32, WorkerExit>,
    class_note: Option<ClassNote>,
    /// The uploads of a run that is kept in a bucket.
    pub uploads: Option<Watch>,
    /// Receives the incidents of a candidate, whose own console is a file.
    pub incidents: Option<Box<dyn Fn(JournalEntry) + Send>>,
    /// The job to whose stages the run reports. A candidate has none, because its comparison reports.
    pub stages: Option<Stages>,
    /// Whether the bucket has the results.
    is_uploaded: bool,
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
        let mut view = RunView::new(setup.epochs, setup.about.workers_expected, record);
        view.objective = setup.card.objective;
        progress.objective = view.objective;
        metrics.show_scores(&view);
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
            exits: BTreeMap::new(),
            class_note: None,
            uploads: None,
            incidents: None,
            stages: None,
            is_uploaded: false,
        };
        (observers, shown)
    }

    /// Starts exporting the run's spans to the OTLP collector at `endpoint`. The caller must finish the
    /// returned exporter after [`Observers::ended`].
    pub fn begin_traces(&mut self, endpoint: &str, trace: TraceId) -> Option<Spans> {
        let spans = Spans::start(endpoint, "finetune-coordinator", trace)?;
        self.traces = Some(Traces::new(spans.clone(), trace));
        self.say(&format!("traces:  {endpoint}, trace {trace}"));
        Some(spans)
    }

    pub fn resuming(&mut self, history: &RunHistory) {
        // Otherwise the same coordinator goes on with the next run of the job.
        let last = self.view.record.events.last().map(|line| &line.entry);
        if matches!(last, Some(JournalEntry::Resumed { .. })) {
            let source = match history.checkpoint {
                Some(position) => {
                    format!(", from surviving workers or else from the checkpoint at {position}")
                }
                None => String::new(),
            };
            let epochs = count(history.record.epochs.len(), "epoch");
            self.progress
                .say(&format!("resuming after {epochs}{source}"));
        }
        self.view.durable = history.position();
        self.view.predictions = history.predictions;
        // If the file is damaged, only the details of the best epoch are missing.
        if let Some(epoch) = self.view.record.best_epoch()
            && let Ok(run) = StoredRun::read(&self.setup.run_dir)
            && let Ok(Some(breakdown)) = run.breakdown(epoch)
        {
            self.view.validated(epoch, breakdown);
        }
    }

    /// Shows `fact` to all observers, and returns the entries to write for TensorBoard.
    pub fn apply(&mut self, fact: &Fact) -> Vec<Entry> {
        self.changed = true;
        self.view.apply(fact);
        messages::print(fact, &self.view, &mut self.progress);
        if let Some(report) = &self.incidents {
            study::incident_of(fact).into_iter().for_each(report);
        }
        if let Fact::SplitReady { classes, .. } = fact
            && let Some(line) = self.class_note.take().and_then(|note| note(classes))
        {
            self.progress.say(&line);
        }

        self.metrics.update(fact, &self.view);
        // The learning rate finder ruins the weights, so their validation loss is not worth a row.
        if self.setup.lr_finder.is_none() || !matches!(fact, Fact::EpochEnded { .. }) {
            self.progress.update(fact, &self.view);
        }
        if let Some(traces) = &mut self.traces {
            traces.apply(fact);
        }
        if let Some(finder) = &mut self.setup.lr_finder {
            finder.apply(fact);
        }
        let board = self.tensorboard.as_mut();
        board.map_or_else(Vec::new, |board| board.apply(fact, &self.view))
    }

    /// Reports `fact` to the current stage, and returns the plan if that has to be stored.
    pub fn report(&self, fact: &Fact) -> Option<Plan> {
        self.stages.as_ref()?.apply(fact, &self.view)
    }

    /// Reports the `outcome` of the run to the current stage, and returns the plan to store.
    pub fn report_end(&self, outcome: &Outcome) -> Option<Plan> {
        // The learning rate finder raises the rates until the loss diverges.
        let has_found_lr = self.finds_lr() && *outcome == Ok(StopReason::NonFiniteLoss);
        let is_complete = has_found_lr || outcome.as_ref().is_ok_and(|reason| reason.is_complete());
        Some(self.stages.as_ref()?.end(outcome, is_complete, &self.view))
    }

    /// Returns whether `entry` only repeats a warning of the journal, as each worker and each resume does.
    pub fn is_repeated(&self, entry: &JournalEntry) -> bool {
        matches!(entry, JournalEntry::Warning(warning) if self.view.has_warning(warning))
    }

    pub fn happened(&mut self, line: JournalLine) {
        self.changed = true;
        self.metrics.happened(&line.entry);
        self.progress.happened(&line.entry);
        if let JournalEntry::Warning(warning) = &line.entry {
            self.view.warned(warning.clone());
        }
        // Only the newest events stay in memory, as a run may last months. The run directory has all of them.
        let events = &mut self.view.record.events;
        events.push(line);
        let surplus = events.len().saturating_sub(status::EVENTS);
        events.drain(..surplus);
    }

    /// Publishes the numbers of joined and healthy workers and the latest status, and refreshes the progress
    /// line. Call this a few times per second.
    pub fn tick(&mut self, joined: usize, healthy: usize) {
        self.publish(joined, healthy);
        if let Some(uploads) = &self.uploads {
            self.metrics.show_uploads(uploads);
            for line in uploads.take_notices() {
                self.progress.say(&printable(&line));
            }
        }
        self.progress
            .count_workers((healthy == 0).then_some(joined));
        self.progress.tick();
    }

    /// Waits for the upload of the results, while the console and the metrics follow it.
    pub async fn await_upload(
        &mut self,
        session: Session,
        ending: Ending,
    ) -> Result<(), MirrorError> {
        let uploads = session.watch();
        let mut upload = pin!(session.finish(ending, |line| self.progress.say(&printable(line))));
        loop {
            let ended = tokio::time::timeout(Duration::from_secs(1), &mut upload).await;
            self.metrics.show_uploads(&uploads);
            if let Ok(result) = ended {
                self.is_uploaded = result.is_ok();
                return result;
            }
        }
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

    pub fn heard(&mut self, worker: WorkerId, gpu: Option<GpuUsage>) {
        let now = unix_seconds();
        if let Some(rank) = self.view.heard(worker, now, gpu) {
            self.changed = true;
            self.metrics.heard(rank, now);
            self.metrics.show_gpu(rank, gpu);
        }
    }

    pub fn checkpoint(&mut self, position: Position, bytes: u64) {
        self.changed = true;
        self.view.durable = self.view.durable.max(position);
        self.metrics.checkpoint(bytes);
    }

    /// Shows the validation results of `epoch` with the confidence intervals that the recorder has added.
    pub fn validation_stored(&mut self, epoch: u32, breakdown: Breakdown) {
        self.changed = true;
        self.view.validated(epoch, breakdown);
    }

    pub fn test_stored(&mut self, figures: TestFigures) {
        self.changed = true;
        self.view.tested(figures);
    }

    pub fn predictions_drawn(&mut self, at: SystemTime) {
        self.changed = true;
        self.view.predictions = Some(at);
    }

    pub fn say(&mut self, line: &str) {
        self.progress.say(line);
    }

    pub fn console(&mut self) -> &mut Progress {
        &mut self.progress
    }

    /// Prints the line of `note` once the classes are known.
    pub fn say_with_classes(&mut self, note: ClassNote) {
        self.class_note = Some(note);
    }

    pub fn run_dir(&self) -> &Path {
        &self.setup.run_dir
    }

    /// Returns the exit of the last process of each local rank, for those that have exited.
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
