//! The fault matrix: every combination of target, injection point and fault, and the faults of launchers.

use std::time::Duration;

use integration_tests::KEPT;
use integration_tests::baseline::Baseline;
use integration_tests::fault::{Fault, Injection, Target};
use integration_tests::injection_point::InjectionPoint;
use integration_tests::table::{Row, by_fault};

/// The SIGSTOP durations: one shorter and one longer than the timeout after which a silent peer counts as
/// lost.
const PAUSES: [Duration; 2] = [Duration::from_secs(2), Duration::from_secs(7)];

/// Injects each fault of the matrix into two runs, and prints a table. The second run streams and uses the feature
/// cache. Returns whether all results match their baseline.
pub(crate) fn run(settings: &[&str], only: Option<&str>, seed: u64) -> bool {
    let chosen = |case: &Injection| only.is_none_or(|only| case.name().contains(only));
    let baseline = Baseline::of(settings);
    let keeping = Baseline::of(&[settings, KEPT, &["--streaming=on"]].concat());
    let mut rows = Vec::new();
    println!(
        "| fault | same result | streaming, with the feature cache | seconds | steps lost | observed |\n|---|---|---|---:|---:|---|"
    );
    for (number, case) in (1..).zip(all(seed)).filter(|(_, case)| chosen(case)) {
        // The draw is independent of the other faults, so that ONLY and SEED reproduce it.
        let draw = fastrand::Rng::with_seed(seed ^ (number << 32)).u64(..);
        let outcome = case.run(&baseline, draw);
        let wrong = outcome.result.err();
        let wrong_kept = case.run(&keeping, draw).result.err();
        let (name, lost) = (case.name(), outcome.steps_lost);
        println!(
            "| {name} | {} | {} | {} | {lost} | {} |",
            wrong.as_deref().unwrap_or("yes"),
            wrong_kept.as_deref().unwrap_or("yes"),
            outcome
                .seconds
                .map_or_else(String::new, |seconds| format!("{seconds:.2}")),
            outcome.observed,
        );
        let [target, point, fault] = case.names();
        rows.push(Row {
            fault: format!("{target}, {fault}"),
            seconds: outcome.seconds,
            steps_lost: Some(lost),
            wrong: wrong.or(wrong_kept).map(|_| point),
        });
    }
    println!("\n{}", by_fault(&rows));
    rows.iter().all(|row| row.wrong.is_none())
}

/// Returns the rows of the matrix. The `seed` selects the worker of a launcher.
fn all(seed: u64) -> impl Iterator<Item = Injection> {
    let faults = [Fault::Kill].into_iter().chain(PAUSES.map(Fault::Pause));
    let local = Target::ALL.map(|target| InjectionPoint::ALL.map(|point| (target, point)));
    let launched = [Target::Launcher, Target::Launched((seed % 2) as u32)];
    let launched = launched.map(|target| (target, InjectionPoint::Training));
    let places = local.into_iter().flatten().chain(launched);
    places.flat_map(move |(target, point)| {
        faults.clone().map(move |fault| Injection {
            target,
            point,
            fault,
        })
    })
}
