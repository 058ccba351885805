//! Tests of workers that are lost, refused, replaced or waited for.

use super::*;
use crate::event::{EnvironmentError, FailureKind, Loss, Obstacle, Report, StateChecksum};

#[test]
fn ranks_whose_state_is_not_that_of_the_majority_are_lost() {
    for (checksums, lost) in [
        (vec![7, 7, 7], vec![]),
        (vec![7, 8, 7], vec![1]),
        (vec![7, 8], vec![0, 1]),
    ] {
        let mut bench = Bench::training(spec(checksums.len(), 0));
        let mut actions = Vec::new();
        let mut report = |id: usize, generation, checksum| {
            let report = StateChecksum {
                generation,
                epoch: 1,
                completed: 1,
                checksum,
            };
            actions.extend(bench.report(id as u64, Report::Checksum(report)));
        };
        // A checksum from an earlier generation is ignored.
        report(checksums.len() - 1, 0, 9);
        for (id, checksum) in checksums.into_iter().enumerate() {
            report(id, 1, checksum);
        }
        assert_eq!(evicted(&actions), lost);
    }
}

fn evicted(actions: &[Action]) -> Vec<u64> {
    let evicted = |(worker, command): (u64, &Command)| {
        matches!(command, Command::Shutdown { abort: true, .. }).then_some(worker)
    };
    sent(actions).into_iter().filter_map(evicted).collect()
}

#[test]
fn a_host_that_loses_workers_again_and_again_is_quarantined_for_a_while() {
    let (losses, within) = (2, Duration::from_secs(60));
    let mut spec = spec(1, 0);
    spec.quarantine = Some(Quarantine { losses, within });
    let mut bench = Bench::new(Run::new(spec));
    let joins = |bench: &mut Bench, id| sent(&bench.join(id, None))[0].1 == &Command::Registered;
    assert!(joins(&mut bench, 0));
    bench.lose(0);
    assert!(joins(&mut bench, 1));
    let host = "host".to_owned();
    let quarantined = Fact::HostQuarantined {
        host,
        losses,
        within,
    };
    assert!(tells(&bench.lose(1), quarantined));
    assert!(!joins(&mut bench, 2));
    bench.now += within;
    assert!(joins(&mut bench, 3));
}

#[test]
fn a_local_rank_belongs_to_the_process_that_was_started_for_it() {
    let mut bench = Bench::new(Run::new(spec(1, 1)));
    assert_eq!(launched(&bench.tell(Event::Tick)), [0]);
    bench.started(0, 100);
    let claimed = bench.join(7, Some(0));
    assert!(matches!(
        sent(&claimed)[..],
        [(7, Command::Shutdown { .. })]
    ));
    assert_eq!(sent(&bench.join(0, Some(0)))[0], (0, &Command::Registered));
}

#[test]
fn a_worker_whose_gpu_cannot_be_used_is_started_again_after_longer_and_longer_pauses() {
    let mut bench = Bench::training(spec(2, 2));
    assert_eq!(launched(&bench.lose(1)), [1]);
    for (id, pause) in [(2, 4), (3, 8)] {
        bench.started(1, 100 + id);
        bench.join(id.into(), Some(1));
        bench.fail(id.into(), FailureKind::Device, "");
        assert!(launched(&bench.killed(1, 100 + id)).is_empty());
        assert!(launched(&bench.tick_after(pause - 1)).is_empty());
        // A third restart in a row would exceed `max_restarts`.
        let expected: &[u32] = if id == 2 { &[1] } else { &[] };
        assert_eq!(launched(&bench.tick_after(1)), expected);
    }
}

#[test]
fn the_end_of_a_process_explains_why_its_session_broke() {
    let mut bench = Bench::training(spec(2, 2));
    bench.lose(0);
    let (local_rank, status) = (0, ProcessStatus::Signal(9));
    let last_loss = |bench: &Bench| bench.run.failures.last.clone().unwrap();
    let told = bench.killed(0, 100);
    assert!(tells(&told, Fact::Exited { local_rank, status }));
    assert_eq!(last_loss(&bench), Loss::Exited { local_rank, status });
    // The replacement process exits before it joins.
    bench.started(0, 200);
    bench.killed(0, 200);
    assert_eq!(last_loss(&bench), Loss::ExitedEarly { local_rank, status });
}

