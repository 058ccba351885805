//! Tests of whose copy of the data decides, and of what becomes of a worker with another.

use super::data::{OTHER, SAME, decoded, error, refused, to_decode};
use super::*;
use crate::event::Listing;

/// The number of files of a run that streams. Its spot check has every fourth.
const MANY: u32 = 512;

/// Returns a run for up to three external workers, whose coordinator has these many `files`.
fn listed(workers: usize, files: u32) -> Bench {
    listed_in(workers, files, false)
}

fn listed_in(workers: usize, files: u32, is_in_bucket: bool) -> Bench {
    let mut bench = unlisted(workers);
    let files = scan_of(files).files.into_iter();
    bench.tell(Event::Listed(Listing {
        fingerprint: "same".to_owned(),
        files: files.map(|file| (file.path, file.size)).collect(),
        is_in_bucket,
    }));
    bench
}

fn unlisted(workers: usize) -> Bench {
    Bench::new(Run::new(RunSpec {
        max_workers: 3,
        streams_from: MANY as usize,
        strict_data: true,
        ..spec(workers, 0)
    }))
}

/// Answers the coordinator's reads among `actions`. The checksum of a sample is its number plus one.
fn answer(bench: &mut Bench, actions: &[Action]) -> Vec<Action> {
    let requested = actions.iter().flat_map(|action| match action {
        Action::ReadFiles(samples) => &samples[..],
        _ => &[],
    });
    let read = requested.map(|sample| (*sample, Checksum::new(u64::from(*sample) + 1)));
    bench.tell(Event::FilesRead(read.collect()))
}

/// Lets two workers of a run that streams pass the spot check, and begin to train.
fn stream(mut bench: Bench) -> Bench {
    let joined = Vec::from_iter((0..2).flat_map(|id| bench.join_with(id, None, scan_of(MANY))));
    answer(&mut bench, &joined);
    for (id, samples) in to_decode(&joined) {
        assert_eq!(samples, Vec::from_iter((0..MANY).step_by(4)));
        bench.read(
            id,
            &Vec::from_iter(samples.iter().map(|at| u64::from(*at) + 1)),
        );
    }
    bench.form_group();
    let (generation, timing) = (bench.run.generation, Default::default());
    bench.report(0, Report::Timed { generation, timing });
    assert!(
        matches!(bench.run.phase, Phase::Training(_)),
        "{:?}",
        bench.run.phase
    );
    bench
}

/// Checks that `worker` is refused with these `words`, and that the other rank is told to go on without it.
fn assert_left_out(bench: &mut Bench, actions: &[Action], worker: u64, words: &str) {
    let other = 1 - worker;
    let [
        (first, Command::Shutdown { reason, .. }),
        (second, Command::AbortGeneration { .. }),
    ] = sent(actions)[..]
    else {
        panic!("{actions:?}");
    };
    assert!(
        (first, second) == (worker, other) && reason.to_string().contains(words),
        "{reason}"
    );
    bench.leave_group(other, Position::start_of(1));
    assert!(matches!(bench.run.phase, Phase::Forming(_)));
}

#[test]
fn the_first_worker_is_refused_if_its_files_are_not_the_coordinators() {
    let mut bench = listed(1, 8);
    let stale = Scan {
        fingerprint: "other".to_owned(),
        ..scan_of(7)
    };
    let said = refused(&bench.join_with(0, None, stale));
    assert!(
        said.starts_with("the data on host differs from the coordinator's: 1 removed (a/7.jpg)"),
        "{said}"
    );
    // The report waits for the coordinator, however long that reads.
    let joined = bench.join(1, None);
    assert_eq!(bench.read(1, &OTHER), []);
    for _ in 0..3 {
        bench.tick_after(bench.run.spec.stall_timeout.as_secs() - 1);
        bench.tell(Event::FilesRead(Vec::new()));
    }
    let said = refused(&answer(&mut bench, &joined));
    assert!(
        said.contains("coordinator's: 1 with the same size but different content (a/0.jpg)"),
        "{said}"
    );
    bench.join(2, None);
    bench.read(2, &SAME);
    assert!(matches!(bench.run.phase, Phase::Forming(_)));
}

