//! Tests that pausing all workers, or the coordinator, changes no result in any phase of a run.

use std::time::Duration;

use integration_tests::baseline::Baseline;
use integration_tests::{Ended, Run, SMALL, STEADY, assert_lacks, pause, unpause, words};

use crate::training::backbones::EXACT;

/// This outlasts the keepalive timeout of the shortest `--grace`.
const PAUSE: Duration = Duration::from_secs(8);
/// Flags to add to [`STEADY`] for a test set with a chunk for each of two workers. The training set keeps its size.
const TESTED: &str =
    "--workers=2 --limit-per-class=24 --validation-fraction=0.1 --test-fraction=0.5";
const TESTING: &str = "evaluating the best weights on";

/// Returns the processes to pause.
type Target = fn(&Run) -> Vec<u32>;

const WORKERS: Target = Run::workers;

fn flags<'a>(further: &[&'a str]) -> Vec<&'a str> {
    [SMALL, STEADY, &words(TESTED), further].concat()
}

fn lacks_test_results(run: &Run) -> bool {
    !run.path().join("test.json").exists()
}

/// Pauses the `target` if the run is still in the phase that it has just reached. Returns whether it was.
fn pause_if(run: &Run, target: Target, is_in_phase: impl Fn(&Run) -> bool) -> bool {
    let pids = target(run);
    pids.iter().copied().for_each(pause);
    let is_in_time = is_in_phase(run);
    if is_in_time {
        std::thread::sleep(PAUSE);
    }
    pids.into_iter().for_each(unpause);
    is_in_time
}

/// Repeats a run whose short phase had ended before its fault came, which happens on a busy machine.
fn in_time<T>(attempt: impl FnMut() -> Option<T>) -> T {
    let mut attempts = std::iter::repeat_with(attempt).take(10).flatten();
    attempts.next().expect("a fault within the phase")
}

fn paused_in_the_test_phase(further: &[&str], target: Target) -> Ended {
    in_time(|| {
        let mut run = Run::start(&flags(further));
        run.until_said(TESTING);
        pause_if(&run, target, lacks_test_results).then(|| run.finish())
    })
}

#[track_caller]
fn assert_same_results(undisturbed: &Ended, ended: &Ended) {
    Baseline::from(undisturbed).assert_within(ended, EXACT);
    let [expected, found] = [undisturbed, ended].map(|run| run.json("test.json"));
    assert_eq!(found, expected, "{}", ended.output);
}

#[track_caller]
fn assert_undisturbed(undisturbed: &Ended, ended: &Ended) {
    assert_same_results(undisturbed, ended);
    assert_lacks(&ended.said(), &["lost the coordinator"]);
    assert!(ended.events("lost").is_empty(), "{}", ended.output);
    let picture = |run: &Ended| std::fs::read(run.path().join("predictions.png")).unwrap();
    assert!(picture(ended) == picture(undisturbed), "{}", ended.output);
}

#[test]
fn workers_that_are_paused_in_the_test_phase_complete_it() {
    let undisturbed = Run::start(&flags(&["--epochs=1"])).finish();
    let ended = paused_in_the_test_phase(&["--epochs=1"], WORKERS);
    assert_undisturbed(&undisturbed, &ended);
}

mod slow {
    use integration_tests::injection_point::{InjectionPoint, LOGS};
    use integration_tests::{Cause, assert_succeeded, events, flag, kill};
    use protocol::Activity;

    use super::*;
    use crate::training::backbones::{FEW, link_demo_set, write_weights};

    const COORDINATOR: Target = |run| vec![run.pid()];

    fn each_phase_of_training_and_its_end(target: Target, is_coordinator: bool) {
        let undisturbed = Run::start(&flags(&[])).finish();
        for point in [
            InjectionPoint::In(Activity::Preparing),
            InjectionPoint::In(Activity::Forming),
            InjectionPoint::In(Activity::Backward),
            InjectionPoint::In(Activity::Validation),
            InjectionPoint::Checkpoint,
            InjectionPoint::Finishing,
        ] {
            let ended = in_time(|| {
                let mut run = Run::start_with(&flags(&[]), |command| {
                    command.env("RUST_LOG", LOGS);
                });
                point.wait(&mut run, 0, is_coordinator, 0);
                let is_before_the_test = |run: &Run| !run.output().contains(TESTING);
                pause_if(&run, target, is_before_the_test).then(|| run.finish())
            });
            println!("paused in: {}", point.name());
            assert_undisturbed(&undisturbed, &ended);
        }
        assert_undisturbed(&undisturbed, &paused_in_the_test_phase(&[], target));
    }

