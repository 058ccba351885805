//! Checks a run directory against a fault-free run with `judge.py`, and saves the files of a run with
//! findings.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use integration_tests::{Ended, Run, folder};

use crate::cluster::Cluster;
use crate::interrupt::until;

/// The default for the largest allowed difference from a fault-free run. After six epochs, losses differ by
/// up to 2e-5 on a different number of ranks, and by 5e-4 if the last bit of the initial weights changes. The
/// cause is rounding error, which Adam amplifies.
pub(crate) const TOLERANCE: f64 = 1e-4;
const LIMIT: Duration = Duration::from_secs(1200);

/// The fault-free reference run.
#[derive(Debug)]
pub(crate) struct Twin {
    ended: Ended,
    /// The largest difference that counts as the same result.
    tolerance: f64,
}

impl Twin {
    /// Trains the reference run, with two workers on this host.
    pub(crate) fn run(settings: &[&str], tolerance: f64) -> anyhow::Result<Self> {
        let mut run = Run::small(2, settings);
        until(LIMIT, || run.has_ended())?;
        ensure!(run.has_ended(), "it does not end:\n{}", run.output());
        let ended = run.wait();
        ensure!(ended.code == 0, "it failed:\n{}", ended.output);
        let twin = Self { ended, tolerance };
        let findings = twin.judge(&twin.ended.path())?;
        ensure!(
            findings.is_empty(),
            "findings without a fault: {findings:?}"
        );
        Ok(twin)
    }

    /// Runs `judge.py` on a run directory, and returns its findings, one line each.
    pub(crate) fn judge(&self, run_dir: &Path) -> anyhow::Result<Vec<String>> {
        let done = integration_tests::judge(run_dir, &self.ended.path(), self.tolerance)
            .context("python3, for the judge")?;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let lines = text(&done.stdout) + &text(&done.stderr);
        let findings: Vec<String> = lines.lines().map(str::to_owned).collect();
        ensure!(
            done.status.success() == findings.is_empty(),
            "the judge failed: {} {findings:?}",
            done.status
        );
        Ok(findings)
    }
}

/// Copies the run directory's top-level files and all logs to `nemesis-findings/` beside the binaries.
pub(crate) fn keep(cluster: &Cluster, run_dir: &Path, seed: u64) -> anyhow::Result<PathBuf> {
    let kept = folder().join("nemesis-findings").join(seed.to_string());
    std::fs::create_dir_all(&kept)?;
    let (said, logs) = cluster.said();
    std::fs::write(kept.join("coordinator.log"), said)?;
    for folder in [run_dir, logs] {
        for entry in std::fs::read_dir(folder)?.flatten() {
            if entry.file_type()?.is_file() {
                std::fs::copy(entry.path(), kept.join(entry.file_name()))?;
            }
        }
    }
    Ok(kept)
}
