//! Logs a job to the MLflow server of `--mlflow-uri`.
//!
//! A thread reads the job's run directories again and again, and sends what the server lacks. Training therefore never
//! waits for the server, and an outage loses nothing, because the directories keep everything.

mod client;
mod contents;
mod sync;

use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::time::{Duration, Instant};

use client::{Client, Error};
use input::text::{printable, quoted};
use sync::{Experiment, Uploader};
use tokio::sync::oneshot;

use crate::exit::Failure;
use crate::exit_code::ExitCode;
use crate::output::Output;
use crate::stored::find;

/// The pause between two passes over the directories, and the longest one after failures.
const PAUSE: [Duration; 2] = [Duration::from_secs(2), Duration::from_secs(30)];
/// How often the last pass is tried, while the server is unavailable.
const LAST_ATTEMPTS: usize = 5;
/// The wait for the last pass after which the user is told of it.
const NOTICEABLE: Duration = Duration::from_secs(10);
/// How long a command other than training waits for the server.
const PATIENCE: Duration = Duration::from_secs(180);
const PLACE_VARIABLES: [&str; 3] = [
    "MLFLOW_WORKSPACE",
    "MLFLOW_EXPERIMENT_NAME",
    "MLFLOW_EXPERIMENT_ID",
];

pub(crate) struct Tracker {
    /// Takes the directory of each run of the job. Dropping it asks for the last pass.
    runs: Sender<PathBuf>,
    /// The line that says how the last pass has ended, or the reason why it has failed.
    done: oneshot::Receiver<Result<Option<String>, Error>>,
    server: String,
    /// The variables that choose the run's place on the server, as a shell sets them for one command.
    variables: String,
    last: PathBuf,
}

impl Tracker {
    /// `is_named` says whether a flag or a variable names the `server`.
    pub(crate) fn start(server: &str, is_named: bool) -> Result<Self, Failure> {
        let variable = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
        let client = Client::new(server, is_named, variable).map_err(Failure::usage)?;
        let experiment = variable("MLFLOW_EXPERIMENT_NAME")
            .map(Experiment::Named)
            .or(variable("MLFLOW_EXPERIMENT_ID").map(Experiment::Id));
        let uploader = Uploader::new(client, experiment.unwrap_or(Experiment::Unset));
        let ((runs, opened), (report, done)) = (mpsc::channel(), oneshot::channel());
        let thread = std::thread::Builder::new().name("mlflow".to_owned());
        thread
            .spawn(move || report.send(follow(uploader, &opened)))
            .map_err(Failure::internal)?;
        Ok(Self {
            runs,
            done,
            server: server.to_owned(),
            variables: PLACE_VARIABLES
                .iter()
                .filter_map(|name| Some(format!("{name}={} ", quoted(&variable(name)?))))
                .collect(),
            last: PathBuf::new(),
        })
    }

    /// Adds the run in `directory`. The job's earlier runs have ended.
    pub(crate) fn add(&mut self, directory: PathBuf) {
        self.last.clone_from(&directory);
        // The thread ends only after the sender.
        let _ = self.runs.send(directory);
    }

    /// Waits for the last pass until the job wants to `give_up`, and says how it has ended. Returns the exit code
    /// for a command that only uploads a finished run to MLflow.
    pub(crate) async fn finish(
        self,
        give_up: impl Future<Output = ()>,
        output: &Output,
    ) -> ExitCode {
        drop(self.runs);
        let notice = async {
            tokio::time::sleep(NOTICEABLE).await;
            output.note("waiting for MLflow for a few minutes at most; Ctrl-C loses nothing, because the run directory has all results");
            std::future::pending().await
        };
        let ended = tokio::select! {
            ended = self.done => ended.unwrap_or_else(|error| Err(Error::Unavailable(error.to_string()))),
            () = give_up => Err(Error::Unavailable("it has not answered in time".to_owned())),
            never = notice => never,
        };
        let code = match ended {
            Ok(_) => ExitCode::Success,
            Err(Error::Unavailable(_)) => ExitCode::Fetch,
            Err(Error::Refused { .. }) => ExitCode::Usage,
        };
        let line = ended.unwrap_or_else(|cause| {
            let run = quoted(&bucket::cache::origin(&self.last).to_string_lossy());
            let condition = match cause {
                Error::Unavailable(_) => "",
                Error::Refused { .. } => "once that is mended, ",
            };
            Some(format!(
                "warning: MLflow lacks a part of this run ({cause}); {condition}`{}coordinator train --run-dir {run} --resume-if-exists --mlflow-uri {}` sends the rest",
                self.variables,
                quoted(&self.server)
            ))
        });
        line.iter().for_each(|line| output.note(&printable(line)));
        code
    }
}

/// Sends what a command has changed in the run at `location`, if that run has an MLflow server.
pub fn send_changes(location: &Path, output: &Output) -> Result<(), Failure> {
    let run = find::trained(location)?;
    let Some(server) = report::facts::settings(&run)?.mlflow_uri else {
        return Ok(());
    };
    let mut tracker = Tracker::start(&server, false)?;
    tracker.add(run.path);
    let runtime = tokio::runtime::Runtime::new().map_err(Failure::internal)?;
    runtime.block_on(async { tracker.finish(tokio::time::sleep(PATIENCE), output).await });
    Ok(())
}

fn follow(mut uploader: Uploader, opened: &Receiver<PathBuf>) -> Result<Option<String>, Error> {
    let (mut runs, mut pause, mut is_failing) = (Vec::new(), PAUSE[0], false);
    loop {
        match opened.recv_timeout(pause) {
            Ok(run) => runs.push(run),
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => break,
        }
        let began = Instant::now();
        let sent = pass(&mut uploader, &runs, true);
        if let (Err(error), false) = (&sent, is_failing) {
            tracing::warn!(
                "cannot log to MLflow ({}); training goes on, and the rest is sent later",
                printable(&error.to_string())
            );
        }
        is_failing = sent.is_err();
        // Reading the epochs of a long run must not take much of a processor.
        pause = if is_failing {
            2 * pause
        } else {
            10 * began.elapsed()
        }
        .clamp(PAUSE[0], PAUSE[1]);
    }
    let mut sent = pass(&mut uploader, &runs, false);
    for _ in 1..LAST_ATTEMPTS {
        if let Err(Error::Unavailable(_)) = sent {
            std::thread::sleep(PAUSE[0]);
            sent = pass(&mut uploader, &runs, false);
        }
    }
    sent?;
    Ok(uploader.page.map(|(page, lacks_model)| match lacks_model {
        true => format!(
            "mlflow: {page}, without the model's files, which need a server with --serve-artifacts"
        ),
        false => format!("mlflow: {page}"),
    }))
}

fn pass(uploader: &mut Uploader, runs: &[PathBuf], goes_on: bool) -> Result<(), Error> {
    runs.iter()
        .try_for_each(|run| uploader.send(run, goes_on && Some(run) == runs.last()))
}
