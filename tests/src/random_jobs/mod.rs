//! Whole jobs that are drawn at random, and run with the real programs. Each must be refused before it trains, or else
//! end, lose no healthy worker, run every scheduled phase, show the figures of its predictions, export the
//! model that it reports, and keep its bits through a kill.

mod checks;
mod data;
mod figures;
mod job;
mod launch;

use std::path::Path;

use anyhow::{Result, ensure};

pub use self::data::Data;
pub use self::job::Job;
use self::launch::Launch;
use crate::ended::run_directories;
use crate::fault::{Cluster, Fault};
use crate::{caught, events};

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
    let examined = caught(|| {
        let Some((launch, mut cluster)) = Launch::new(&job, data) else {
            return Ok(Outcome::Skipped);
        };
        let name = format!("random-job-{seed}");
        cluster.examine(&name, |cluster| judge(&job, &launch, cluster, data))
    });
    examined.flatten().unwrap_or_else(Outcome::Failed)
}

fn judge(job: &Job, launch: &Launch<'_>, cluster: &mut Cluster, data: &Data) -> Result<Outcome> {
    let ended = launch.run(cluster)?;
    let last_line = ended.output.lines().last().unwrap_or_default();
    let has_trained = run_directories(&ended.path())
        .iter()
        .any(|directory| !events(directory, "formed").is_empty());
    let lacks_images =
        ended.code == DATA && last_line.contains(TOO_FEW) && ended.epochs().is_empty();
    if ended.code == USAGE && !has_trained && cluster.resumes == 0 || lacks_images {
        return Ok(Outcome::Refused(last_line.to_owned()));
    }
    cluster.verdict(&ended, job.disturbance.is_some())?;
    if !job.suffers(|fault| fault == Fault::StaleCopy) {
        checks::refuses_no_worker(&ended)?;
    }
    checks::runs_every_phase(&ended)?;
    let images = &launch.images;
    figures::shows_the_figures_of_predict(&ended, job.task, images, Some(&ended.output))?;
    checks::exports_what_it_reports(&ended, images)?;
    if let Some(twin) = job.undisturbed_twin() {
        let Some((launch, mut undisturbed)) = Launch::new(&twin, data) else {
            return Ok(Outcome::Skipped);
        };
        // The best weights may be older than the disturbance, and the losses are not.
        let bits = |run: &crate::Ended| (run.weights(), run.column("validation_loss"));
        ensure!(
            bits(&launch.run(&mut undisturbed)?) == bits(&ended),
            "the weights or the losses differ from those of an undisturbed run"
        );
    }
    if let Some(recalls) = job.later_recalls
        && saves_thresholds(&ended.path(), recalls, images)?
    {
        figures::shows_the_figures_of_predict(&ended, job.task, images, None)?;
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
