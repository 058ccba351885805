//! Tests of manually started workers, and of a run's metrics.

use integration_tests::{
    ENDLESS, PATIENT, Run, TIMEOUT, assert_contains, assert_succeeded, copied, demo_set, kill,
    printed, read, sorted, terminate, within, worker,
};
use tempfile::TempDir;

#[test]
fn a_worker_that_stays_trains_one_run_after_another_in_one_process() {
    let one_run = |listen: &str| Run::small(1, &["--no-spawn", "--epochs=1", listen]);
    let mut run = one_run("--listen=127.0.0.1:0");
    let listen = run.url().replace("http://", "--listen=");
    let log = tempfile::NamedTempFile::new().expect("a file");
    let worker = run.join_with(|command| {
        command.arg("--stay").env_remove("RUST_LOG");
        command.stderr(log.reopen().expect("a file"));
    });
    run.finish();
    one_run(&listen).finish();
    // The worker restarts after a run, and SIGTERM would kill it until it has installed its handler.
    let waits_again = within(TIMEOUT, || {
        let log = read(log.path());
        let after_both_runs = log.split("joined run").nth(2);
        after_both_runs.is_some_and(|rest| rest.contains("cannot reach the coordinator yet"))
    });
    assert!(waits_again, "{}", read(log.path()));
    terminate(worker.id());
    assert_succeeded([worker]);
}

#[test]
fn a_job_without_workers_asks_for_one_which_then_takes_the_settings_of_a_resume() {
    let flags = [ENDLESS, PATIENT, &["--hold-timeout=170"]].concat();
    let mut run = Run::small(1, &flags);
    let mut killed = run.join(&[]);
    run.until("a first step", |run| run.steps() > 0);
    kill(killed.id());
    killed.wait().expect("a child of this process");
    let url = run.url();
    run.until_said(&format!(
        "waiting for 1 more worker: start each with `worker --coordinator {url}`"
    ));
    let replacement = run.join(&[]);
    run.until("a recovery", |run| !run.events("recovered").is_empty());
    let stopped = run.kill();
    let losses = stopped.lost_workers().count();
    let epochs = stopped.two_more_epochs();
    let resumed = stopped.resume(&[&epochs, "--weight-decay=0.1"]);
    assert_succeeded([replacement]);
    let ended = resumed.finish();
    ended.lost_workers().after(losses).assert_are(&[]);
}

/// Returns a copy of the first two classes of the demo set, and the first demo file that the copy lacks.
fn other_data() -> (TempDir, String) {
    let third = sorted(&demo_set()).swap_remove(2);
    let third = third.file_name().expect("a class").to_string_lossy();
    let first = format!("{third}/image_0001.jpg");
    (copied(&[usize::MAX; 2]), first)
}

#[test]
fn a_worker_that_is_expelled_says_why_and_fails() {
    let (other, first) = other_data();
    let arguments = [ENDLESS, &["--max-workers=2", "--no-spawn"]].concat();
    let mut run = Run::small(1, &arguments);
    let trains = run.join(&[]);
    run.until("a first step", |run| run.steps() > 0);
    let mut expelled = worker(&run.url());
    expelled.arg("--data").arg(other.path());
    let [_, said] = printed(&mut expelled, 1);
    assert_contains(&said, &["refused this worker", "different data", &first]);
    run.interrupt();
    assert_succeeded([trains]);
}

#[test]
fn metrics_exist_from_the_start_and_change() {
    let mut run = Run::small(2, ENDLESS);
    run.until("the endpoint", |run| run.get("/metrics").is_some());
    for series in ["finetune_steps_total", "finetune_epoch"] {
        assert!(run.metric(series).is_some(), "no {series} at the start");
    }
    run.until("a second epoch", |run| {
        run.metric("finetune_epoch") >= Some(2.0)
    });
    for series in [
        "finetune_steps_total",
        "finetune_samples_total",
        "finetune_last_step_timestamp_seconds",
        "finetune_best_validation_loss",
        "finetune_step_duration_seconds_count",
        "finetune_phase_duration_seconds_sum",
    ] {
        let scraped = run.get("/metrics").expect("the endpoint answers");
        let line = scraped.lines().find(|line| line.starts_with(series));
        let value = line.and_then(|line| line.rsplit(' ').next()?.parse::<f64>().ok());
        assert!(value > Some(0.0), "{series} is not above 0:\n{scraped}");
    }
    // The status lags behind the metrics, and also differs during validation.
    run.until("the status to say so", |run| {
        let status = run.get("/status").unwrap_or_default();
        status.contains("\"state\":\"training\"")
    });
    assert!(run.get("/healthz").is_some());
}
