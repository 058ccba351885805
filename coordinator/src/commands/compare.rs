//! `coordinator compare`: shows the results of several runs and the settings in which they differ.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use coordinator_config::layer_lr::{self, Rates};
use coordinator_config::{Asked, Texts};
use coordinator_core::event::FinishedEpoch;
use coordinator_job::exit::Failure;
use coordinator_job::inference::workers::WorkerArgs;
use coordinator_job::output::{Output, print, print_json, printable_path, table};
use coordinator_job::request::corrections::repeat::effective;
use coordinator_job::stages::paired;
use coordinator_job::stages::paired::labels::RunLabels;
use coordinator_job::stored::find::{self, Needs};
use coordinator_job::stored::stages_left::StagesLeft;
use input::text::printable;
use report::assessment::objective;
use report::plots::comparison::{self, Compared};
use report::rounds::{describe_changes, lines, paired_lines};
use rundir::{StoreError, StoredRun, check_output, write_output};

use crate::run_json;
use crate::run_table::{ScoredImages, figures, state, warnings};

/// The columns of a line in a terminal.
const WIDTH: usize = 100;

#[derive(Debug, Clone, clap::Args)]
pub struct CompareArgs {
    /// Run directories, or `latest` for the newest run in runs/
    #[arg(value_name = "RUN", required = true, num_args = 1..)]
    pub runs: Vec<PathBuf>,

    /// Plot the validation loss and accuracy (or mAP, or MAE) of all runs in this PNG, with the best 7 in colour
    #[arg(long, short, value_name = "FILE")]
    pub output: Option<PathBuf>,

    /// Overwrite an existing --output file
    #[arg(long)]
    pub force: bool,

    /// Test two runs on the images that both held out, with the second's labels, and print the change with its paired
    /// confidence interval
    #[arg(long, conflicts_with = "output")]
    pub paired: bool,

    /// Print one line of JSON per run, as `train --json` does; with --paired, one line with the change
    #[arg(long, conflicts_with = "output")]
    pub json: bool,

    #[command(flatten)]
    pub workers: WorkerArgs,
}

impl CompareArgs {
    pub fn run(self, output: &Output) -> Result<(), Failure> {
        if self.paired {
            let comparison = paired::run(&self.runs, &self.workers, output)?;
            return match self.json {
                true => print_json(&run_json::comparison(&comparison)),
                false => print(&(paired_lines(&comparison).join("\n") + "\n")),
            };
        }
        if let Some(output) = &self.output {
            check_output(output, self.force)?;
        }
        // The JSON also has the comparison with an earlier run, and says which model the run delivers.
        let needs = if self.json {
            Needs::Weights
        } else {
            Needs::Epochs
        };
        let mut runs = Vec::new();
        for name in &self.runs {
            match StoredRun::read(&find::existing(name, needs)?) {
                // A glob such as `runs/*` may match the directory of a run that failed to start.
                Err(StoreError::NotARun { path }) if self.runs.len() > 1 => {
                    let path = printable_path(&path);
                    eprintln!("{path} is skipped: it is not a run directory");
                }
                run => runs.push(run?),
            }
        }
        if runs.is_empty() {
            return Err(Failure::usage(
                "none of these paths is a run directory".to_owned(),
            ));
        }
        if self.json {
            return runs
                .iter()
                .try_for_each(|run| print_json(&run_json::complete(run)));
        }
        print(&compared(&runs)?)?;
        for run in &runs {
            for warning in warnings(run) {
                eprintln!(
                    "warning: {}: {}",
                    name(run),
                    printable(&warning.with_kind())
                );
            }
        }
        let Some(output) = self.output else {
            return Ok(());
        };
        let task = objective(&runs[0]);
        if runs.iter().any(|run| objective(run) != task) {
            let message = "--output cannot plot runs of different tasks on the same axes; name the runs of one --task";
            return Err(Failure::usage(message.to_owned()));
        }
        let names: Vec<String> = runs.iter().map(name).collect();
        let epochs = runs.iter().map(|run| &run.record.epochs[..]);
        let curves = names.iter().zip(epochs);
        let curves = Vec::from_iter(curves.map(|(name, epochs)| Compared { name, epochs }));
        let image = comparison::render(task, &curves);
        let image = image.map_err(|error| Failure::usage(error.to_string()))?;
        write_output(&output, &image, self.force)?;
        print(&format!("\ncurves: {}\n", printable_path(output)))
    }
}

fn name(run: &StoredRun) -> String {
    let name = run.path.file_name().unwrap_or(run.path.as_os_str());
    printable_path(name)
}

