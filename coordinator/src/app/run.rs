//! One run, from the command line to its exit code: its stages and their order. The other files
//! of this folder say what each stage does.
//!
//! ```text
//! Request ─▶ Reserved ─▶ OpenedRun ─▶ Running ─▶ exit code
//! settings   addresses,  run          server,    the processes are reaped,
//!            devices     directory    driver     the files written
//! ```
//!
//! With `--model auto` the last three stages happen twice: first to select the model, then to train it.

use std::path::Path;
use std::time::Duration;

use common::logging::{self, LogTrace, Stderr};
use common::text::printable;
use common::trace::TraceId;
use coordinator_core::event::{Outcome, RunError, StopReason, is_retryable};
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::app::build::{self, Running, Server, Services};
use crate::app::exit::{Failure, exit_status};
use crate::app::open::{self, Asked, Request};
use crate::app::reserved::Reserved;
use crate::app::weights;
use crate::cli::args::{ExitCode, TrainArgs};
use crate::cli::report;
use crate::config::LogFormat;
use crate::launcher::LauncherEvent;
use crate::observe::Observers;
use crate::observe::console::Progress;
use crate::runtime::Inputs;

/// How long workers may take to end once the run has.
const GRACE: Duration = Duration::from_secs(5);
/// How long the exit of a lost worker's process may take to be noticed.
const EXIT_WAIT: Duration = Duration::from_secs(2);

/// A longer wait at the end of a run is announced.
const SILENT_LINGER: Duration = Duration::from_secs(2);

/// Runs, or resumes, what `arguments` ask for. What is said before the settings are known is `json`, or
/// text.
pub async fn run(arguments: TrainArgs, json: bool) -> Result<ExitCode, Failure> {
    let mut request = match Request::of(arguments.clone())? {
        Asked::Run(request) => *request,
        Asked::Nothing(line) => {
            if json {
                logging::init(json, "info", Stderr).map_err(Failure::internal)?;
                tracing::info!("{line}");
            } else {
                eprintln!("{line}");
            }
            return Ok(ExitCode::Success);
        }
    };
    let json = request.config.log_format == LogFormat::Json;
    let (progress, level) = if json {
        (Progress::log(), "info")
    } else {
        (Progress::terminal(), "warn")
    };
    let progress = progress.map_err(Failure::internal)?;
    let logs = logging::init(json, level, progress.log_writer()).map_err(Failure::internal)?;
    match perform(&mut request, arguments, progress, &logs).await {
        // The last line has the format of the others.
        Err(failure) if json => {
            tracing::error!("{}", failure.message);
            Ok(failure.code)
        }
        result => result,
    }
}

async fn perform(
    request: &mut Request,
    arguments: TrainArgs,
    mut progress: Progress,
    logs: &LogTrace,
) -> Result<ExitCode, Failure> {
    request.find_data()?;
    let flags = arguments.settings.clone();
    weights::prepare(request, arguments, &mut progress)?;
    request.notes.iter().for_each(|note| progress.say(note));
    // Before the run directory: a run that cannot start must not leave one behind.
    let reserved = Reserved::take(request, &mut |line| progress.say(line)).await?;
    let opened = open::open(request)?;
    request.changes.iter().for_each(|note| progress.say(note));
    let trace = TraceId::of_run(&opened.run_id);
    logs.set(trace);
    tracing::info!("run {}, trace {trace}", opened.run_id);
    let successor = (request.config.selection.is_some()).then(|| progress.successor());
    let mut running = build::build(request, reserved, opened, trace, progress).await?;
    let mut outcome = running.drive().await;
    if let (Ok(StopReason::ModelSelected), Some(progress)) = (&outcome, successor) {
        let (mut progress, page) = (
            progress.map_err(Failure::internal)?,
            running.services.admin.address(),
        );
        let mut interrupts = running.hand_over().await?;
        let opened = open::open_selected(request, flags)?;
        request.config.metrics_listen = page;
        request.notes.iter().for_each(|note| progress.say(note));
        let reserved = Reserved::take(request, &mut |_| {}).await?;
        running = build::build(request, reserved, opened, trace, progress).await?;
        // A signal may have come before the new part watched for one.
        if interrupts.try_recv().is_ok() {
            running.driver.interrupt();
        }
        outcome = running.drive().await;
    }
    running.finish(outcome).await
}

impl Running {
    async fn drive(&mut self) -> Outcome {
        self.driver.drive(&mut self.inputs).await
    }

