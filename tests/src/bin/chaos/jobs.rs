//! Runs whole jobs that are drawn at random, side by side.

use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::ensure;
use integration_tests::fault::interrupt::interrupted;
use integration_tests::number;
use integration_tests::random_jobs::{self, Data, Job, Outcome};

/// Runs the jobs from the seed `first` on. Returns whether none has failed or was skipped.
pub(crate) fn run(first: u64) -> anyhow::Result<bool> {
    let jobs: u64 = number("JOBS")?.unwrap_or(40);
    let processors = std::thread::available_parallelism()?.get();
    let parallel = number("PARALLEL")?.unwrap_or(processors);
    ensure!(jobs > 0 && parallel > 0, "JOBS and PARALLEL are at least 1");
    let data = Data::generate()?;
    let next = AtomicU64::new(first);
    let [passed, refused, skipped, failed] = [0; 4].map(AtomicU64::new);
    let work = || {
        let seeds = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
        for seed in seeds.take_while(|seed| seed - first < jobs && !interrupted()) {
            let (count, verdict) = match random_jobs::run(seed, &data) {
                Outcome::Passed => (&passed, "passed".to_owned()),
                Outcome::Refused(message) => (&refused, format!("refused: {message}")),
                Outcome::Skipped => (&skipped, "SKIPPED".to_owned()),
                Outcome::Failed(fault) => (&failed, format!("FAILED: {fault}")),
            };
            count.fetch_add(1, Ordering::Relaxed);
            println!("SEED={seed} {}\n  {verdict}", Job::draw(seed));
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..parallel {
            scope.spawn(work);
        }
    });
    let [passed, refused, skipped, failed] =
        [passed, refused, skipped, failed].map(AtomicU64::into_inner);
    println!("\n{passed} passed, {refused} refused, {skipped} skipped, {failed} failed");
    // Some draws are invalid on purpose, but a flag that every job refuses would leave nothing tested.
    ensure!(jobs < 10 || refused <= jobs / 2, "most jobs were refused");
    Ok(failed + skipped == 0)
}
