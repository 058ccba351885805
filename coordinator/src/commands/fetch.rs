//! `coordinator fetch`.

use coordinator_job::exit::Failure;
use coordinator_server::launcher::driver;
use fetch::cuda::{Architecture, PINS};
use fetch::{FetchArgs, Target};

/// Downloads what `arguments` name. A GPU that is too old for the CUDA libraries gets only a warning, because they
/// may be meant for another machine.
pub fn run(arguments: FetchArgs) -> Result<(), Failure> {
    if arguments.what == Target::Cuda
        && arguments.arch.is_none_or(|arch| arch == Architecture::OWN)
        && !arguments.quiet
        && let Some(reason) = driver::too_old(&driver::gpus().unwrap_or_default(), &PINS)
    {
        eprintln!("warning: this machine cannot use the CUDA libraries: {reason}");
    }
    arguments.run().map_err(Failure::fetch)
}