    /// Frees the run directory and the addresses after model selection. To workers of other machines this looks like a
    /// coordinator that restarts. Returns the channel of the signals that have come meanwhile.
    async fn hand_over(self) -> Result<mpsc::UnboundedReceiver<()>, Failure> {
        let Self {
            mut driver,
            mut inputs,
            services,
        } = self;
        if let Some(launcher) = driver.launcher() {
            launcher.shutdown(GRACE).await;
        }
        let flushed = driver
            .flush(&Ok(StopReason::ModelSelected), &mut inputs.recorded)
            .await;
        flushed.map_err(|message| Failure::new(ExitCode::RunDirectory, message))?;
        // The server stops accepting before the sessions end, or it would tell their workers that the run is over.
        let Server { mut task, close } = services.server;
        drop(close);
        services.admin.stop().await;
        drop(driver);
        if timeout(GRACE, &mut task).await.is_err() {
            task.abort();
            let _ = task.await;
        }
        if let Some(traces) = services.traces {
            traces.finish().await;
        }
        Ok(inputs.interrupts)
    }

    /// Ends the processes, waits until everything is durable, and closes the servers.
    async fn finish(self, outcome: Outcome) -> Result<ExitCode, Failure> {
        let Self {
            mut driver,
            mut inputs,
            services,
        } = self;
        // Workers that connect from now on are told that the run is over.
        inputs.inbox.close();
        // Those that wait for an answer get none, and hear the same.
        while inputs.inbox.try_recv().is_some() {}
        if let Some(local_rank) = outcome.as_ref().err().and_then(RunError::local_rank) {
            await_exit(local_rank, driver.observers(), &mut inputs).await;
        }
        if let Some(launcher) = driver.launcher() {
            launcher.shutdown(GRACE).await;
        }
        // The run is not reported as ended before its results are durable.
        let mut flushed = driver.flush(&outcome, &mut inputs.recorded).await;
        let observers = driver.observers();
        if observers.finds_lr() && flushed.is_ok() {
            let forgotten = rundir::remove_weights(observers.run_dir());
            flushed = forgotten.map_err(|error| error.to_string());
        }
        write_report(observers);
        if outcome.is_err() && !is_retryable(&outcome) {
            // If it fails, the directory cannot be given again: no reason for another error.
            let _ = rundir::release_failed_run(observers.run_dir());
        }
        let files = files(observers.run_dir());
        observers.ended(&outcome, files);
        let completed =
            flushed.is_ok() && outcome.as_ref().is_ok_and(|reason| reason.is_complete());
        services.close(completed, &mut inputs, observers).await;
        match (&outcome, flushed) {
            (Ok(_), Err(message)) => Err(Failure {
                code: ExitCode::RunDirectory,
                message,
            }),
            // The rates have grown until the loss did: there is nothing to mend.
            (Ok(StopReason::NonFiniteLoss), Ok(())) if driver.observers().finds_lr() => {
                Ok(ExitCode::Success)
            }
            _ => exit_status(outcome, driver.observers().exits()),
        }
    }
}

/// The process of a lost worker tells why the run failed, once it is reaped.
async fn await_exit(local_rank: u32, observers: &mut Observers, inputs: &mut Inputs) {
    let wait = timeout(EXIT_WAIT, async {
        while !observers.exits().contains_key(&local_rank) {
            match inputs.processes.recv().await {
                Some(LauncherEvent::Exited(exit)) => observers.exited(exit),
                Some(LauncherEvent::Started { local_rank, .. }) => observers.started(local_rank),
                Some(LauncherEvent::Failed { .. }) => {}
                None => break,
            }
        }
    });
    // Without the exit the message has less to say.
    let _ = wait.await;
}

/// Writes the report of the run, which takes some milliseconds. Without it the run is what it was.
fn write_report(observers: &mut Observers) {
    if let Err(error) = report::write_at_end(observers.run_dir()) {
        let error = printable(&error.to_string());
        observers.say(&format!("warning: the report is not written: {error}"));
    }
}

fn files(folder: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
    entries
        .map(|entry| entry.file_name().to_string_lossy().into_owned())
        .collect()
}

impl Services {
    /// Serves the last values to Prometheus, unless a signal cuts that short, then closes.
    async fn close(self, completed: bool, inputs: &mut Inputs, observers: &mut Observers) {
        if let Some(traces) = self.traces {
            traces.finish().await;
        }
        let linger = self.admin.linger(self.metrics_linger, completed);
        if linger > SILENT_LINGER {
            let address = self.admin.address();
            observers.say(&format!(
                "serving http://{address}/metrics for {} s more; Ctrl-C ends now",
                linger.as_secs()
            ));
        }
        tokio::select! {
            () = tokio::time::sleep(linger) => {}
            _ = inputs.interrupts.recv() => {}
        }
        self.admin.stop().await;
        // Workers of other machines still have to read their last message.
        let Server { mut task, close } = self.server;
        drop(close);
        if timeout(GRACE, &mut task).await.is_err() {
            task.abort();
        }
        // While the run directory is still locked: the next coordinator has its socket there.
        drop(self.socket);
    }
}