#[test]
fn a_process_that_does_not_join_is_replaced_until_it_has_failed_too_often() {
    let mut bench = Bench::new(Run::new(spec(1, 1)));
    bench.tell(Event::Tick);
    for pid in 100..103 {
        bench.started(0, pid);
        assert_eq!(bench.tick_after(99), []);
        let late = bench.tick_after(1);
        if pid < 102 {
            assert_eq!(launched(&late), [0]);
        } else {
            assert!(matches!(
                outcome(&late),
                Some(Err(RunError::TooFewWorkers { .. }))
            ));
        }
    }
}

#[test]
fn a_spare_takes_the_place_of_a_lost_worker_at_once() {
    let mut spec = spec(2, 3);
    spec.spares = 1;
    let mut bench = Bench::training(spec);
    assert!(launched(&bench.lose(0)).is_empty());
    bench.leave_group(1, Position::start_of(1));
    bench.form_group();
    let ranks: Vec<u64> = bench.run.members.assigned().map(|(id, ..)| id.0).collect();
    assert_eq!(ranks, [1, 2]);
    // The next spare starts later, so that it does not slow down the recovery. Its joining leaves the group
    // alone.
    assert_eq!(launched(&bench.tick_after(2)), [0]);
    bench.started(0, 200);
    bench.join(100, Some(0));
    assert_eq!(sent(&bench.read(100, &[])), []);
}

#[test]
fn sessions_that_broke_while_the_coordinator_was_stopped_cost_no_process() {
    let mut bench = Bench::training(spec(2, 2));
    bench.now = Duration::from_secs(60);
    let stopped = bench.now;
    bench.tell(Event::Awoke { stopped });
    assert!(launched(&bench.lose(0)).is_empty() && launched(&bench.lose(1)).is_empty());
    // Only one of the two workers reconnects.
    assert_eq!(sent(&bench.join(0, Some(0)))[0], (0, &Command::Registered));
    assert_eq!(launched(&bench.tick_after(3)), [1]);
}

#[test]
fn the_last_holder_of_a_state_may_come_back_while_its_process_lives() {
    let mut bench = Bench::training(spec(1, 1));
    assert!(launched(&bench.lose(0)).is_empty());
    assert!(launched(&bench.tick_after(2)).is_empty());
    assert_eq!(launched(&bench.tick_after(1)), [0]);
}

#[test]
fn workers_of_a_former_coordinator_are_waited_for_unless_it_ended_in_order() {
    for ended in [false, true] {
        let mut past = resumed(&[], None, None);
        past.former.ended = ended;
        let former = past.former;
        let expected: &[u32] = if ended { &[0] } else { &[] };

        for run in [
            Run::resume(spec(1, 1), past),
            Run::inherit(spec(1, 1), former),
        ] {
            assert_eq!(launched(&Bench::new(run).tell(Event::Tick)), expected);
        }
    }
}

#[test]
fn a_worker_whose_state_does_not_arrive_is_evicted() {
    let beat_after = |bench: &mut Bench, seconds| {
        bench.now += Duration::from_secs(seconds);
        bench.beat(0, Position::start_of(2), Activity::Forward, 0.0);
        evicted(&bench.tell(Event::Tick))
    };
    let mut bench = Bench::training(spec(1, 0));
    assert!(asks_for(&bench.epoch(0.5), SaveState::Best(1)));
    assert_eq!(beat_after(&mut bench, 99), []);
    assert_eq!(beat_after(&mut bench, 1), [0]);
    // Once the upload has arrived, a slow disk does not get the worker evicted.
    let mut bench = Bench::training(spec(1, 0));
    bench.epoch(0.5);
    let worker = WorkerId(0);
    bench.tell(Event::Uploaded { worker });
    assert_eq!(beat_after(&mut bench, 200), []);
}

