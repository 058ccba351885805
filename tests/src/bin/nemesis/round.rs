//! One round of `make nemesis`: a run with several faults, from its start to the verdict.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use integration_tests::fault::steps_lost;
use integration_tests::table::Row;
use integration_tests::{caught, events, read};

use crate::cluster::Cluster;
use crate::fault::{Deck, Drawn, Fault};
use crate::interrupt::{interrupted, until};
use crate::verdict::{Twin, keep};

const FAULTS: usize = 3;
/// The timeout for recovering from a fault before the next is injected. `END` is that for the run to finish.
const RECOVERY: Duration = Duration::from_secs(120);
const END: Duration = Duration::from_secs(600);

/// The outcome of one run with faults.
#[derive(Debug, Default)]
pub(crate) struct Round {
    /// The injected faults. Each one's recovery time lasts until the next process group has formed.
    pub(crate) faults: Vec<Row>,
    /// The problems found in the run, one line each.
    pub(crate) findings: Vec<String>,
    /// The directory to which the run's files were copied, if there are findings.
    pub(crate) evidence: Option<PathBuf>,
}

/// Starts a run, injects the faults that `seed` draws, and checks the resulting run directory.
pub(crate) fn run(settings: &[&str], deck: &Deck, seed: u64, twin: &Twin) -> Round {
    let mut round = Round::default();
    let ended = caught(|| {
        let drawn = deck.draw(seed, FAULTS);
        // A spare would take the host that a late worker needs.
        let joins = drawn.iter().any(|drawn| drawn.fault == Fault::JoinLate);
        let mut cluster = Cluster::start(settings, seed.is_multiple_of(2) && !joins)?;
        let ended = under_faults(&mut cluster, drawn, &mut round.faults);
        if interrupted() {
            // The faults of an interrupted run have no verdict.
            round.faults.clear();
            return Ok(());
        }
        if let Err(error) = &ended {
            round.findings.push(format!("{error:#}"));
        }
        let run_dir = cluster.run_dir().context("a run has a directory")?;
        round.findings.extend(twin.judge(&run_dir)?);
        if !round.findings.is_empty() {
            round.evidence = Some(keep(&cluster, &run_dir, seed)?);
        }
        Ok::<_, anyhow::Error>(())
    });
    match ended {
        Ok(Ok(())) => {}
        Ok(Err(error)) => round.findings.push(format!("{error:#}")),
        Err(panic) => round.findings.push(panic),
    }
    if !round.findings.is_empty() {
        for row in &mut round.faults {
            row.wrong = Some(format!("SEED {seed}"));
        }
    }
    round
}

fn under_faults(
    cluster: &mut Cluster,
    drawn: Vec<Drawn>,
    faults: &mut Vec<Row>,
) -> anyhow::Result<()> {
    // Wait for the first process group, which forms after the images are decoded.
    wait(cluster, RECOVERY, |cluster| formed(cluster) > 0)?;
    for fault in drawn {
        wait(cluster, fault.delay, |_| false)?;
        if cluster.has_finished() {
            break;
        }
        let (began, groups) = (Instant::now(), formed(cluster));
        let known = recorded(cluster, "recovered").len();
        fault.inject(cluster)?;
        let epochs = epochs(cluster);
        let mut recovered = None;
        wait(cluster, RECOVERY, |cluster| {
            if recovered.is_none() && formed(cluster) > groups {
                recovered = Some(began.elapsed().as_secs_f64());
            }
            self::epochs(cluster) > epochs
        })?;
        let seconds = recovered.map_or_else(String::new, |seconds| format!(": {seconds:.1} s"));
        println!("  {}{seconds}", fault.name);
        // A coordinator that is killed may not have received the last reports.
        let told = !matches!(fault.fault, Fault::KillCoordinator | Fault::KillAll);
        let run_dir = cluster.run_dir().filter(|_| told);
        faults.push(Row {
            fault: fault.name.to_owned(),
            seconds: recovered,
            steps_lost: run_dir.map(|run_dir| steps_lost(&run_dir, known)),
            wrong: None,
        });
    }
    wait(cluster, END, |_| false)?;
    ensure!(
        cluster.has_finished(),
        "the run did not end within {} s after its last fault",
        END.as_secs()
    );
    Ok(())
}

/// Supervises the cluster until `done` returns true, the run completes, or `limit` has passed.
fn wait(
    cluster: &mut Cluster,
    limit: Duration,
    mut done: impl FnMut(&Cluster) -> bool,
) -> anyhow::Result<()> {
    let mut failed = None;
    until(limit, || {
        failed = cluster.look_after().err();
        failed.is_some() || cluster.has_finished() || done(cluster)
    })?;
    failed.map_or(Ok(()), Err)
}

/// Returns the journal's events of this kind so far.
fn recorded(cluster: &Cluster, kind: &str) -> Vec<serde_json::Value> {
    let run_dir = cluster.run_dir();
    run_dir.map_or_else(Vec::new, |run_dir| events(&run_dir, kind))
}

/// Returns the number of process groups formed so far.
fn formed(cluster: &Cluster) -> usize {
    recorded(cluster, "formed").len()
}

fn epochs(cluster: &Cluster) -> usize {
    let run_dir = cluster.run_dir();
    run_dir.map_or(0, |run_dir| {
        read(run_dir.join("metrics.jsonl")).lines().count()
    })
}
