//! `coordinator runs`: lists the runs in `runs/` or another directory.

use std::collections::{BTreeSet, HashMap};
use std::path::{Path, PathBuf};

use coordinator_config::{DEFAULT_RUNS, RunConfig};
use coordinator_job::exit::Failure;
use coordinator_job::output::{print, printable_path, table};
use coordinator_job::stored::find::FindError;
use coordinator_job::stored::remote;
use coordinator_job::stored::stages_left::StagesLeft;
use input::text::printable;
use jiff::Timestamp;
use mirror::read::{self, Listed};
use models::Model;
use report::assessment::{Assessment, SetKind, objective};
use report::scores::{epoch_metrics, format_value};
use rundir::{Delivered, RunState, StoredRun, run_directories};
use scoring::Metric;
use serde_json::{Value, json};

use crate::run_json::{self, model_and_data};
use crate::run_table::{
    ScoredImages, estimate, interval_cell, or_dash, predicts_with, shortened, warnings,
};

/// The most characters of the name of a model or a data set.
const NAME_LENGTH: usize = 18;
/// The most characters of the cause of a failure.
const NOTE_LENGTH: usize = 95;

#[derive(Debug, Clone, clap::Args)]
pub struct RunsArgs {
    /// Directory that contains the run directories
    #[arg(value_name = "DIR", default_value = DEFAULT_RUNS)]
    pub folder: PathBuf,

    /// Print one line of JSON per run
    #[arg(long)]
    pub json: bool,
}

type Found = (PathBuf, Result<StoredRun, FindError>);

impl RunsArgs {
    /// Prints the runs, newest first. An unreadable run is listed with the reason.
    pub fn run(self) -> Result<(), Failure> {
        let url = remote::url(&self.folder)?;
        let mut runs = match &url {
            Some(url) => Vec::from_iter(
                read::runs(url, &RunConfig::cache_dir())?
                    .into_iter()
                    .map(downloaded),
            ),
            None => Vec::from_iter(run_directories(&self.folder)?.into_iter().map(local)),
        };
        let began = |(_, run): &Found| Some(run.as_ref().ok()?.record.began()?.to_owned());
        runs.sort_by_key(|found| std::cmp::Reverse(began(found)));
        if self.json {
            let lines = runs.iter().map(|found| format!("{}\n", object(found)));
            print(&lines.collect::<String>())
        } else if runs.is_empty() {
            let absolute = std::path::absolute(&self.folder).ok();
            let folder = absolute.filter(|_| url.is_none()).unwrap_or(self.folder);
            print(&format!("no runs in {}\n", printable_path(folder)))
        } else {
            print(&listed(&runs, Timestamp::now()))
        }
    }
}

fn local(path: PathBuf) -> Found {
    let run = StoredRun::read(&path);
    (path, run.map_err(Into::into))
}

fn downloaded((url, copy): Listed) -> Found {
    let read = || {
        let copy = copy?;
        let mut run = StoredRun::read(&copy.directory)?;
        if copy.is_active && run.record.outcome().is_none() {
            run.state = RunState::Running;
        }
        Ok(run)
    };
    (url.to_string().into(), read())
}

/// Formats a table with a row for each run. What is rare and long follows its row as a note, to keep the table narrow.
fn listed(runs: &[Found], now: Timestamp) -> String {
    let readable = runs.iter().filter_map(|(_, run)| run.as_ref().ok());
    let metrics: BTreeSet<Metric> = readable
        .filter_map(|run| epoch_metrics(objective(run)).next())
        .collect();
    let shared = metrics.first().filter(|_| metrics.len() == 1);
    let result = shared.map_or("result", |metric| metric.title());
    let header = [
        "run", "state", "model", "data", result, "95 % CI", "warn", "age",
    ];
    let mut rows = vec![header.map(str::to_uppercase).to_vec()];
    let mut notes = vec![Vec::new()];
    let mut others = other_images(runs);
    for (at, (path, run)) in runs.iter().enumerate() {
        let (cells, mut note) = match run {
            Ok(run) => row(run, shared.is_none(), now),
            Err(error) => (vec!["unreadable".to_owned()], vec![error.to_string()]),
        };
        rows.push([vec![printable_path(path)], cells].concat());
        note.extend(others.remove(&at));
        notes.push(note);
    }
    let mut text = String::new();
    for (line, notes) in table(&rows, 4).lines().zip(notes) {
        text += &format!("{line}\n");
        text.extend(
            notes
                .iter()
                .map(|note| format!("    {}\n", printable(note))),
        );
    }
    text
}

