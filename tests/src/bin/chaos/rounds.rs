//! Injects random faults into one run after another. Each must have the result of a fault-free run, its *twin*.

use std::time::{Duration, Instant};

use anyhow::{Context, Error, Result, bail, ensure};
use fastrand::Rng;
use integration_tests::baseline::Baseline;
use integration_tests::fake_gpu::FakeGpu;
use integration_tests::fault::interrupt::{self, interrupted};
use integration_tests::fault::{Cluster, Fault, Machines, PATIENCE, Target, steps_lost};
use integration_tests::table::{Row, by_fault, median};
use integration_tests::{Ended, SMALL, TIMEOUT, judge, number, words};

/// The timeout of a run that was sized to last for `MINUTES`.
const LONG: Duration = Duration::from_secs(3600);
/// The estimated fraction of time that a local run with faults spends training.
const USEFUL: f64 = 0.4;
/// The limit on the median recovery time on the fake GPU, in seconds.
const SECONDS: f64 = 5.0;
/// The number of faults in a run on hosts.
const FAULTS: u64 = 3;
/// Room for three checkpoints of 134 MB, one of them being written, and two copies of the best weights.
const MEBIBYTES: u32 = 900;
/// The default tolerance on hosts. After six epochs, losses differ by up to 2e-5 on a different number of ranks.
const TOLERANCE: f64 = 1e-4;

/// A fault with its timing. All numbers are drawn before it is injected, so that a seed reproduces them.
struct Drawn {
    target: Target,
    fault: Fault,
    /// The time before the fault.
    delay: Duration,
    downtime: Duration,
    /// How long to wait for the recovery.
    limit: Duration,
}

/// The rounds of one invocation.
struct Rounds {
    deadline: Instant,
    rows: Vec<Row>,
}

fn seconds(random: &mut Rng, least: f64, most: f64) -> Duration {
    Duration::from_secs_f64(least + (most - least) * random.f64())
}

/// Kills and pauses the processes of long local runs. Returns whether all have ended right.
pub(crate) fn local(settings: &[&str], minutes: f64, seed: u64) -> Result<bool> {
    let epochs = minutes * 60.0 * USEFUL / Baseline::of(settings).epoch_seconds();
    let epochs = format!("--epochs={}", epochs.ceil().max(3.0));
    let settings = [settings, &[&epochs, "--patience=100000"]].concat();
    Ok(on_this_machine(&settings, None, minutes, seed)?.1)
}

/// Like [`local`], with workers that train over NCCL on the fake GPU. Only they are killed, and never both at once, so no
/// step may be lost. It also checks the median recovery time.
pub(crate) fn on_fake_gpu(settings: &[&str], minutes: f64, seed: u64) -> Result<bool> {
    let gpu = FakeGpu::new().context("there is no fake GPU")?;
    let settings = [
        settings,
        &words("--device=cuda --epochs=60 --patience=1000"),
    ]
    .concat();
    let (rows, is_right) = on_this_machine(&settings, Some(&gpu), minutes, seed)?;
    let seconds = median(rows.iter().filter_map(|row| row.seconds).collect());
    let is_quick = seconds.is_some_and(|seconds| seconds < SECONDS);
    ensure!(is_quick, "the median recovery takes {SECONDS} s or more");
    Ok(is_right)
}

fn start_here(settings: &[&str], gpu: Option<&FakeGpu>) -> Cluster {
    // The injected faults count as restarts.
    let arguments = [SMALL, settings, &["--workers=2", "--max-restarts=100"]].concat();
    Cluster::start(Machines::local(), &arguments, |command| {
        gpu.inspect(|gpu| gpu.prepare(command, "0,1"));
    })
}

fn twin(settings: &[&str], gpu: Option<&FakeGpu>) -> Result<Ended> {
    interrupt::watch()?;
    println!("a run without faults");
    let ended = start_here(settings, gpu).examine("twin", |cluster| {
        let ended = cluster.wait(LONG)?;
        cluster.verdict(&ended, false).map(|()| ended)
    });
    ended.map_err(Error::msg)
}