    #[test]
    fn all_workers_in_each_phase() {
        each_phase_of_training_and_its_end(WORKERS, false);
    }

    #[test]
    fn the_coordinator_in_each_phase() {
        each_phase_of_training_and_its_end(COORDINATOR, true);
    }

    /// The learning rate is too high for fine-tuning, so the linear probe has the lowest validation loss.
    #[test]
    fn the_trials_and_the_candidates_of_the_auto_recipe() {
        let folder = tempfile::tempdir().unwrap();
        let weights = flag("pretrained", write_weights(folder.path(), "tiny"));
        link_demo_set(folder.path());
        let own = "--recipe=auto --model=tiny --workers=2 --global-batch=32 --limit-per-class=16 --lr=0.5 --precise-batch-norm=0 --test-fraction=0.2";
        let start = || Run::start_in(&folder, &[FEW, &words(own), &[&weights]].concat());
        let decisions = |run: &Run| run.events("recipe_chosen").len();
        let of_first = |run: &Run, kind| events(&run.path().join("candidates/1"), kind).len();
        let undisturbed = start().finish();
        undisturbed.assert_said(0, &["study of 3 candidates", "chose a linear probe"]);
        for target in [WORKERS, COORDINATOR] {
            let ended = in_time(|| {
                let mut run = start();
                run.until_said("trial: ");
                pause_if(&run, target, |run| decisions(run) == 0).then_some(())?;
                run.until("the first candidate", |run| of_first(run, "formed") > 0);
                pause_if(&run, target, |run| of_first(run, "ended") == 0).then(|| run.finish())
            });
            assert_eq!(ended.candidate_losses(), undisturbed.candidate_losses());
            assert_undisturbed(&undisturbed, &ended);
        }
    }

    #[test]
    fn a_pause_beyond_the_grace_period_costs_sessions_but_no_result() {
        let own = ["--epochs=1", "--grace=1"];
        let undisturbed = Run::start(&flags(&own[..1])).finish();
        // Both workers are to be lost. If one has sent its test results before the pause, the run can end before that
        // worker's keepalive timeout, and is then repeated.
        in_time(|| {
            let replaced = paused_in_the_test_phase(&own, WORKERS);
            let lost = replaced.events("lost").len();
            assert!(matches!(lost, 1 | 2), "{}", replaced.output);
            replaced.lost_workers().assert_all(Cause::Disconnected);
            assert_same_results(&undisturbed, &replaced);
            (lost == 2).then_some(())
        });

        for target in [WORKERS, COORDINATOR] {
            let (rejoined, workers) = in_time(|| {
                let mut run = Run::start(&flags(&[&own[..], &["--no-spawn"]].concat()));
                let workers = [(); 2].map(|()| run.join(&[]));
                run.until_said(TESTING);
                pause_if(&run, target, lacks_test_results).then(|| (run.finish(), workers))
            });
            rejoined.lost_workers().assert_all(Cause::Disconnected);
            assert_same_results(&undisturbed, &rejoined);
            assert_succeeded(workers);
        }
    }

    #[test]
    fn remote_workers_keep_their_sessions_within_the_grace_period() {
        let undisturbed = Run::start(&flags(&["--epochs=1"])).finish();
        for target in [WORKERS, COORDINATOR] {
            let (ended, workers) = in_time(|| {
                let mut run = Run::start(&flags(&["--epochs=1", "--no-spawn"]));
                let workers = [(); 2].map(|()| run.join(&[]));
                run.until("a group", |run| !run.events("formed").is_empty());
                pause_if(&run, target, |run| run.epochs() == 0).then(|| (run.finish(), workers))
            });
            assert_undisturbed(&undisturbed, &ended);
            assert_succeeded(workers);
        }
    }

    #[test]
    fn a_run_that_loses_all_workers_in_the_test_phase_fails_until_it_is_resumed() {
        let undisturbed = Run::start(&flags(&["--epochs=1"])).finish();
        let failed = in_time(|| {
            let mut run = Run::start(&flags(&["--epochs=1", "--max-restarts=0"]));
            run.until_said(TESTING);
            run.workers().into_iter().for_each(kill);
            Some(run.wait()).filter(|ended| !ended.path().join("test.json").exists())
        });
        failed.assert_said(7, &["no worker could evaluate the test set", "--resume"]);
        failed.lost_workers().assert_all(Cause::Disconnected);
        assert_same_results(&undisturbed, &failed.resume(&[]).finish());
    }
}
