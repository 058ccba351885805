//! Tests of groups of GPUs before their first step: the longer timeout, and the retry without a feature of NCCL.

use super::*;
use crate::event::{NcclFeature, RestartCause, ShutdownReason};

fn gpu(id: u64, machine: &str, p2p_disabled: bool) -> Scan {
    let mut scan = scan();
    scan.on_gpu = true;
    scan.gpu_uuid = format!("GPU-{id}");
    scan.processors.machine = machine.to_owned();
    scan.locality.p2p_disabled = p2p_disabled;
    scan
}

/// Lets a worker join for each of `scans`. Returns the run, and its actions once all are ready.
fn gathered(scans: &[Scan]) -> (Bench, Vec<Action>) {
    let mut bench = Bench::new(Run::new(spec(scans.len(), 0)));
    for (id, scan) in (0..).zip(scans) {
        bench.join_with(id, None, scan.clone());
    }
    let ids = 0..scans.len() as u64;
    let actions = ids.flat_map(|id| bench.read(id, &[])).collect();
    (bench, actions)
}

fn forming(machines: &[&str]) -> Bench {
    let scan = |(id, machine): (u64, &&str)| gpu(id, machine, false);
    gathered(&Vec::from_iter((0..).zip(machines).map(scan))).0
}

/// Breaks the group with an error of this `kind`, and lets all ranks leave it.
fn break_group(bench: &mut Bench, kind: FailureKind) -> Vec<Action> {
    break_group_with(bench, kind, "it broke")
}

fn break_group_with(bench: &mut Bench, kind: FailureKind, error: &str) -> Vec<Action> {
    let ranks = Vec::from_iter(bench.run.members.assigned_ids());
    let position = bench.run.position;
    let mut actions = bench.fail(ranks[0].0, kind, error);
    for rank in ranks {
        actions.extend(bench.leave_group(rank.0, position));
    }
    actions
}

fn restarted(actions: &[Action]) -> Vec<u64> {
    restarted_without(NcclFeature::P2p, actions)
}

fn restarted_without(feature: NcclFeature, actions: &[Action]) -> Vec<u64> {
    let restart = Command::Shutdown {
        reason: ShutdownReason::RestartWithout(feature),
        abort: false,
    };
    let sent = sent(actions).into_iter();
    sent.filter_map(|(id, command)| (*command == restart).then_some(id))
        .collect()
}

fn causes(actions: &[Action]) -> Vec<RestartCause> {
    let cause = |action: &Action| match action {
        Action::Notify(Fact::WithoutNcclFeature { cause, .. }) => Some(*cause),
        _ => None,
    };
    actions.iter().filter_map(cause).collect()
}

#[test]
fn a_group_that_hangs_restarts_once_and_then_fails_with_the_variable_named() {
    let mut bench = forming(&["one", "one"]);
    let actions = break_group(&mut bench, FailureKind::NcclTimeout);
    assert_eq!(causes(&actions), [RestartCause::Hang]);
    assert_eq!(restarted(&actions), [0, 1]);
    // The run has no worker now, for longer than its rejoin timeout.
    assert_eq!(outcome(&bench.tick_after(6)), None);
    // In a study, other processes may return.
    for id in [2, 3] {
        bench.join_with(id, None, gpu(id, "one", true));
        bench.read(id, &[]);
    }
    assert_eq!(bench.run.members.world_size(), 2);
    let mut later = Vec::new();
    while outcome(&later).is_none() {
        later.extend(break_group(&mut bench, FailureKind::NcclTimeout));
    }
    assert!(causes(&later).is_empty() && restarted(&later).is_empty());
    let error = outcome(&later).unwrap().clone().unwrap_err().to_string();
    assert!(error.contains("NCCL_P2P_DISABLE=1 did not help"), "{error}");
}

#[test]
fn other_errors_restart_nobody_but_the_last_one_names_the_variable() {
    for (machines, names_it) in [(["one", "one"], true), (["one", "two"], false)] {
        let mut bench = forming(&machines);
        let mut actions = Vec::new();
        while outcome(&actions).is_none() {
            actions.extend(break_group(&mut bench, FailureKind::Collective));
        }
        assert!(restarted(&actions).is_empty());
        let error = outcome(&actions).unwrap().clone().unwrap_err().to_string();
        assert_eq!(
            error.contains("set NCCL_P2P_DISABLE=1"),
            names_it,
            "{error}"
        );
    }
}

const NO_PEER_ACCESS: &str =
    "Cuda failure 217 'peer access is not supported between these two devices'";

