//! A run with one fault at a chosen point, whose result must be that of a fault-free run.

use std::path::Path;
use std::time::Duration;

use anyhow::{Error, Result};
use serde_json::Value;

use super::cluster::Cluster;
use super::kind::{Fault, Target};
use super::machines::Machines;
use super::recovery::steps_lost;
use crate::baseline::{Agreement, Baseline};
use crate::injection_point::{InjectionPoint, LOGS, phases, steps_made};
use crate::{NO_TIMEOUTS, PATIENT, SMALL, STEADY_EPOCHS, STEADY_STEPS, TIMEOUT, journal};

/// A fault, its target and its injection point, in a run of [`STEADY_EPOCHS`] epochs on two local workers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Injection {
    pub target: Target,
    pub point: InjectionPoint,
    pub fault: Fault,
}

/// The outcome of a run with one injected fault.
#[derive(Debug)]
pub struct Outcome {
    /// The ranks' phases at the time of the fault, from their logs, and the coordinator's messages about lost
    /// workers and recoveries.
    pub observed: String,
    /// The agreement with the fault-free run, or a description of the difference or of a loss that the fault does not
    /// explain.
    pub result: Result<Agreement, String>,
    pub seconds: Option<f64>,
    pub steps_lost: u64,
}

impl Injection {
    /// Returns the names of the target, the injection point and the fault.
    pub fn names(&self) -> [String; 3] {
        let fault = match self.fault {
            Fault::Pause(time) => format!("SIGSTOP for {} s", time.as_secs_f64()),
            fault => fault.name().to_owned(),
        };
        [self.target.name().to_owned(), self.point.name(), fault]
    }

    pub fn name(&self) -> String {
        self.names().join(", ")
    }

    /// Starts a run with the settings of `baseline`, injects the fault, and compares the results. The random
    /// number `draw` selects the step.
    pub fn run(self, baseline: &Baseline, draw: u64) -> Outcome {
        let has_launcher = matches!(self.target, Target::Launcher | Target::Launched(_));
        let mut arguments = [&["--workers=2"], SMALL, NO_TIMEOUTS, &baseline.arguments()].concat();
        if has_launcher {
            arguments.extend([PATIENT, &["--min-workers=2"]].concat());
        } else if self.fault != Fault::Kill {
            // A worker then counts as lost after a pause of a few seconds.
            arguments.push("--grace=3");
        }
        let mut cluster = Cluster::start(Machines::local(), &arguments, |command| {
            command.env("RUST_LOG", LOGS);
        });
        let (mut observed, mut seconds) = (Vec::new(), None);
        let folder = self.names().join("-").replace(' ', "-");
        let result = cluster.examine(&folder, |cluster| {
            if has_launcher {
                let mut launcher = cluster.worker();
                launcher.arg("--nproc-per-node=2");
                launcher.env("CUDA_VISIBLE_DEVICES", "");
                cluster.add(0, launcher)?;
            }
            let local_rank = u32::from(self.target != Target::RankZero);
            let coordinator = self.target.includes_coordinator();
            (self.point).wait(&mut cluster.run, local_rank, coordinator, draw);
            observed.extend((!has_launcher).then(|| phases(&cluster.run.path())));
            let recovery = cluster.strike(self.target, self.fault, Duration::ZERO, TIMEOUT)?;
            seconds = recovery.seconds;
            let ended = cluster.wait(TIMEOUT)?;
            cluster.verdict(&ended, false)?;
            baseline.compare(&ended.path()).map_err(Error::msg)
        });
        if result.is_err() {
            eprintln!("{}", cluster.said());
        }
        let path = cluster.run.path();
        observed.extend(observations(&path, &cluster.said()));
        // The logs also show the steps that a killed coordinator has not heard of. A launcher keeps no such logs.
        let made = steps_made(&path, 0).max(steps_made(&path, 1));
        let repeated = made.saturating_sub((STEADY_EPOCHS * STEADY_STEPS) as u64);
        Outcome {
            observed: observed.join("; "),
            result,
            seconds,
            steps_lost: if has_launcher {
                steps_lost(&path, 0)
            } else {
                repeated
            },
        }
    }
}

/// Returns the coordinator's messages about lost workers, stalls and the state that the run continued from.
fn observations(run_dir: &Path, output: &str) -> Vec<String> {
    let text = |entry: &Value, key: &str| entry[key].as_str().unwrap_or_default().to_owned();
    let journal = journal(run_dir).into_iter();
    let journal = journal.filter_map(|entry| match entry["event"].as_str()? {
        "lost" => {
            let (who, when) = (text(&entry, "who"), text(&entry, "when"));
            Some(format!("lost {who} {when}"))
        }
        "stalled" => Some(text(&entry, "line")),
        "corrupt_checkpoint" => Some(text(&entry, "reason")),
        _ => None,
    });
    let output = output.lines().filter(|line| {
        line.starts_with("rolled back")
            || line.starts_with("resuming")
            || line.starts_with("training with")
    });
    let mut lines: Vec<String> = journal.chain(output.map(str::to_owned)).collect();
    lines.dedup();
    lines
}
