//! Pure functions that format the console output.

use std::path::PathBuf;
use std::time::Instant;

use coordinator_core::event::{FinishedEpoch, StopReason};
use coordinator_core::search::Decision;
use coordinator_core::words::count;
use input::text::{printable, quoted};
use models::Model;
use report::assessment::{Assessment, SetKind};
use report::remarks::NEXT_STEP;
use report::scores::{LISTED, format_estimate, format_number, format_score, outputs_table};
use report::timing::{SpeedUp, StepTime};
use report::trials;
use report::wording::Wording;
use report::words::{DASH, bytes, duration, retry};
use rundir::record::CandidateScore;
use rundir::surplus::JobSize;
use rundir::tensorboard::TENSORBOARD;
use rundir::{BAD_FILES, BEST_WEIGHTS, CONFIG, LOGS, METRICS, MISTAKES, PREDICTIONS, REPORT};
use scoring::{Metric, Objective, Scores};

use crate::observe::epoch_progress::CompletedStep;

const BAR: usize = 8;
/// The size in bytes from which the summary says how to remove a study's surplus checkpoints.
const LARGE_SURPLUS: u64 = 100_000_000;

/// Formats the message for an interrupted run. The Ctrl-C hint is omitted if the output is a `log`.
pub(super) fn stopping(log: bool) -> &'static str {
    if log {
        "stopping after the current steps"
    } else {
        "stopping after the current steps; press Ctrl-C again to stop at once"
    }
}

#[derive(Debug, Clone, PartialEq)]
pub struct Summary {
    pub objective: Objective,
    pub reason: StopReason,
    pub epochs: u32,
    pub patience: u32,
    pub lower_lrs: String,
    pub is_fp16: bool,
    pub best_epoch: Option<u32>,
    /// Whether the last epoch's validation loss was clearly lower than that of all earlier epochs.
    pub improves: bool,
    /// Whether the best validation loss is far above that of random guessing.
    pub diverged: bool,
    pub is_test_missed: bool,
    /// The results of the best weights, if there are any.
    pub results: Option<Assessment>,
    pub seconds: f64,
    pub steps: Option<StepTime>,
    pub speed_up: Option<SpeedUp>,
    /// The coordinator's executable, as the user typed it (`argv[0]`).
    pub program: String,
    pub demo: bool,
    /// A note on the visible GPUs that have no worker.
    pub unused_gpus: Option<String>,
    /// What an ensemble of the study's candidates would gain and cost, if it is clearly better.
    pub ensemble_advice: Option<String>,
    pub run_dir: PathBuf,
    pub files: Vec<String>,
    pub size: JobSize,
}

/// Estimates the remaining seconds of the current epoch's training, and of the whole run without early
/// stopping. Future epochs are assumed to take `last_epoch_seconds`, if that is known.
pub fn seconds_left(view: &CompletedStep, last_epoch_seconds: Option<f64>) -> Option<(f64, f64)> {
    if view.made == 0 || view.steps == 0 {
        return None;
    }
    let per_step = view.elapsed / view.made as f64;
    let left = per_step * view.steps.saturating_sub(view.step) as f64;
    let epoch = last_epoch_seconds.unwrap_or(per_step * view.steps as f64);
    let run = left + epoch * f64::from(view.epochs.saturating_sub(view.epoch));
    Some((left, run))
}

#[derive(Debug)]
pub(super) struct Activity {
    pub(super) what: String,
    pub(super) began: Instant,
    /// The number of completed units of work, such as steps, and their total.
    parts: Option<(u64, u64)>,
    figures: String,
    /// The estimated remaining seconds of the run without early stopping, and the time of that estimate.
    left: Option<(f64, Instant)>,
}

impl Activity {
    pub(super) fn new(what: String) -> Self {
        Self {
            what,
            began: Instant::now(),
            parts: None,
            figures: String::new(),
            left: None,
        }
    }

    pub(super) fn counted(mut self, done: u64, total: u64) -> Self {
        self.parts = Some((done, total));
        self
    }

    pub(super) fn with_figures(self, figures: String) -> Self {
        Self { figures, ..self }
    }

    /// Describes a training step, with the time that [`seconds_left`] estimates for the run.
    pub(super) fn step(view: &CompletedStep, last_epoch_seconds: Option<f64>) -> Self {
        let (loss, speed) = (view.loss, view.images_per_second);
        let decimals = usize::from(speed < 100.0);
        Self {
            figures: format!("loss {loss:.3}  {speed:.decimals$} images/s"),
            left: seconds_left(view, last_epoch_seconds).map(|(_, run)| (run, Instant::now())),
            ..Self::new(training(view.epoch, view.epochs)).counted(view.step, view.steps)
        }
    }

