//! `coordinator train`, which is also what `coordinator` does without a command.

use coordinator_config::{Sources, TrainArgs};
use coordinator_job::exit::Failure;
use coordinator_job::exit_code::ExitCode;
use coordinator_job::output::Output;
use coordinator_job::plan::refuse_combinations;
use coordinator_job::stored::remote;

use crate::survey::folds;

pub fn run(arguments: TrainArgs, output: &Output) -> Result<ExitCode, Failure> {
    let Some(count) = arguments.folds else {
        return coordinator_job::run(arguments, output);
    };
    let file = arguments
        .config
        .as_deref()
        .map(remote::config_file)
        .transpose()?;
    refuse_combinations(
        &arguments,
        &Sources::of_process(file, arguments.settings.clone()).merged()?,
    )?;
    folds::cross_validate(arguments, count, output)
}