#[test]
fn a_recovery_says_how_the_group_broke_if_no_member_was_lost() {
    for lost in [false, true] {
        let mut bench = Bench::training(spec(2, 0));
        bench.fail(1, FailureKind::Collective, "timed out");
        if lost {
            bench.lose(1);
            bench.join(1, None);
            bench.read(1, &[]);
        }
        bench.leave_group(0, Position::start_of(1));
        bench.leave_group(1, Position::start_of(1));
        let formed = bench.form_group();
        let broken = formed.iter().find_map(|action| match action {
            Action::Notify(Fact::Recovered { broken, .. }) => Some(broken),
            _ => None,
        });
        let said = broken.unwrap().as_ref().map(ToString::to_string);
        let expected = "rank 1 on host after the start: timed out";
        assert_eq!(said.as_deref(), (!lost).then_some(expected));
    }
}

#[test]
fn what_no_worker_can_do_fails_the_run_for_what_it_is() {
    let failed = |bench: &mut Bench| bench.fail(1, FailureKind::Environment, "out of memory");
    let mut bench = Bench::training(spec(2, 0));
    let expected = EnvironmentError::Reported("out of memory".to_owned());
    assert_eq!(outcome(&failed(&mut bench)), Some(&Err(expected.into())));
    let mut bench = Bench::training(spec(2, 0));
    bench.step(0, 1);
    assert_eq!(outcome(&failed(&mut bench)), None);
}

#[test]
fn the_last_worker_to_drain_uploads_what_only_it_retains() {
    let mut bench = Bench::training(spec(1, 0));
    bench.drain(0);
    bench.step(0, 1);
    bench.step(0, 2);
    let position = bench.run.position;
    let left = bench.leave_group(0, position);
    assert!(asks_for(&left, SaveState::Checkpoint), "{left:?}");
    let stored = bench.tell(Event::CheckpointStored { position });
    assert!(matches!(
        sent(&stored)[..],
        [(0, Command::Shutdown { abort: false, .. })]
    ));
}

#[test]
fn no_rank_is_evicted_for_a_rank_zero_that_does_not_listen() {
    let mut bench = Bench::forming();
    bench.now = Duration::from_secs(20);
    bench.beat(0, Position::start_of(1), Activity::Forming, 20.0);
    let abort = Command::AbortGeneration { generation: 1 };
    assert_eq!(sent(&bench.tell(Event::Tick)), [(0, &abort), (1, &abort)]);
}

#[test]
fn the_others_begin_to_join_when_rank_zero_has_its_state_however_long_that_takes() {
    let mut bench = Bench::forming();
    for _ in 0..20 {
        bench.now += Duration::from_secs(5);
        bench.beat(0, Position::start_of(1), Activity::Forming, 0.5);
        assert_eq!(bench.tell(Event::Tick), []);
    }
    let listening = bench.listen(0);
    assert!(matches!(sent(&listening)[..], [(1, Command::Assign(_))]));
    assert_eq!(bench.tick_after(9), []);
}

#[test]
fn a_worker_that_is_to_end_gets_no_more_images_to_decode() {
    let mut bench = Bench::new(Run::resume(spec(2, 2), resumed(&[], None, None)));
    bench.join_with(0, Some(0), retaining(1));
    bench.join(1, Some(1));
    bench.drain(0);
    let orders = bench.read(1, &[]);
    let decodes = |(worker, command): &(u64, &Command)| {
        *worker == 0 && matches!(command, Command::Prepare { .. })
    };
    assert!(!sent(&orders).iter().any(decodes), "{orders:?}");
}

#[test]
fn the_address_of_the_store_is_announced_once() {
    let mut bench = Bench::forming();
    assert_eq!(sent(&bench.listen(0)).len(), 1);
    assert_eq!(bench.listen(0), []);
}

#[test]
fn late_heartbeats_and_those_of_a_former_group_hide_no_hang() {
    let mut bench = Bench::new(Run::new(spec(1, 0)));
    bench.join(0, None);
    // The worker's former group had the same generation number, which an earlier coordinator did not record.
    bench.beat(0, Position::start_of(5), Activity::Idle, 0.0);
    bench.read(0, &[]);
    bench.report(0, Report::GroupReady { generation: 1 });
    bench.beat(0, Position::start_of(5), Activity::Idle, 0.0);
    (1..=3).for_each(|completed| drop(bench.step(0, completed)));
    bench.now = Duration::from_secs(60);
    bench.beat(0, Position::start_of(2), Activity::Validation, 60.0);
    bench.beat(0, Position::start_of(1), Activity::Forward, 0.0);
    assert_ne!(sent(&bench.tell(Event::Tick)), []);
}