/// Returns a note for the position of each run whose result is of other images than that of the first run on its data.
fn other_images(runs: &[Found]) -> HashMap<usize, String> {
    let mut by_data: HashMap<_, Vec<_>> = HashMap::new();
    for (at, (path, run)) in runs.iter().enumerate() {
        if let Ok(run) = run
            && run.record.best_epoch().is_some()
        {
            by_data
                .entry(model_and_data(run).1)
                .or_default()
                .push((at, path, run));
        }
    }
    let mut notes = HashMap::new();
    for runs in by_data.into_values().filter(|runs| runs.len() > 1) {
        let mut runs = runs
            .into_iter()
            .filter_map(|(at, path, run)| Some((at, path, ScoredImages::of(run)?)));
        let Some((_, path, first)) = runs.next() else {
            continue;
        };
        let name = printable_path(path.file_name().unwrap_or_default());
        notes.extend(
            runs.filter_map(|(at, _, images)| Some((at, images.difference(&first, &name)?))),
        );
    }
    notes
}

/// Returns the cells of a run after its path, and its notes. The result is that on the test set, if there is one.
fn row(run: &StoredRun, names_metric: bool, now: Timestamp) -> (Vec<String>, Vec<String>) {
    let left = StagesLeft::of(run);
    let mut notes = Vec::from_iter(left.line());
    let state = match &left.state {
        RunState::Running => "running",
        RunState::Ended(_) => "ended",
        RunState::Interrupted if run.record.outcome().is_none() => "interrupted (killed)",
        RunState::Interrupted => "interrupted",
        RunState::Failed(reason) => {
            notes.push(shortened(reason, NOTE_LENGTH));
            "failed"
        }
    };
    let results = Assessment::of_delivered(run);
    if results.delivered != Delivered::BestWeights {
        notes.push(format!("predicts with: {}", predicts_with(&results)));
    }
    notes.extend(
        run.verdicts()
            .last()
            .map(|own| format!("verdict: {}", report::verdict::heading(own))),
    );
    let (mut result, mut interval) = (None, None);
    if let Some(metric) = epoch_metrics(results.objective).next()
        && let Some((set, name, estimate)) = [
            (SetKind::Test, "test"),
            (SetKind::Validation, "val"),
            (SetKind::OutOfFold, "folds"),
        ]
        .into_iter()
        .find_map(|(set, name)| Some((set, name, estimate(&results, set, metric)?)))
    {
        let title = if names_metric { metric.title() } else { "" };
        let words = format!("{name} {title}");
        result = Some(format!(
            "{} {}",
            words.trim_end(),
            format_value(metric, estimate.value)
        ));
        interval = estimate
            .interval
            .map(|bounds| interval_cell(metric, bounds));
        notes.extend(imbalance(&results, set));
    }
    let (model, data) = model_and_data(run);
    // The title of the demo set's model is a description, and its name is shorter.
    let model = [Model::title_of(&model), &model]
        .into_iter()
        .min_by_key(|name| name.len())
        .unwrap_or_default();
    let name = |data: String| {
        let name = Path::new(&data).file_name().and_then(|name| name.to_str());
        shortened(name.unwrap_or(&data), NAME_LENGTH)
    };
    let cells = vec![
        state.to_owned(),
        shortened(model, NAME_LENGTH),
        or_dash(data.map(name)),
        or_dash(result),
        or_dash(interval),
        warnings(run).len().to_string(),
        or_dash(run.record.began().and_then(|began| age(began, now))),
    ];
    (cells, notes)
}

