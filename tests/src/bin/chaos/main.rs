//! Injects faults into runs of the real programs, and fails if one ends wrongly. `SEED` repeats the random choices, and
//! `BINARIES` is the folder of other programs to test.
//!
//! `make chaos` injects every fault at every point of a local run, and measures recovery times.
//! - `ONLY` selects the faults whose name contains it. `ONLY=figures` only measures, and `RESULT` names a JSON file.
//! - `MINUTES` injects random faults into long runs for that time instead.
//! - `GPU=fake` kills workers on the fake GPU, for 4 minutes or `MINUTES`.
//! - `FLAGS` adds coordinator flags, such as `--batch-norm=sync --spares=1 --verify-every=3`.
//!
//! `make nemesis` injects random faults into hosts that are network namespaces, for 10 minutes or `MINUTES`. It takes
//! `ONLY` and `FLAGS` too. `tests/judge/judge.py`, which shares no code with the programs, checks each run directory.
//! - `TOLERANCE` is the largest allowed difference from the result of a fault-free run. Synchronized BatchNorm needs
//!   `FLAGS="--batch-norm=sync --image-size=48" TOLERANCE=0.01`: Adam amplifies rounding errors, so that the weights of
//!   two and of three ranks differed by 3e-3.
//!
//! `make random-jobs` draws whole jobs: their data, settings, hosts and faults.
//! - `JOBS` is the number of jobs, 40 by default. Each has the seed after that of the one before.
//! - `PARALLEL` is the number of jobs that run side by side, by default that of the processors.

#![allow(clippy::expect_used, reason = "a test harness fails by panicking")]

mod figures;
mod jobs;
mod matrix;
mod rounds;

use std::process::ExitCode;

use anyhow::bail;
use integration_tests::fault::interrupt;
use integration_tests::{STEADY, number, seed, variable};

fn main() -> anyhow::Result<ExitCode> {
    let seed = seed()?;
    println!("SEED={seed}");
    let (flags, only) = (variable("FLAGS").unwrap_or_default(), variable("ONLY"));
    let (flags, only) = (Vec::from_iter(flags.split_whitespace()), only.as_deref());
    // Use a realistic model, whose state takes time to write and to send.
    let settings = |more: &[&'static str]| [&["--model=resnet18"], STEADY, more, &flags].concat();
    let is_on_gpu = variable("GPU").is_some_and(|gpu| gpu == "fake");
    let is_right = match (std::env::args().nth(1).as_deref(), number("MINUTES")?) {
        (Some("random-jobs"), _) => interrupt::watch().and_then(|()| jobs::run(seed))?,
        (Some("nemesis"), minutes) => {
            let settings = settings(&["--epochs=6"]);
            rounds::on_hosts(&settings, only, minutes.unwrap_or(10.0), seed)?
        }
        (Some(other), _) => bail!("`{other}` is neither `nemesis` nor `random-jobs`"),
        (None, minutes) if is_on_gpu => {
            rounds::on_fake_gpu(&settings(&[]), minutes.unwrap_or(4.0), seed)?
        }
        (None, Some(minutes)) => rounds::local(&settings(&[]), minutes, seed)?,
        (None, None) => {
            let measures = only.is_none_or(|only| only == "figures");
            matrix::run(&settings(&[]), only, seed) & (!measures || figures::run(seed)?)
        }
    };
    if is_right && !interrupt::interrupted() {
        println!("\nall runs have ended right");
        return Ok(ExitCode::SUCCESS);
    }
    println!("\nfailed; repeat with SEED={seed}");
    Ok(ExitCode::FAILURE)
}
