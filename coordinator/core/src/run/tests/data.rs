//! Tests of files whose content changed at the same size, and of settings that depend on the data or the
//! machines.

use super::*;
use crate::event::{Processors, RefusalReason, WaitReason};
use crate::schedule::SWEEP_STEPS;

pub(super) const SAME: [u64; 8] = [1, 2, 3, 4, 5, 6, 7, 8];
pub(super) const OTHER: [u64; 8] = [9, 2, 3, 4, 5, 6, 7, 8];

/// Returns the file list of a run directory with these checksums. A checksum of 0 means that none is
/// recorded.
fn listed(checksums: [u64; 8]) -> Vec<ListedFile> {
    let listed = |(n, checksum)| listed_file(format!("a/{n}.jpg"), 0, checksum);
    (0..).zip(checksums).map(listed).collect()
}

/// Returns a run that two workers have joined: resumed with the file list `files`, or new if that is `None`.
fn gathered(local_ranks: u32, files: Option<Vec<ListedFile>>) -> Bench {
    let run = match files {
        None => Run::new(spec(2, local_ranks)),
        files => {
            let past = resumed(&[], None, None);
            Run::resume(spec(2, local_ranks), Resumed { files, ..past })
        }
    };
    let mut bench = Bench::new(run);
    for id in 0..2 {
        bench.join(id, (local_ranks > 0).then_some(id as u32));
    }
    bench
}

pub(super) fn error(actions: &[Action]) -> String {
    match outcome(actions) {
        Some(Err(error @ RunError::Data(_))) => error.to_string(),
        other => panic!("{other:?}"),
    }
}

