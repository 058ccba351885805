//! The JSON document of `/status`, derived from the `RunView`. The driver publishes a copy a few times per
//! second, so readers never block it.

use std::collections::BTreeMap;
use std::path::PathBuf;

use coordinator_core::early_stopping::Rule;
use coordinator_core::event::FinishedEpoch;
use coordinator_core::plan::Plan;
use coordinator_core::schedule::GroupLrs;
use coordinator_core::words::count;
use report::assessment::{Assessment, SetKind};
use report::leaderboard::Leaderboard;
use report::scores::{self, LISTED, curve_metrics, descriptor};
use report::trials;
use report::wording::Wording;
use report::words::{self, EventDescription};
use rundir::plan::{StageRecord, stage_records};
use rundir::record::{JournalLine, RunRecord, TestRecord, prefixed};
use scoring::{Metric, Objective, Scores};
use serde::{Serialize, Serializer};
use serde_json::{Value, json};

use super::console::seconds_left;
use super::metrics::RunState;
use super::view::{RunView, Test, WorkerView};
use crate::net::clock::{unix_seconds, unix_seconds_at};

pub(super) const EVENTS: usize = 100;

#[derive(Debug, Clone, PartialEq, Default, Serialize)]
pub struct About {
    pub run: String,
    pub workers_expected: usize,
    /// The number of epochs without improvement after which early stopping ends the run.
    pub patience: u32,
    /// The first epoch whose validation loss later ones are compared with.
    pub early_stopping_start: u32,
    /// The first epoch that counts towards the patience.
    pub patience_start: u32,
    pub run_directory: String,
    /// The directory on this machine, which differs for a run in a bucket.
    #[serde(skip)]
    pub local_directory: PathBuf,
    pub coordinator_url: String,
    /// The leaderboard, if the run is or was a study.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub candidates: Option<Value>,
}

impl About {
    fn stopping_rule(&self) -> Rule {
        Rule {
            patience: self.patience,
            start_epoch: self.early_stopping_start,
            patience_start: self.patience_start,
            ..Rule::default()
        }
    }
}

/// Formats a leaderboard for the live page. `shown` is the index of the candidate that the rest of the status describes.
pub fn leaderboard(board: &Leaderboard, shown: Option<usize>) -> Value {
    json!({
        "columns": board.columns,
        "numeric": Vec::from_iter((0..board.columns.len()).map(|column| board.is_numeric(column))),
        "rows": board.rows,
        "notes": ([&board.notes[..], &board.warnings].concat().join(" ")),
        "shown": shown.map(|index| index + 1),
    })
}

/// The response of `/status`: the [`Status`], the job's stages, and the server's current time, since a browser's clock may differ.
#[derive(Serialize)]
pub(crate) struct Snapshot<'a> {
    now: f64,
    stages: Vec<StageRecord>,
    #[serde(flatten)]
    status: &'a Status,
}

impl<'a> Snapshot<'a> {
    pub(crate) fn of(status: &'a Status, plan: &Plan) -> Self {
        Self {
            now: unix_seconds(),
            stages: stage_records(plan),
            status,
        }
    }
}

fn curves(view: &RunView, rule: Rule) -> String {
    let record = &view.record;
    let best = record.best();
    let text = words::curves(view.objective, &record.epochs, best, rule.start_epoch);
    let ends = [RunState::Finished, RunState::Failed];
    let waited = record.stopping.wait;
    if best.is_none() || waited == 0 || ends.contains(&view.state) {
        return text;
    }
    let (waited, patience) = (count(waited as usize, "epoch"), rule.patience);
    format!("{text} {waited} without improvement; the run stops after {patience} in a row.")
}

#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Status {
    /// A sentence that the live page displays unchanged, like `stopped`.
    curves: String,
    stopped: Option<String>,
    task: &'static str,
    /// The objective's metrics and captions for the live page.
    display: Value,
    /// The most recent journal events, oldest first.
    events: Vec<EventRow>,
    pub(super) trials: Vec<Value>,
    #[serde(flatten)]
    pub about: About,
    pub state: RunState,
    /// The reason why the run is waiting, if it is. `/readyz` fails while this is set.
    pub waiting_for: Option<String>,
    pub generation: u64,
    pub world_size: usize,
    pub workers: Vec<WorkerView>,
    /// The current epoch, counted from 1. It is 0 before the first epoch.
    pub epoch: u32,
    pub epochs: u32,
    pub step: u64,
    pub steps_per_epoch: u64,
    /// The mean training loss of the current epoch so far.
    pub train_loss: Option<f64>,
    pub images_per_second: f64,
    pub best: Option<BestEpoch>,
    pub test: Option<TestRecord>,
    pub epochs_without_improvement: u32,
    /// The epoch after which early stopping ends the run, unless the validation loss improves.
    patience_end: u32,
    #[serde(serialize_with = "as_rows")]
    pub history: Vec<FinishedEpoch>,
    /// The learning rate of each parameter group in the current epoch, ordered from the input to the head.
    pub learning_rates: Vec<Value>,
    /// The Unix time of the last step that all ranks completed, or of the last state change if that is later.
    pub progress_timestamp: f64,
    /// The estimated remaining seconds of the current epoch's training, as of `progress_timestamp`.
    pub epoch_seconds_left: Option<f64>,
    /// The estimated remaining seconds of the run without early stopping, as of `progress_timestamp`.
    pub run_seconds_left: Option<f64>,
    /// The estimated Unix time at which training ends, with all trials and candidates, and without early stopping.
    pub(super) end_timestamp: Option<f64>,
    /// The Unix time at which the predictions grid was written, if it exists.
    pub predictions_timestamp: Option<f64>,
    /// The reason why the run finished, spelled as the `reason` label of `finetune_stop_reason_info`.
    pub stop_reason: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct BestEpoch {
    pub epoch: u32,
    pub validation_loss: f64,
    #[serde(flatten)]
    pub scores: BTreeMap<String, f64>,
}

