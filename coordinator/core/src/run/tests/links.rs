//! Tests of broken links between workers, and of newcomers that cannot train.

use super::*;
use crate::event::{Loss, RefusalReason, ShutdownReason};

impl Bench {
    /// Lets a worker join from a machine of its own, and decode its images.
    fn arrive(&mut self, id: u64) -> Vec<Action> {
        let link_address = Some(([10, 0, 0, id as u8], 1).into());
        let mut actions = self.join_with(
            id,
            None,
            Scan {
                link_address,
                ..scan()
            },
        );
        actions.extend(self.read(id, &[]));
        actions
    }

    /// Answers for all links that are in doubt. Those that are `broken` fail in one direction.
    fn check(&mut self, broken: &[(u64, u64)]) -> Vec<Action> {
        let pairs = Vec::from_iter(self.run.links.doubted().map(|(pair, _)| pair));
        let answer = |(worker, peer): (WorkerId, WorkerId)| {
            let reached = vec![(peer, !broken.contains(&(worker.0, peer.0)))];
            self.tell(Event::LinksChecked { worker, reached })
        };
        pairs.into_iter().flat_map(answer).collect()
    }

    /// Returns a run whose workers, each on its own machine, have completed a step.
    fn across_machines(spec: RunSpec) -> Self {
        let workers = spec.workers as u64;
        let mut bench = Self::new(Run::new(spec));
        for id in 0..workers {
            bench.arrive(id);
        }
        for id in 0..workers {
            bench.read(id, &[]);
        }
        bench.check(&[]);
        bench.form_group();
        bench.step(0, 1);
        bench
    }

    fn ranks(&self) -> Vec<u64> {
        self.run.members.assigned_ids().map(|id| id.0).collect()
    }

    fn leave_all(&mut self, retained: Position) -> Vec<Action> {
        let ranks = self.ranks().into_iter();
        ranks
            .flat_map(|id| self.leave_group(id, retained))
            .collect()
    }

    fn break_group(&mut self) -> Vec<Action> {
        self.fail(self.ranks()[0], FailureKind::Collective, "timed out");
        self.leave_all(at(1, 1))
    }
}

fn elastic(workers: usize, max_workers: usize) -> RunSpec {
    RunSpec {
        max_workers,
        ..spec(workers, 0)
    }
}

fn left_out(actions: &[Action]) -> Vec<(u64, String)> {
    let left_out = |action: &Action| match action {
        Action::Notify(Fact::LeftOut { member, link }) => Some((member.worker.0, link.to_string())),
        _ => None,
    };
    actions.iter().filter_map(left_out).collect()
}

#[test]
fn a_worker_on_ipv6_is_left_out_among_those_on_ipv4() {
    let mut bench = Bench::across_machines(elastic(2, 3));
    let link_address = "[fd00::2]:1".parse().ok();
    let mut actions = bench.join_with(
        2,
        None,
        Scan {
            link_address,
            ..scan()
        },
    );
    actions.extend(bench.read(2, &[]));
    actions.extend(bench.check(&[]));
    let [(2, link)] = &left_out(&actions)[..] else {
        panic!("{actions:?}");
    };
    assert!(link.contains("[fd00::2]"), "{link}");
    assert_eq!(bench.run.pause, None);
}

#[test]
fn a_newcomer_waits_outside_until_its_links_work() {
    let mut bench = Bench::across_machines(elastic(2, 3));
    let arrival = bench.arrive(2);
    let is_check = |(_, command): &(u64, &Command)| matches!(command, Command::CheckLinks(_));
    let asked = sent(&arrival).into_iter().filter(is_check);
    assert_eq!(Vec::from_iter(asked.map(|(id, _)| id)), [0, 1, 2]);
    let broken = [(0, 2), (1, 2)];
    let [(2, link)] = &left_out(&bench.check(&broken))[..] else {
        panic!("the newcomer is reported once");
    };
    assert!(
        link.starts_with(
            "rank 0 on host (10.0.0.0) cannot connect to worker 2 on host (10.0.0.2:1)"
        )
    );
    assert_eq!(bench.run.pause, None);
    assert_eq!(
        sent(&bench.tick_after(2))
            .iter()
            .filter(|sent| is_check(sent))
            .count(),
        2
    );
    assert_eq!(left_out(&bench.check(&broken)), []);
    assert_eq!(
        sent(&bench.join(3, None))[0],
        (3, &Command::Registered),
        "it takes no place"
    );
    bench.check(&[]);
    assert_eq!(bench.run.pause, Some(Pause::Regroup));
}

#[test]
fn a_broken_link_is_waited_for_and_then_costs_one_of_its_ends() {
    for (is_mended, ranks) in [(true, &[0, 1, 2][..]), (false, &[0, 1])] {
        let mut bench = Bench::across_machines(spec(3, 0));
        bench.break_group();
        bench.check(&[(1, 2)]);
        bench.tick_after(4);
        assert_eq!(bench.ranks(), [0; 0]);
        bench.check(if is_mended { &[] } else { &[(1, 2)] });
        let reported = left_out(&bench.tick_after(1));
        assert_eq!(bench.ranks(), ranks);
        assert_eq!(reported.len(), usize::from(!is_mended));
    }
}

#[test]
fn a_run_that_needs_both_ends_of_a_link_names_it() {
    let mut bench = Bench::across_machines(RunSpec {
        min_workers: 2,
        ..spec(2, 0)
    });
    bench.break_group();
    bench.check(&[(1, 0)]);
    let ended = bench.tick_after(5);
    let Some(Err(RunError::TooFewWorkers {
        ready: 1,
        last: Some(last),
        ..
    })) = outcome(&ended)
    else {
        panic!("{ended:?}");
    };
    assert!(matches!(&**last, Loss::Link(link) if link.from.worker == WorkerId(1)));
}

