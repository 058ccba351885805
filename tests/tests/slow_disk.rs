//! Tests that a slow disk does not delay training, and that epochs without a durable record are trained again
//! after a crash, with the same result.

use integration_tests::baseline::Baseline;
use integration_tests::injection_point::LOGS;
use integration_tests::{Preload, Run, SMALL, STEADY, STEADY_STEPS, assert_exited, read};
use rustix::process::Signal;

/// The coordinator is killed in the third epoch, before the record of the second is durable. The resumed run
/// must reach the same result.
#[test]
fn workers_that_are_ahead_of_the_records_go_back() {
    let Some(disk) = Preload::slow_disk() else {
        return;
    };
    let arguments = [&["--workers=2"], SMALL, STEADY].concat();
    let mut run = Run::start_with(&arguments, |command| disk.prepare(command));
    let second = STEADY_STEPS as u64 + 1;
    run.until("the second epoch", |run| run.steps() >= second);
    run.until("a first record", |run| run.epochs() == 1);
    disk.set(5000);
    run.until("the third epoch", |run| {
        run.steps() > 2 * STEADY_STEPS as u64
    });
    assert_eq!(run.epochs(), 1, "the next epoch began without the record");
    let workers = run.workers();
    run.signal(Signal::KILL);
    let killed = run.wait();
    assert_eq!(killed.epochs().len(), 1);
    disk.set(0);
    let ended = killed.resume(&[]).wait().succeeded();
    Baseline::of(STEADY).assert_same(&ended);
    assert_exited(&workers);
}

/// Returns the time of day of a log line's timestamp, in seconds.
fn seconds(line: &str) -> Option<f64> {
    let (_, rest) = line.split_once('T')?;
    let (time, _) = rest.split_once('Z')?;
    let mut parts = time.split(':').map(str::parse::<f64>);
    let mut next = || parts.next()?.ok();
    Some((next()? * 60.0 + next()?) * 60.0 + next()?)
}

/// Returns the seconds from the end of each validation to the next training step, from a worker's log.
fn gaps(log: &str) -> Vec<f64> {
    let mut gaps = Vec::new();
    let mut validated = None;
    let mut validating = false;
    for line in log.lines().filter(|line| line.contains("phase=")) {
        let (validation, step) = (
            line.contains("phase=Validation"),
            line.contains("phase=Forward"),
        );
        match (validating, validated, seconds(line)) {
            (true, _, Some(at)) if !validation => validated = Some(at),
            (false, Some(since), Some(at)) if step => {
                gaps.push(at - since);
                validated = None;
            }
            _ => {}
        }
        validating = validation;
    }
    gaps
}

#[test]
fn the_next_epoch_does_not_wait_for_the_disk() {
    let Some(disk) = Preload::slow_disk() else {
        return;
    };
    // The delay of each fsync, in milliseconds.
    let delay = 400;
    let arguments = [&["--workers=2"], SMALL, STEADY, &["--epochs=7"]].concat();
    let mut run = Run::start_with(&arguments, |command| {
        disk.prepare(command);
        command.env("RUST_LOG", LOGS);
    });
    run.until("training", |run| run.steps() > 0);
    disk.set(delay);
    run.until("six epochs", |run| run.steps() > 6 * STEADY_STEPS as u64);
    disk.set(0);
    let ended = run.wait().succeeded();
    let mut gaps = gaps(&read(ended.path().join("logs/worker-0.log")));
    gaps.sort_by(f64::total_cmp);
    println!("seconds between epochs, with syncs of {delay} ms: {gaps:?}");
    assert!(gaps.len() >= 5, "{gaps:?}");
    // Writing a record takes three fsyncs, so a gap shorter than one shows that training did not wait.
    assert!(gaps[gaps.len() / 2] < delay as f64 / 1e3, "{gaps:?}");
}
