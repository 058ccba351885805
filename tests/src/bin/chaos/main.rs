//! `make chaos` injects every fault at every point of a run of real processes, or random faults for some
//! minutes. It fails if any result differs from that of a fault-free run.
//!
//! Environment variables:
//! - `SEED` repeats the random choices of an earlier invocation.
//! - `MINUTES` injects random faults into long runs for that time.
//! - `FLAGS` adds coordinator flags, such as `--batch-norm=sync --spares=1 --verify-every=3`.
//! - `GPU=fake` kills workers on the fake GPU, for 4 minutes or `MINUTES`.
//! - `ONLY` selects the faults whose name contains it. `ONLY=figures` only measures recovery times.
//! - `RESULT` names a JSON file for the recovery times.

#![allow(clippy::expect_used, reason = "a test harness fails by panicking")]

mod figures;
mod launcher;
mod matrix;
mod random;

use std::process::ExitCode;

use integration_tests::{STEADY, number, seed, variable};

fn main() -> anyhow::Result<ExitCode> {
    let seed = seed()?;
    println!("SEED={seed}");
    let flags = variable("FLAGS").unwrap_or_default();
    // Use a realistic model, whose state takes time to write and to send.
    let mut settings = [&["--model=resnet18"], STEADY].concat();
    settings.extend(flags.split_whitespace());
    let minutes = number("MINUTES")?;
    let same = if variable("GPU").is_some_and(|gpu| gpu == "fake") {
        random::run_on_fake_gpu(&settings, minutes.unwrap_or(4.0), seed)?
    } else if let Some(minutes) = minutes {
        random::run(&settings, minutes, seed)?
    } else {
        let only = variable("ONLY");
        let figures = only.as_deref().is_none_or(|only| only == "figures");
        let same = matrix::run(&settings, only.as_deref(), seed);
        same & (!figures || figures::run(seed)?)
    };
    Ok(if same {
        println!("\nall results are the same");
        ExitCode::SUCCESS
    } else {
        println!("\nresults differ; repeat with SEED={seed}");
        ExitCode::FAILURE
    })
}