    /// Formats the progress line, which fits in 80 columns:
    /// `epoch 2/15, step 10/50 [=       ]  loss 0.432  12.5 images/s  up to 13:40 left`.
    pub(super) fn text(&self, bar: bool) -> String {
        let mut text = self.what.clone();
        if let Some((done, total)) = self.parts {
            text.push_str(&format!(" {done}/{total}"));
            if bar {
                let filled = (BAR as u64 * done / total.max(1)) as usize;
                text.push_str(&format!(" [{:BAR$}]", "=".repeat(filled)));
            }
        }
        let time = match self.left {
            Some((left, known)) => {
                let left = left - known.elapsed().as_secs_f64();
                format!("up to {} left", clock(left))
            }
            None => format!("{} so far", clock(self.began.elapsed().as_secs_f64())),
        };
        if !self.figures.is_empty() {
            text += &format!("  {}", self.figures);
        }
        format!("{text}  {time}")
    }
}

pub(super) fn training(epoch: u32, epochs: u32) -> String {
    format!("epoch {epoch}/{epochs}, step")
}

/// Formats the headline metric for a narrow column.
pub fn headline(objective: Objective, scores: &Scores) -> String {
    format_score(Metric::headline(objective), scores).replace(' ', "")
}

pub(super) fn heading(objective: Objective) -> String {
    format!(
        "{:>7}  {:>10}  {:>10}  {:>8}  {:>9}  {:>12}",
        "epoch",
        "train loss",
        "val loss",
        Metric::headline(objective).title(),
        "images/s",
        "time"
    )
}

/// Formats an epoch's throughput. It is a dash if the run resumed after that epoch's last training step.
fn speed(row: &FinishedEpoch) -> String {
    match row.images_per_second {
        0.0 => DASH.to_owned(),
        speed => format!("{speed:.1}"),
    }
}

pub(super) fn row(objective: Objective, row: &FinishedEpoch, epochs: u32, best: bool) -> String {
    format!(
        "{:>7}  {:>10.4}  {:>10.4}  {:>8}  {:>9}  {:>12}{}",
        format!("{}/{epochs}", row.epoch),
        row.train_loss,
        row.validation_loss,
        headline(objective, &row.scores),
        speed(row),
        duration(row.seconds),
        if best { "  best so far" } else { "" }
    )
}

/// Formats an epoch's results as a self-contained line, for logs, which have no table header.
pub(super) fn sentence(
    objective: Objective,
    row: &FinishedEpoch,
    epochs: u32,
    best: bool,
) -> String {
    format!(
        "epoch {}/{epochs}: training loss {:.4}, validation loss {:.4}, {} {}, \
         {} images/s, {}{}",
        row.epoch,
        row.train_loss,
        row.validation_loss,
        Metric::headline(objective).title(),
        headline(objective, &row.scores),
        speed(row),
        duration(row.seconds),
        if best { ", the best so far" } else { "" }
    )
}

/// Formats the table of the candidates that `--model auto` compared.
pub(super) fn candidates(
    objective: Objective,
    winner: &str,
    candidates: &[CandidateScore],
) -> String {
    let metric = Metric::headline(objective);
    let mut text = format!(
        "\n{:<26}  {:>8}     loss  parameters  images/s",
        "linear probe, 5 folds",
        metric.title()
    );
    for scored in candidates {
        let parameters = Model::named(&scored.model).map_or(f64::NAN, |model| {
            model.architecture(224).parameters(0) as f64
        });
        text += &format!(
            "\n{:<26}  {:>8}  {:>7.3}  {:>8.1} M  {:>8.1}",
            scored.model,
            match metric.is_fraction() {
                true => format!("{:.1}%", 100.0 * scored.metric),
                false => format_number(scored.metric),
            },
            scored.loss,
            parameters / 1e6,
            scored.images_per_second,
        );
        if scored.model == winner {
            text += "  selected";
        }
    }
    text + "\n"
}

