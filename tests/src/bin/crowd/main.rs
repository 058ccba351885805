//! `crowd WORKERS SECONDS` runs a real coordinator with many simulated workers, so that the dashboards can be tested
//! with a large run. It fails if a worker loses its session.

mod worker;

use std::time::Duration;

use anyhow::bail;
use integration_tests::Run;
use rustix::process::{Resource, getrlimit, setrlimit};
use tokio::task::JoinSet;

const STEPS: usize = 6;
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
    // A fifth of the images go to the validation set.
    let (url, files) = (coordinator.url(), global_batch * STEPS * 5 / 4);
    let mut sessions =
        JoinSet::from_iter((0..workers).map(|at| worker::session(url.clone(), files, at)));
    match tokio::time::timeout(Duration::from_secs(seconds as u64), sessions.join_next()).await {
        Ok(Some(ended)) => ended?,
        _ => Ok(()),
    }
}
