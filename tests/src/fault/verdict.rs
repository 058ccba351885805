//! What must hold at the end of every run with faults, and the files that are kept if it does not.

use std::fs;
use std::os::unix::process::ExitStatusExt;
use std::process::Command;

use anyhow::{Error, Result, bail, ensure};
use rustix::process::Signal;

use super::cluster::Cluster;
use crate::ended::run_directories;
use crate::process::EXIT;
use crate::{Cause, Ended, LostWorkers, caught, scratch, terminate, within};

impl Cluster {
    /// Checks that the run has succeeded without a panic. Unless failures are tolerated, it also checks that the faults
    /// explain every lost worker, and that all workers exit without an error.
    ///
    /// A worker may have started too late to hear of the end. With `dismisses`, all are therefore asked to leave.
    pub fn verdict(&mut self, ended: &Ended, dismisses: bool) -> Result<()> {
        let last_line = ended.output.lines().last().unwrap_or_default();
        ensure!(ended.code == 0, "exit code {}: {last_line}", ended.code);
        let said = ended.said_with_candidates();
        if let Some(line) = said.lines().find(|line| line.contains("panicked")) {
            bail!("{line}");
        }
        if self.tolerates_failures {
            return Ok(());
        }
        for directory in run_directories(&ended.path()) {
            let losses = LostWorkers::of(&directory);
            let explained = losses.at_most(self.explained_losses, Cause::Disconnected);
            explained.map_err(Error::msg)?;
        }
        for worker in &mut self.workers {
            let child = &mut worker.child;
            if dismisses && child.try_wait()?.is_none() {
                terminate(child.id());
            }
            let has_exited = within(EXIT, || !matches!(child.try_wait(), Ok(None)));
            ensure!(has_exited, "a worker outlives the run");
            let status = child.wait()?;
            // A process that has only just started does not handle the signal yet.
            if !dismisses || status.signal() != Some(Signal::TERM.as_raw()) {
                worker.check(status)?;
            }
        }
        let are_gone = dismisses || within(EXIT, || self.run.workers().is_empty());
        ensure!(are_gone, "a worker outlives the run");
        Ok(())
    }

    /// Runs `test`. If that fails or panics, the cluster's files are kept in the folder `name` below the tests' working
    /// directory, and the error says so.
    pub fn examine<T: Send>(
        &mut self,
        name: &str,
        test: impl FnOnce(&mut Self) -> Result<T> + Send,
    ) -> Result<T, String> {
        let result = caught(|| test(self).map_err(|error| format!("{error:#}")));
        result.flatten().map_err(|finding| {
            let (folder, kept) = (self.machines.folder(), scratch().join(name));
            // An earlier failure may have left the folder.
            let _ = fs::remove_dir_all(&kept);
            // The copy lacks a file that a worker removes meanwhile, which does not change the finding.
            let _ = Command::new("cp").arg("-r").args([folder, &kept]).output();
            if !self.run.path().starts_with(folder) {
                // Of a run on its own disk, the folders with large checkpoints are left out.
                for file in fs::read_dir(self.run.path())
                    .into_iter()
                    .flatten()
                    .flatten()
                {
                    let _ = fs::copy(file.path(), kept.join(file.file_name()));
                }
            }
            format!("{finding}; see {}", kept.display())
        })
    }
}
