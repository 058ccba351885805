//! A few seeds of `make random-jobs`. Each test first checks that its seeds still draw what they were chosen for.

use integration_tests::assert_contains;
use integration_tests::random_jobs::{self, Data, Job, Outcome};

fn assert_pass(jobs: &[(u64, &[&str])]) {
    let data = Data::generate().unwrap();
    for &(seed, drawn) in jobs {
        let job = Job::draw(seed).to_string();
        assert_contains(&job, drawn);
        let outcome = random_jobs::run(seed, &data);
        assert!(
            matches!(outcome, Outcome::Passed | Outcome::Skipped),
            "SEED={seed} {job}: {outcome:?}"
        );
    }
}

#[test]
fn jobs_on_two_hosts_pass() {
    assert_pass(&[
        (1, &["Sweep", "has_launchers: true"]),
        (33, &["AutoWithoutTrials", "Some(200)", "--warmup-epochs"]),
    ]);
}

#[test]
fn jobs_on_spawned_workers_pass() {
    assert_pass(&[
        (6, &["fake GPUs", "a worker, SIGKILL"]),
        (31, &["AutoWithTrials", "--unfreeze-epoch"]),
    ]);
}

#[test]
fn jobs_with_a_multilayer_head_pass() {
    assert_pass(&[
        (34, &["AutoWithTrials", "fake GPUs", "--head=multilayer"]),
        (5455, &["--folds=2", "--head=multilayer"]),
    ]);
}

mod slow {
    use super::assert_pass;

    #[test]
    fn jobs_with_a_flapping_link_a_black_hole_or_a_rotated_token_pass() {
        assert_pass(&[
            (195, &["flapping link"]),
            (42, &["black hole"]),
            (3, &["rotated token"]),
        ]);
    }
}
