//! `coordinator runs`: lists the runs in `runs/` or another directory.

use std::path::PathBuf;

use coordinator_config::DEFAULT_RUNS;
use input::text::printable;
use jiff::Timestamp;
use report::accuracy::Accuracy;
use report::assessment::Accuracies;
use report::words::{interval, percent};
use rundir::{RunState, StoreError, StoredRun, run_directories};
use serde_json::{Value, json};

use crate::error::CommandError;
use crate::output::{print, table};

#[derive(Debug, Clone, clap::Args)]
pub struct RunsArgs {
    /// Directory that contains the run directories
    #[arg(value_name = "DIR", default_value = DEFAULT_RUNS)]
    pub folder: PathBuf,

    /// Print one line of JSON per run
    #[arg(long)]
    pub json: bool,
}

/// The columns of the table that are left out if no run has a value in them.
const OPTIONAL_COLUMNS: [usize; 5] = [5, 6, 8, 9, 10];

type Found = (PathBuf, Result<StoredRun, StoreError>);

impl RunsArgs {
    /// Prints one line per run, newest first. The line of an unreadable run gives the reason.
    pub fn run(self) -> Result<(), CommandError> {
        let found = |path: PathBuf| (path.clone(), StoredRun::read(&path));
        let mut runs: Vec<Found> = run_directories(&self.folder)?
            .into_iter()
            .map(found)
            .collect();
        let began = |(_, run): &Found| Some(run.as_ref().ok()?.record.began()?.to_owned());
        runs.sort_by_key(|found| std::cmp::Reverse(began(found)));
        if self.json {
            let lines = runs.iter().map(|found| format!("{}\n", object(found)));
            print(&lines.collect::<String>())
        } else if runs.is_empty() {
            let folder = std::path::absolute(&self.folder).unwrap_or(self.folder);
            print(&format!("no runs in {}\n", folder.display()))
        } else {
            print(&listed(&runs, Timestamp::now()))
        }
    }
}

fn listed(runs: &[Found], now: Timestamp) -> String {
    let header = [
        "RUN",
        "STATE",
        "EPOCHS",
        "BEST",
        "LOSS",
        "TEST ACCURACY",
        "95 % CI",
        "VAL ACCURACY",
        "95 % CI",
        "VAL BALANCED",
        "BASELINE",
        "AGE",
    ];
    let mut rows = vec![header.map(str::to_owned).to_vec()];
    for (path, run) in runs {
        let name = printable(&path.display().to_string());
        rows.push(match run {
            Ok(run) => row(name, run, now),
            Err(error) => vec![name, printable(&format!("unreadable: {error}"))],
        });
    }
    for column in OPTIONAL_COLUMNS.into_iter().rev() {
        if rows[1..]
            .iter()
            .all(|row| row.get(column).is_none_or(|cell| cell == "-"))
        {
            let full = rows.iter_mut().filter(|row| row.len() > column);
            full.for_each(|row| drop(row.remove(column)));
        }
    }
    table(&rows, 2)
}

fn row(name: String, run: &StoredRun, now: Timestamp) -> Vec<String> {
    let best = run.record.best();
    let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
    let was_killed = matches!(run.state, RunState::Interrupted) && run.record.outcome().is_none();
    let cause = if was_killed { " (killed)" } else { "" };
    let Accuracies { validation, test } = accuracies(run);
    let balance = validation.and_then(|of| of.unbalanced());
    vec![
        name,
        state(&run.state) + cause,
        run.record.epochs.len().to_string(),
        or_dash(run.record.best_epoch().map(|epoch| epoch.to_string())),
        or_dash(best.map(|best| format!("{:.4}", best.validation_loss))),
        or_dash(test.map(|of| percent(of.fraction()))),
        or_dash(test.as_ref().map(interval)),
        or_dash(best.map(|best| percent(best.validation_accuracy))),
        or_dash(validation.as_ref().map(interval)),
        or_dash(balance.map(|of| percent(of.balanced_accuracy))),
        or_dash(balance.map(|of| percent(of.majority_baseline))),
        or_dash(run.record.began().and_then(|began| age(began, now))),
    ]
}

/// Returns the accuracies of a run. A damaged file leaves them out, so that the run is still listed.
pub(super) fn accuracies(run: &StoredRun) -> Accuracies {
    Accuracies::read(run).unwrap_or_default()
}

pub(super) fn state(state: &RunState) -> String {
    match state {
        RunState::Running => "running".to_owned(),
        RunState::Ended(reason) => format!("ended ({})", printable(reason)),
        RunState::Interrupted => "interrupted".to_owned(),
        RunState::Failed(reason) => {
            const SHOWN: usize = 48;
            let reason = printable(reason);
            let mut short: String = reason.chars().take(SHOWN).collect();
            if short.len() < reason.len() {
                short.push('…');
            }
            format!("failed ({short})")
        }
    }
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
    let Accuracies { validation, test } = accuracies(run);
    let balance = validation.and_then(|of| of.balance);
    json!({
        "run": path,
        "state": state,
        "reason": reason,
        "epochs": run.record.epochs.len(),
        "best_epoch": run.record.best_epoch(),
        "validation_loss": best.map(|best| best.validation_loss),
        "validation_accuracy": best.map(|best| best.validation_accuracy),
        "validation_accuracy_interval": validation.as_ref().map(Accuracy::interval),
        "validation_balanced_accuracy": balance.map(|of| of.balanced_accuracy),
        "validation_majority_baseline": balance.map(|of| of.majority_baseline),
        "test_accuracy": test.as_ref().map(Accuracy::fraction),
        "test_accuracy_interval": test.as_ref().map(Accuracy::interval),
        "began": run.record.began(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture;

    #[test]
    fn each_run_has_a_line_and_an_object() {
        let folder = tempfile::tempdir().unwrap();
        let run = |name: &str| folder.path().join(name);
        fixture::run(
            &run("ended"),
            "",
            &[1.5, 0.25, 0.5],
            Some(("patience", true)),
        );
        fixture::run(&run("failed"), "", &[], Some(("the disk is full", false)));
        fixture::run(&run("stopped"), "", &[0.75], Some(("interrupted", true)));
        fixture::run(&run("killed"), "", &[0.75], None);
        fixture::run(&run("damaged"), "", &[0.75], None);
        std::fs::write(run("damaged").join("metrics.jsonl"), "{}\n").unwrap();
        let runs: Vec<Found> = ["ended", "failed", "stopped", "killed", "damaged"]
            .map(|name| (run(name), StoredRun::read(&run(name))))
            .into();

        let text = listed(&runs, "2026-01-01T03:00:00Z".parse().unwrap());
        let words = |line: &str| {
            line.split_whitespace()
                .skip(1)
                .collect::<Vec<_>>()
                .join(" ")
        };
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
            (name.into(), StoredRun::read(&path))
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
