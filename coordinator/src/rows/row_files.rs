//! Collects the rows of `--output`. If the command is interrupted or fails, the finished rows are kept under another
//! name, so that the name of `--output` only ever belongs to a complete file.

use std::io;
use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use common::signals::StopRequests;
use coordinator_core::words::count;
use coordinator_job::exit::Failure;
use coordinator_job::exit_code::ExitCode;
use coordinator_job::output::{Output, printable_path};
use tokio::sync::oneshot;

use super::file::OutputFile;

/// The time for which a failure waits for a signal that explains it. Ctrl-C also ends the workers.
const SIGNAL_DELAY: Duration = Duration::from_millis(50);

/// Files that have the same rows.
pub(crate) struct RowFiles<const N: usize>(Mutex<Option<[OutputFile; N]>>);

impl<const N: usize> RowFiles<N> {
    /// Lets `fill` append the rows, and then publishes the files, the first one last. A signal meanwhile ends the
    /// process.
    pub(crate) fn write(
        files: [OutputFile; N],
        output: &Output,
        fill: impl FnOnce(&Self) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let rows = Self(Mutex::new(Some(files)));
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_all().build().map_err(Failure::internal)?;
        let stop = runtime.block_on(async { StopRequests::watch() });
        let stop = stop.map_err(Failure::internal)?;
        let filled = std::thread::scope(|scope| {
            let (done, is_done) = oneshot::channel();
            scope.spawn(|| {
                if runtime.block_on(is_interrupted(stop, is_done)) {
                    rows.exit(output);
                }
            });
            fill(&rows).inspect(|()| {
                // After a signal, nobody listens.
                let _ = done.send(());
            })
        });
        let files = rows.files().take();
        match filled {
            Ok(()) => files.map_or(Ok(()), publish),
            Err(mut failure) => {
                failure.message += &keep(files);
                Err(failure)
            }
        }
    }

    /// Appends a row to each file. The error wraps a [`rundir::OutputError`].
    pub(crate) fn append(&self, rows: [&[u8]; N]) -> io::Result<()> {
        let mut files = self.files();
        let mut pairs = files.iter_mut().flatten().zip(rows);
        let appended = pairs.try_for_each(|(file, row)| file.append(row));
        // A part of a row must not be kept.
        appended.inspect_err(|_| *files = None)
    }

    fn files(&self) -> MutexGuard<'_, Option<[OutputFile; N]>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Keeps the finished rows, and ends the process. The workers end when their pipes close.
    fn exit(&self, output: &Output) -> ! {
        let mut files = self.files();
        let message = format!("interrupted{}", keep(files.take()));
        output.fail(&Failure::new(ExitCode::Interrupted, message));
        std::process::exit(ExitCode::Interrupted.code().into())
    }
}

/// Waits for a signal, or for the end of the work, which sends on `is_done` only if it succeeds.
async fn is_interrupted(mut stop: StopRequests, is_done: oneshot::Receiver<()>) -> bool {
    let done = tokio::select! {
        _ = stop.next_is_first() => return true,
        done = is_done => done,
    };
    let signal = tokio::time::timeout(SIGNAL_DELAY, stop.next_is_first());
    done.is_err() && signal.await.is_ok()
}

fn publish<const N: usize>(files: [OutputFile; N]) -> Result<(), Failure> {
    let written = files.into_iter().rev().map(OutputFile::finish);
    let written = written.collect::<Result<Vec<_>, _>>()?;
    written.into_iter().try_for_each(|name| name())
}

/// Publishes the finished rows under names that are free, and returns what a failure's message says about them.
fn keep<const N: usize>(files: Option<[OutputFile; N]>) -> String {
    let rows = files.iter().flatten().next().map_or(0, OutputFile::rows);
    let Some(mut files) = files.filter(|_| rows > 0) else {
        return String::new();
    };
    let mut number = 1;
    let is_taken =
        |file: &OutputFile, number| partial_name(file, number).symlink_metadata().is_ok();
    while files.iter().any(|file| is_taken(file, number)) {
        number += 1;
    }
    let names = files.each_mut().map(|file| {
        file.redirect(partial_name(file, number));
        printable_path(file.path())
    });
    let rows = count(rows, "finished row");
    match publish(files) {
        Ok(()) => format!("; kept {rows} in {}", names.join(" and ")),
        Err(failure) => format!("; could not keep {rows}: {}", failure.message),
    }
}

/// Returns `NAME.partial.csv`, `NAME.partial-2.csv` and so on.
fn partial_name(file: &OutputFile, number: usize) -> PathBuf {
    let extension = file.path().extension().unwrap_or_default().display();
    file.path().with_extension(match number {
        1 => format!("partial.{extension}"),
        _ => format!("partial-{number}.{extension}"),
    })
}
