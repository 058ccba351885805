//! `crowd WORKERS SECONDS` load-tests a real coordinator with many simulated workers. It prints the time that
//! they take to register, the coordinator's CPU, memory and scrape time, and the wait for the next epoch's
//! plan. It fails if a worker loses its session.

mod measure;
mod worker;

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use integration_tests::Run;
use rustix::process::{Resource, getrlimit, setrlimit};
use tokio::sync::watch;
use worker::Shared;

const STEPS: usize = 6;
const STEP_TIME: Duration = Duration::from_secs(1);
/// The number of samples per worker in each step.
const SAMPLES: usize = 2;

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    let number = |at: usize| std::env::args().nth(at).and_then(|text| text.parse().ok());
    let (Some(workers), Some(seconds)) = (number(1), number(2)) else {
        bail!("usage: crowd WORKERS SECONDS");
    };
    // Each worker needs a file descriptor here and in the coordinator, which inherits the limit.
    let mut descriptors = getrlimit(Resource::Nofile);
    descriptors.current = descriptors.maximum;
    setrlimit(Resource::Nofile, descriptors)?;

    let global_batch = workers * SAMPLES;
    let arguments = [
        "--no-spawn",
        "--insecure",
        "--data=demo",
        "--device=cpu",
        "--epochs=1000",
        "--patience=999",
        "--stall-timeout=600",
        "--listen=127.0.0.1:0",
        "--metrics-listen=127.0.0.1:0",
        &format!("--workers={workers}"),
        &format!("--global-batch={global_batch}"),
    ];
    let mut coordinator = Run::start_with(&arguments, |command| {
        command.env("RUST_LOG", "warn");
    });
    let shared = Arc::new(Shared {
        url: coordinator.url(),
        // A fifth of the images go to the validation set.
        files: global_batch * STEPS * 5 / 4,
        step_time: STEP_TIME,
        record: Default::default(),
    });
    let (end, ended) = watch::channel(false);
    let began = Instant::now();
    let tasks: Vec<_> = (0..workers)
        .map(|at| tokio::spawn(worker::run(shared.clone(), at, ended.clone())))
        .collect();
    measure::registration(&shared, workers, began).await?;
    measure::load(&coordinator, Duration::from_secs(seconds as u64)).await?;

    let (waits, lost) = shared.record(|record| (record.waits.clone(), record.lost.clone()));
    let longest = waits.iter().max().copied().unwrap_or_default();
    println!(
        "{} epochs; from the last report of an epoch to the last plan of the next at most {:.3} s",
        waits.len(),
        longest.as_secs_f64()
    );
    // Sending fails only if all workers have already failed.
    let _ = end.send(true);
    for task in tasks {
        task.await?;
    }
    ensure!(
        lost.is_empty(),
        "{} workers lost their session: {}",
        lost.len(),
        lost.join("; ")
    );
    Ok(())
}
