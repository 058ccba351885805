//! Tests of the timing before training, and of runs on several machines.

use protocol::{Link, StepSeconds};

use super::*;
use crate::event::{Locality, Processors, Timing, TimingPlan};
use crate::scaling::{Exchange, Network};

/// Lets a worker join from each of `addresses`, and forms their process group.
fn start(spec: RunSpec, addresses: &[&str]) -> (Bench, Vec<Action>) {
    admit(Run::new(spec), addresses)
}

fn scan_at(address: &str) -> Scan {
    let locality = Locality {
        address: address.to_owned(),
        ..Locality::default()
    };
    Scan { locality, ..scan() }
}

fn admit(run: Run, addresses: &[&str]) -> (Bench, Vec<Action>) {
    admit_scans(run, addresses.iter().copied().map(scan_at).collect())
}

fn admit_scans(run: Run, scans: Vec<Scan>) -> (Bench, Vec<Action>) {
    let mut bench = Bench::new(run);
    let workers = scans.len() as u64;
    for (id, scan) in (0..).zip(scans) {
        bench.join_with(id, None, scan);
    }
    (0..workers).for_each(|id| drop(bench.read(id, &[])));
    if bench.run.members.world_size() == 0 {
        bench.tell(Event::CheckpointFound { position: None });
    }
    let actions = form(&mut bench);
    (bench, actions)
}

fn form(bench: &mut Bench) -> Vec<Action> {
    bench.listen(bench.run.members.lowest_rank().unwrap().0);
    bench.form_group()
}

/// Returns the worker's id, the per-rank batch size and the global batch size of each `Command::Time` in `actions`.
fn timings(actions: &[Action]) -> Vec<(u64, u32, u32)> {
    let timing = |(id, command): (u64, &Command)| match command {
        Command::Time(TimingPlan { slice, batch, .. }) => Some((id, *slice, *batch)),
        _ => None,
    };
    sent(actions).into_iter().filter_map(timing).collect()
}

fn planned(actions: &[Action]) -> Vec<u64> {
    let plans = sent(actions)
        .into_iter()
        .filter(|(_, command)| matches!(command, Command::Plan(_)));
    plans.map(|(id, _)| id).collect()
}

fn timing(slice_seconds: f64, batch_seconds: f64) -> Timing {
    Timing {
        slice: StepSeconds {
            passes: slice_seconds,
            update: 0.0,
        },
        batch: StepSeconds {
            passes: batch_seconds,
            update: 0.0,
        },
        link: Link {
            latency: 0.0,
            bytes_per_second: 1e9,
        },
        gradient_bytes: 4,
    }
}

fn answer(bench: &mut Bench, id: u64, slice_seconds: f64) -> Vec<Action> {
    answer_with(bench, id, timing(slice_seconds, 0.5))
}

fn answer_with(bench: &mut Bench, id: u64, timing: Timing) -> Vec<Action> {
    bench.report(
        id,
        Report::Timed {
            generation: bench.run.generation,
            timing,
        },
    )
}

#[test]
fn a_short_run_on_one_machine_is_not_timed() {
    let (_, actions) = start(spec(2, 0), &["", ""]);
    assert_eq!((timings(&actions), planned(&actions)), (vec![], vec![0, 1]));
}

#[test]
fn across_machines_all_ranks_are_timed_and_the_slowest_counts() {
    let (mut bench, actions) = start(spec(2, 0), &["10.0.0.2", ""]);
    assert_eq!(
        timings(&actions),
        [(0, 1, 0), (1, 1, 2)],
        "the coordinator's machine has rank 0"
    );
    assert_eq!(answer(&mut bench, 1, 0.25), []);
    let actions = answer(&mut bench, 0, 1.0);
    let Action::Notify(Fact::Timed {
        one_worker_images_per_second,
        network_choice: Some(network_choice),
        ..
    }) = &actions[0]
    else {
        panic!("{actions:?}");
    };
    assert_eq!(
        (
            *one_worker_images_per_second,
            network_choice.network.speed_up(false)
        ),
        (4.0, 0.5)
    );
    assert_eq!(planned(&actions), [0, 1]);
}

#[test]
fn a_timing_that_breaks_its_group_twice_is_given_up() {
    let (mut bench, mut actions) = start(spec(2, 0), &["", "10.0.0.2"]);
    for _ in 0..2 {
        assert_eq!(timings(&actions).len(), 2);
        bench.fail(0, FailureKind::Collective, "timed out");
        (0..2).for_each(|id| drop(bench.leave_group(id, Position::start_of(1))));
        actions = form(&mut bench);
    }
    assert_eq!(planned(&actions), [0, 1]);
}

