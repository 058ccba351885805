//! Whole jobs that are drawn at random, and run with the real programs. Each must be refused before it trains, or else
//! end, lose no healthy worker, run every scheduled phase, show the figures of its predictions, export the
//! model that it reports, and keep its bits through a kill.

mod checks;
mod cluster;
mod data;
mod figures;
mod job;

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};

use self::cluster::Cluster;
pub use self::data::Data;
pub use self::job::{Disturbance, External, Job, Kind, Placement, Task};
use crate::{caught, events, scratch};

/// The exit code for invalid settings.
const USAGE: i32 = 2;
/// The exit code for unusable data, and what it says if a demanded recall is the cause.
const DATA: i32 = 3;
const TOO_FEW: &str = "to hold with 95 % confidence";

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    Passed,
    /// The coordinator has refused the settings before training, with this message.
    Refused(String),
    /// This machine cannot provide the job's hosts or GPUs.
    Skipped,
    /// What went wrong, and where the job's files are.
    Failed(String),
}

/// Runs the job of `seed`. If it fails, its run directory and its logs are kept below the tests' working directory.
pub fn run(seed: u64, data: &Data) -> Outcome {
    let job = Job::draw(seed);
    let Some(mut cluster) = Cluster::new(&job, data) else {
        return Outcome::Skipped;
    };
    let judged = caught(|| judge(&job, &mut cluster, data).map_err(|error| error.to_string()));
    judged.flatten().unwrap_or_else(|fault| {
        let kept = scratch().join(format!("random-job-{seed}"));
        // An earlier failure of this seed may have left the folder.
        let _ = std::fs::remove_dir_all(&kept);
        let mut copy = Command::new("cp");
        // The copy lacks a file that a worker removes meanwhile, which does not change the outcome.
        let _ = copy.arg("-r").arg(cluster.folder()).arg(&kept).output();
        Outcome::Failed(format!("{fault}; see {}", kept.display()))
    })
}

fn judge(job: &Job, cluster: &mut Cluster<'_>, data: &Data) -> Result<Outcome> {
    let ended = cluster.run()?;
    let last_line = ended.output.lines().last().unwrap_or_default();
    let has_trained = run_directories(&ended.path())
        .iter()
        .any(|directory| !events(directory, "formed").is_empty());
    let lacks_images =
        ended.code == DATA && last_line.contains(TOO_FEW) && ended.epochs().is_empty();
    if ended.code == USAGE && !has_trained && !cluster.has_resumed() || lacks_images {
        return Ok(Outcome::Refused(last_line.to_owned()));
    }
    ensure!(ended.code == 0, "exit code {}: {last_line}", ended.code);
    cluster.await_workers()?;
    let has_stale_copy = job.suffers(|what| what == Disturbance::StaleCopy);
    checks::loses_no_healthy_worker(&ended, cluster.killed_workers(), has_stale_copy)?;
    checks::runs_every_phase(&ended)?;
    figures::shows_the_figures_of_predict(
        &ended,
        job.task,
        &cluster.images(),
        Some(&ended.output),
    )?;
    checks::exports_what_it_reports(&ended, &cluster.images())?;
    if let Some(twin) = job.undisturbed_twin() {
        let Some(mut undisturbed) = Cluster::new(&twin, data) else {
            return Ok(Outcome::Skipped);
        };
        // The best weights may be older than the disturbance, and the losses are not.
        let bits = |run: &crate::Ended| (run.weights(), run.column("validation_loss"));
        ensure!(
            bits(&undisturbed.run()?) == bits(&ended),
            "the weights or the losses differ from those of an undisturbed run"
        );
    }
    if let Some(recalls) = job.later_recalls
        && saves_thresholds(&ended.path(), recalls, &cluster.images())?
    {
        figures::shows_the_figures_of_predict(&ended, job.task, &cluster.images(), None)?;
    }
    Ok(Outcome::Passed)
}

/// Gives the `run` thresholds for these `recalls`. Returns `false` if its images cannot promise them.
fn saves_thresholds(run: &Path, recalls: &str, folder: &Path) -> Result<bool> {
    let mut command = crate::coordinator();
    command
        .arg("evaluate")
        .arg(run)
        .args([recalls, "--save", "--device=cpu"]);
    let output = command.current_dir(folder).output()?;
    let error = String::from_utf8_lossy(&output.stderr);
    let is_refused = [TOO_FEW, "take too many images", "cannot promise"]
        .iter()
        .any(|cause| error.contains(cause));
    ensure!(
        output.status.success() || is_refused,
        "evaluate {recalls} has failed: {error}"
    );
    Ok(!is_refused)
}

/// Returns the directory of a job, and those of its candidates.
fn run_directories(job: &Path) -> Vec<PathBuf> {
    let candidates = std::fs::read_dir(job.join("candidates"));
    let candidates = candidates.into_iter().flatten().flatten();
    let candidates = candidates.map(|entry| entry.path());
    std::iter::once(job.to_owned()).chain(candidates).collect()
}
