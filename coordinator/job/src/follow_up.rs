//! The commands that follow a successful job: the comparison with the reviewed run, the student of a teacher, the
//! delivery of a small model, and the ensemble.

use common::signals::StopRequests;
use coordinator_config::TrainArgs;

use crate::exit::Failure;
use crate::exit_code::ExitCode;
use crate::stages::paired::after_training;
use crate::stages::teaching::stages;
use crate::stages::{ensemble, export};
use crate::start::FollowUp;

/// `arguments` are those with which the job was started.
pub fn run(follow_up: FollowUp, arguments: &TrainArgs) -> Result<ExitCode, Failure> {
    if let Some(config) = follow_up.comparison {
        let run = follow_up.run.clone();
        let output = crate::output::Output::new(config.log_format);
        if until_signal(move || after_training(&run, &config, &output))
            .map_err(Failure::internal)?
            .is_none()
        {
            return Ok(ExitCode::Interrupted);
        }
    }
    stages::continue_with_student(&follow_up.run, arguments)?;
    if let Some(config) = follow_up.small_model {
        let run = follow_up.run.clone();
        match until_signal(move || export::run(&run, &config)).map_err(Failure::internal)? {
            Some(delivered) => delivered?,
            None => return Ok(ExitCode::Interrupted),
        }
    }
    match follow_up.ensemble {
        Some(size) => Err(ensemble::continue_with(
            &follow_up.run,
            size,
            &arguments.settings,
        )),
        None => Ok(ExitCode::Success),
    }
}

/// Performs `work` until a signal asks to stop, and returns its result if it has ended. After a job, signals no longer
/// terminate the process.
fn until_signal<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> std::io::Result<Option<T>> {
    tokio::runtime::Runtime::new()?.block_on(async {
        let mut requests = StopRequests::watch()?;
        let (done, ended) = tokio::sync::oneshot::channel();
        std::thread::spawn(move || done.send(work()));
        tokio::select! {
            result = ended => result.map(Some).map_err(std::io::Error::other),
            _ = requests.next_is_first() => Ok(None),
        }
    })
}