fn on_this_machine(
    settings: &[&str],
    gpu: Option<&FakeGpu>,
    minutes: f64,
    first: u64,
) -> Result<(Vec<Row>, bool)> {
    let baseline = Baseline::from(&twin(settings, gpu)?);
    let start = |_| Ok(start_here(settings, gpu));
    Rounds::run(minutes, first, start, |rounds, cluster, seed| {
        // The timeouts are the default ones, which a busy machine can exceed.
        cluster.explained_losses = usize::MAX;
        if gpu.is_some() {
            cluster.reach(LONG, |run| run.steps() > 0)?;
        }
        let deadline = rounds.deadline;
        let faults = signals(seed, gpu.is_some()).take_while(|_| Instant::now() < deadline);
        let ended = rounds.under_faults(cluster, faults, LONG)?;
        let apart = baseline.compare(&ended.path()).map_err(Error::msg)?;
        println!(
            "  largest differences: {:e} of losses, {:e} of weights",
            apart.losses, apart.weights
        );
        if gpu.is_some() {
            let (lost, said) = (steps_lost(&ended.path(), 0), ended.said());
            ensure!(lost == 0, "{lost} steps lost");
            let unwanted = ["terminate", "destroy", "rolled back"];
            let is_unclean = |line: &&str| unwanted.iter().any(|word| line.contains(word));
            if let Some(line) = said.lines().find(is_unclean) {
                bail!("{line}");
            }
        }
        Ok(())
    })
}

/// Draws kills and pauses without end. After one in four, the next does not wait for the recovery.
fn signals(seed: u64, kills_only_workers: bool) -> impl Iterator<Item = Drawn> {
    let mut random = Rng::with_seed(seed);
    // The target of the last fault, if its recovery was not awaited.
    let mut unfinished = None;
    std::iter::repeat_with(move || {
        let overlaps = random.u32(..4) == 0;
        let pause = Fault::Pause(seconds(&mut random, 0.2, 8.0));
        let mut target = Target::ALL[random.usize(..Target::ALL.len())];
        let mut fault = [Fault::Kill, Fault::Kill, pause][random.usize(..3)];
        if kills_only_workers {
            let worker = [Target::RankZero, Target::RankOne][random.usize(..2)];
            (target, fault) = (unfinished.unwrap_or(worker), Fault::Kill);
            unfinished = overlaps.then_some(target);
        }
        // A pause may not cause a lost worker, so there may be no recovery to wait for.
        let waits = fault == Fault::Kill && !overlaps;
        Drawn {
            target,
            fault,
            delay: seconds(&mut random, 0.0, if overlaps { 1.0 } else { 5.0 }),
            downtime: seconds(&mut random, 0.0, 3.0),
            limit: if waits { PATIENCE } else { Duration::ZERO },
        }
    })
}

/// Injects the faults whose name contains `only` into runs on separate hosts. Returns whether all have ended right.
pub(crate) fn on_hosts(
    settings: &[&str],
    only: Option<&str>,
    minutes: f64,
    first: u64,
) -> Result<bool> {
    let tolerance = number("TOLERANCE")?.unwrap_or(TOLERANCE);
    faults_of_hosts(first, only)?;
    let twin = twin(settings, None)?;
    let judged = |run: &Ended| {
        let done = judge(&run.path(), &twin.path(), tolerance).context("python3, for the judge")?;
        let findings = String::from_utf8([done.stdout, done.stderr].concat())?;
        let is_right = done.status.success() && findings.is_empty();
        ensure!(is_right, "the judge ends with {}:\n{findings}", done.status);
        Ok(())
    };
    judged(&twin).context("the run without faults")?;
    let start = |seed: u64| {
        // A spare would take the host that a late worker needs.
        let joins = faults_of_hosts(seed, only)?
            .iter()
            .any(|drawn| drawn.fault == Fault::Join);
        start_on_hosts(settings, seed.is_multiple_of(2) && !joins)
    };
    let (_, is_right) = Rounds::run(minutes, first, start, |rounds, cluster, seed| {
        cluster.reach(TIMEOUT, |run| !run.events("formed").is_empty())?;
        judged(&rounds.under_faults(cluster, faults_of_hosts(seed, only)?, TIMEOUT)?)
    })?;
    Ok(is_right)
}

/// Starts a coordinator and two workers on a host each. A further host has a spare, or else the newcomer.
fn start_on_hosts(settings: &[&str], has_spare: bool) -> Result<Cluster> {
    let machines =
        Machines::with_hardware(4, MEBIBYTES).context("no hosts: the line above says why")?;
    let ours = format!(
        "--no-spawn --workers=2 --insecure --rejoin-timeout=10 --checkpoint-every=4 --listen={} {}",
        Machines::address(),
        if has_spare {
            "--spares=1"
        } else {
            "--max-workers=3"
        }
    );
    let arguments = [&words(&ours), SMALL, settings].concat();
    let mut cluster = Cluster::start(machines, &arguments, |_| {});
    cluster.tolerates_failures = true;
    for host in 1..=3 {
        let worker = cluster.worker();
        if host < 3 || has_spare {
            cluster.add(host, worker)?;
        } else {
            cluster.newcomer = Some((host, worker));
        }
    }
    Ok(cluster)
}

