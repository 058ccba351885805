//! Computes a job's headline metric from the output of `coordinator predict`, without the product's scoring code, and
//! compares every place that shows the metric with it.

use std::collections::HashMap;
use std::path::Path;

use anyhow::{Context, Result, anyhow, ensure};
use serde_json::Value;

use super::job::Task;
use crate::{Ended, coordinator, json_lines, read};

/// The relative difference that rounding in batches of other sizes explains.
const ROUNDING: f64 = 1e-4;

/// The cells of an image's row in its list, by the names of their columns.
type Row = HashMap<String, String>;

/// Runs the coordinator in `folder`, and returns its standard output.
fn ask(folder: &Path, subcommand: &str, run: &Path, arguments: &[&str]) -> Result<String> {
    let mut command = coordinator();
    command.arg(subcommand).arg(run).args(arguments);
    let output = command.current_dir(folder).output()?;
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{subcommand} has failed: {error}");
    Ok(String::from_utf8(output.stdout)?)
}

fn rows(list: &Path) -> HashMap<String, Row> {
    let text = read(list);
    let mut lines = text.lines().map(|line| line.split(',').map(str::to_owned));
    let names = Vec::from_iter(lines.next().into_iter().flatten());
    let rows = lines.map(|cells| Row::from_iter(names.iter().cloned().zip(cells)));
    rows.map(|row| (row["path"].clone(), row)).collect()
}

fn mean(values: impl Iterator<Item = f64>) -> Option<f64> {
    let values = Vec::from_iter(values);
    (!values.is_empty()).then(|| values.iter().sum::<f64>() / values.len() as f64)
}

/// Returns the mean, over the positive ones of the `(truth, score)` pairs, of the precision at their score.
fn average_precision(pairs: &[(f64, f64)]) -> Option<f64> {
    pairs.iter().find(|(truth, _)| *truth == 0.0)?;
    let precision = |least: f64| {
        mean(
            pairs
                .iter()
                .filter(|pair| pair.1 >= least)
                .map(|pair| pair.0),
        )
    };
    mean(
        pairs
            .iter()
            .filter(|pair| pair.0 == 1.0)
            .filter_map(|pair| precision(pair.1)),
    )
}

/// Returns the headline metric of the `predictions`, each with the row of its image, if it is defined.
fn headline(task: Task, predictions: &[(&Value, &Row)]) -> Option<f64> {
    let key = match task {
        Task::SingleLabel => {
            let is_right =
                |(found, row): &(&Value, &Row)| f64::from(found["classes"][0] == row["label"]);
            return mean(predictions.iter().map(is_right));
        }
        Task::MultiLabel => "probabilities",
        Task::Regression => "values",
    };
    let of_output = |name: &String| {
        let pair = |(found, row): &(&Value, &Row)| {
            Some((row[name].parse().ok()?, found[key][name].as_f64()?))
        };
        let pairs: Vec<(f64, f64)> = predictions.iter().filter_map(pair).collect();
        match task {
            Task::Regression => mean(pairs.iter().map(|(truth, value)| (truth - value).abs())),
            _ => average_precision(&pairs),
        }
    };
    mean(
        predictions.first()?.0[key]
            .as_object()?
            .keys()
            .filter_map(of_output),
    )
}

/// Returns the metrics that follow from the predicted classes alone, and so from the thresholds.
fn decided(task: Task, predictions: &[(&Value, &Row)]) -> Vec<(&'static str, f64)> {
    if task != Task::SingleLabel {
        return Vec::new();
    }
    let counts = Vec::from_iter(["dark", "green", "red"].iter().map(|name| {
        let pairs = predictions
            .iter()
            .map(|(found, row)| (row["label"] == *name, found["classes"][0] == *name));
        [(true, true), (true, false), (false, true)]
            .map(|kind| pairs.clone().filter(|pair| *pair == kind).count() as f64)
    }));
    let recalls = counts
        .iter()
        .map(|[hits, missed, _]| hits / (hits + missed));
    let f1 = counts
        .iter()
        .map(|[hits, missed, alarms]| 2.0 * hits / (2.0 * hits + missed + alarms));
    let defined = |values: Vec<f64>| mean(values.into_iter().filter(|value| value.is_finite()));
    let both = [
        ("balanced_accuracy", defined(recalls.collect())),
        ("f1", defined(f1.collect())),
    ];
    both.into_iter()
        .filter_map(|(name, value)| Some((name, value?)))
        .collect()
}

/// Returns whether `text` has a number that rounds `value`, with at least three digits.
fn shows(text: &str, value: f64) -> bool {
    let mut numbers = text.split(|character: char| !character.is_ascii_digit() && character != '.');
    numbers.any(|number| {
        let decimals = number
            .split_once('.')
            .map_or(0, |(_, decimals)| decimals.len());
        let allowed = 0.5 / 10_f64.powi(decimals as i32) + ROUNDING * value;
        number.len() > 3
            && number
                .parse()
                .is_ok_and(|shown: f64| (shown - value).abs() <= allowed)
    })
}