#[test]
fn a_worker_that_cannot_read_the_coordinators_data_defines_nothing() {
    let mut bench = listed(1, 8);
    let joined = bench.join(0, None);
    answer(&mut bench, &joined);
    let prepared = Prepared {
        checksums: Vec::from_iter((0..8).map(|at| Checksum::new(at + 1).filter(|_| at != 2))),
        bad: vec![(2, "permission denied".to_owned())],
        ..Prepared::default()
    };
    assert_eq!(
        refused(&bench.report(0, Report::Prepared(prepared))),
        "a/2.jpg: permission denied"
    );
    bench.join(1, None);
    assert_eq!(
        outcome(&bench.fail(1, FailureKind::Data, "no data folder")),
        None
    );
    assert!(bench.run.dataset.bad.is_empty());
}

#[test]
fn a_newcomer_does_not_end_a_run_that_still_decodes() {
    let mut bench = unlisted(2);
    (0..2).for_each(|id| drop(bench.join(id, None)));
    bench.read(0, &SAME);
    let stale = Scan {
        fingerprint: "other".to_owned(),
        ..scan()
    };
    refused(&bench.join_with(2, None, stale));
    bench.join(3, None);
    refused(&bench.read(3, &OTHER));
    bench.join(4, None);
    assert_eq!(
        outcome(&bench.fail(4, FailureKind::Data, "no data folder")),
        None
    );
    bench.read(1, &SAME);
    assert!(matches!(bench.run.phase, Phase::Forming(_)));
}

#[test]
fn a_rank_that_streams_another_file_is_refused_and_fails_its_next_spot_check() {
    let mut bench = stream(listed(2, MANY));
    // Not even --strict-data lets its corrupt file end the run.
    let asked = bench.report(1, decoded(5, 99, Some("is truncated")));
    let answered = answer(&mut bench, &asked);
    assert_left_out(&mut bench, &answered, 1, "differs from the coordinator's");
    assert_eq!(bench.report(0, decoded(5, 6, None)), []);
    assert!(
        to_decode(&bench.join_with(2, None, scan_of(MANY)))[0]
            .1
            .contains(&5)
    );
}

#[test]
fn a_bucket_decides_between_two_workers_whichever_has_read_first() {
    for order in [[(0, 6), (1, 99)], [(1, 99), (0, 6)]] {
        let mut bench = stream(listed_in(2, MANY, true));
        let [first, second] = order.map(|(id, sum)| bench.report(id, decoded(5, sum, None)));
        assert_eq!(
            (first, &second),
            (vec![], &vec![Action::ReadFiles(vec![5])])
        );
        let answered = answer(&mut bench, &second);
        assert_left_out(&mut bench, &answered, 1, "differs from the coordinator's");
        assert_eq!(bench.report(0, decoded(5, 6, None)), []);
    }
}

#[test]
fn without_the_coordinators_copy_the_stored_checksums_are_those_of_one_worker() {
    let mut bench = stream(unlisted(2));
    bench.report(0, decoded(5, 6, None));
    bench.report(1, decoded(6, 99, None));
    let actions = bench.report(1, decoded(5, 99, None));
    let Some(Action::Notify(Fact::FilesListed { files })) = actions.first() else {
        panic!("{actions:?}");
    };
    assert_eq!(
        [files[5].checksum, files[6].checksum],
        [Checksum::new(6), None]
    );
    assert_left_out(&mut bench, &actions, 1, "workers have different data");
}

#[test]
fn a_file_that_changes_is_named_as_such_and_costs_only_its_host() {
    let mut bench = stream(unlisted(2));
    bench.report(0, decoded(5, 6, None));
    let actions = bench.report(0, decoded(5, 99, None));
    assert_left_out(&mut bench, &actions, 0, "has changed during the run");
    // A change of the size needs no earlier checksum.
    assert_eq!(
        error(&bench.report(1, decoded(7, protocol::RESIZED.get(), None))),
        "the data on host has changed during the run: 1 with different content (a/7.jpg); restore the files, \
         and resume the run"
    );
}