/// A finished epoch in the `history` of `/status`. Non-finite numbers are serialized as `null`.
#[derive(Serialize)]
struct EpochRow {
    epoch: u32,
    train_loss: f64,
    validation_loss: f64,
    #[serde(flatten)]
    scores: BTreeMap<String, f64>,
    images_per_second: f64,
    seconds: f64,
}

fn as_rows<S: Serializer>(epochs: &[FinishedEpoch], to: S) -> Result<S::Ok, S::Error> {
    to.collect_seq(epochs.iter().map(|epoch| EpochRow {
        epoch: epoch.epoch,
        train_loss: epoch.train_loss,
        validation_loss: epoch.validation_loss,
        scores: keyed(&epoch.scores),
        images_per_second: epoch.images_per_second,
        seconds: epoch.wall_seconds(),
    }))
}

#[derive(Debug, Clone, PartialEq, Serialize)]
struct EventRow {
    #[serde(flatten)]
    line: JournalLine,
    #[serde(flatten)]
    description: EventDescription,
}

fn keyed(scores: &Scores) -> BTreeMap<String, f64> {
    let shown = scores
        .iter()
        .filter(|(metric, _)| *metric != Metric::Top5Accuracy);
    prefixed("validation_", &shown.collect())
}

/// Formats the results of the run's model for the live page.
fn outputs(results: &Assessment) -> Option<Value> {
    let (objective, set) = (results.objective, results.main_set()?);
    let mut notes = vec![format!("The table is that of {}.", set.images())];
    notes.extend(results.notes(set));
    notes.extend(
        (results.names.len() > LISTED)
            .then(|| format!("It lists the {LISTED} weakest; the report has all.")),
    );
    let validation = results.set(SetKind::Validation)?.evaluation.headline();
    let leading = results.sets.first()?;
    let headline = leading.evaluation.headline().map(|(metric, estimate)| {
        let mut asides = vec![leading.images()];
        asides.extend(scores::qualifiers(metric, estimate));
        json!({
            "name": format!("{} {}", words::capitalized(leading.kind.name()), metric.title()),
            "value": scores::format_value(metric, estimate.value),
            "asides": asides,
        })
    });
    Some(json!({
        "title": words::capitalized(objective.output_nouns()[1]),
        "headline": headline,
        "remarks": results.remarks(),
        "notes": notes.join(" "),
        "rows": scores::output_rows(objective, &results.names, &set.evaluation, LISTED),
        "qualifiers": validation.map(|(metric, estimate)| scores::qualifiers(metric, estimate).join("\n")),
    }))
}

/// Describes the trials that have ended. As on the console, only those with a score to compare have a number.
fn trial_rows(view: &RunView) -> Vec<Value> {
    let (metric, mut numbers) = (Metric::headline(view.objective), 1..);
    let rows = view.trials.iter().map(|result| {
        let number = trials::scored_model(&result.trial).and_then(|_| numbers.next());
        json!({ "number": number, "text": trials::outcome(result, metric) })
    });
    rows.collect()
}

/// Estimates the Unix time at which training ends, from its pace or else from the plan of the search.
fn end_timestamp(view: &RunView) -> Option<f64> {
    let last_epoch = view.record.epochs.last().map(|epoch| epoch.seconds);
    let step = view.last_step.as_ref();
    let left = step.and_then(|step| seconds_left(step, last_epoch));
    left.map(|(_, run)| view.progressed + run)
        .or(view.planned_end)
}

impl Status {
    /// Returns the status of a job in which no run is under way, after the events of `record`.
    pub fn idle(about: &About, objective: Objective, record: RunRecord) -> Self {
        let mut view = RunView::new(0, about.workers_expected, record);
        view.objective = objective;
        Self::of(about, &view)
    }

    /// Replaces the results of the best weights with those that a run's directory has.
    pub fn with_results(mut self, results: &Assessment) -> Self {
        self.display["outputs"] = json!(outputs(results));
        self
    }

