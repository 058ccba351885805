//! Tests that workers can join and leave during a run without changing its result.

use std::process::Child;

use integration_tests::baseline::Baseline;
use integration_tests::{
    Ended, LONGER, Run, STEADY, STEADY_STEPS, Throttled, assert_succeeded, terminate,
};
use serde_json::Value;

/// Starts a run whose workers the test starts itself.
fn run_of(workers: usize, arguments: &[&str]) -> Run {
    let arguments = [&["--no-spawn"], STEADY, LONGER, arguments].concat();
    Run::small(workers, &arguments)
}

/// Returns the world size, first step and end step of each non-empty row in the epochs' ledgers.
fn parts(ended: &Ended) -> Vec<(u64, u64, u64)> {
    let number = |row: &Value, key: &str| row[key].as_u64().expect("a number");
    let epochs = ended.epochs();
    let rows = epochs
        .iter()
        .flat_map(|epoch| epoch["ledger"].as_array().expect("a list"));
    rows.map(|row| {
        let (first, end) = (number(row, "first"), number(row, "end"));
        (number(row, "world_size"), first, end)
    })
    .filter(|(_, first, end)| first < end)
    .collect()
}

/// Checks that no worker was lost, so that no step was repeated.
fn nothing_was_lost(ended: &Ended) {
    let losses = ["lost", "recovered"].map(|kind| ended.events(kind).len());
    assert_eq!(losses, [0; 2], "{}", ended.output);
}

#[test]
fn a_worker_that_joins_late_makes_the_world_larger() {
    let mut run = run_of(1, &["--max-workers=2"]);
    let first = run.join(&[]);
    run.until("a first step", |run| run.steps() >= 3);
    // The run must not end while the second worker starts.
    let throttled = Throttled::new(first.id());
    let second = run.join(&[]);
    run.until("the second worker", |run| run.events("joined").len() == 2);
    drop(throttled);
    let ended = run.finish().left_no_process();
    assert_succeeded([first, second]);
    Baseline::of(&[STEADY, LONGER].concat()).assert_same(&ended);
    nothing_was_lost(&ended);
    let parts = parts(&ended);
    assert_eq!(parts.first().map(|part| part.0), Some(1), "{parts:?}");
    let whole = (2, 0, STEADY_STEPS as u64);
    assert_eq!(parts.last(), Some(&whole), "{parts:?}\n{}", ended.output);
}

#[test]
fn a_worker_that_gets_sigterm_leaves_at_a_step_boundary() {
    leaves_at_a_step_boundary(&[], |worker| terminate(worker.id()));
}

#[test]
fn a_worker_leaves_when_its_machine_is_to_go() {
    let folder = tempfile::tempdir().expect("a folder for temporary files");
    let notice = folder.path().join("preempted");
    let flag = format!("--preemption-file={}", notice.display());
    leaves_at_a_step_boundary(&[&flag], |_| {
        std::fs::write(&notice, "").expect("the folder is writable");
    });
}

/// Starts the first worker with `flags`, asks it to leave through `ask`, and checks that it drains without a
/// lost step. It is rank 0, which serves the rendezvous store.
fn leaves_at_a_step_boundary(flags: &[&str], ask: impl FnOnce(&Child)) {
    let mut run = run_of(2, &[]);
    let (first, second) = (run.join(flags), run.join(&[]));
    run.until("the second epoch", |run| {
        run.steps() >= STEADY_STEPS as u64 + 3
    });
    // The run must not end before the first worker notices the request, which it may poll for.
    let throttled = Throttled::new(second.id());
    ask(&first);
    assert_succeeded([first]);
    assert!(!run.has_ended(), "{}", run.output());
    drop(throttled);
    let ended = run.finish().left_no_process();
    assert_succeeded([second]);
    Baseline::of(&[STEADY, LONGER].concat()).assert_same(&ended);
    nothing_was_lost(&ended);
    let parts = parts(&ended);
    assert_eq!(parts.first().map(|part| part.0), Some(2), "{parts:?}");
    assert_eq!(parts.last().map(|part| part.0), Some(1), "{parts:?}");
    assert!(ended.output.contains(", after draining"));
}
