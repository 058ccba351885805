//! `coordinator runs`: lists the runs in `runs/` or another directory.

use std::path::PathBuf;

use coordinator_config::{DEFAULT_RUNS, RunConfig};
use coordinator_core::warning::Warning;
use coordinator_job::exit::Failure;
use coordinator_job::output::{print, printable_path, table};
use coordinator_job::stored::find::FindError;
use coordinator_job::stored::remote;
use input::text::printable;
use jiff::Timestamp;
use mirror::read::{self, Listed};
use report::assessment::{Assessment, SetKind};
use report::scores::epoch_metrics;
use rundir::{Delivered, RunState, StoredRun, run_directories};
use scoring::Metric;
use serde_json::{Value, json};

use crate::run_table::{estimate, figures, or_dash, state, warnings};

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
    /// Prints one line per run, newest first. The line of an unreadable run gives the reason.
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

fn listed(runs: &[Found], now: Timestamp) -> String {
    let figures = figures(runs.iter().filter_map(|(_, run)| run.as_ref().ok()), 1);
    let titles = figures.iter().map(|([title, _], _)| title.as_str());
    let header = ["RUN", "STATE", "EPOCHS", "BEST", "LOSS"].into_iter();
    let header = header.chain(titles).chain(["AGE"]).map(str::to_owned);
    let mut rows = vec![Vec::from_iter(header)];
    let mut columns = Vec::from_iter(figures.into_iter().map(|(_, cells)| cells.into_iter()));
    for (path, run) in runs {
        let mut cells = vec![printable_path(path)];
        match run {
            Ok(run) => cells.extend(row(run, columns.iter_mut().filter_map(Iterator::next), now)),
            Err(error) => cells.push(printable(&format!("unreadable: {error}"))),
        }
        rows.push(cells);
    }
    table(&rows, 2)
}

fn row(run: &StoredRun, figures: impl Iterator<Item = String>, now: Timestamp) -> Vec<String> {
    let best = run.record.best();
    let was_killed = matches!(run.state, RunState::Interrupted) && run.record.outcome().is_none();
    let cause = if was_killed { " (killed)" } else { "" };
    let mut row = vec![
        state(&run.state) + cause,
        run.record.epochs.len().to_string(),
        or_dash(run.record.best_epoch().map(|epoch| epoch.to_string())),
        or_dash(best.map(|best| format!("{:.4}", best.validation_loss))),
    ];
    row.extend(figures);
    let began = run.record.began();
    row.push(or_dash(began.and_then(|began| age(began, now))));
    row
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
    let (state, reason) = match &run.state {
        RunState::Running => ("running", None),
        RunState::Ended(reason) => ("ended", Some(reason)),
        RunState::Interrupted => ("interrupted", None),
        RunState::Failed(reason) => ("failed", Some(reason)),
    };
    let best = run.record.best();
    let warnings = warnings(run);
    let mut object = json!({
        "run": path,
        "state": state,
        "reason": reason,
        "epochs": run.record.epochs.len(),
        "best_epoch": run.record.best_epoch(),
        "validation_loss": best.map(|best| best.validation_loss),
        "began": run.record.began(),
        "warnings": Vec::from_iter(warnings.iter().map(Warning::to_string)),
        "warning_records": warnings,
        "ensemble_size": match run.delivered() {
            Delivered::Ensemble(size) => Some(size),
            _ => None,
        },
        "model_file": best.map(|_| run.delivered().file()),
        "tested_file": best.map(|_| run.tested().file()),
    });
    let results = Assessment::read_figures(run);
    object["task"] = json!(results.objective.name());
    for set in [SetKind::Validation, SetKind::Test] {
        for metric in epoch_metrics(results.objective) {
            let key = format!("{}_{}", set.name(), metric.key());
            let estimate = estimate(&results, set, metric);
            object[&key] = json!(estimate.map(|estimate| estimate.value));
            object[format!("{key}_interval")] =
                json!(estimate.and_then(|estimate| estimate.interval));
            object[key + "_baseline"] = json!(estimate.and_then(|estimate| estimate.baseline));
        }
    }
    if let Some(baseline) = object.get("validation_accuracy_baseline").cloned() {
        let balanced = estimate(&results, SetKind::Validation, Metric::BalancedAccuracy);
        object["validation_balanced_accuracy"] = json!(balanced.map(|balanced| balanced.value));
        object["validation_majority_baseline"] = baseline;
    }
    object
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
            fixture::run(&path, "", losses, end);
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
        let lines: Vec<String> = text.lines().skip(1).map(words).collect();
        assert_eq!(
            lines[..4],
            [
                "ended (patience) 3 2 0.2500 75.00 % 3 h",
                "failed (the disk is full) 0 - - - 3 h",
                "interrupted 1 1 0.7500 25.00 % 3 h",
                "interrupted (killed) 1 1 0.7500 25.00 % 3 h"
            ]
        );
        assert!(
            text.contains("unreadable") && text.contains("damaged in line 1"),
            "{text}"
        );

        let first = object(&runs[0]);
        assert_eq!(first["state"], "ended");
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
            "LOSS TEST ACCURACY 95 % CI VAL ACCURACY 95 % CI VAL BALANCED BASELINE AGE",
            "0.0800 73.00 % 63.6–80.7 % 92.00 % 85.0–95.9 % 50.00 % 92.00 % 3 h",
            "0.0800 - - 92.00 %",
        ] {
            assert!(text.contains(said), "{said} in {text}");
        }
        assert_eq!(object(&runs[0])["test_accuracy"], 0.73);
        assert_eq!(object(&runs[0])["validation_balanced_accuracy"], 0.5);
        assert_eq!(object(&runs[1])["test_accuracy"], Value::Null);
    }

    #[test]
    fn each_task_has_its_own_columns() {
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
        assert!(text(&runs[..1]).contains("LOSS VAL MAE 95 % CI BASELINE AGE"));
        for said in [
            "0.5000 - 2.500 2.000 to 3.000 7.000",
            "0.5000 50.00 % - - -",
        ] {
            assert!(text(&runs).contains(said), "{}", text(&runs));
        }
        assert_eq!(object(&runs[0])["validation_mae_baseline"], 7.0);
        assert_eq!(object(&runs[0]).get("validation_accuracy"), None);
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