/// Returns the figures that an accuracy on unbalanced classes needs beside it.
fn imbalance(results: &Assessment, set: SetKind) -> Option<String> {
    let evaluation = &results.set(set)?.evaluation;
    let balanced = evaluation.value(Metric::BalancedAccuracy);
    let balanced = balanced.filter(|_| evaluation.is_unbalanced())?;
    let baseline = estimate(results, set, Metric::Accuracy)?.baseline?;
    let [balanced, baseline] =
        [balanced, baseline].map(|value| format_value(Metric::Accuracy, value));
    Some(format!(
        "unbalanced classes: balanced accuracy {balanced}, majority baseline {baseline}"
    ))
}

fn age(began: &str, now: Timestamp) -> Option<String> {
    let began: Timestamp = began.parse().ok()?;
    let seconds = now.duration_since(began).as_secs().max(0);
    let (number, unit) = match seconds {
        0..120 => (seconds, "s"),
        120..7200 => (seconds / 60, "min"),
        7200..172_800 => (seconds / 3600, "h"),
        _ => (seconds / 86_400, "d"),
    };
    Some(format!("{number} {unit}"))
}

fn object((path, run): &Found) -> Value {
    let path = path.display().to_string();
    let run = match run {
        Ok(run) => run,
        Err(error) => {
            return json!({"run": path, "state": "unreadable", "reason": error.to_string()});
        }
    };
    run_json::listed(run, &path)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture;

    #[test]
    fn each_run_has_a_line_and_an_object() {
        let folder = tempfile::tempdir().unwrap();
        let run = |name: &str, losses: &[f64], end| {
            let path = folder.path().join(name);
            fixture::run(&path, "data = '/srv/photos'", losses, end);
            path
        };
        let paths = [
            run("ended", &[1.5, 0.25, 0.5], Some(("patience", true))),
            run("failed", &[], Some(("the disk is full", false))),
            run("stopped", &[0.75], Some(("interrupted", true))),
            run("killed", &[0.75], None),
            run("damaged", &[0.75], None),
        ];
        std::fs::write(paths[4].join("metrics.jsonl"), "{}\n").unwrap();
        let runs = paths.map(local);

        let text = listed(&runs, "2026-01-01T03:00:00Z".parse().unwrap());
        let words = |line: &str| Vec::from_iter(line.split_whitespace().skip(1)).join(" ");
        let rows = text.lines().skip(1).filter(|line| !line.starts_with(' '));
        assert_eq!(
            rows.map(words).collect::<Vec<_>>(),
            [
                "ended ResNet18 photos val 75.00 % - 0 3 h",
                "failed ResNet18 photos - - 0 3 h",
                "interrupted ResNet18 photos val 25.00 % - 0 3 h",
                "interrupted (killed) ResNet18 photos val 25.00 % - 0 3 h",
                "unreadable",
            ]
        );
        assert_eq!(text.lines().nth(3), Some("    the disk is full"));
        assert!(
            text.contains("unreadable") && text.contains("damaged in line 1"),
            "{text}"
        );

        let first = object(&runs[0]);
        assert_eq!(first["state"], "ended");
        assert_eq!(
            [&first["model"], &first["data"]],
            ["resnet18", "/srv/photos"]
        );
        assert_eq!(first["reason"], "patience");
        assert_eq!(first["best_epoch"], 2);
        assert_eq!(first["validation_loss"], 0.25);
        assert_eq!(object(&runs[1])["validation_loss"], Value::Null);
        assert_eq!(object(&runs[3])["state"], "interrupted");
        assert_eq!(object(&runs[4])["state"], "unreadable");
    }

    #[test]
    fn the_test_accuracy_of_the_best_weights_leads() {
        let folder = tempfile::tempdir().unwrap();
        let found = |name: &str, tested_epoch: u32| -> Found {
            let path = folder.path().join(name);
            fixture::run(&path, "", &[0.5, 0.08], None);
            let test = json!({"epoch": tested_epoch, "test_loss": 1, "test_accuracy": 0.73, "samples": 100});
            std::fs::write(path.join("test.json"), test.to_string()).unwrap();
            let confusion = json!({"epoch": 2, "classes": 2, "confusion": [[0, 0, 92], [1, 0, 8]]});
            std::fs::create_dir(path.join("epochs")).unwrap();
            std::fs::write(path.join("epochs/002.json"), confusion.to_string()).unwrap();
            (name.into(), local(path).1)
        };
        let runs = [found("tested", 2), found("resumed", 1)];
        let text = listed(&runs, "2026-01-01T03:00:00Z".parse().unwrap());
        let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
        for said in [
            "DATA ACCURACY 95 % CI WARN AGE",
            "test 73.00 % 63.6–80.7 % 0 3 h resumed",
            "val 92.00 % 85.0–95.9 % 0 3 h unbalanced classes: balanced accuracy 50.00 %, majority baseline 92.00 %",
        ] {
            assert!(text.contains(said), "{said} in {text}");
        }
        assert_eq!(object(&runs[0])["test_accuracy"], 0.73);
        assert_eq!(object(&runs[0])["validation_balanced_accuracy"], 0.5);
        assert_eq!(object(&runs[1])["test_accuracy"], Value::Null);
    }

    #[test]
    fn each_task_has_its_own_metric() {
        let folder = tempfile::tempdir().unwrap();
        let runs = ["regression", "single-label"].map(|task| {
            let path = folder.path().join(task);
            fixture::run(&path, &format!("task = \"{task}\""), &[0.5], None);
            local(path)
        });
        let mae = json!({"value": 2.5, "interval": [2, 3], "baseline": 7});
        let epoch = json!({"samples": 9, "metrics": {"mae": mae}, "outputs": [], "mistakes": []});
        std::fs::create_dir(runs[0].0.join("epochs")).unwrap();
        std::fs::write(runs[0].0.join("epochs/001.json"), epoch.to_string()).unwrap();
        let text = |runs| Vec::from_iter(listed(runs, Timestamp::MIN).split_whitespace()).join(" ");
        assert!(text(&runs[..1]).contains("DATA MAE 95 % CI"));
        for said in [
            "DATA RESULT 95 % CI",
            "val MAE 2.500 2.000 to 3.000",
            "val accuracy 50.00 % -",
        ] {
            assert!(text(&runs).contains(said), "{}", text(&runs));
        }
        assert_eq!(object(&runs[0])["validation_mae_baseline"], 7.0);
        assert_eq!(object(&runs[0]).get("validation_accuracy"), None);
    }

    #[test]
    fn usual_runs_are_told_apart_within_100_columns() {
        let folder = tempfile::tempdir().unwrap();
        let settings = [
            "model = 'mobilenetv3_large_100'\ndata = 's3://pets/photos/'",
            "recipe = 'auto'\ndata = 'lists/ages.csv'",
            "model = 'tiny'\ndata = 'demo'",
            "model = 'Residual@70246c8a77a6'\ndata = 'demo'",
        ];
        let runs: Vec<Found> = (0..)
            .zip(settings)
            .map(|(number, settings)| {
                let name = format!("runs/20270104-05212{number}");
                let path = folder.path().join(&name);
                fixture::run(&path, settings, &[0.25], Some(("patience", true)));
                let test =
                    json!({"epoch": 1, "test_loss": 1, "test_accuracy": 0.73, "samples": 100});
                std::fs::write(path.join("test.json"), test.to_string()).unwrap();
                (name.into(), local(path).1)
            })
            .collect();
        let text = listed(&runs, "2026-01-01T01:30:00Z".parse().unwrap());
        assert!(
            text.lines().all(|line| line.chars().count() <= 100),
            "{text}"
        );
        let words = text.split_whitespace().collect::<Vec<_>>().join(" ");
        for said in [
            "ended MobileNetV3-Large photos",
            "ended auto ages.csv",
            "ended tiny demo",
            "ended Residual demo",
        ] {
            assert!(words.contains(said), "{text}");
        }
    }

    #[test]
    fn ages_are_told_by_their_largest_unit() {
        let now = "2026-01-10T00:00:00Z".parse().unwrap();
        let ages = [
            "2026-01-09T23:59:00Z",
            "2026-01-09T23:00:00Z",
            "2026-01-09T00:00:00Z",
            "2026-01-01T00:00:00Z",
        ];
        let told = ages.map(|began| age(began, now).unwrap());
        assert_eq!(told, ["60 s", "60 min", "24 h", "9 d"]);
        assert_eq!(age("never", now), None);
        // A start time in the future, as after the clock was set back.
        assert_eq!(age("2026-02-01T00:00:00Z", now).unwrap(), "0 s");
    }
}
