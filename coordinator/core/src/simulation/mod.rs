//! A deterministic simulation of a cluster in virtual time, in which each seed gives one schedule of faults.
//! The coordinator's `Run` and the workers' `worker_control` are the production code. The network with its
//! conversions and transfers, the disk, the collectives and the arithmetic are simulated. Workers die, hang,
//! join late and drain; sessions break; the coordinator is killed and resumed; and old messages are
//! redelivered. After every event, the invariants in [`invariants`] and [`outcomes`] must hold. Nothing
//! outside the coordinator repairs a hang.
//!
//! The real gRPC server and recorder do not run here. turmoil controls the time and network of one thread,
//! but the recorder writes from two, and madsim replaces the transport that would be tested. Their own tests
//! use real sockets and files, and [`disk`] models the recorder's write order.
//!
//! `SIMULATIONS` sets the number of schedules, and `SIMULATION_SEED` selects the schedule that `one_seed`
//! prints.

mod cluster;
mod disk;
mod driver;
mod faults;
mod invariants;
mod lineage;
mod network;
mod outcomes;
mod process;
mod ring;
mod scenario;
mod tasks;
mod thread;
mod wire;

use std::collections::BTreeMap;
use std::sync::Mutex;

use cluster::Cluster;

/// The default number of schedules, which every change must pass.
const SCHEDULES: u64 = 10_000;
/// The situations that the schedules must cover, since the invariants hold trivially without faults.
const CONTAINED: [&str; 35] = [
    "faults",
    "threads that hang in the scan",
    "threads that hang in decoding",
    "threads that hang in rendezvous",
    "threads that hang in a step",
    "threads that hang in validation",
    "threads that hang at the end",
    "workers lost",
    "workers left",
    "workers refused",
    "stalls reported",
    "states that differed",
    "hosts quarantined",
    "slices that changed",
    "slices of whole ghost groups",
    "slices without a ghost group",
    "batches decoded on demand",
    "recoveries",
    "resumed coordinators",
    "coordinators that were stopped",
    "GPUs that failed",
    "GPUs that still reset",
    "epoch records lost",
    "rollbacks",
    "generations from the beginning",
    "generations from a retained state",
    "generations from a checkpoint",
    "tests",
    "tests missed",
    "patience",
    "max_epochs",
    "max_time",
    "non_finite_loss",
    "interrupted",
    "failed",
];

type Tally = BTreeMap<&'static str, u64>;

fn variable(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

/// Simulates every `stride`th seed from `first` up to `count`, and counts the situations that occurred.
fn play(first: u64, stride: u64, count: u64, total: &Mutex<Tally>) {
    for seed in (first..count).step_by(stride as usize) {
        let mut cluster = Cluster::new(seed, false, false);
        cluster.play();
        for (what, times) in cluster.tally {
            *total.lock().unwrap().entry(what).or_default() += times;
        }
    }
}

/// Simulates all schedules, divided among the CPUs, and checks that they cover every required situation.
#[test]
fn every_schedule_keeps_the_invariants() {
    let count = variable("SIMULATIONS").unwrap_or(SCHEDULES);
    let threads = std::thread::available_parallelism().map_or(1, usize::from) as u64;
    let started = std::time::Instant::now();
    let total = &Mutex::default();
    std::thread::scope(|scope| {
        for part in 0..threads {
            scope.spawn(move || play(part, threads, count, total));
        }
    });
    let total = total.lock().unwrap();
    let seconds = started.elapsed().as_secs_f64();
    println!("{count} schedules in {seconds:.1} s, no invariant violated; they contain");
    for (what, times) in total.iter() {
        println!("{times:>12} {what}");
    }
    for what in CONTAINED {
        assert!(
            count < SCHEDULES || total.contains_key(what),
            "no schedule has: {what}"
        );
    }
}

/// Without faults, every run reproduces the reference result at the first attempt.
#[test]
fn undisturbed_schedules_end_as_they_should() {
    for seed in 0..300 {
        let mut cluster = Cluster::new(seed, true, false);
        cluster.play();
        let outcome = cluster.outcome;
        assert_eq!(cluster.incarnations, 1, "seed {seed}: {outcome:?}");
    }
}

/// Suspending the coordinator for a minute causes no lost worker and no stall report.
#[test]
fn a_stopped_coordinator_loses_no_worker() {
    let mut stopped = 0;
    for seed in 0..300 {
        let mut cluster = Cluster::new(seed, true, false);
        cluster.stops_at = Some(20 + seed);
        cluster.play();
        let count = |what| cluster.tally.get(what).copied().unwrap_or_default();
        stopped += count("coordinators that were stopped");
        let lost = count("workers lost") + count("stalls reported");
        assert_eq!(lost, 0, "seed {seed}");
    }
    // Some runs end before the coordinator would be suspended.
    assert!(stopped > 250, "{stopped}");
}

/// Prints the schedule of `SIMULATION_SEED`, event by event.
#[test]
fn one_seed() {
    let seed = variable("SIMULATION_SEED");
    let verbose = seed.is_some();
    let quiet = variable("SIMULATION_QUIET").is_some();
    Cluster::new(seed.unwrap_or(0), quiet, verbose).play();
}
