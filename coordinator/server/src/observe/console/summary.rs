//! Formats the summary with which a run ends.

use std::path::PathBuf;

use coordinator_core::event::StopReason;
use coordinator_core::words::count;
use input::text::{printable, quoted};
use report::assessment::{Assessment, SetKind};
use report::remarks::{NEXT_STEP, REFIT};
use report::scores::{LISTED, format_estimate, outputs_table};
use report::timing::{SpeedUp, StepTime};
use report::wording::Wording;
use report::words::{bytes, duration, retry};
use rundir::surplus::JobSize;
use rundir::tensorboard::TENSORBOARD;
use rundir::{
    BAD_FILES, BEST_WEIGHTS, CONFIG, LOGS, METRICS, MISTAKES, OUT_OF_FOLD, PREDICTIONS, REPORT,
};
use scoring::{Metric, Objective};

use super::wrap::hanging;

/// The size in bytes from which the summary says how to remove a study's surplus checkpoints.
const LARGE_SURPLUS: u64 = 100_000_000;

#[derive(Debug, Clone, PartialEq)]
pub struct Summary {
    pub objective: Objective,
    /// The model's name, its input size and how it was trained.
    pub model: String,
    pub reason: StopReason,
    pub epochs: u32,
    pub patience: u32,
    pub min_delta: f64,
    /// The metric that has chosen the best epoch, unless the loss has.
    pub metric: Option<Metric>,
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
    /// Whether several ranks compute on the CPU of the same machine.
    pub shares_cores: bool,
    /// The coordinator's executable, as the user typed it (`argv[0]`).
    pub program: String,
    pub demo: bool,
    /// A note on the visible GPUs that have no worker.
    pub unused_gpus: Option<String>,
    /// What an ensemble of the study's candidates would gain and cost, if it is clearly better.
    pub ensemble_advice: Option<String>,
    /// The seconds that the auto recipe would take at most on these workers, if they are CPUs.
    pub auto_seconds: Option<f64>,
    pub run_dir: PathBuf,
    pub files: Vec<String>,
    pub size: JobSize,
}

/// The reader of a summary.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Style {
    /// The summary without `--verbose`: it leaves out class tables and file lists, and ends with the result.
    Brief,
    Verbose,
    /// The JSON log. Programs may parse it, so its rows do not change.
    Log,
}

/// The parts of a summary, in the order in which the default console prints them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Part {
    /// The default console leaves these rows out.
    Detail,
    Remark,
    Model,
    Result,
}

struct Row {
    part: Part,
    name: String,
    value: String,
}

impl Part {
    fn row(self, name: impl Into<String>, value: impl Into<String>) -> Row {
        Row {
            part: self,
            name: name.into(),
            value: value.into(),
        }
    }
}

/// A command that the user may want to run next.
struct Suggestion {
    command: String,
    purpose: String,
    /// Whether the command explains itself, so that the default console omits the purpose.
    is_obvious: bool,
}

pub(super) fn text(summary: &Summary, style: Style) -> String {
    let mut rows = results(summary, style);
    rows.extend(resources(summary, style));
    let mut lines = vec![stopped(summary)];
    if style == Style::Brief {
        rows.retain(|row| row.part != Part::Detail);
        rows.sort_by_key(|row| row.part);
        let rows = rows.iter();
        lines.extend(rows.map(|row| hanging(&label(&row.name), &row.value)));
        lines.extend(report_and_next_command(summary));
    } else {
        if let Some(remedy) = remedy(summary) {
            lines[0] += &format!("; {remedy}");
        }
        lines.extend(rows.iter().map(|row| label(&row.name) + &row.value));
        lines.extend(summary.results.as_ref().and_then(table));
        lines.extend(files_and_commands(summary));
    }
    lines.join("\n")
}

/// Formats the start of a row, up to its value.
fn label(name: &str) -> String {
    format!("  {name:<16} ")
}

/// Returns the last lines of the default console. Their path and their command are never wrapped.
fn report_and_next_command(summary: &Summary) -> Vec<String> {
    let (name, path) = if summary.files.iter().any(|file| file == REPORT) {
        ("report", summary.run_dir.join(REPORT))
    } else {
        ("results", summary.run_dir.clone())
    };
    let mut lines = vec![label(name) + &path.to_string_lossy()];
    if let Some(remedy) = remedy(summary) {
        lines.push(hanging(&label("next"), &remedy));
    } else if let Some(next) = suggestions(summary).pop() {
        lines.push(label("next") + &next.command);
        if !next.is_obvious {
            lines.push(hanging(&label(""), &next.purpose));
        }
    }
    lines
}

fn files_and_commands(summary: &Summary) -> Vec<String> {
    let mut lines = vec![label("results") + &summary.run_dir.to_string_lossy()];
    for (name, meaning) in OUTPUT_FILES {
        if summary.files.iter().any(|file| file == name) {
            lines.push(format!("    {name:<16} {meaning}"));
        }
    }
    for next in suggestions(summary) {
        lines.push(format!("{}:\n  {}", next.purpose, next.command));
    }
    lines
}

