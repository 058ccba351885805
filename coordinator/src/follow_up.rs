//! The commands that follow a successful job: the comparison with the reviewed run, and the ensemble.

use common::signals::StopRequests;
use coordinator::app::exit::Failure;
use coordinator::app::exit_code::ExitCode;
use coordinator::app::run::FollowUp;
use coordinator_config::Given;

use crate::compare::paired::after_training;
use crate::ensemble;

/// `flags` are those with which the job was started.
pub fn run(follow_up: FollowUp, flags: &Given) -> Result<ExitCode, Failure> {
    if let Some(config) = follow_up.comparison {
        let run = follow_up.run.clone();
        if !completes(move || after_training(&run, &config)).map_err(Failure::internal)? {
            return Ok(ExitCode::Interrupted);
        }
    }
    match follow_up.ensemble {
        Some(size) => Err(ensemble::continue_with(&follow_up.run, size, flags)),
        None => Ok(ExitCode::Success),
    }
}

/// Performs `work` until a signal asks to stop, and returns whether it has ended. After a job, signals no longer
/// terminate the process.
fn completes(work: impl FnOnce() + Send + 'static) -> std::io::Result<bool> {
    tokio::runtime::Runtime::new()?.block_on(async {
        let mut requests = StopRequests::watch()?;
        let (done, ended) = tokio::sync::oneshot::channel();
        std::thread::spawn(move || {
            work();
            done.send(())
        });
        tokio::select! {
            _ = ended => Ok(true),
            _ = requests.next_is_first() => Ok(false),
        }
    })
}