/// Formats a table with one column per run. Settings that are equal in all runs are omitted.
fn compared(runs: &[StoredRun]) -> Result<String, StoreError> {
    let row = |title: &str, cell: &dyn Fn(&StoredRun) -> String| {
        let title = std::iter::once(title.to_owned());
        title.chain(runs.iter().map(cell)).collect::<Vec<_>>()
    };
    let best = |title: &str, cell: fn(&FinishedEpoch) -> String| {
        row(title, &|run| run.record.best().map_or("-".to_owned(), cell))
    };
    let mut rows = vec![
        row("", &name),
        row("state", &|run| state(&StagesLeft::of(run).state)),
        row("epochs done", &|run| run.record.epochs.len().to_string()),
        best("best epoch", |epoch| epoch.epoch.to_string()),
    ];
    for (title, cells) in figures(runs.iter(), 2) {
        rows.push([vec![title], cells].concat());
    }
    rows.extend([
        best("images/s", |epoch| {
            format!("{:.1}", epoch.images_per_second)
        }),
        row("seconds", &|run| {
            format!("{:.1}", run.record.taken().as_secs_f64())
        }),
    ]);
    let settings = runs
        .iter()
        .map(|run| effective(run).map(short))
        .collect::<Result<Vec<_>, _>>()?;
    let keys: BTreeSet<&String> = settings.iter().flat_map(BTreeMap::keys).collect();
    for key in keys {
        let values = settings.iter().map(|run_settings| run_settings.get(key));
        let values = Vec::from_iter(values.map(|value| value.map_or("-", String::as_str)));
        if values.iter().any(|value| *value != values[0]) {
            let cells = values.iter().map(|value| printable(value));
            rows.push(std::iter::once(key.clone()).chain(cells).collect());
        }
    }
    let notes = [other_images(runs), other_classes(runs)?].concat();
    let notes = notes
        .iter()
        .map(|note| format!("\n{}\n", lines(note, &[]).join("\n")));
    Ok(fitted(rows) + &notes.collect::<String>())
}

/// Formats `rows` as a table. While that is wider than a terminal, the row with the longest text moves below it, where
/// each run has a line.
fn fitted(mut rows: Vec<Vec<String>>) -> String {
    /// No figure is longer.
    const SHORT: usize = 20;
    let longest = |row: &Vec<String>| row.iter().skip(1).map(|cell| cell.chars().count()).max();
    let mut below = String::new();
    while table(&rows, 1)
        .lines()
        .any(|line| line.chars().count() > WIDTH)
        && let Some(at) = (1..rows.len()).max_by_key(|at| longest(&rows[*at]))
        && longest(&rows[at]) > Some(SHORT)
    {
        let row = rows.remove(at);
        let cells = rows[0].iter().zip(&row).skip(1);
        let cells = Vec::from_iter(cells.map(|(run, cell)| format!("{run}: {cell}")));
        below += &format!("\n{}\n", lines(&row[0], &cells).join("\n"));
    }
    table(&rows, 1) + &below
}

/// Returns a line for each run whose leading figure is of other images than that of the first run.
fn other_images(runs: &[StoredRun]) -> Vec<String> {
    let mut runs = runs
        .iter()
        .filter_map(|run| Some((name(run), ScoredImages::of(run)?)));
    let Some((first, images)) = runs.next() else {
        return Vec::new();
    };
    let line = |(name, own): (String, ScoredImages)| {
        let difference = own.difference(&images, &first)?;
        Some(format!(
            "{name} {difference}; --paired scores both on the same ones"
        ))
    };
    runs.filter_map(line).collect()
}

/// Returns a line for each run whose classes, labels or targets differ from those of the first run of its task.
fn other_classes(runs: &[StoredRun]) -> Result<Vec<String>, StoreError> {
    let mut firsts: Vec<(&StoredRun, RunLabels)> = Vec::new();
    let mut notes = Vec::new();
    for run in runs {
        let labels = RunLabels::stored(run)?;
        if labels.names.is_empty() {
            continue;
        }
        let task = objective(run);
        let Some((first, earlier)) = firsts.iter().find(|(first, _)| objective(first) == task)
        else {
            firsts.push((run, labels));
            continue;
        };
        let changes = labels.correspondence(earlier, task).changes;
        if !changes.is_empty() {
            notes.push(format!(
                "{} has other {} than {} ({}); --paired scores both on what they have in common",
                name(run),
                task.output_nouns()[1],
                name(first),
                printable(&describe_changes(&changes))
            ));
        }
    }
    Ok(notes)
}

