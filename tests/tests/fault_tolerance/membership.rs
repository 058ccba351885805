//! Tests that workers can join and leave during a run without changing its result.

use integration_tests::baseline::Baseline;
use integration_tests::{
    Ended, LONGER, Run, STEADY, STEADY_STEPS, Throttled, assert_succeeded, flag, terminate,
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

/// Each drains without a lost step. The first worker is rank 0, which serves the rendezvous store.
#[test]
fn workers_leave_at_a_step_boundary_after_sigterm_and_when_their_machine_is_to_go() {
    let folder = tempfile::tempdir().expect("a folder for temporary files");
    let notice = folder.path().join("preempted");
    let mut run = run_of(3, &[]);
    let first = run.join(&[]);
    let second = run.join(&[&flag("preemption-file", &notice)]);
    let third = run.join(&[]);
    run.until("a first step", |run| run.steps() >= 3);
    // The run must not end before the workers notice their requests, which they may poll for.
    let throttled = Throttled::new(third.id());
    terminate(first.id());
    run.until("a second group", |run| run.events("formed").len() == 2);
    let steps = run.steps();
    run.until("a step of that group", |run| run.steps() > steps);
    std::fs::write(&notice, "").expect("the folder is writable");
    assert_succeeded([first, second]);
    assert!(!run.has_ended(), "{}", run.output());
    drop(throttled);
    let ended = run.finish().left_no_process();
    assert_succeeded([third]);
    Baseline::of(&[STEADY, LONGER].concat()).assert_same(&ended);
    nothing_was_lost(&ended);
    let mut world_sizes = Vec::from_iter(parts(&ended).iter().map(|part| part.0));
    world_sizes.dedup();
    assert_eq!(world_sizes, [3, 2, 1], "{}", ended.output);
    let drained = ended.output.matches(", after draining").count();
    assert_eq!(drained, 2, "{}", ended.output);
}
