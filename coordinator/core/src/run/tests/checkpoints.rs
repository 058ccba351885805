//! Tests of the bound on the age of the newest checkpoint.

use super::*;

/// Returns the number of steps that `actions` grant last.
fn granted(actions: &[Action]) -> Option<u32> {
    let granted = |(_, command): (u64, &Command)| match command {
        Command::Plan(plan) => Some(plan.granted),
        Command::Grant(grant) => Some(grant.granted),
        _ => None,
    };
    sent(actions).into_iter().rev().find_map(granted)
}

/// Returns a run that has stored nothing during three epochs, each of which was the best.
fn waiting() -> Bench {
    let mut bench = Bench::training(spec(1, 0));
    let told = [0.9, 0.8, 0.7].map(|loss| bench.epoch(loss));
    assert_eq!(
        told.each_ref().map(|told| granted(told)),
        [2, 2, 0].map(Some)
    );
    assert!(tells(&told[2], Fact::AwaitingCheckpoint { epoch: 4 }));
    bench
}

#[test]
fn the_fourth_epoch_waits_for_the_best_weights_and_then_for_a_checkpoint() {
    let (mut bench, worker) = (waiting(), WorkerId(0));
    assert_eq!(bench.tell(Event::BestStored { epoch: 2 }), []);
    let told = bench.tell(Event::BestStored { epoch: 3 });
    assert!(asks_for(&told, SaveState::Checkpoint) && granted(&told).is_none());
    bench.tell(Event::Uploaded { worker });
    let position = Position::start_of(4);
    bench.beat(0, position, Activity::Idle, 0.0);
    assert_eq!(
        bench.tick_after(1_000),
        [],
        "a waiting rank has not stalled"
    );
    assert_eq!(
        granted(&bench.tell(Event::CheckpointStored { position })),
        Some(2)
    );
    assert_eq!(bench.tick_after(2), []);
    let seconds = bench
        .epoch(0.6)
        .into_iter()
        .find_map(|action| match action {
            Action::Notify(Fact::EpochEnded { epoch, .. }) => Some(epoch.seconds),
            _ => None,
        });
    assert_eq!(seconds, Some(2.0));
}

#[test]
fn no_step_follows_a_linear_probe_before_its_checkpoint() {
    let mut spec = spec(1, 0);
    spec.schedule.probes_first = true;
    let mut bench = Bench::training(spec);
    let told = bench.epoch(0.9);
    assert_eq!(granted(&told), Some(0));
    assert!(!tells(&told, Fact::AwaitingCheckpoint { epoch: 2 }));
    let told = bench.tell(Event::BestStored { epoch: 1 });
    assert!(asks_for(&told, SaveState::Checkpoint) && granted(&told).is_none());
    let position = Position::start_of(2);
    let told = bench.tell(Event::CheckpointStored { position });
    assert_eq!(granted(&told), Some(2));
}

#[test]
fn the_time_that_an_upload_waits_for_the_disk_does_not_count_against_its_worker() {
    let stalls_after = |bench: &mut Bench, seconds| {
        bench.now += Now::from_secs(seconds);
        bench.beat(0, Position::start_of(2), Activity::Forward, 0.0);
        let is_stall = |action: &Action| matches!(action, Action::Notify(Fact::Stalled(_)));
        bench.tell(Event::Tick).iter().any(is_stall)
    };
    let mut bench = Bench::training(spec(1, 0));
    assert!(asks_for(&bench.epoch(0.5), SaveState::Best(1)));
    assert!(!stalls_after(&mut bench, 99));
    let (worker, by) = (WorkerId(0), Now::from_secs(60));
    bench.tell(Event::UploadDelayed { worker, by });
    assert!(!stalls_after(&mut bench, 60));
    assert!(stalls_after(&mut bench, 1));
}

#[test]
fn an_interrupt_ends_the_wait_without_a_step() {
    let mut bench = waiting();
    assert_eq!(granted(&bench.tell(Event::Interrupt)), None);
    bench.tell(Event::BestStored { epoch: 3 });
    let position = Position::start_of(4);
    assert_eq!(
        granted(&bench.tell(Event::CheckpointStored { position })),
        None
    );
    assert_ends(&bench.finished(0, false), StopReason::Interrupted);
}

#[test]
fn a_wait_for_best_weights_that_no_worker_uploads_ends_the_generation() {
    let mut bench = waiting();
    bench.run.best_weights.awaited.forget();
    let abort = Command::AbortGeneration { generation: 1 };
    assert_eq!(sent(&bench.tick_after(0)), [(0, &abort)]);
    let told = bench.leave_group(0, Position::start_of(4));
    assert!(asks_for(&told, SaveState::Best(3)), "{told:?}");
}

/// Returns which of the first five of `epochs` are followed by a checkpoint, if each takes 100 s and storing one takes
/// `seconds`.
fn saved_epochs(checkpoints: Cadence, seconds: u64, epochs: u32) -> [bool; 5] {
    let mut spec = RunSpec {
        checkpoints,
        stall_timeout: Duration::from_secs(999),
        ..spec(1, 0)
    };
    spec.budget.epochs = epochs;
    let mut bench = Bench::training(spec);
    [1, 2, 3, 4, 5].map(|epoch| {
        let told = bench.epoch(1.0 / f64::from(epoch));
        assert_eq!(granted(&told), Some(2), "no epoch waits");
        let saves = asks_for(&told, SaveState::Best(epoch));
        bench.tick_after(seconds);
        if saves {
            assert!(asks_for(
                &bench.tell(Event::BestStored { epoch }),
                SaveState::Checkpoint
            ));
            bench.tell(Event::CheckpointStored {
                position: Position::start_of(epoch + 1),
            });
        }
        assert!(!asks_for(
            &bench.tick_after(100 - seconds),
            SaveState::Checkpoint
        ));
        saves
    })
}

#[test]
fn only_the_adaptive_cadence_skips_every_second_epoch_and_only_if_saving_is_costly() {
    assert_eq!(
        saved_epochs(Cadence::Adaptive, 6, 7),
        [true, false, true, false, true]
    );
    assert_eq!(saved_epochs(Cadence::Adaptive, 4, 7), [true; 5]);
    assert_eq!(saved_epochs(Cadence::EpochsOnly, 6, 7), [true; 5]);
}

#[test]
fn a_costly_checkpoint_is_left_out_if_the_run_ends_within_the_bound() {
    assert_eq!(
        saved_epochs(Cadence::Adaptive, 6, 6),
        [true, false, true, false, false]
    );
    assert_eq!(saved_epochs(Cadence::Adaptive, 4, 6), [true; 5]);
    assert_eq!(saved_epochs(Cadence::EpochsOnly, 6, 6), [true; 5]);
}
