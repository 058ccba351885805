//! Ends a run: stops its worker processes, and waits until its results are on disk and in the bucket.

use std::path::Path;
use std::time::Duration;

use coordinator_config::RunConfig;
use coordinator_core::Run;
use coordinator_core::event::{Outcome, RunError, StopReason, is_retryable};
use coordinator_core::run::Scope;
use coordinator_server::launcher::LauncherEvent;
use coordinator_server::observe::{About, Course, Observers};
use coordinator_server::runtime::Inputs;
use input::text::printable;
use mirror::{Ending, MirrorError, Session};
use report::assessment::Assessment;
use report::facts::Report;
use rundir::surplus::remove_superseded;
use rundir::{
    CONFIG, Directory, MODEL_CARD, REPORT, RunStore, Savepoint, StoredRun, WARNINGS, Warnings,
};
use tokio::task::block_in_place;
use tokio::time::timeout;

use crate::exit::{Failure, exit_status};
use crate::exit_code::ExitCode;
use crate::resources::servers::GRACE;
use crate::run::assemble::Running;
use crate::run::spec;

/// The time to wait for the exit status of a lost worker's process.
const EXIT_WAIT: Duration = Duration::from_secs(2);

impl Running {
    /// Ends a run that has only prepared the job, by splitting the data or by choosing what to train. Returns its state
    /// machine and its directory, which stays locked.
    pub(crate) async fn hand_over(mut self) -> Result<(Run, RunStore), Failure> {
        self.stop_processes().await;
        let outcome = Ok(StopReason::ModelSelected);
        let flushed = self.driver.flush(&outcome, &mut self.inputs.recorded).await;
        flushed.map_err(|message| Failure::new(ExitCode::RunDirectory, message))?;
        let (run, store) = self.driver.into_parts();
        if let Some(traces) = self.traces {
            traces.finish().await;
        }
        Ok((
            run,
            store.ok_or_else(|| Failure::internal("the recorder has not ended"))?,
        ))
    }

    /// Tells the workers that still connect that the run is over, and waits for the local ones to exit.
    pub(crate) async fn release_workers(&mut self, outcome: &Outcome) {
        self.inputs.inbox.close();
        // The workers of the pending requests are told so when these are dropped.
        while self.inputs.inbox.try_recv().is_some() {}
        if let Some(local_rank) = outcome.as_ref().err().and_then(RunError::local_rank) {
            await_exit(local_rank, self.driver.observers(), &mut self.inputs).await;
        }
        self.stop_processes().await;
    }

    async fn stop_processes(&mut self) {
        if let Some(launcher) = self.driver.launcher() {
            launcher.shutdown(GRACE).await;
        }
    }

    /// Stores the results, finishes the `lease`, and only then reports the run as ended. A refused resume goes back
    /// to its `savepoint` instead, and leaves the `lease` to the caller.
    pub(crate) async fn store(
        &mut self,
        outcome: &Outcome,
        savepoint: Option<Savepoint>,
        lease: &mut Option<Session>,
        patience: Duration,
    ) -> Result<ExitCode, Failure> {
        let mut flushed = self.driver.flush(outcome, &mut self.inputs.recorded).await;
        let observers = self.driver.observers();
        let mut uploaded = Ok(());
        if outcome.is_ok() || !undo_if_refused(savepoint.as_ref()) {
            flushed = conclude(outcome, flushed, &self.directory, observers);
            if self.scope == Scope::Candidate
                && outcome.as_ref().is_ok_and(|reason| reason.is_complete())
            {
                // A failure only wastes space.
                let _ = block_in_place(|| remove_superseded(&self.directory));
            }
            let ending = match outcome {
                Ok(StopReason::Interrupted) => Ending::Hurry(patience),
                _ => Ending::Upload(patience),
            };
            if let Some(session) = lease.take() {
                uploaded = observers.await_upload(session, ending).await;
            }
        }
        observers.ended(outcome, files(observers.run_dir()));
        if let Some(traces) = self.traces.take() {
            traces.finish().await;
        }
        exit_code(outcome, flushed, uploaded, observers)
    }
}

