//! The fault matrix: every combination of target, injection point and fault, and the faults of launchers.

use std::time::Duration;

use integration_tests::baseline::Baseline;
use integration_tests::fault::{Fault, Injection, Outcome, Target};
use integration_tests::injection_point::InjectionPoint;
use integration_tests::table::{Row, by_fault};
use integration_tests::{KEPT, caught};

use crate::launcher;

/// The SIGSTOP durations: one shorter and one longer than the timeout after which a silent peer counts as
/// lost.
const PAUSES: [Duration; 2] = [Duration::from_secs(2), Duration::from_secs(7)];

/// Injects each fault of the matrix into two runs, and prints a table. The second run streams and uses the feature
/// cache. Returns whether all results match their baseline.
pub(crate) fn run(settings: &[&str], only: Option<&str>, seed: u64) -> bool {
    let chosen = |case: &Case| only.is_none_or(|only| case.name().contains(only));
    let baseline = Baseline::of(settings);
    let keeping = Baseline::of(&[settings, KEPT, &["--streaming=on"]].concat());
    let mut rows = Vec::new();
    println!(
        "| fault | same result | streaming, with the feature cache | seconds | steps lost | observed |\n|---|---|---|---:|---:|---|"
    );
    for (number, case) in (1..).zip(all()).filter(|(_, case)| chosen(case)) {
        // The draw is independent of the other faults, so that ONLY and SEED reproduce it.
        let draw = fastrand::Rng::with_seed(seed ^ (number << 32)).u64(..);
        let outcome = caught(|| case.run(&baseline, draw)).unwrap_or_else(|panic| Outcome {
            observed: String::new(),
            result: Err(panic),
            seconds: None,
            steps_lost: 0,
        });
        let wrong = outcome.result.err();
        let kept = caught(|| case.run(&keeping, draw));
        let wrong_kept = kept.and_then(|outcome| outcome.result).err();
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

/// One row of the matrix.
#[derive(Clone, Copy)]
enum Case {
    /// A fault in a run whose coordinator starts the workers.
    Local(Injection),
    Launched(launcher::Target, Fault),
}

impl Case {
    /// Returns the names of the target, the injection point and the fault.
    fn names(self) -> [String; 3] {
        match self {
            Self::Local(injection) => [
                injection.target.name().into(),
                injection.point.name(),
                injection.fault.name(),
            ],
            Self::Launched(target, fault) => {
                [target.name().into(), "training".into(), fault.name()]
            }
        }
    }

    fn name(self) -> String {
        self.names().join(", ")
    }

    fn run(self, baseline: &Baseline, draw: u64) -> Outcome {
        match self {
            Self::Local(injection) => injection.run(baseline, draw),
            Self::Launched(target, fault) => target.run(fault, baseline, draw),
        }
    }
}

fn all() -> impl Iterator<Item = Case> {
    let faults = [Fault::Kill].into_iter().chain(PAUSES.map(Fault::Pause));
    let local = faults.clone().flat_map(|fault| {
        Target::ALL.into_iter().flat_map(move |target| {
            InjectionPoint::ALL.into_iter().map(move |point| Injection {
                target,
                point,
                fault,
            })
        })
    });
    let launched =
        faults.flat_map(|fault| launcher::Target::ALL.map(|target| Case::Launched(target, fault)));
    local.map(Case::Local).chain(launched)
}
