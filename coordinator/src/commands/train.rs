//! `coordinator train`, which is also what `coordinator` does without a command. `coordinator sweep` is the same
//! job with a grid of candidates.

use coordinator_config::{Sources, TrainArgs};
use coordinator_job::exit::Failure;
use coordinator_job::exit_code::ExitCode;
use coordinator_job::output::{Output, print_json};
use coordinator_job::plan::refuse_combinations;
use coordinator_job::stored::remote;
use coordinator_server::observe::console::reserve_stdout;
use rundir::StoredRun;

use crate::run_json;
use crate::survey::folds;

pub fn run(arguments: TrainArgs, output: &Output) -> Result<ExitCode, Failure> {
    let Some(count) = arguments.folds else {
        return conduct(arguments, output);
    };
    if arguments.json {
        return Err(Failure::usage(
            "--json needs a run: use `coordinator sweep --folds`".to_owned(),
        ));
    }
    let file = arguments
        .config
        .as_deref()
        .map(remote::config_file)
        .transpose()?;
    refuse_combinations(
        &arguments,
        &Sources::new(file, arguments.settings.clone()).merged()?,
    )?;
    folds::cross_validate(arguments, count, output)
}

fn conduct(arguments: TrainArgs, output: &Output) -> Result<ExitCode, Failure> {
    let wants_json = arguments.json;
    if wants_json {
        reserve_stdout();
    }
    let (code, directory) = coordinator_job::run(arguments, output)?;
    // A job that has failed early has no run, and has said why.
    if let Some(Ok(run)) = directory
        .filter(|_| wants_json)
        .as_deref()
        .map(StoredRun::read)
    {
        print_json(&run_json::complete(&run))?;
    }
    Ok(code)
}
