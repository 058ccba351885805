//! `coordinator sweep`: a job whose candidates are the combinations of some settings.

use coordinator_config::SweepArgs;
use coordinator_job::exit::Failure;
use coordinator_job::exit_code::ExitCode;
use coordinator_job::output::Output;

pub fn run(arguments: SweepArgs, output: &Output) -> Result<ExitCode, Failure> {
    coordinator_job::run(arguments.into(), output)
}
