//! The `coordinator` program: parses the command line, runs the command and returns its exit code.

use std::process::ExitCode as ProcessExit;

use clap::CommandFactory;
use common::logging::report_fatal;
use coordinator::args::{Cli, Command};
use coordinator::commands::check::check;
use coordinator::commands::{cache, fetch};
use coordinator::survey::folds;
use coordinator::{log_format, start_worker};
use coordinator_config::TrainArgs;
use coordinator_job::exit::Failure;
use coordinator_job::exit_code::ExitCode;
use coordinator_job::follow_up;
use coordinator_job::stages::teaching;
use coordinator_job::start::{FollowUp, run};

fn main() -> ProcessExit {
    let arguments: Vec<_> = std::env::args_os().collect();
    let json = log_format::is_json(&arguments, |name| std::env::var_os(name));
    if let [_, command, launcher, rest @ ..] = &arguments[..]
        && command == start_worker::COMMAND
    {
        let _in_use = cache::hold_across_exec(json);
        return fail(json, &start_worker::run(launcher.as_ref(), rest, json)).into();
    }
    if !json {
        dataset::print_progress();
        bucket::print_outages();
    }
    let cli = match Cli::of(&arguments) {
        Ok(cli) => cli,
        Err(refusal) => return refusal.report(json).into(),
    };
    let command = cli.command.unwrap_or(Command::Train(Box::new(cli.train)));
    let _in_use = command.uses_cache().then(|| cache::hold(json));
    execute(command, json).unwrap_or_else(|failure| fail(json, &failure).into())
}

fn execute(command: Command, json: bool) -> Result<ProcessExit, Failure> {
    let done = |()| ExitCode::Success;
    let inferred = |all_readable| match all_readable {
        true => ExitCode::Success,
        false => ExitCode::Data,
    };
    let code = match command {
        Command::Settings(arguments) => arguments.run().map(done)?,
        Command::Fetch(arguments) => fetch::run(arguments).map(done)?,
        Command::Cache(arguments) => arguments.run().map(done)?,
        Command::Doctor(arguments) => arguments.run().map(done)?,
        Command::Ensemble(arguments) => arguments.run().map(done)?,
        Command::Export(arguments) => arguments.run().map(done)?,
        Command::Evaluate(arguments) => arguments.run().map(inferred)?,
        Command::Predict(arguments) => arguments.run(json).map(inferred)?,
        Command::Embed(arguments) => arguments.run(json).map(inferred)?,
        Command::Report(arguments) => arguments.run().map(done)?,
        Command::Review(arguments) => arguments.run(json).map(done)?,
        Command::Runs(arguments) => arguments.run().map(done)?,
        Command::Compare(arguments) => arguments.run().map(done)?,
        Command::Download(arguments) => arguments.run().map(done)?,
        Command::Upload(arguments) => block_on(arguments.run(), json)?,
        Command::Completions(arguments) => arguments.run(Cli::command()).map(done)?,
        Command::Man(arguments) => arguments.run(Cli::shown()).map(done)?,
        Command::Health(arguments) => return Ok(arguments.run()),
        Command::Check(arguments) => block_on(check(*arguments), json)?,
        Command::Sweep(arguments) => train((*arguments).into(), json)?,
        Command::Train(arguments) => train(*arguments, json)?,
    };
    Ok(code.into())
}

fn train(mut arguments: TrainArgs, json: bool) -> Result<ExitCode, Failure> {
    teaching::prepare(&mut arguments, json)?;
    if let Some(count) = arguments.folds {
        return folds::cross_validate(arguments, count, json);
    }
    let mut follow_up = FollowUp::default();
    let code = block_on(run(arguments.clone(), json, &mut follow_up), json)?;
    match code {
        ExitCode::Success => follow_up::run(follow_up, &arguments),
        _ => Ok(code),
    }
}

/// Runs an asynchronous command. A failure is reported before the runtime waits for its remaining tasks.
fn block_on(
    command: impl Future<Output = Result<ExitCode, Failure>>,
    json: bool,
) -> Result<ExitCode, Failure> {
    let runtime = tokio::runtime::Runtime::new().map_err(Failure::internal)?;
    let ended = runtime.block_on(command);
    Ok(ended.unwrap_or_else(|failure| fail(json, &failure)))
}

fn fail(json: bool, failure: &Failure) -> ExitCode {
    report_fatal(json, &failure.message);
    failure.code
}
