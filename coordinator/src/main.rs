//! The `coordinator` program: parses the command line, runs the command and returns its exit code.

use std::process::ExitCode as ProcessExit;

use clap::CommandFactory;
use common::logging::report_fatal;
use coordinator::app::exit::Failure;
use coordinator::app::exit_code::ExitCode;
use coordinator::app::run::run;
use coordinator_cli::args::{CheckArgs, Cli, Command};
use coordinator_cli::check::check;
use coordinator_cli::error::CommandError;
use coordinator_cli::log_format;
use coordinator_cli::survey::folds;
use coordinator_config::TrainArgs;

/// A command that needs a Tokio runtime.
enum AsyncCommand {
    Check(Box<CheckArgs>),
    Run(Box<TrainArgs>),
}

fn main() -> ProcessExit {
    let arguments: Vec<_> = std::env::args_os().collect();
    let json = log_format::is_json(&arguments, |name| std::env::var_os(name));
    if !json {
        dataset::print_progress();
    }
    let cli = match Cli::of(&arguments) {
        Ok(cli) => cli,
        Err(refusal) => return refusal.report(json).into(),
    };
    let arguments = match cli.command {
        Some(Command::Fetch(arguments)) => {
            return match arguments.run() {
                Ok(()) => ExitCode::Success.into(),
                Err(error) => fail(json, &Failure::fetch(error)),
            };
        }
        Some(Command::Export(arguments)) => return finish(json, arguments.run()),
        Some(Command::Evaluate(arguments)) => return finish_inference(json, arguments.run()),
        Some(Command::Predict(arguments)) => return finish_inference(json, arguments.run()),
        Some(Command::Embed(arguments)) => return finish_inference(json, arguments.run(json)),
        Some(Command::Report(arguments)) => return finish(json, arguments.run()),
        Some(Command::Runs(arguments)) => return finish(json, arguments.run()),
        Some(Command::Compare(arguments)) => return finish(json, arguments.run()),
        Some(Command::Completions(arguments)) => {
            return finish(json, arguments.run(Cli::command()));
        }
        Some(Command::Man(arguments)) => return finish(json, arguments.run(Cli::shown())),
        Some(Command::Health(arguments)) => return arguments.run(),
        Some(Command::Check(arguments)) => AsyncCommand::Check(arguments),
        Some(Command::Train(arguments)) => AsyncCommand::Run(arguments),
        None => AsyncCommand::Run(Box::new(cli.train)),
    };
    let runtime = match tokio::runtime::Runtime::new() {
        Ok(runtime) => runtime,
        Err(error) => return fail(json, &Failure::internal(error)),
    };
    let ended = match arguments {
        AsyncCommand::Check(arguments) => runtime.block_on(check(*arguments)),
        AsyncCommand::Run(arguments) => match arguments.folds {
            Some(count) => folds::cross_validate(*arguments, count, json),
            None => runtime.block_on(run(*arguments, json)),
        },
    };
    match ended {
        Ok(code) => code.into(),
        Err(failure) => fail(json, &failure),
    }
}

/// Returns the exit code of an inference command, whose result says whether every image was readable.
fn finish_inference(json: bool, result: Result<bool, impl Into<Failure>>) -> ProcessExit {
    match result {
        Ok(true) => ExitCode::Success.into(),
        Ok(false) => ExitCode::Data.into(),
        Err(error) => fail(json, &error.into()),
    }
}

fn finish(json: bool, result: Result<(), CommandError>) -> ProcessExit {
    match result {
        Ok(()) => ExitCode::Success.into(),
        Err(error) => fail(json, &error.into()),
    }
}

fn fail(json: bool, failure: &Failure) -> ProcessExit {
    report_fatal(json, &failure.message);
    failure.code.into()
}