fn exit_code(
    outcome: &Outcome,
    flushed: Result<(), String>,
    uploaded: Result<(), MirrorError>,
    observers: &mut Observers,
) -> Result<ExitCode, Failure> {
    match uploaded {
        // The error of the run matters more.
        Err(error) if outcome.is_err() || flushed.is_err() => {
            observers.say(&printable(&format!("warning: {error}")))
        }
        uploaded => uploaded?,
    }
    match (outcome, flushed) {
        (Ok(_), Err(message)) => Err(Failure {
            code: ExitCode::RunDirectory,
            message,
        }),
        // The learning rate finder raises the rates until the loss diverges, so this is a success.
        (Ok(StopReason::NonFiniteLoss), Ok(())) if observers.finds_lr() => Ok(ExitCode::Success),
        _ => exit_status(outcome.clone(), observers.exits()),
    }
}

/// Returns whether a resume was refused before it trained, and has been undone.
pub(crate) fn undo_if_refused(savepoint: Option<&Savepoint>) -> bool {
    // If this fails, the run can still be resumed, and the refusal is the error to report.
    savepoint.is_some_and(|savepoint| savepoint.undo_if_refused().unwrap_or(false))
}

/// Writes and removes the files that follow the end of a run in its journal. Returns `flushed`, or a later error.
fn conclude(
    outcome: &Outcome,
    mut flushed: Result<(), String>,
    directory: &Directory,
    observers: &mut Observers,
) -> Result<(), String> {
    directory.checked().map_err(|error| error.to_string())?;
    if observers.finds_lr() && flushed.is_ok() {
        let forgotten = rundir::remove_weights(directory);
        flushed = forgotten.map_err(|error| error.to_string());
    }
    if let Err(error) = write_report(directory) {
        let error = printable(&error.to_string());
        observers.say(&format!("warning: the report was not written: {error}"));
    }
    if outcome.is_err() && !is_retryable(outcome) {
        // A failure here only prevents reuse of the directory, which does not justify a second error.
        let _ = rundir::release_failed_run(directory);
    }
    flushed
}

/// Waits briefly for the exit status of a lost worker's process, which explains why the run failed.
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
    // After a timeout, the error message merely lacks the exit status.
    let _ = wait.await;
}

/// Writes the report into the run directory, unless the run has no epoch.
pub(crate) fn write_report(directory: &Directory) -> anyhow::Result<()> {
    let run_dir = directory.name();
    let stored = StoredRun::read(run_dir)?;
    if stored.record.epochs.is_empty() {
        return Ok(());
    }
    let report = Report::of(stored)?.located_at(bucket::cache::origin(run_dir));
    let text = report::html::render(&report);
    Ok(rundir::write_file(
        directory.checked()?,
        REPORT,
        text.as_bytes(),
    )?)
}

/// Writes the warnings, the model card and the report of a run that has ended again, because its model or its figures
/// have changed. A card that the user has edited stays.
pub fn update_documents(store: &RunStore) -> anyhow::Result<()> {
    let run = StoredRun::read(store.root())?;
    let results = Assessment::read(&run)?;
    if let Some((results, epoch)) = results.as_ref().zip(run.record.best_epoch()) {
        let warnings = serde_json::json!(Warnings::new(epoch, results.warnings()));
        store.write(WARNINGS, format!("{warnings}\n").as_bytes())?;
    }
    if let Some((results, (about, course))) = results.zip(describe(run)?)
        && !rundir::is_edited(store.root(), MODEL_CARD)
    {
        store.write(MODEL_CARD, about.card(&results, course).as_bytes())?;
    }
    write_report(store.directory())
}

/// Returns what the card of the `run`'s model says beside its results, if it has a model.
pub fn describe(run: StoredRun) -> anyhow::Result<Option<(About, Course)>> {
    let location = bucket::cache::origin(&run.path);
    let run = run.delivered_candidate()?.unwrap_or(run);
    let mut config = RunConfig::of_file(run.path.join(CONFIG))?.config;
    config.run_dir = location;
    let both = run.split()?.zip(run.record.best_epoch());
    Ok(both.map(|(split, best_epoch)| {
        (
            spec::about(&config),
            Course {
                images: split.train.len(),
                epochs: run.record.epochs.len(),
                best_epoch,
            },
        )
    }))
}

fn files(folder: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
    entries
        .map(|entry| entry.file_name().to_string_lossy().into_owned())
        .collect()
}