#[test]
fn unshared_host_memory_restarts_the_gpus_of_that_machine_at_once() {
    for (machines, expected) in [
        (&["one", "one", "two", "two"][..], &[0, 1][..]),
        (&["one", "two", "two"], &[]),
    ] {
        let actions = break_group_with(
            &mut forming(machines),
            FailureKind::Collective,
            NO_PEER_ACCESS,
        );
        assert_eq!(
            restarted_without(NcclFeature::CumemHost, &actions),
            expected
        );
        assert_eq!(
            causes(&actions) == [RestartCause::Error],
            !expected.is_empty()
        );
        assert!(restarted(&actions).is_empty());
    }
}

/// The transport for peer-to-peer transfers can fail with the same words.
#[test]
fn that_error_restarts_nobody_who_already_does_without_cumem() {
    let mut scans = [0, 1].map(|id| gpu(id, "one", false));
    scans[0].locality.cumem_host_disabled = true;
    let (_, actions) = gathered(&scans);
    assert_eq!(causes(&actions), [RestartCause::Disagreement]);
    assert_eq!(restarted_without(NcclFeature::CumemHost, &actions), [1]);

    scans[1].locality.cumem_host_disabled = true;
    let (mut bench, mut actions) = gathered(&scans);
    while outcome(&actions).is_none() {
        actions.extend(break_group_with(
            &mut bench,
            FailureKind::Collective,
            NO_PEER_ACCESS,
        ));
    }
    assert!(causes(&actions).is_empty());
    let error = outcome(&actions).unwrap().clone().unwrap_err().to_string();
    assert!(error.contains("set NCCL_P2P_DISABLE=1"), "{error}");
}

#[test]
fn a_timeout_is_not_blamed_on_transfers_that_have_worked_or_if_a_rank_was_lost() {
    let mut bench = forming(&["one", "one"]);
    bench.form_group();
    bench.step(0, 1);
    for _ in 0..2 {
        let actions = break_group(&mut bench, FailureKind::NcclTimeout);
        assert!(causes(&actions).is_empty() && restarted(&actions).is_empty());
    }

    let mut bench = forming(&["one", "one", "one"]);
    bench.fail(0, FailureKind::NcclTimeout, "timed out");
    let mut actions = bench.lose(2);
    for id in 0..2 {
        actions.extend(bench.leave_group(id, Position::start_of(1)));
    }
    actions.extend(bench.tick_after(6));
    assert_eq!(bench.run.generation, 2);
    assert!(causes(&actions).is_empty() && restarted(&actions).is_empty());
}

#[test]
fn across_machines_only_the_third_hang_restarts_the_gpus_that_share_one() {
    let mut bench = forming(&["one", "two", "two"]);
    let hang = |_| restarted(&break_group(&mut bench, FailureKind::NcclTimeout));
    assert_eq!([1, 2, 3].map(hang), [vec![], vec![], vec![1, 2]]);
}

#[test]
fn ranks_that_not_even_the_watchdog_frees_are_reported_at_once() {
    let mut bench = forming(&["one", "one"]);
    bench.listen(0);
    assert_eq!(causes(&bench.tick_after(10)), [RestartCause::Hang]);
}

#[test]
fn the_workers_of_a_machine_are_made_to_agree() {
    let scans = [
        gpu(0, "one", true),
        gpu(1, "one", false),
        gpu(2, "two", false),
    ];
    let (_, actions) = gathered(&scans);
    assert_eq!(causes(&actions), [RestartCause::Disagreement]);
    assert_eq!(restarted(&actions), [1]);
}

#[test]
fn the_last_worker_with_a_trained_state_saves_it_before_it_restarts() {
    let mut bench = forming(&["one", "one"]);
    bench.fail(0, FailureKind::NcclTimeout, "timed out");
    bench.leave_group(0, at(1, 2));
    let actions = bench.leave_group(1, at(1, 2));
    assert!(asks_for(&actions, SaveState::Checkpoint));
    let first = restarted(&actions);
    assert!(first.len() < 2, "{first:?}");
    let position = at(1, 2);
    let second = restarted(&bench.tell(Event::CheckpointStored { position }));
    assert_eq!(first.len() + second.len(), 2);
}

#[test]
fn only_the_first_step_on_gpus_may_take_ten_times_the_stall_timeout() {
    let stalls = |on_gpu, steps, seconds| {
        let scans = [0, 1].map(|id| Scan {
            on_gpu,
            ..gpu(id, "one", false)
        });
        let (mut bench, _) = gathered(&scans);
        bench.form_group();
        for (id, activity) in [(0, Activity::Backward), (1, Activity::Forward)] {
            bench.step(id, steps);
            bench.beat(id, at(1, steps), activity, 0.0);
        }
        let actions = bench.tick_after(seconds);
        let is_stall = |action: &Action| matches!(action, Action::Notify(Fact::Stalled(_)));
        actions.iter().any(is_stall)
    };
    assert!(!stalls(true, 0, 99) && stalls(true, 0, 100));
    assert!(stalls(true, 1, 10) && stalls(false, 0, 10));
}