/// Checks the figures of the test set and of the validation set. `folder` is the job's working directory, and `summary`
/// what it has printed, unless its model has changed since.
pub(super) fn shows_the_figures_of_predict(
    ended: &Ended,
    task: Task,
    folder: &Path,
    mut summary: Option<&str>,
) -> Result<()> {
    let run = ended.path();
    let (list, metric, scale) = match task {
        Task::SingleLabel => ("classes.csv", "accuracy", 100.0),
        Task::MultiLabel => ("labels.csv", "map", 100.0),
        Task::Regression => ("numbers.csv", "mae", 1.0),
    };
    let rows = rows(&folder.join(list));
    let listed = &listed(&run, folder)?;
    for set in ["test", "validation"] {
        let images = ended.images(set);
        if images.is_empty() || set == "validation" && has_seen_validation(&run, listed)? {
            continue;
        }
        let mut arguments = vec!["--json", "--device=cpu", "--allow-unreadable"];
        arguments.extend(images.iter().map(String::as_str));
        let lines = json_lines(&ask(folder, "predict", &run, &arguments)?);
        let predictions = lines.iter().zip(images.iter().map(|path| &rows[path]));
        let predictions = Vec::from_iter(predictions.filter(|(line, _)| line["error"].is_null()));
        let Some(expected) = headline(task, &predictions) else {
            continue;
        };
        let key = format!("{set}_{metric}");
        let arguments = ["--json", "--device=cpu", "--part", set];
        let evaluated = ask(folder, "evaluate", &run, &arguments)?;
        let evaluated: Value = serde_json::from_str(&evaluated)?;
        let (measured, count) = (&evaluated["metrics"][metric], predictions.len() as f64);
        let mut figures = vec![("evaluate's count", evaluated["samples"].clone(), count)];
        if set == "test" {
            let stored = ended.json("test.json");
            figures.push(("test.json", stored[&key].clone(), expected));
            figures.push(("test.json's count", stored["samples"].clone(), count));
        }
        let mut computed = decided(task, &predictions);
        computed.push((metric, expected));
        figures.extend(compared(&run, set, predictions.len(), &computed));
        for (name, value) in computed {
            figures.push((
                "runs --json",
                listed[format!("{set}_{name}")].clone(),
                value,
            ));
            figures.push((
                "evaluate",
                evaluated["metrics"][name]["value"].clone(),
                value,
            ));
        }
        let interval = &measured["interval"];
        for end in [0, 1] {
            let bound = listed[format!("{key}_interval")][end].clone();
            figures.extend(
                interval[end]
                    .as_f64()
                    .map(|of_evaluate| ("runs --json, as a bound", bound, of_evaluate)),
            );
        }
        for (place, shown, value) in figures {
            let is_close = shown
                .as_f64()
                .is_some_and(|shown| (shown - value).abs() <= ROUNDING * value.max(expected));
            ensure!(
                is_close,
                "{place} has {shown} for the {set} set, and not {value}"
            );
        }
        shows_in_its_texts(ended, summary.take(), scale * expected)
            .map_err(|error| anyhow!("{error}, the {set} {metric}"))?;
    }
    Ok(())
}

fn shows_in_its_texts(ended: &Ended, summary: Option<&str>, value: f64) -> Result<()> {
    // A resume that finds the job complete prints no figure.
    let summary = summary.filter(|text| text.contains("\n  report "));
    let files = ["report.html", "model-card.md"].map(|name| (name, ended.text(name)));
    for (place, text) in files
        .into_iter()
        .chain(summary.map(|text| ("the summary", text.to_owned())))
    {
        ensure!(shows(&text, value), "{place} lacks {value}");
    }
    Ok(())
}

/// Returns what `runs --json` says of the `run`.
fn listed(run: &Path, folder: &Path) -> Result<Value> {
    let all = ask(
        folder,
        "runs",
        run.parent().context("no folder")?,
        &["--json"],
    )?;
    let is_own = |listed: &Value| listed["run"].as_str() == run.to_str();
    json_lines(&all)
        .into_iter()
        .find(is_own)
        .context("runs lacks the job")
}

/// Returns the figure of the comparison with an earlier run beside the `computed` one, if it is of all `images` of a `set`.
fn compared(
    run: &Path,
    set: &str,
    images: usize,
    computed: &[(&str, f64)],
) -> Option<(&'static str, Value, f64)> {
    let stored: Value =
        serde_json::from_slice(&std::fs::read(run.join("comparison.json")).ok()?).ok()?;
    let (_, value) = computed
        .iter()
        .find(|(name, _)| stored["metric"] == *name)?;
    (stored["set"] == set && stored["images"] == images)
        .then(|| ("comparison.json", stored["after"].clone(), *value))
}

/// Returns whether the model that predicts has trained on the validation images, by a refit or as an ensemble of folds.
fn has_seen_validation(run: &Path, listed: &Value) -> Result<bool> {
    let model = std::fs::read(run.join(listed["model_file"].as_str().context("no model")?))?;
    let (_, header) = safetensors::SafeTensors::read_metadata(&model)?;
    let is_refitted = header
        .metadata()
        .as_ref()
        .is_some_and(|all| all.contains_key("refit"));
    Ok(is_refitted
        || !listed["ensemble_size"].is_null() && run.join("cross-validation.json").exists())
}