/// Returns the rows on the time, the workers and the disk space that the run has used.
fn resources(summary: &Summary, style: Style) -> Vec<Row> {
    let mut rows = vec![Part::Remark.row("time", duration(summary.seconds))];
    if let Some(steps) = summary.steps {
        // Beside a measured speed-up, the estimate would be a second figure that promises more.
        let is_wanted = summary.speed_up.is_none() || style == Style::Log;
        let value = match steps.scaling_efficiency.filter(|_| is_wanted) {
            Some(share) => format!(
                "{steps}: estimated scaling efficiency {:.0}%",
                100.0 * share
            ),
            None => steps.to_string(),
        };
        rows.push(Part::Detail.row("training steps", value));
    }
    if let Some(speed_up) = summary.speed_up {
        let cause = if summary.shares_cores && style != Style::Log {
            "; they share the cores of a machine"
        } else {
            ""
        };
        rows.push(Part::Remark.row("speed-up", format!("{speed_up}{cause}")));
    }
    if let Some(gpus) = &summary.unused_gpus {
        rows.push(Part::Remark.row("unused", gpus));
    }
    rows.extend(disk_space(summary).map(|line| Part::Detail.row("disk space", line)));
    rows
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

/// Returns the commands that may follow the run, from the most general to the most specific. For an interrupted run, the
/// only suggestion is to resume it.
fn suggestions(summary: &Summary) -> Vec<Suggestion> {
    let run = quoted(&summary.run_dir.to_string_lossy());
    let explained = |arguments: String, purpose: &str| Suggestion {
        command: format!("{} {arguments}", quoted(&summary.program)),
        purpose: purpose.to_owned(),
        is_obvious: false,
    };
    let obvious = |arguments, purpose: &str| Suggestion {
        is_obvious: true,
        ..explained(arguments, purpose)
    };
    if summary.reason == StopReason::Interrupted {
        return vec![obvious(
            format!("train --resume {run}"),
            "to continue this run",
        )];
    }
    let mut next = Vec::new();
    if summary.best_epoch.is_some() {
        let purpose = Wording::of(summary.objective).purpose;
        next.push(obvious(format!("predict {run} photo.jpg"), purpose));
    }
    let is_student = summary
        .results
        .as_ref()
        .is_some_and(Assessment::is_of_student);
    if summary.best_epoch.is_some() && !summary.demo && !is_student {
        let purpose = "to correct doubtful labels, and with --unlabelled DIR to label the most useful new images";
        next.push(obvious(format!("review {run}"), purpose));
    }
    if summary.ensemble_advice.is_some() {
        let purpose = "to predict with that ensemble";
        next.push(obvious(format!("ensemble {run}"), purpose));
    }
    if summary.diverged && summary.best_epoch.is_some() {
        let again = "to train again with a tenth of the learning rates, because the loss is far worse than chance";
        let config = quoted(&summary.run_dir.join(CONFIG).to_string_lossy());
        let arguments = format!("train --config {config} --lr {}", summary.lower_lrs);
        next.push(explained(arguments, again));
    } else if let Some(arguments) = summary
        .results
        .as_ref()
        .and_then(Assessment::better_arguments)
    {
        let time =
            (summary.auto_seconds).map(|seconds| format!(", in up to about {}", duration(seconds)));
        let better = format!(
            "to compare larger pretrained models, which usually do better{}; the first use downloads 340 MB",
            time.unwrap_or_default()
        );
        next.push(explained(format!("train {arguments}"), &better));
    } else if summary.reason == StopReason::MaxEpochs && summary.improves {
        let epochs = 2 * summary.epochs;
        let more = "to train for longer, because the validation loss was still improving";
        next.push(explained(
            format!("train --resume {run} --epochs {epochs}"),
            more,
        ));
    }
    if summary.demo {
        let own = "to train on your own images, with a folder in DIR for each class";
        let arguments = "train DIR --recipe auto --workers auto".to_owned();
        next.push(explained(arguments, own));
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
    let lines = text.lines();
    Some(lines.fold("\n".to_owned(), |all, line| all + "  " + line + "\n"))
}

/// Returns the rows on the best weights and their quality.
fn results(summary: &Summary, style: Style) -> Vec<Row> {
    let (Some(results), Some(epoch)) = (&summary.results, summary.best_epoch) else {
        let none = "none yet: they are saved after the first epoch with a finite loss";
        return vec![Part::Result.row("weights", none)];
    };
    let mut rows = Vec::new();
    if summary.is_test_missed {
        let missed = "not evaluated: no worker remained, or --grace expired";
        rows.push(Part::Remark.row("test", missed));
    }
    rows.extend(figures(results, epoch, style));
    if style != Style::Log {
        rows.extend(beside_the_headline(results, summary.metric));
    }
    // The commands at the end say how to go on after the demo or an interruption.
    let advises = summary.reason.is_complete() && !summary.demo;
    for (title, text) in results.remarks() {
        let part = match title {
            NEXT_STEP if !advises => continue,
            NEXT_STEP | REFIT => Part::Detail,
            _ => Part::Remark,
        };
        rows.push(part.row(title.to_lowercase(), printable(&text)));
    }
    if let Some(advice) = &summary.ensemble_advice {
        rows.push(Part::Remark.row("as an ensemble", advice));
    }
    if style != Style::Log {
        let model = match summary.epochs {
            1 => summary.model.clone(),
            _ => format!("{}, weights of epoch {epoch}", summary.model),
        };
        rows.push(Part::Model.row("model", model));
    }
    rows
}

/// Returns the `chosen` metric and the class that the accuracy hides, on the test set or else the validation set.
fn beside_the_headline(results: &Assessment, chosen: Option<Metric>) -> Vec<Row> {
    let Some(set) = results
        .set(SetKind::Test)
        .or(results.set(SetKind::Validation))
    else {
        return Vec::new();
    };
    let chosen = chosen
        .filter(|metric| *metric != Metric::headline(results.objective))
        .and_then(|metric| {
            let estimate = format_estimate(metric, set.evaluation.metrics.get(&metric)?);
            Some(Part::Result.row("--metric", format!("{} {estimate}", metric.title())))
        });
    let worst = results
        .hidden_by_accuracy(set)
        .map(|text| Part::Result.row("worst class", printable(&text)));
    chosen.into_iter().chain(worst).collect()
}

/// Returns the metrics and the loss of each set. All are details, except the headline metric of a sweep's pooled folds,
/// and that of the test set or else the validation set.
fn figures(results: &Assessment, epoch: u32, style: Style) -> Vec<Row> {
    let title = Metric::headline(results.objective).title();
    let leading = (results.set(SetKind::Test)).map_or(SetKind::Validation, |test| test.kind);
    let mut rows = Vec::new();
    for set in &results.sets {
        let name = set.kind.name();
        let headline = set.headline();
        let part = if [leading, SetKind::OutOfFold].contains(&set.kind) {
            Part::Result
        } else {
            Part::Detail
        };
        rows.push(match set.kind {
            SetKind::Validation if style == Style::Brief => part.row(title, headline),
            SetKind::Validation => part.row(title, format!("{headline}, after epoch {epoch}")),
            SetKind::OutOfFold | SetKind::CrossValidated => {
                part.row(name, format!("{title} {headline}"))
            }
            _ => part.row(format!("{name} {title}"), headline),
        });
        if results.main_set().is_some_and(|main| main.kind == set.kind) {
            for (metric, estimate) in set.evaluation.further_metrics() {
                let value = format!("{} {}", metric.title(), format_estimate(metric, estimate));
                rows.push(Part::Detail.row("", value));
            }
        }
        if let Some(loss) = set.loss {
            rows.push(Part::Detail.row(format!("{name} loss"), format!("{loss:.4}")));
        }
    }
    rows
}

/// The output files that the summary lists, with their descriptions. Files that few users need are omitted.
const OUTPUT_FILES: [(&str, &str); 10] = [
    (REPORT, "a report with all metrics and the worst mistakes"),
    (BEST_WEIGHTS, "the trained weights"),
    (
        PREDICTIONS,
        "validation images with their predictions and heat maps",
    ),
    (
        OUT_OF_FOLD,
        "each image's prediction by the fold that held it out",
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

/// Says how to continue a run whose loss is no longer finite.
fn remedy(summary: &Summary) -> Option<String> {
    let has_failed = summary.reason == StopReason::NonFiniteLoss;
    has_failed.then(|| retry(&summary.run_dir, &summary.lower_lrs, summary.is_fp16))
}

fn stopped(summary: &Summary) -> String {
    let done = count(summary.epochs as usize, "epoch");
    let (criterion, improve) = summary
        .metric
        .map_or(("loss", "fall"), |metric| (metric.title(), "improve"));
    match summary.reason {
        StopReason::Patience if summary.min_delta > 0.0 => format!(
            "stopped after {done}: the validation {criterion} did not {improve} by more than --min-delta {} for {}",
            summary.min_delta,
            count(summary.patience as usize, "epoch")
        ),
        StopReason::Patience => format!(
            "stopped after {done}: the validation {criterion} did not improve for {}",
            count(summary.patience as usize, "epoch")
        ),
        StopReason::MaxEpochs => format!("finished after {done}"),
        StopReason::MaxTime => {
            format!("stopped after {done}: another epoch would exceed --max-time")
        }
        StopReason::NonFiniteLoss => {
            format!("stopped after {done}: the loss became NaN or infinite")
        }
        StopReason::Interrupted | StopReason::ModelSelected => format!("interrupted after {done}"),
    }
}