/// Draws the faults of a run on hosts. Consecutive seeds cycle through the kinds, so that each occurs soon.
fn faults_of_hosts(seed: u64, only: Option<&str>) -> Result<Vec<Drawn>> {
    use Target::{All, Coordinator, Newcomer};

    let random = &mut Rng::with_seed(seed);
    let mut faults = Vec::new();
    for turn in 0..FAULTS {
        let (worker, time) = (Target::Worker(random.usize(..)), seconds(random, 0.5, 12.0));
        let clock = Fault::SetClock([-86_400, -45, 45, 86_400][random.usize(..4)]);
        let mut kinds = vec![(All, Fault::Kill)];
        for fault in [
            Fault::Kill,
            Fault::Pause(time),
            Fault::Disconnect(time),
            clock,
        ] {
            kinds.extend([(worker, fault), (Coordinator, fault)]);
        }
        kinds.extend([
            // A step sends about 90 MB, which then takes 2 to 10 s.
            (worker, Fault::SlowLink(time, random.u32(75..400))),
            (Coordinator, Fault::SlowDisk(time)),
            (Coordinator, Fault::FullDisk),
            (Newcomer, Fault::Join),
            (worker, Fault::Leave(time)),
        ]);
        kinds.retain(|&(target, fault)| only.is_none_or(|only| name(target, fault).contains(only)));
        ensure!(!kinds.is_empty(), "ONLY: no fault has such a name");
        let turn = seed.wrapping_mul(FAULTS).wrapping_add(turn);
        let (target, fault) = kinds[turn as usize % kinds.len()];
        faults.push(Drawn {
            target,
            fault,
            delay: seconds(random, 0.0, 5.0),
            downtime: seconds(random, 0.0, 3.0),
            limit: PATIENCE,
        });
    }
    random.shuffle(&mut faults);
    Ok(faults)
}

fn name(target: Target, fault: Fault) -> String {
    format!("{}, {}", target.name(), fault.name())
}

impl Rounds {
    /// For `minutes`, starts a cluster for each seed from `first` on, and tests it. Prints a table, and returns its rows
    /// and whether all runs have passed.
    fn run(
        minutes: f64,
        first: u64,
        start: impl Fn(u64) -> Result<Cluster>,
        test: impl Fn(&mut Self, &mut Cluster, u64) -> Result<()> + Sync,
    ) -> Result<(Vec<Row>, bool)> {
        ensure!(minutes > 0.0, "MINUTES is more than 0");
        let deadline = Instant::now() + Duration::from_secs_f64(60.0 * minutes);
        let mut rounds = Self {
            deadline,
            rows: Vec::new(),
        };
        let mut is_right = true;
        for seed in (first..).take_while(|_| Instant::now() < deadline && !interrupted()) {
            println!("\nSEED={seed}");
            let (known, name) = (rounds.rows.len(), format!("round-{seed}"));
            let result = start(seed)?.examine(&name, |cluster| test(&mut rounds, cluster, seed));
            if interrupted() {
                // The faults of an interrupted run have no verdict.
                rounds.rows.truncate(known);
            } else if let Err(finding) = result {
                println!("  FOUND {finding}");
                is_right = false;
                for row in &mut rounds.rows[known..] {
                    row.wrong = Some(format!("SEED {seed}"));
                }
            }
        }
        println!("\n{}", by_fault(&rounds.rows));
        Ok((rounds.rows, is_right))
    }

    /// Injects the `faults` while the run lasts, waits up to `limit` for its end, and checks the cluster's verdict.
    fn under_faults(
        &mut self,
        cluster: &mut Cluster,
        faults: impl IntoIterator<Item = Drawn>,
        limit: Duration,
    ) -> Result<Ended> {
        for drawn in faults {
            let has_ended = cluster.until(drawn.delay, |_| false)?;
            if has_ended {
                break;
            }
            let recovery =
                cluster.strike(drawn.target, drawn.fault, drawn.downtime, drawn.limit)?;
            let fault = name(drawn.target, drawn.fault);
            let seconds = recovery.seconds.map(|seconds| format!(": {seconds:.2} s"));
            println!("  {fault}{}", seconds.unwrap_or_default());
            self.rows.push(Row {
                fault,
                seconds: recovery.seconds,
                steps_lost: recovery.steps_lost,
                wrong: None,
            });
        }
        let ended = cluster.wait(limit)?;
        cluster.verdict(&ended, false).map(|()| ended)
    }
}