/// Formats the table of the trials of `--recipe auto`, and its choice.
pub(super) fn decision(objective: Objective, decision: &Decision) -> String {
    let (metric, mut text) = (Metric::headline(objective), String::new());
    let rows = trials::rows(decision, metric);
    if !rows.is_empty() {
        let mut heading = trials::columns(metric).map(|column| column.to_lowercase());
        (heading[4], heading[6]) = (metric.title().to_owned(), String::new());
        let sizes = rows.iter().map(|[_, _, size, ..]| size.len());
        let width = sizes.fold(heading[2].len(), usize::max);
        for [model, method, size, images, value, loss, result] in [heading].into_iter().chain(rows)
        {
            let line = format!(
                "\n{model:<24}  {method:<23} {size:>width$}  {images:>10}  {value:>8}  {loss:>6}  {result}"
            );
            text += line.trim_end();
        }
        text += &format!("\n{}\n", trials::NOTE);
    }
    let (choice, reason) = (trials::choice(&decision.choice), trials::reason(decision));
    match decision.rivals.is_empty() {
        true => format!("{text}\nrecipe auto chose {choice}\n{reason}\n"),
        false => text,
    }
}

pub(super) fn summary(summary: &Summary) -> String {
    let mut text = format!("\n{}\n", stopped(summary));
    let mut lines = results(summary);
    let advice = summary.ensemble_advice.clone();
    lines.extend(advice.map(|advice| ("as an ensemble".to_owned(), advice)));
    lines.push(("time".to_owned(), duration(summary.seconds)));
    let steps = summary.steps.map(|steps| steps.to_string());
    lines.extend(steps.map(|steps| ("training steps".to_owned(), steps)));
    lines.extend(
        summary
            .speed_up
            .map(|speed_up| ("speed-up".to_owned(), speed_up.to_string())),
    );
    lines.extend(
        summary
            .unused_gpus
            .clone()
            .map(|gpus| ("unused".to_owned(), gpus)),
    );
    lines.extend(disk_space(summary).map(|line| ("disk space".to_owned(), line)));
    for (name, value) in lines {
        text.push_str(&format!("  {name:<16} {value}\n"));
    }
    text.extend(summary.results.as_ref().and_then(table));
    text.push_str(&format!("  results          {}", summary.run_dir.display()));
    for (name, meaning) in OUTPUT_FILES {
        if summary.files.iter().any(|file| file == name) {
            text.push_str(&format!("\n    {name:<16} {meaning}"));
        }
    }
    for (arguments, meaning) in next(summary) {
        let program = quoted(&summary.program);
        text.push_str(&format!("\n{meaning}:\n  {program} {arguments}"));
    }
    text
}

fn disk_space(summary: &Summary) -> Option<String> {
    let JobSize { total, surplus } = summary.size;
    (surplus >= LARGE_SURPLUS).then(|| {
        format!(
            "{}; `coordinator cache clean --run {}` frees {}, after which the candidates that lost cannot be resumed",
            bytes(total),
            quoted(&summary.run_dir.to_string_lossy()),
            bytes(surplus)
        )
    })
}

/// Returns suggested next commands, each as the coordinator's arguments and their purpose. For an interrupted
/// run, the only suggestion is to resume it.
fn next(summary: &Summary) -> Vec<(String, &'static str)> {
    let run = quoted(&summary.run_dir.to_string_lossy());
    if summary.reason == StopReason::Interrupted {
        return vec![(format!("--resume {run}"), "to continue this run")];
    }
    let mut next = Vec::new();
    if summary.best_epoch.is_some() {
        let purpose = Wording::of(summary.objective).purpose;
        next.push((format!("predict {run} photo.jpg"), purpose));
    }
    let is_student = summary
        .results
        .as_ref()
        .is_some_and(Assessment::is_of_student);
    if summary.best_epoch.is_some() && !summary.demo && !is_student {
        let purpose = "to correct doubtful labels, and with --unlabelled DIR to label the most useful new images";
        next.push((format!("review {run}"), purpose));
    }
    if summary.ensemble_advice.is_some() {
        next.push((format!("ensemble {run}"), "to predict with that ensemble"));
    }
    if summary.diverged && summary.best_epoch.is_some() {
        let again = "to train again with a tenth of the learning rates, because the loss is far worse than chance";
        let config = quoted(&summary.run_dir.join(CONFIG).to_string_lossy());
        next.push((
            format!("--config {config} --layer-lr {}", summary.lower_lrs),
            again,
        ));
    } else if summary.reason == StopReason::MaxEpochs && summary.improves {
        let epochs = 2 * summary.epochs;
        let more = "to train for longer, because the validation loss was still improving";
        next.push((format!("--resume {run} --epochs {epochs}"), more));
    }
    if summary.demo {
        let own = "to train on your own images, with a folder in DIR for each class";
        next.push(("--workers auto --data DIR --recipe auto".to_owned(), own));
    }
    next
}