    pub(crate) fn of(about: &About, view: &RunView) -> Self {
        let (epoch, step, steps) = view.position();
        let record = &view.record;
        let last = view.last_step.as_ref();
        // If the last step belongs to the previous epoch, only its throughput is still meaningful.
        let this = last.filter(|step| step.epoch == epoch);
        let last_epoch = record.epochs.last().map(|epoch| epoch.seconds);
        let left = this.and_then(|step| seconds_left(step, last_epoch));
        let mut workers = view.workers.clone();
        for (rank, ratio) in workers.iter_mut().zip(view.stragglers.ratios()) {
            rank.straggler_ratio = Some(ratio);
        }
        let surplus = record.events.len().saturating_sub(EVENTS);
        let event = |line: &JournalLine| EventRow {
            line: line.clone(),
            description: words::event(&line.entry, view.objective),
        };
        let rule = about.stopping_rule();
        let is_finished = view.state == RunState::Finished;
        let outcome = record.outcome().filter(|_| is_finished);
        Self {
            curves: curves(view, rule),
            stopped: outcome.map(|(reason, _)| words::stopped(reason).to_owned()),
            task: view.objective.name(),
            display: json!({
                "metrics": Vec::from_iter(curve_metrics(view.objective, &record.epochs).into_iter().map(descriptor)),
                "units": Wording::of(view.objective).chart_units,
                "predictions": Wording::of(view.objective).predictions,
                "outputs": view.results.as_ref().and_then(outputs),
            }),
            about: about.clone(),
            state: view.state,
            waiting_for: view.waiting_for.clone(),
            generation: view.generation,
            world_size: (workers.iter())
                .filter(|worker| worker.rank.is_some())
                .count(),
            workers,
            epoch,
            epochs: view.epochs,
            step: step.into(),
            steps_per_epoch: steps.into(),
            train_loss: this.map(|step| step.loss),
            images_per_second: last.map_or(0.0, |step| step.images_per_second),
            best: record.best().map(|epoch| BestEpoch {
                epoch: epoch.epoch,
                validation_loss: epoch.validation_loss,
                scores: keyed(&epoch.scores),
            }),
            test: match &view.test {
                Test::Made(figures) => Some(TestRecord((**figures).clone())),
                Test::None | Test::Missed => None,
            },
            epochs_without_improvement: record.stopping.wait,
            patience_end: rule.last_epoch(record.epochs.len() as u32, record.stopping.wait),
            history: record.epochs.clone(),
            learning_rates: (view.lrs.iter().flat_map(GroupLrs::iter))
                .map(|(group, lr)| json!({ "group": group, "lr": lr }))
                .collect(),
            progress_timestamp: view.progressed,
            epoch_seconds_left: left.map(|(epoch, _)| epoch),
            run_seconds_left: left.map(|(_, run)| run),
            end_timestamp: end_timestamp(view),
            trials: trial_rows(view),
            events: record.events[surplus..].iter().map(event).collect(),
            predictions_timestamp: view.predictions.map(unix_seconds_at),
            stop_reason: outcome.map(|(reason, _)| reason.to_owned()),
        }
    }
}

#[cfg(test)]
mod tests {
    use coordinator_core::Fact;
    use coordinator_core::event::RefusalReason;
    use rundir::record::RunRecord;
    use scoring::Objective;

    use super::*;
    use crate::observe::fixture::{epoch_started, group, member, run_without_classes};
    use crate::observe::metrics::WorkerState;

    fn joined(worker: u64, members: usize) -> Fact {
        Fact::Joined {
            member: member(worker, None),
            members,
            expected: 2,
        }
    }

    #[test]
    fn a_regression_has_its_own_metrics() {
        let status = Status::of(
            &About::default(),
            &run_without_classes(Objective::Regression),
        );
        let status = json!(Snapshot::of(&status, &Plan::default()));
        assert_eq!(status["best"]["validation_mae"], 1.25);
        assert_eq!(status["history"][0]["validation_rmse"], 1.5);
        assert_eq!(
            status["display"]["outputs"]["rows"][1],
            json!(["rust", "1.250", "0.5000", "1.500", "-8.000", "4"])
        );
        assert!(!status.to_string().contains("accuracy"), "{status}");
    }

    #[test]
    fn workers_that_come_and_go_leave_no_trace_and_stop_no_run() {
        let mut view = RunView::new(15, 2, RunRecord::default());
        let mut tell = |fact: Fact| {
            view.apply(&fact);
            Status::of(&About::default(), &view)
        };
        let waiting = tell(joined(0, 1)).waiting_for;
        assert_eq!(waiting.as_deref(), Some("1 more worker"));
        tell(group(1, &["host"]));
        tell(epoch_started(1, 0, 3, [3, 1]));
        let status = tell(joined(1, 1));
        let shares = status.workers.iter().map(|worker| worker.batch_share);
        assert_eq!(shares.collect::<Vec<_>>(), [Some(0.75), None]);
        assert_eq!((status.workers.len(), status.waiting_for), (2, None));
        let status = tell(group(2, &["host"]));
        assert_eq!(status.workers.len(), 2, "a spare waits on");
        let member = member(1, None);
        let reason = RefusalReason::RunFull { limit: 2 };
        let status = tell(Fact::Refused { member, reason });
        assert_eq!(status.workers.len(), 1);
        let member = self::member(0, None);
        let status = tell(Fact::Left { member });
        assert_eq!(status.workers[0].state, WorkerState::Lost);
    }
}
