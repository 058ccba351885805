//! The `coordinator` program: parses the command line, runs the command and returns its exit code.

use std::process::ExitCode as ProcessExit;

use clap::CommandFactory;
use coordinator::args::{Cli, Command};
use coordinator::commands::check::check;
use coordinator::commands::{cache, fetch, train};
use coordinator::{log_format, outputs, start_worker};
use coordinator_config::LogFormat;
use coordinator_job::exit::Failure;
use coordinator_job::exit_code::ExitCode;
use coordinator_job::output::Output;

fn main() -> ProcessExit {
    let arguments: Vec<_> = std::env::args_os().collect();
    let format = if log_format::is_json(&arguments, |name| std::env::var_os(name)) {
        LogFormat::Json
    } else {
        LogFormat::Text
    };
    let output = &Output::new(format);
    if let [_, command, launcher, rest @ ..] = &arguments[..]
        && command == start_worker::COMMAND
    {
        let _in_use = cache::hold_across_exec(output);
        return fail(output, &start_worker::run(launcher.as_ref(), rest, output)).into();
    }
    if !output.is_json() {
        dataset::print_progress();
        bucket::print_outages();
    }
    let cli = match Cli::of(&arguments) {
        Ok(cli) => cli,
        Err(refusal) => return refusal.report(output.is_json()).into(),
    };
    let command = cli.command.unwrap_or(Command::Train(Box::new(cli.train)));
    let _in_use = command.uses_cache().then(|| cache::hold(output));
    execute(command, output).unwrap_or_else(|failure| fail(output, &failure).into())
}

fn execute(mut command: Command, output: &Output) -> Result<ProcessExit, Failure> {
    command.read_variables(std::env::vars_os())?;
    outputs::protect_inputs(&command)?;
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
        Command::Ensemble(arguments) => arguments.run(output).map(done)?,
        Command::Export(arguments) => arguments.run(output).map(done)?,
        Command::Evaluate(arguments) => arguments.run(output).map(inferred)?,
        Command::Predict(arguments) => arguments.run(output).map(inferred)?,
        Command::Embed(arguments) => arguments.run(output).map(inferred)?,
        Command::Report(arguments) => arguments.run().map(done)?,
        Command::Review(arguments) => arguments.run(output).map(done)?,
        Command::Runs(arguments) => arguments.run().map(done)?,
        Command::Compare(arguments) => arguments.run(output).map(done)?,
        Command::Download(arguments) => arguments.run().map(done)?,
        Command::Upload(arguments) => block_on(arguments.run(), output)?,
        Command::Completions(arguments) => arguments.run(Cli::command()).map(done)?,
        Command::Man(arguments) => arguments.run(Cli::shown()).map(done)?,
        Command::Health(arguments) => return Ok(arguments.run()),
        Command::Check(arguments) => block_on(check(*arguments, output), output)?,
        Command::Sweep(arguments) => train::run((*arguments).into(), output)?,
        Command::Train(arguments) => train::run(*arguments, output)?,
    };
    Ok(code.into())
}

/// Runs an asynchronous command. A failure is reported before the runtime waits for its remaining tasks.
fn block_on(
    command: impl Future<Output = Result<ExitCode, Failure>>,
    output: &Output,
) -> Result<ExitCode, Failure> {
    let runtime = tokio::runtime::Runtime::new().map_err(Failure::internal)?;
    let ended = runtime.block_on(command);
    Ok(ended.unwrap_or_else(|failure| fail(output, &failure)))
}

fn fail(output: &Output, failure: &Failure) -> ExitCode {
    output.fail(failure);
    failure.code
}