/// Returns the text of each setting. That of the learning rates is the shortest that means the same.
fn short(mut settings: Asked) -> Texts {
    if let Some(Rates::List(lrs)) = &settings.layer_lr
        && lrs.groups().count() > 1
    {
        settings.layer_lr = layer_lr::shortest(lrs.clone()).parse().ok();
    }
    settings.texts()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture;

    #[test]
    fn learning_rates_are_as_short_as_users_give_them() {
        let ladder = layer_lr::format(&layer_lr::NOTEBOOK.of(models::Model::RESNET18));
        let short =
            |key: &str, text: &str| short(Asked::from_texts([(key, text)]).unwrap())[key].clone();
        assert_eq!(short("layer-lr", &ladder), "notebook");
        for kept in ["stem=1e-4", "stem=1e-4,fc=1e-3"] {
            assert_eq!(short("layer-lr", kept), kept);
        }
        assert_eq!(short("seed", "1"), "1");
    }

    #[test]
    fn long_values_move_below_the_table() {
        let row = |title: &str, cell: &str| [title, cell, cell, "-"].map(str::to_owned).to_vec();
        let rows = vec![
            row("", "run"),
            row("seed", "1"),
            row("data", &"x".repeat(60)),
        ];
        let text = fitted(rows);
        assert!(text.lines().all(|line| line.len() <= WIDTH), "{text}");
        assert!(
            text.contains(&format!("\ndata\n  run: {}\n", "x".repeat(60))),
            "{text}"
        );
    }

    #[test]
    fn the_folders_of_runs_without_stored_labels_show_a_renamed_class() {
        let folder = tempfile::tempdir().unwrap();
        let run = |name: &str, classes: [&str; 2]| {
            let path = folder.path().join(name);
            fixture::run(&path, "", &[0.5], None);
            let split = serde_json::json!({"fingerprint": "", "classes": classes, "train": [], "validation": []});
            std::fs::write(path.join(rundir::SPLIT), split.to_string()).unwrap();
            let line = |at: usize| {
                format!(
                    "{{\"path\":\"{}/1.jpg\",\"bytes\":9,\"xxh3\":\"a{at}\"}}\n",
                    classes[at]
                )
            };
            std::fs::write(path.join(rundir::FILES), line(0) + &line(1)).unwrap();
            StoredRun::read(&path).unwrap()
        };
        let runs = [
            run("a", ["ant", "bee"]),
            run("b", ["ant", "bee"]),
            run("c", ["insect", "bee"]),
        ];
        let text = compared(&runs).unwrap();
        assert!(
            text.contains("c has other classes than a (ant is renamed to insect)"),
            "{text}"
        );
        assert!(!text.contains("b has other"), "{text}");
    }

    #[test]
    fn settings_that_differ_stand_beside_the_results() {
        let folder = tempfile::tempdir().unwrap();
        let run = |name: &str, settings: &str, losses: &[f64]| {
            let path = folder.path().join(name);
            let settings = format!("epochs = 2\nlayer-lr = \"fc=1e-3\"\n{settings}");
            fixture::run(&path, &settings, losses, Some(("max_epochs", true)));
            StoredRun::read(&path).unwrap()
        };
        let runs = [
            run("a", "seed = 1\n", &[0.5, 0.25]),
            run("b", "seed = 2\nlimit-per-class = 7\n", &[0.125, 0.5]),
            // The other runs lack these settings, as if an older version had written them.
            run("c", "seed = 1\nema = 0\nspares = 0\n", &[]),
        ];
        let test = r#"{"epoch": 2, "test_loss": 1, "test_accuracy": 0.73, "samples": 100}"#;
        std::fs::write(runs[0].path.join("test.json"), test).unwrap();
        let text = compared(&runs).unwrap();
        let words = |line: &str| line.split_whitespace().collect::<Vec<_>>().join(" ");
        let lines: Vec<String> = text.lines().map(words).collect();
        assert_eq!(lines[0], "a b c");
        assert_eq!(
            lines[4..6],
            ["test accuracy 73.00 % - -", "95 % CI 63.6–80.7 % - -"]
        );
        for line in [
            "best epoch 2 1 -",
            "validation loss 0.2500 0.1250 -",
            "validation accuracy 75.00 % 87.50 % -",
            "seconds 0.0 0.0 0.0",
            "seed 1 2 1",
            "limit-per-class - 7 -",
        ] {
            assert!(lines.contains(&line.into()), "{line} is not in\n{text}");
        }
        for same in ["layer-lr", "ema", "spares"] {
            assert!(!text.contains(same), "{text}");
        }
    }
}
