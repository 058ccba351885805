//! Keeps the files that a command writes from replacing the inputs of the runs that it names.

use std::path::{Path, PathBuf};

use coordinator_config::RunConfig;
use coordinator_job::exit::Failure;
use coordinator_job::stored::find::{self, Needs};
use coordinator_job::stored::inputs;

use crate::args::Command;

/// Fails if an output of `command` is a file from which one of its runs was trained, or a file of its `--data`.
pub fn protect_inputs(command: &Command) -> Result<(), Failure> {
    let (outputs, runs, data): (Vec<&PathBuf>, Vec<&PathBuf>, _) = match command {
        Command::Compare(asked) => (
            asked.output.iter().collect(),
            asked.runs.iter().collect(),
            None,
        ),
        Command::Embed(asked) => (
            vec![&asked.output],
            asked.images.paths.iter().take(1).collect(),
            None,
        ),
        Command::Evaluate(asked) => (
            asked.report.iter().collect(),
            [&asked.run]
                .into_iter()
                .chain(&asked.baseline)
                .chain(&asked.onnx)
                .collect(),
            asked.data.as_ref(),
        ),
        Command::Export(asked) => (asked.output.iter().collect(), vec![&asked.run], None),
        Command::Predict(asked) => (
            asked.output.iter().chain(&asked.grid).collect(),
            vec![&asked.run],
            None,
        ),
        Command::Report(asked) => (asked.output.iter().collect(), vec![&asked.run], None),
        Command::Review(asked) => (
            asked.output.iter().collect(),
            asked.run.iter().collect(),
            None,
        ),
        _ => return Ok(()),
    };
    for output in outputs.into_iter().filter(|output| output.exists()) {
        inputs::protect(output, &runs)?;
        for run in runs.iter().filter_map(|name| directory(name)) {
            inputs::protect_run(output, &run)?;
        }
        if let Some(data) = data {
            inputs::protect_data(output, &RunConfig::source_at(data, Default::default()))?;
        }
    }
    Ok(())
}

/// Returns the directory of the run with this `name`, which may be that of its weights. The command itself reports a
/// name that stands for no run.
fn directory(name: &Path) -> Option<PathBuf> {
    match name.is_file() {
        true => Some(atomic_file::directory(name).to_owned()),
        false => find::existing(name, Needs::Weights).ok(),
    }
}
