//! A deterministic simulation of a cluster in virtual time, in which each seed gives one schedule of faults.
//! The coordinator's `Run` and the workers' `worker_control` are the production code. The network with its
//! conversions and transfers, the disk, the collectives and the arithmetic are simulated. Workers die, hang,
//! join late and drain; sessions and links break; the coordinator is killed and resumed; old messages are
//! redelivered; and writes and uploads may take longer than an epoch. After every event, the invariants in
//! [`invariants`] and [`outcomes`] must hold. Nothing outside the coordinator repairs a hang.
//!
//! The real gRPC server and recorder do not run here. turmoil controls the time and network of one thread,
//! but the recorder writes from two, and madsim replaces the transport that would be tested. Their own tests
//! use real sockets and files, and [`disk`] models the recorder's write order.
//!
//! `SIMULATIONS` sets the number of schedules, and `SIMULATION_SEED` selects the schedule that `one_seed`
//! prints. [`study`] simulates the state machine of a study separately.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a test fails by panicking"
)]

mod cluster;
mod disk;
mod driver;
mod faults;
#[expect(dead_code, reason = "the unit tests use the other fixtures")]
#[path = "../../src/fixtures.rs"]
mod fixtures;
mod invariants;
mod lineage;
mod links;
mod network;
mod outcomes;
mod plan;
mod process;
mod ring;
mod scenario;
mod study;
mod tasks;
mod thread;
mod wire;

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

// `fixtures` names these modules as it does inside the library.
use coordinator_core::{budget, early_stopping, event, run, schedule, split};

use cluster::{Cluster, Item, Pause, Target};
use links::BrokenLink;
use ring::Backend;
use scenario::Scenario;

