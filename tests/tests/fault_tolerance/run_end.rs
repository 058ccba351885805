//! Tests that a run that ends prints the reason, keeps its results, and leaves no process behind.

use integration_tests::{
    Cause, ENDLESS, NO_TIMEOUTS, Run, SMALL, assert_exited, coordinator, kill, printed, read, words,
};
use rustix::process::Signal;

fn started_with_one_epoch_completed(further: &[&str]) -> Run {
    let mut run = Run::small(2, &[ENDLESS, NO_TIMEOUTS, further].concat());
    run.until_written("best.safetensors");
    run
}

#[test]
fn the_loss_of_a_required_worker_is_reported_with_rank_host_place_and_log() {
    let run = started_with_one_epoch_completed(&[
        "--max-restarts=0",
        "--min-workers=2",
        // No replacement can come, so the run must not wait for one.
        "--rejoin-timeout=3600",
    ]);
    let workers = run.workers();
    assert_eq!(workers.len(), 2, "{}", run.output());
    kill(workers[1]);
    let ended = run.wait();
    // The message says `after step 2 of epoch 3` or `after the end of epoch 3`.
    let expected = ["rank 1 on ", " of epoch ", "SIGKILL", "worker-1.log"];
    ended.assert_said(7, &expected);
    ended.lost_workers().assert_are(&[Cause::Disconnected]);
    assert!(ended.path().join("best.safetensors").exists());
    assert_exited(&workers);
}

#[test]
fn an_interrupt_stops_at_a_step_boundary_and_keeps_the_best_weights() {
    let run = started_with_one_epoch_completed(&[]);
    let workers = run.workers();
    let ended = run.interrupt();
    for name in ["best.safetensors", "predictions.png"] {
        assert!(ended.path().join(name).exists(), "{}", ended.output);
    }
    assert!(!ended.epochs().is_empty());
    assert_exited(&workers);
}

#[test]
fn workers_exit_after_the_hold_timeout_when_the_coordinator_was_killed() {
    let run = started_with_one_epoch_completed(&["--hold-timeout=1"]);
    let workers = run.workers();
    assert_eq!(run.kill().code, -1);
    assert_exited(&workers);
}

#[test]
fn a_run_writes_all_documented_files_and_a_repeated_command_a_missing_report() {
    let ended = Run::small(2, &["--epochs=3"]).finish();
    for name in [
        "config.toml",
        "split.json",
        "labels.txt",
        "metrics.jsonl",
        "best.safetensors",
        "predictions.png",
        "curves.png",
        "report.html",
        "logs/worker-0.log",
        "logs/worker-1.log",
    ] {
        let exists = ended.path().join(name).exists();
        assert!(exists, "no {name}:\n{}", ended.output);
    }
    let split = ended.json("split.json");
    let count = |key: &str| split[key].as_array().unwrap().len();
    assert_eq!(["classes", "train", "validation"].map(count), [10, 96, 24]);
    let losses = ended.column("train_loss");
    assert!(losses.last() < losses.first(), "it learns: {losses:?}");
    let epoch = &ended.epochs()[0];
    for key in ["learning_rates", "seconds"] {
        assert!(epoch[key].is_object(), "{key} in {epoch}");
    }
    ended.assert_said(0, &["finished after 3 epochs"]);

    // A kill at the end of the run would have prevented these files.
    let documents = ["report.html", "warnings.json"].map(|name| ended.path().join(name));
    for file in &documents {
        std::fs::remove_file(file).unwrap();
    }
    let own = [
        "--workers=2",
        "--epochs=3",
        "--resume-if-exists",
        "--run-dir",
    ];
    printed(coordinator().args(SMALL).args(own).arg(ended.path()), 0);
    for file in documents {
        assert!(file.exists(), "{file:?}");
    }
}

#[test]
fn the_lr_finder_ends_well_where_its_rates_end_the_training() {
    let sweep = ["--lr-finder", "--optimizer=sgd", "--lr=uniform=10"];
    let ended = Run::small(2, &sweep).wait();
    ended.assert_said(0, &["  --lr uniform="]);
    assert_eq!(ended.events("ended")[0]["reason"], "non_finite_loss");
    assert!(ended.path().join("lr-finder.png").exists());
}

#[test]
fn a_loss_or_an_interrupt_during_startup_ends_the_run_at_once() {
    for kill_one in [true, false] {
        let mut run = Run::small(2, &[ENDLESS, &["--max-restarts=0"]].concat());
        run.until("two processes", |run| run.workers().len() == 2);
        let workers = run.workers();
        if kill_one {
            kill(workers[0]);
        } else {
            run.signal(Signal::INT);
        }
        let ended = run.wait();
        let expected = if kill_one { 7 } else { 130 };
        assert_eq!(ended.code, expected, "{}", ended.output);
        assert_exited(&workers);
    }
}

#[test]
fn the_demo_job_learns() {
    let line = "--workers=2 --data=demo --epochs=4 --metrics-listen=127.0.0.1:0";
    let mut run = Run::start(&words(line));
    // Two epochs reach this accuracy, so the test does not wait for the other two.
    run.until("an accuracy of 90 %", |run| {
        let epochs = read(run.path().join("metrics.jsonl"));
        let mut epochs = epochs.lines().flat_map(serde_json::from_str);
        epochs.any(|epoch: serde_json::Value| epoch["validation_accuracy"].as_f64() >= Some(0.9))
    });
}