pub(super) fn refused(actions: &[Action]) -> String {
    let refused = actions.iter().find_map(|action| match action {
        Action::Notify(Fact::Refused { reason, .. }) => Some(reason),
        _ => None,
    });
    match refused {
        Some(reason @ RefusalReason::Data(_)) if outcome(actions).is_none() => reason.to_string(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn changed_files_end_a_resumed_run_once_all_are_read() {
    let mut bench = gathered(2, Some(listed(SAME)));
    assert_eq!(outcome(&bench.read(0, &[1, 9, 3, 4])), None);
    assert_eq!(
        error(&bench.read(1, &[5, 9, 9, 9])),
        "the data on host differs from the data that the run was started with: 4 with the same \
         size but different content (a/1.jpg, a/5.jpg, a/6.jpg, …); restore the files, or start \
         a new run"
    );
    // A worker that is lost before it has read its files does not delay the error.
    let mut bench = gathered(2, Some(listed(SAME)));
    bench.read(0, &[1, 9, 3, 4]);
    assert!(error(&bench.lose(1)).contains("1 with the same size"));
}

#[test]
fn a_directory_without_checksums_gets_them() {
    for (known, lists) in [(SAME, false), ([0; 8], true)] {
        let mut bench = gathered(2, Some(listed(known)));
        bench.read(0, &SAME[..4]);
        let read = bench.read(1, &SAME[4..]);
        assert!(read.contains(&Action::FindCheckpoint), "{read:?}");
        let files = listed(SAME);
        assert_eq!(tells(&read, Fact::FilesListed { files }), lists);
    }
}

#[test]
fn hosts_of_a_new_run_have_the_same_files() {
    let mut bench = gathered(0, None);
    bench.read(0, &SAME);
    assert_eq!(
        error(&bench.read(1, &OTHER)),
        "workers have different data: compared with another worker, host has 1 with the same \
         size but different content (a/0.jpg); give all hosts the same files"
    );
}

#[test]
fn a_run_that_can_go_on_without_a_worker_refuses_it() {
    // A worker joins a run in progress.
    let mut bench = gathered(0, None);
    bench.read(0, &SAME);
    bench.read(1, &SAME);
    bench.lose(1);
    bench.join(2, None);
    assert!(refused(&bench.read(2, &OTHER)).contains("(a/0.jpg)"));
    // An unknown host joins a resumed run. The hosts that the run was started on may still connect.
    let read = gathered(0, Some(listed(SAME))).read(0, &OTHER);
    assert!(refused(&read).contains("that the run was started with"));
    let reason = WaitReason::SameFiles { missing: 1 };
    assert!(tells(&read, Fact::Waiting(reason)));
    // A new process joins workers that retain the run's state.
    let past = resumed(&[], None, None);
    let files = Some(listed(SAME));
    let mut bench = Bench::new(Run::resume(spec(2, 2), Resumed { files, ..past }));
    let mut holder = retaining(1);
    holder.state.prepared = true;
    bench.join_with(0, Some(0), holder);
    bench.join(1, Some(1));
    refused(&bench.read(1, &OTHER));
}

/// Returns the samples that `actions` tell each worker to decode.
pub(super) fn to_decode(actions: &[Action]) -> Vec<(u64, Vec<u32>)> {
    let order = |action: &Action| match action {
        Action::Send(worker, Command::Prepare { samples, .. }) => Some((worker.0, samples.clone())),
        _ => None,
    };
    actions.iter().filter_map(order).collect()
}

#[test]
fn the_workers_of_one_launcher_decode_each_image_once() {
    let mut bench = Bench::new(Run::new(spec(3, 0)));
    let with = |cache| Scan { cache, ..scan() };
    bench.join_with(0, None, with(7));
    bench.join_with(1, None, with(9));
    let all = Vec::from_iter(0..8);
    let expected = [(0, all[..4].into()), (2, all[4..].into()), (1, all.clone())];
    assert_eq!(to_decode(&bench.join_with(2, None, with(7))), expected);
    bench.read(0, &SAME[..4]);
    bench.read(1, &SAME);
    // A restarted worker decodes only the part that its predecessor left.
    bench.lose(2);
    let restarted = bench.join_with(3, None, with(7));
    assert_eq!(to_decode(&restarted), [(3, all[4..].into())]);
    bench.read(3, &SAME[4..]);
    bench.lose(3);
    assert_eq!(to_decode(&bench.join_with(4, None, with(7))), [(4, vec![])]);
}

/// Returns a run that streams and has split its data, with one worker.
fn streaming() -> Bench {
    let mut bench = Bench::new(Run::new(RunSpec {
        streams_from: 8,
        ..spec(1, 0)
    }));
    assert_eq!(to_decode(&bench.join(0, None)), [(0, vec![])]);
    bench.read(0, &[]);
    assert_eq!(bench.run.dataset.split().unwrap().samples().count(), 8);
    bench
}

pub(super) fn decoded(sample: u32, checksum: u64, error: Option<&str>) -> Report {
    Report::Decoded(protocol::Decoded {
        samples: vec![sample],
        checksums: vec![Checksum::new(checksum)],
        bad: Vec::from_iter(error.map(|error| (sample, error.to_owned()))),
    })
}

#[test]
fn a_corrupt_file_that_is_met_late_is_reported_once() {
    let mut bench = streaming();
    let (path, error) = ("a/3.jpg".to_owned(), "is empty".to_owned());
    let fact = Fact::BadFiles(vec![crate::event::BadFile { path, error }]);
    let corrupt = decoded(3, 5, Some("is empty"));
    assert_eq!(bench.report(0, corrupt.clone()), [Action::Notify(fact)]);
    assert_eq!(bench.report(0, corrupt), []);
}

#[test]
fn a_file_that_changes_or_becomes_unreadable_ends_a_run_that_streams() {
    for (later, said) in [
        (decoded(3, 6, None), "different content (a/3.jpg)"),
        (decoded(3, 0, Some("cannot be read")), "cannot be read"),
    ] {
        let mut bench = streaming();
        assert_eq!(bench.report(0, decoded(3, 5, None)), []);
        let error = error(&bench.report(0, later));
        assert!(error.contains(said), "{error}");
    }
}

#[test]
fn a_sweep_goes_round_the_training_set_until_it_has_its_steps() {
    let mut spec = spec(1, 0);
    spec.schedule.decay = Decay::Sweep;
    let mut bench = Bench::new(Run::new(spec));
    bench.gather(1);
    let formed = bench.form_group();
    let [(0, Command::Plan(plan))] = sent(&formed)[..] else {
        panic!("{formed:?}");
    };
    assert_eq!(plan.global_counts, [2; SWEEP_STEPS]);
    assert!(plan.lr_factors[1] > 1.0 && plan.lr_factors[1] < 1.2);
    let mut rounds = plan.samples.as_chunks::<6>().0.to_vec();
    assert_ne!(rounds[0], rounds[1]);
    rounds.iter_mut().for_each(|round| round.sort_unstable());
    assert!(rounds.iter().all(|round| *round == rounds[0]), "{rounds:?}");
}

#[test]
fn mixed_precision_is_warned_of_where_it_is_slow() {
    for (precision, native_bf16, warned) in [
        (Some(Precision::Bf16), false, true),
        (Some(Precision::Bf16), true, false),
        (Some(Precision::Fp16), true, true),
        (None, false, false),
    ] {
        let (mut spec, mut scan) = (spec(1, 0), scan());
        (spec.precision, scan.native_bf16) = (precision, native_bf16);
        let joined = Bench::new(Run::new(spec)).join_with(0, None, scan);
        let warns = |action: &Action| matches!(action, Action::Notify(Fact::Warned { .. }));
        assert_eq!(joined.iter().any(warns), warned, "{precision:?} {joined:?}");
    }
}

#[test]
fn one_gpu_with_unreliable_fp16_makes_the_automatic_precision_fp32() {
    for (unreliable_fp16, expected) in [(false, Precision::Fp16), (true, Precision::Fp32)] {
        let spec = RunSpec {
            precision: None,
            ..spec(2, 0)
        };
        let mut bench = Bench::new(Run::new(spec));
        for (worker, unreliable_fp16) in [(0, false), (1, unreliable_fp16)] {
            let mut scan = scan();
            (scan.on_gpu, scan.unreliable_fp16) = (true, unreliable_fp16);
            bench.join_with(worker, None, scan);
        }
        let actions = Vec::from_iter((0..2).flat_map(|worker| bench.read(worker, &[])));
        let assigned = sent(&actions)
            .into_iter()
            .find_map(|(_, command)| match command {
                Command::Assign(assignment) => Some(assignment.precision),
                _ => None,
            });
        assert_eq!(assigned, Some(expected));
    }
}

/// Lets two workers on a machine with four CPUs decode and form a group, then adds a third worker. Returns
/// the thread count that each command gave its worker, and all actions.
fn threads(spec: RunSpec) -> (Vec<(u64, u32)>, Vec<Action>) {
    let mut bench = Bench::new(Run::new(spec));
    let mut scan = scan();
    scan.processors = Processors {
        machine: "one".to_owned(),
        ids: (0..4).collect(),
        threads: 4,
        ..Processors::default()
    };
    let mut actions = Vec::from_iter((0..2).flat_map(|id| bench.join_with(id, None, scan.clone())));
    actions.extend((0..2).flat_map(|id| bench.read(id, &[])));
    actions.extend(bench.form_group());
    actions.extend(bench.join_with(2, None, scan));
    let threads = |(worker, command): (_, &Command)| match command {
        Command::Prepare { threads, .. } => Some((worker, *threads)),
        Command::Assign(to) => Some((worker, to.threads)),
        _ => None,
    };
    let threads = sent(&actions).into_iter().filter_map(threads).collect();
    (threads, actions)
}

#[test]
fn the_workers_of_a_machine_share_its_processors() {
    let mut three = spec(2, 0);
    three.max_workers = 3;
    // A worker that decodes while other ranks train takes no CPU from them.
    let expected = [(0, 2), (1, 2), (0, 2), (1, 2), (2, 1)];
    assert_eq!(threads(three.clone()).0, expected);
    // An explicit thread count wins, with a warning about oversubscription.
    three.threads_per_worker = Some(3);
    let (threads, actions) = threads(three);
    assert!(threads.iter().all(|(_, threads)| *threads == 3));
    let excess = Fact::TooManyThreads {
        host: "host".to_owned(),
        workers: 2,
        threads: 6,
        processors: 4,
    };
    assert!(tells(&actions, excess), "{actions:?}");
}

#[test]
fn the_epoch_of_a_linear_probe_ends_with_its_last_fitted_image() {
    for (probes_first, time, expected) in [
        (true, None, 50),
        (false, None, 60),
        (true, Some(Duration::from_secs(99)), 60),
    ] {
        let mut spec = spec(1, 0);
        spec.global_batch = 1000;
        (spec.schedule.probes_first, spec.budget.time) = (probes_first, time);
        let mut bench = Bench::new(Run::new(spec));
        bench.join_with(0, None, scan_of(80_000));
        let mut actions = bench.read(0, &[]);
        while let [(0, Command::Sign(samples))] = sent(&actions)[..] {
            actions = bench.report(0, Report::Signed(vec![None; samples.len()]));
        }
        bench.form_group();
        assert!(matches!(&bench.run.phase, Phase::Training(epoch) if epoch.steps == expected));
        // A run of an earlier version may have been stopped after the fitted images.
        bench.run.position.completed = 55;
        assert_eq!(bench.run.samples_of_this_epoch(), 60_000);
        bench.run.history.push(ValidatedEpoch::default());
        assert_eq!(bench.run.normal(at(1, expected)), Position::start_of(2));
    }
}
