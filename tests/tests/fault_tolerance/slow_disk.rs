//! Tests that a slow disk does not delay training, and that epochs without a durable record are trained again
//! after a crash, with the same result.

use integration_tests::baseline::Baseline;
use integration_tests::{Preload, Run, SMALL, STEADY, STEADY_EPOCHS, STEADY_STEPS, assert_exited};

/// Starts a run whose disk stalls after the record of the first epoch, and waits until it is in the third.
fn ahead_of_the_records(disk: &Preload) -> Run {
    let arguments = [&["--workers=2"], SMALL, STEADY].concat();
    let mut run = Run::start_with(&arguments, |command| disk.prepare(command));
    let second = STEADY_STEPS as u64 + 1;
    run.until("the second epoch", |run| run.steps() >= second);
    run.until("a first record", |run| run.epochs() >= 1);
    disk.set(i64::MAX);
    run.until("the third epoch", |run| {
        run.steps() > 2 * STEADY_STEPS as u64
    });
    assert_eq!(run.epochs(), 1, "the next epoch began without the record");
    run
}

#[test]
fn workers_that_are_ahead_of_the_records_go_back() {
    let Some(disk) = Preload::slow_disk() else {
        return;
    };
    let run = ahead_of_the_records(&disk);
    let workers = run.workers();
    let killed = run.kill();
    assert_eq!(killed.epochs().len(), 1);
    disk.set(0);
    let ended = killed.resume(&[]).finish();
    Baseline::of(STEADY).assert_same(&ended);
    assert_exited(&workers);
}

#[test]
fn the_next_epoch_does_not_wait_for_the_disk() {
    let Some(disk) = Preload::slow_disk() else {
        return;
    };
    let mut run = ahead_of_the_records(&disk);
    let all = (STEADY_EPOCHS * STEADY_STEPS) as u64;
    run.until("the last step", |run| run.steps() == all);
    disk.set(0);
    Baseline::of(STEADY).assert_same(&run.finish());
}