/// The default number of schedules, which every change must pass.
const SCHEDULES: u64 = 10_000;
/// The situations that the schedules must cover, since the invariants hold trivially without faults.
const CONTAINED: [&str; 40] = [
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
    "links that broke",
    "workers left out",
    "stalls reported",
    "collectives that ended with wrong data",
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
    "epochs that waited for a checkpoint",
    "rollbacks",
    "generations from the beginning",
    "generations from a retained state",
    "generations from a checkpoint",
    "tests",
    "tests missed",
    "workers that joined the test",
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

#[test]
#[should_panic = "no rank keeps wrong data from a collective"]
fn without_the_vote_an_aborted_collective_corrupts_the_state() {
    for seed in 0..300 {
        let mut cluster = Cluster::new(seed, false, false);
        cluster.backend = Backend::NcclWithoutVote;
        cluster.play();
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

/// Plays fault-free schedules with a pause of a minute: early, at a random event, and in the test phase if there is
/// one. Each must complete without a resume, unless its time limit passes while it has no workers.
/// Returns the situations that occurred.
fn play_with_pauses(target: Target, grace: u64, stall_timeout: u64) -> Tally {
    let mut total = Tally::new();
    for seed in 0..300 {
        let play = |before: Option<u64>| {
            let mut scenario = Scenario::new(seed, true);
            scenario.spec.grace = Duration::from_secs(grace);
            scenario.spec.stall_timeout = Duration::from_secs(stall_timeout);
            scenario.spec.rejoin_timeout = Duration::from_secs(90);
            scenario.spec.quarantine = None;
            let mut cluster = Cluster::of(seed, scenario, false);
            cluster.pause = before.map(|before| Pause {
                target,
                before,
                milliseconds: 60_000,
            });
            cluster.play();
            cluster
        };
        let undisturbed = play(None);
        let anywhere = undisturbed.events * (seed % 20 + 1) / 21;
        let testing = undisturbed.testing_at.map(|event| event + 1);
        for before in [20 + seed, anywhere].into_iter().chain(testing) {
            let cluster = play(Some(before));
            let resumes = u32::from(cluster.tally.contains_key("waits that ran out of time"));
            assert_eq!(
                cluster.incarnations,
                1 + resumes,
                "seed {seed}, event {before}: {:?}",
                cluster.tally
            );
            *total.entry("pauses").or_default() += u64::from(cluster.pause.is_none());
            for (what, times) in cluster.tally {
                *total.entry(what).or_default() += times;
            }
        }
    }
    assert!(total["pauses"] > 650 && total["tests"] > 300, "{total:?}");
    total
}

#[test]
fn a_pause_within_the_timeouts_loses_no_worker() {
    // The coordinator's own pause does not count towards the stall timeout.
    for (target, stall_timeout) in [(Target::Coordinator, 8), (Target::Workers, 120)] {
        let total = play_with_pauses(target, 120, stall_timeout);
        for what in ["workers lost", "stalls reported", "recoveries"] {
            assert_eq!(total.get(what), None, "{target:?}: {what}");
        }
    }
}

#[test]
fn a_pause_beyond_the_timeouts_loses_no_result() {
    for target in [Target::Coordinator, Target::Workers] {
        let total = play_with_pauses(target, 40, 30);
        assert!(total["workers that joined the test"] > 10, "{total:?}");
    }
}

/// Returns a cluster without faults in which each of the `workers` has a machine, unless the seed's job does not suit that.
fn on_machines(seed: u64, workers: usize, min_workers: usize) -> Option<Cluster> {
    let mut scenario = Scenario::new(seed, true);
    let spec = &mut scenario.spec;
    if spec.global_batch < workers || spec.budget.time.is_some() {
        return None;
    }
    (spec.workers, spec.max_workers) = (workers, workers);
    (spec.min_workers, spec.spares, spec.local_ranks) = (min_workers, 0, 0);
    spec.exchange.stays_on_one_machine = false;
    spec.stall_timeout = Duration::from_secs(60);
    scenario.machines = workers;
    Some(Cluster::of(seed, scenario, false))
}

/// Network links between randomly chosen machines drop large packets, as with a wrong MTU. `play` checks that the run succeeds.
#[test]
fn a_run_finds_a_healthy_group_although_the_broken_links_pass_their_check() {
    let mut lacking_several = 0;
    for seed in 0..300 {
        let workers = 3 + seed as usize % 4;
        let Some(mut cluster) = on_machines(seed, workers, 2) else {
            continue;
        };
        let broken_at = [0, cluster.between(2_000, 6_000)][seed as usize / 4 % 2];
        // With fewer broken links than machines, two machines still reach each other.
        for _ in 1..workers {
            let machines = cluster.two_machines();
            let link = BrokenLink {
                machines,
                until: u64::MAX,
                passes_check: true,
            };
            cluster.at(broken_at, Item::Break(link));
        }
        cluster.play();
        assert_eq!(cluster.incarnations, 1, "seed {seed}");
        lacking_several += usize::from(
            cluster
                .groups
                .last()
                .is_some_and(|size| size + 2 <= workers),
        );
    }
    assert!(lacking_several > 30, "{lacking_several}");
}

/// Network links between randomly chosen machines fail permanently, before or during training.
#[test]
fn the_largest_group_that_is_connected_completes_the_run() {
    let mut smaller_groups = 0;
    for seed in 0..1_000 {
        let workers = 2 + seed as usize % 5;
        let Some(mut cluster) = on_machines(seed, workers, 1) else {
            continue;
        };
        let broken_at = [0, cluster.between(2_000, 6_000)][seed as usize % 2];
        for _ in 0..cluster.between(1, 4) {
            let machines = cluster.two_machines();
            let link = BrokenLink {
                machines,
                until: u64::MAX,
                passes_check: false,
            };
            cluster.at(broken_at, Item::Break(link));
        }
        cluster.play();
        assert_eq!(cluster.incarnations, 1, "seed {seed}");
        assert_eq!(cluster.tally.get("workers lost"), None, "seed {seed}");
        let largest = cluster.largest_group(&Vec::from_iter(0..workers));
        for size in cluster.groups.iter().filter(|size| **size < workers) {
            assert_eq!(*size, largest, "seed {seed}: {:?}", cluster.broken_links);
            smaller_groups += 1;
        }
    }
    assert!(smaller_groups > 300, "{smaller_groups}");
}

/// Prints the schedule of `SIMULATION_SEED`, event by event.
#[test]
fn one_seed() {
    let seed = variable("SIMULATION_SEED");
    let verbose = seed.is_some();
    let quiet = variable("SIMULATION_QUIET").is_some();
    Cluster::new(seed.unwrap_or(0), quiet, verbose).play();
}