#[test]
fn on_one_machine_the_workers_of_others_are_spares_that_can_take_over() {
    let exchange = Exchange {
        stays_on_one_machine: true,
        ..Exchange::default()
    };
    let spec = RunSpec {
        exchange,
        rejoin_timeout: Duration::ZERO,
        ..spec(2, 0)
    };
    let (mut bench, actions) = start(spec, &["10.0.0.2", ""]);
    assert_eq!(planned(&actions), [1]);
    assert_eq!(bench.tick_after(0), [], "the spare causes no regrouping");
    bench.lose(1);
    bench.tell(Event::CheckpointFound { position: None });
    assert_eq!(planned(&form(&mut bench)), [0]);
}

#[test]
fn the_baseline_is_the_fastest_machine_and_a_resume_trains_there() {
    let (mut bench, _) = start(spec(2, 0), &["10.0.0.2", "10.0.0.3"]);
    answer(&mut bench, 0, 0.25);
    let actions = answer(&mut bench, 1, 0.125);
    let Action::Notify(Fact::Timed {
        one_worker_images_per_second,
        network_choice: Some(network_choice),
        fastest_machine,
    }) = &actions[0]
    else {
        panic!("{actions:?}");
    };
    assert_eq!(
        (*one_worker_images_per_second, fastest_machine.as_str()),
        (8.0, "10.0.0.3")
    );
    let exchange = network_choice.network.choose(Default::default()).exchange;
    assert!(exchange.stays_on_one_machine);

    let past = Resumed {
        fastest_machine: fastest_machine.clone(),
        ..resumed(&[], None, None)
    };
    let run = Run::resume(
        RunSpec {
            exchange,
            ..spec(2, 0)
        },
        past,
    );
    assert_eq!(planned(&admit(run, &["10.0.0.2", "10.0.0.3"]).1), [1]);
}

#[test]
fn a_machine_that_only_fills_up_to_the_fewest_workers_causes_no_regrouping() {
    let exchange = Exchange {
        stays_on_one_machine: true,
        ..Exchange::default()
    };
    let spec = RunSpec {
        exchange,
        min_workers: 3,
        has_uniform_steps: false,
        ..spec(4, 0)
    };
    let (mut bench, actions) = start(spec, &["10.0.0.3", "10.0.0.3", "10.0.0.2", "10.0.0.2"]);
    assert_eq!(planned(&actions), [0, 2, 3]);
    bench.tick_after(0);
    assert_eq!(bench.run.pause, None);
}

/// Times two machines of eight processors, with `workers` each. A thread or a GPU takes a second for the whole batch, and
/// the network costs nothing. Returns what the run concludes.
fn time_machines(spec: RunSpec, workers: [u32; 2], on_gpu: bool) -> Network {
    let mut scans = Vec::new();
    for (address, workers) in ["", "10.0.0.2"].into_iter().zip(workers) {
        let processors = Processors {
            machine: format!("machine {address}"),
            ids: (0..8).collect(),
            threads: 8,
            ..Processors::default()
        };
        let scan = Scan {
            on_gpu,
            processors,
            ..scan_at(address)
        };
        scans.extend(vec![scan; workers as usize]);
    }
    let ranks = scans.len();
    let fixed = if on_gpu {
        Some(1)
    } else {
        spec.threads_per_worker
    };
    let spec = RunSpec {
        workers: ranks,
        max_workers: ranks,
        ..spec
    };
    let (mut bench, actions) = admit_scans(Run::new(spec), scans);
    for (id, command) in sent(&actions) {
        let Command::Time(plan) = command else {
            continue;
        };
        let neighbours = workers[usize::from(id >= u64::from(workers[0]))];
        let share = fixed.map_or(8.0 / f64::from(neighbours), f64::from);
        let timing = timing(
            1.0 / ranks as f64 / share,
            1.0 / f64::from(fixed.unwrap_or(plan.threads)),
        );
        answer_with(&mut bench, id, timing);
    }
    bench.run.timer.network.unwrap()
}

fn assert_near(found: f64, expected: f64) {
    assert!(
        (found / expected - 1.0).abs() < 1e-3,
        "{found}, not {expected}"
    );
}

#[test]
fn the_processors_that_workers_share_count_once() {
    // Twelve workers get a thread each, which is more than the machine can run at once.
    for workers in [1, 4, 12] {
        let network = time_machines(spec(2, 0), [workers; 2], false);
        assert_near(network.speed_up(false), 2.0);
        let choice = network.choose(Default::default());
        assert!(!choice.exchange.stays_on_one_machine);
    }
}

#[test]
fn equal_machines_are_equally_fast_however_many_workers_share_them() {
    for workers in [[4, 1], [1, 4]] {
        let network = time_machines(spec(2, 0), workers, false);
        assert_near(network.one_worker.passes, 1.0 / 8.0);
        assert_near(network.step_on_one_machine(), 1.0 / 8.0);
    }
}

#[test]
fn each_gpu_and_each_worker_with_fixed_threads_adds_to_its_machine() {
    let fixed = RunSpec {
        threads_per_worker: Some(2),
        ..spec(2, 0)
    };
    for (spec, on_gpu) in [(spec(2, 0), true), (fixed, false)] {
        assert_near(time_machines(spec, [4, 4], on_gpu).speed_up(false), 2.0);
    }
}