#[test]
fn a_check_without_an_answer_counts_as_failed() {
    let mut bench = Bench::across_machines(spec(2, 0));
    bench.break_group();
    bench.tick_after(9);
    assert_eq!(bench.ranks(), [0; 0]);
    bench.tick_after(1);
    assert_eq!(bench.ranks(), [0]);
}

#[test]
fn a_run_that_still_has_its_workers_waits_for_no_replacement() {
    let mut bench = Bench::across_machines(elastic(2, 3));
    bench.arrive(2);
    bench.check(&[]);
    bench.break_group();
    bench.check(&[]);
    bench.form_group();
    assert_eq!(bench.ranks(), [0, 1, 2]);
    bench.lose(2);
    bench.leave_all(at(1, 1));
    assert_eq!(bench.ranks(), [0, 1]);
}

#[test]
fn after_six_broken_groups_the_run_tries_one_without_each_machine_before_it_gives_up() {
    let break_groups = |count| {
        let mut bench = Bench::across_machines(RunSpec {
            min_workers: 2,
            ..spec(3, 0)
        });
        let mut groups = Vec::new();
        for _ in 0..count {
            bench.break_group();
            bench.check(&[]);
            groups.push(bench.ranks());
        }
        (bench, groups)
    };
    let (mut hopeless, groups) = break_groups(8);
    assert_eq!(groups[4..], [&[0, 1, 2][..], &[0, 1], &[0, 2], &[1, 2]]);
    let actions = hopeless.fail(1, FailureKind::Collective, "timed out");
    assert!(matches!(
        outcome(&actions),
        Some(Err(RunError::GroupsFailing { groups: 9, .. }))
    ));

    let (mut bench, _) = break_groups(6);
    let names_the_trial = |action: &Action| matches!(action, Action::Notify(Fact::Warned { warning, .. }) if warning.starts_with("7 process groups") && warning.contains("timed out); trying one without"));
    assert!(
        bench
            .fail(0, FailureKind::Collective, "timed out")
            .iter()
            .any(names_the_trial)
    );

    let (mut bench, _) = break_groups(7);
    bench.form_group();
    let actions = bench.step(0, 2);
    let is_blamed = |action: &Action| matches!(action, Action::Notify(Fact::Warned { warning, .. }) if warning.starts_with("worker 1 stays a spare"));
    assert!(actions.iter().any(is_blamed), "{actions:?}");
    assert!(!bench.run.has_better_ranks());
    bench.lose(2);
    bench.leave_all(at(1, 2));
    bench.tick_after(600);
    assert_eq!(bench.ranks(), [0, 1]);
}

#[test]
fn a_worker_is_pardoned_if_the_groups_without_it_break_too() {
    let mut bench = Bench::across_machines(RunSpec {
        min_workers: 2,
        ..spec(3, 0)
    });
    let break_six = |bench: &mut Bench| {
        for _ in 0..6 {
            bench.break_group();
            bench.check(&[]);
        }
        bench.ranks()
    };
    assert_eq!(break_six(&mut bench), [0, 1]);
    bench.form_group();
    bench.step(0, 2);
    assert_eq!(break_six(&mut bench), [0, 2]);
}

#[test]
fn a_newcomer_whose_groups_break_for_an_unseen_reason_is_singled_out_and_refused() {
    let mut bench = Bench::across_machines(elastic(1, 3));
    bench.arrive(1);
    bench.arrive(2);
    bench.check(&[]);
    let mut groups = Vec::new();
    let mut actions = Vec::new();
    for _ in 0..4 {
        bench.break_group();
        actions = bench.check(&[]);
        groups.push(bench.ranks());
    }
    assert_eq!(groups, [&[0, 1, 2][..], &[0, 1], &[0, 1], &[0, 2]]);
    let reason = ShutdownReason::Refused(RefusalReason::BreaksGroups);
    assert!(sent(&actions).contains(&(
        1,
        &Command::Shutdown {
            reason,
            abort: false
        }
    )));
}

#[test]
fn a_worker_that_the_run_does_not_need_cannot_end_it_before_training() {
    let kinds = [
        FailureKind::Data,
        FailureKind::Weights,
        FailureKind::Environment,
        FailureKind::Internal,
    ];
    for kind in kinds {
        let mut bench = Bench::new(Run::new(elastic(2, 3)));
        for id in 0..3 {
            bench.join(id, None);
        }
        assert_eq!(outcome(&bench.fail(2, kind, "")), None, "{kind:?}");
        let on_gpu = Scan {
            on_gpu: true,
            ..scan()
        };
        assert_eq!(outcome(&bench.join_with(3, None, on_gpu)), None);
        // The run needs this one, but it waits for another copy of data that a worker has listed.
        let ends = outcome(&bench.fail(1, kind, "")).is_some();
        assert_eq!(ends, kind != FailureKind::Data, "{kind:?}");
    }
}

#[test]
fn a_run_waits_for_a_worker_that_was_cut_off_as_long_as_that_tries_to_reconnect() {
    for (silence, patience) in [(0, 5), (5, 30)] {
        let mut bench = Bench::training(spec(1, 0));
        bench.beat(0, at(1, 0), Activity::Idle, 0.0);
        bench.tick_after(silence);
        bench.lose(0);
        assert_eq!(outcome(&bench.tick_after(patience - 1)), None);
        assert!(outcome(&bench.tick_after(1)).is_some());
    }
}
