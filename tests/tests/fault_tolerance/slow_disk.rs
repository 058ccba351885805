//! Tests that a slow disk delays training only after three epochs without a checkpoint, and that epochs without a
//! durable record are trained again after a crash, with the same result.

use integration_tests::baseline::Baseline;
use integration_tests::{
    ENDLESS, Preload, Run, SMALL, STEADY, STEADY_EPOCHS, STEADY_STEPS, assert_exited,
};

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

#[test]
fn the_sixth_epoch_has_a_checkpoint_of_the_fourth_although_the_disk_is_slow() {
    let Some(disk) = Preload::slow_disk() else {
        return;
    };
    // Epochs of two steps end faster than the slow disk writes their checkpoints, so training has to wait for it.
    let (settings, steps) = ([STEADY, ENDLESS, &["--limit-per-class=4"]].concat(), 2);
    let arguments = [&["--workers=2"], SMALL, &settings].concat();
    let mut run = Run::start_with(&arguments, |command| disk.prepare(command));
    run.until("the first step", |run| run.steps() > 0);
    disk.set(100);
    run.until("the sixth epoch", |run| run.steps() > 5 * steps);
    let killed = run.kill_all();
    disk.set(0);
    // A checkpoint after the last step of the third epoch is as good.
    let (latest, oldest) = (
        killed.text("checkpoints/latest"),
        format!("epoch-0003-step-{steps:05}"),
    );
    assert!(latest >= oldest, "{latest}");
    let end = killed.two_more_epochs();
    let ended = killed.resume(&[&end]).finish();
    Baseline::of(&[&settings[..], &[&end]].concat()).assert_same(&ended);
}
