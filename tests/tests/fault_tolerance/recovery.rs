//! Tests that a run's result matches a fault-free run, whichever process is killed.

use integration_tests::baseline::Baseline;
use integration_tests::{Cause, ENDLESS, NO_TIMEOUTS, RECIPE, Run, STEADY, kill};

/// Returns the baseline of a run with [`STEADY`] and this `--epochs` flag.
pub(super) fn steady_baseline(epochs: &str) -> Baseline {
    // A repeated flag would miss the cached baseline that most tests share.
    match STEADY.contains(&epochs) {
        true => Baseline::of(STEADY),
        false => Baseline::of(&[STEADY, &[epochs]].concat()),
    }
}

/// The EMA, the optimizer's moments, the frozen layers and the synchronized BatchNorm statistics all survive
/// a killed worker and a resume.
#[test]
fn a_recipe_survives_a_killed_worker_and_a_resume_in_mid_epoch() {
    let baseline = Baseline::of(&[STEADY, RECIPE, &["--batch-norm=sync"]].concat());
    let mut run = Run::small(2, &[&baseline.arguments(), NO_TIMEOUTS].concat());
    run.until("the middle of the first epoch", |run| run.steps() >= 3);
    kill(run.workers()[1]);
    run.until("a recovery, and the middle of the second epoch", |run| {
        run.steps() >= 8 && !run.events("recovered").is_empty()
    });
    let stopped = run.interrupt();
    stopped.assert_said(130, &["recovered: "]);
    let ended = stopped.resume(&[]).finish();
    ended.lost_workers().assert_are(&[Cause::Disconnected]);
    baseline.assert_same(&ended);
}

#[test]
fn a_spare_takes_the_place_of_a_killed_worker() {
    let baseline = Baseline::of(STEADY);
    // With no restarts allowed, only the spare can replace the worker.
    let arguments = [STEADY, NO_TIMEOUTS, &["--spares=1", "--max-restarts=0"]].concat();
    let mut run = Run::small(2, &arguments);
    run.until("the second epoch", |run| run.steps() >= 8);
    kill(run.workers()[0]);
    let ended = run.finish();
    ended.lost_workers().assert_are(&[Cause::Disconnected]);
    baseline.assert_same(&ended);
    let recovered = ended.events("recovered");
    assert_eq!(recovered.len(), 1, "{}", ended.output);
    assert_eq!(recovered[0]["world_size"], 2);
    assert_eq!(recovered[0]["steps_lost"], 0);
}

#[test]
fn without_a_replacement_the_other_worker_continues() {
    let baseline = Baseline::of(STEADY);
    let arguments = [
        STEADY,
        NO_TIMEOUTS,
        &["--max-restarts=0", "--rejoin-timeout=0"],
    ]
    .concat();
    let mut run = Run::small(2, &arguments);
    run.until("the second epoch", |run| run.steps() >= 8);
    kill(run.workers()[1]);
    let ended = run.wait();
    ended.assert_said(0, &["1 rank continues from"]);
    ended.lost_workers().assert_are(&[Cause::Disconnected]);
    baseline.assert_same(&ended);
}

#[test]
fn a_run_is_resumed_from_the_checkpoint_when_all_processes_were_killed() {
    // The run has no end, because on a slow disk a checkpoint takes longer than an epoch.
    let arguments = [STEADY, ENDLESS, &["--checkpoint-every=2"]].concat();
    let mut run = Run::small(2, &arguments);
    run.until("a checkpoint within a later epoch", |run| {
        let folder = std::fs::read_dir(run.path().join("checkpoints"));
        folder.into_iter().flatten().flatten().any(|entry| {
            let name = entry.file_name().to_string_lossy().into_owned();
            let later = name.starts_with("epoch-") && !name.starts_with("epoch-0001-");
            later && !name.ends_with("-00000")
        })
    });
    let killed = run.kill_all();
    // A different batch size is refused, since the checkpoint's step would then point to other samples.
    let refused = killed.resume(&["--global-batch=8"]).wait();
    refused.assert_said(2, &["global-batch is 16"]);
    // A different number of workers is allowed.
    let end = refused.two_more_epochs();
    let run = refused.resume(&["--workers=3", "--checkpoint-every=epoch", &end]);
    // Three ranks sum in a different order, in single precision.
    let ended = run.finish();
    steady_baseline(&end).assert_within(&ended, 1e-4);
}

/// Dividing by two or four does not round, which would hide a first step that computes differently from the others.
fn assert_equal_bits_after_a_kill_and_a_resume(workers: usize, flags: &[&str]) {
    // An epoch has four steps.
    let own = ["--limit-per-class=8", "--layer-lr=uniform=1e-3"];
    let arguments = [STEADY, ENDLESS, NO_TIMEOUTS, &own, flags].concat();
    let mut run = Run::small(workers, &arguments);
    run.until("the middle of the first epoch", |run| run.steps() >= 2);
    run.lose_worker(1);
    let stopped = run.interrupt();
    let end = stopped.two_more_epochs();
    let ended = stopped.resume(&[&end]).finish();
    let undisturbed = Run::small(workers, &[&arguments[..], &[&end]].concat()).finish();
    for key in ["train_loss", "validation_loss"] {
        assert_eq!(ended.column(key), undisturbed.column(key), "{key}");
    }
    assert!(ended.weights() == undisturbed.weights());
    assert_eq!(ended.state_distance(&undisturbed), 0.0);
}

#[test]
fn three_workers_keep_every_bit_and_their_running_statistics_through_a_kill_and_a_resume() {
    assert_equal_bits_after_a_kill_and_a_resume(3, &["--batch-norm=per-rank", "--image-size=36"]);
}

#[test]
fn five_workers_keep_every_bit_through_a_kill_and_a_resume() {
    assert_equal_bits_after_a_kill_and_a_resume(5, &["--micro-batch=2"]);
}
