//! Measures the time and the steps that a run loses to a fault.

use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::Result;

use super::cluster::Cluster;
use super::kind::{Fault, Target};
use crate::process::asked_every;
use crate::{Cause, Run, events, kill};

/// The timeout for a run to recover from a fault.
pub const PATIENCE: Duration = Duration::from_secs(180);

/// The time and the steps that a run lost to a fault.
#[derive(Debug)]
pub struct Recovery {
    /// The seconds from the fault to the next generation, or `None` if none followed.
    pub seconds: Option<f64>,
    /// The number of repeated steps. It is `None` if the coordinator was killed, since it may not have
    /// received the last reports.
    pub steps_lost: Option<u64>,
}

/// Times a recovery from the moment of its fault.
#[derive(Debug)]
pub struct Stopwatch {
    started: f64,
    /// The number of earlier recoveries.
    known: usize,
    /// The process of the coordinator at the start.
    coordinator: u32,
}

impl Stopwatch {
    pub fn start(run: &Run) -> Self {
        Self {
            started: now(),
            known: run.events("recovered").len(),
            coordinator: run.pid(),
        }
    }

    /// Returns the seconds until the first step of the next generation, if there has been one.
    fn read(&self, run: &Run) -> Option<f64> {
        // The coordinator times a recovery from when it notices the loss, so any later step belongs to the
        // new generation. So does any step of a new coordinator.
        let outage = match run.pid() == self.coordinator {
            true => run.events("recovered").get(self.known)?["seconds"].as_f64()?,
            false => 0.0,
        };
        let seconds = run.metric("finetune_last_step_timestamp_seconds")? - self.started;
        (seconds > outage).then_some(seconds)
    }

    /// Waits for the first step of the next generation, and returns the seconds until it. Panics if none follows.
    pub fn stop(&self, run: &mut Run) -> f64 {
        let mut seconds = None;
        asked_every(Duration::from_millis(10), PATIENCE, || {
            seconds = self.read(run);
            seconds.is_some() || run.has_ended()
        });
        seconds.unwrap_or_else(|| panic!("no step after the fault:\n{}", run.output()))
    }
}

impl Cluster {
    /// Injects a fault, and waits up to `limit` for the first step of the next generation. The metrics of another host
    /// are out of reach, so there it waits for the next epoch, and times the next process group.
    pub fn strike(
        &mut self,
        target: Target,
        fault: Fault,
        downtime: Duration,
        limit: Duration,
    ) -> Result<Recovery> {
        let groups = self.run.events("formed").len();
        let (watch, mut seconds) = (Stopwatch::start(&self.run), None);
        self.inject(target, fault, downtime)?;
        if self.machines.network.is_some() {
            let epochs = self.run.epochs();
            self.until(limit, |run| {
                if seconds.is_none() && run.events("formed").len() > groups {
                    seconds = Some(now() - watch.started);
                }
                run.epochs() > epochs
            })?;
        } else if !limit.is_zero() {
            self.until(limit, |run| {
                seconds = watch.read(run);
                seconds.is_some()
            })?;
        }
        let is_known = fault != Fault::Kill || !target.includes_coordinator();
        Ok(Recovery {
            seconds,
            steps_lost: is_known.then(|| steps_lost(&self.run.path(), watch.known)),
        })
    }
}

/// Returns the number of steps lost in all recoveries after the first `known`.
pub fn steps_lost(run_dir: &Path, known: usize) -> u64 {
    let recovered = events(run_dir, "recovered");
    let lost = recovered.iter().skip(known);
    lost.filter_map(|entry| entry["steps_lost"].as_u64()).sum()
}

/// Kills a worker, and returns the seconds until the next step and the number of lost steps. Panics if no
/// step follows, or if a worker is lost for another cause.
pub fn kill_and_recover(run: &mut Run, worker: u32) -> (f64, u64) {
    let known = run.lost_workers().count();
    let watch = Stopwatch::start(run);
    kill(worker);
    let seconds = watch.stop(run);
    // The journal may still lack a worker that the caller has just killed.
    let losses = run.lost_workers().after(known);
    let causes = losses.at_most(usize::MAX, Cause::Disconnected);
    assert_eq!(causes, Ok(()), "{}", run.output());
    (seconds, steps_lost(&run.path(), watch.known))
}

/// Returns the Unix time in seconds.
fn now() -> f64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_secs_f64()
}