/// Formats the table of the classes, labels or targets, between empty lines.
fn table(results: &Assessment) -> Option<String> {
    let set = results.main_set()?;
    let table = outputs_table(results.objective, &results.names, &set.evaluation, LISTED);
    let text = format!(
        "On {}:\n{table}{}",
        set.images(),
        results.notes(set).join("\n")
    );
    Some(
        text.lines()
            .fold("\n".to_owned(), |all, line| all + "  " + line + "\n")
            + "\n",
    )
}

/// Returns the summary's lines on the quality of the best weights, each as a name and a value. The test set leads.
fn results(summary: &Summary) -> Vec<(String, String)> {
    let (Some(results), Some(epoch)) = (&summary.results, summary.best_epoch) else {
        let none = "none yet: they are saved after the first epoch with a finite loss";
        return vec![("weights".to_owned(), none.to_owned())];
    };
    let missed = "not evaluated: no worker remained, or --grace expired";
    let mut lines = Vec::from_iter(
        summary
            .is_test_missed
            .then(|| ("test".to_owned(), missed.to_owned())),
    );
    let title = Metric::headline(summary.objective).title();
    for set in &results.sets {
        let (name, headline) = (set.kind.name(), set.headline());
        lines.push(match set.kind {
            SetKind::Validation => (title.to_owned(), format!("{headline}, after epoch {epoch}")),
            SetKind::CrossValidated => (name.to_owned(), format!("{title} {headline}")),
            _ => (format!("{name} {title}"), headline),
        });
        if results.main_set().is_some_and(|main| main.kind == set.kind) {
            let further = set.evaluation.further_metrics();
            lines.extend(further.map(|(metric, estimate)| {
                (
                    String::new(),
                    format!("{} {}", metric.title(), format_estimate(metric, estimate)),
                )
            }));
        }
        lines.extend(
            set.loss
                .map(|loss| (format!("{name} loss"), format!("{loss:.4}"))),
        );
    }
    // The commands at the end say how to go on after the demo or an interruption.
    let advises = summary.reason.is_complete() && !summary.demo;
    let remarks = results
        .remarks()
        .into_iter()
        .filter(|(title, _)| advises || *title != NEXT_STEP);
    lines.extend(remarks.map(|(title, text)| (title.to_lowercase(), printable(&text))));
    lines
}

/// The output files that the summary lists, with their descriptions. Files that few users need are omitted.
const OUTPUT_FILES: [(&str, &str); 9] = [
    (REPORT, "a report with all metrics and the worst mistakes"),
    (BEST_WEIGHTS, "the trained weights"),
    (
        PREDICTIONS,
        "validation images with their predictions and heat maps",
    ),
    (MISTAKES, "the images of the worst mistakes, for the report"),
    (METRICS, "losses, metrics and times, one line per epoch"),
    (
        TENSORBOARD,
        "logs for `tensorboard --logdir`, per epoch and (in `steps`) per step",
    ),
    (BAD_FILES, "the files that were skipped, with the reasons"),
    (CONFIG, "all settings; `--config FILE` repeats the run"),
    (LOGS, "one log per worker"),
];

fn stopped(summary: &Summary) -> String {
    let done = count(summary.epochs as usize, "epoch");
    match summary.reason {
        StopReason::Patience => format!(
            "stopped after {done}: the validation loss did not improve for {}",
            count(summary.patience as usize, "epoch")
        ),
        StopReason::MaxEpochs => format!("finished after {done}"),
        StopReason::MaxTime => {
            format!("stopped after {done}: another epoch would exceed --max-time")
        }
        StopReason::NonFiniteLoss => format!(
            "stopped after {done}: the loss became NaN or infinite; {}",
            retry(&summary.run_dir, &summary.lower_lrs, summary.is_fp16)
        ),
        StopReason::Interrupted | StopReason::ModelSelected => format!("interrupted after {done}"),
    }
}

/// Formats a duration like a clock: `0:41`, `6:10`, `1:02:00`.
fn clock(seconds: f64) -> String {
    // The cast saturates, and converts NaN to 0.
    let whole = seconds.round() as u64;
    let (hours, minutes, seconds) = (whole / 3600, whole / 60 % 60, whole % 60);
    match hours {
        0 => format!("{minutes}:{seconds:02}"),
        _ => format!("{hours}:{minutes:02}:{seconds:02}"),
    }
}