#[test]
fn processes_of_a_former_launcher_use_up_no_restart() {
    let mut spec = spec(1, 1);
    spec.max_restarts = 0;
    let mut bench = Bench::new(Run::resume(spec, resumed(&[], None, None)));
    bench.join(0, Some(0));
    assert_eq!(launched(&bench.lose(0)), [0]);
    bench.started(0, 107);
    bench.join(7, Some(0));
    assert!(launched(&bench.lose(7)).is_empty(), "its own was the last");
}

#[test]
fn a_process_that_finds_its_place_taken_does_not_end_the_run() {
    let mut bench = Bench::new(Run::inherit(spec(1, 1), Former::default()));
    assert_eq!(launched(&bench.tick_after(4)), [0]);
    bench.started(0, 500);
    // A worker of the earlier coordinator takes the local rank first, and is lost later.
    bench.join(0, Some(0));
    bench.join(400, Some(0));
    bench.lose(0);
    let exited = bench.tell(Event::ProcessExited {
        local_rank: 0,
        pid: 500,
        status: ProcessStatus::Code(1),
    });
    assert_eq!(launched(&exited), [0]);
}

/// Forms two generations of workers that share a machine but not its `/dev/shm`. Returns the warnings of each.
fn transport_warnings(on_gpu: bool) -> [Vec<Obstacle>; 2] {
    let mut bench = Bench::new(Run::new(spec(3, 0)));
    let mut first = Vec::new();
    for id in 0..3 {
        let mut scan = Scan { on_gpu, ..scan() };
        scan.processors.machine = "one".to_owned();
        scan.locality.shm_device = id;
        first.extend(bench.join_with(id, None, scan));
    }
    (0..3).for_each(|id| first.extend(bench.read(id, &[])));
    bench.form_group();
    let mut second = bench.lose(2);
    (0..2).for_each(|id| second.extend(bench.leave_group(id, Position::start_of(1))));
    second.extend(bench.tick_after(6));
    assert_eq!(bench.run.generation, 2);
    assert_eq!(bench.run.members.world_size(), 2);
    let obstacle = |action| match action {
        Action::Notify(Fact::SlowTransport { obstacle, .. }) => Some(obstacle),
        _ => None,
    };
    [first, second].map(|actions| actions.into_iter().filter_map(obstacle).collect())
}

#[test]
fn an_obstacle_between_gpus_is_reported_once_and_before_the_group_forms() {
    assert_eq!(
        transport_warnings(true),
        [vec![Obstacle::SharedMemory], vec![]]
    );
    assert_eq!(transport_warnings(false), [vec![], vec![]]);
}

fn starting(start_timeout: Option<u64>) -> Bench {
    let mut spec = spec(3, 0);
    spec.start_timeout = start_timeout.map(Duration::from_secs);
    spec.stall_timeout = Duration::from_secs(3600);
    let mut bench = Bench::new(Run::new(spec));
    bench.tell(Event::Tick);
    (0..2).for_each(|id| drop(bench.join(id, None)));
    bench
}

#[test]
fn only_a_start_timeout_ends_the_wait_for_the_first_workers() {
    assert_eq!(outcome(&starting(None).tick_after(1_000_000)), None);
    let mut bench = starting(Some(60));
    assert_eq!(outcome(&bench.tick_after(59)), None);
    let error = outcome(&bench.tick_after(1)).unwrap().clone().unwrap_err();
    assert_eq!(
        error.to_string(),
        "2 of 3 workers joined within --start-timeout 60 s (2 on host); check --workers and the logs of the \
         missing workers"
    );
}

#[test]
fn the_start_timeout_spares_slow_decoding_and_restarts_after_a_loss() {
    let mut bench = starting(Some(60));
    bench.join(2, None);
    assert_eq!(outcome(&bench.tick_after(100)), None);
    bench.lose(2);
    assert_eq!(outcome(&bench.tick_after(1)), None);
    let error = outcome(&bench.tick_after(60)).unwrap().clone().unwrap_err();
    assert!(error.to_string().contains("; last failure: "), "{error}");
}
