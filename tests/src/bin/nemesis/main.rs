//! `make nemesis` trains on hosts that are network namespaces, under random faults of every kind.
//! `tests/judge/judge.py`, which shares no code with the programs, checks each run directory. The namespaces
//! need root.
//!
//! Environment variables:
//! - `SEED` repeats the faults from the run with that seed onward.
//! - `MINUTES` is how long to keep starting runs, 10 by default.
//! - `ONLY` selects the faults whose name contains it.
//! - `FLAGS` adds coordinator flags.
//! - `TOLERANCE` is the largest allowed difference from the result of a fault-free run.
//!
//! `FLAGS="--batch-norm=sync --image-size=48" TOLERANCE=0.01` trains BatchNorm too. After six epochs on three
//! ranks instead of two, losses differed by 1e-4 and weights by 3e-3. On two ranks whose initial weights
//! differed in the last bit, they differed by 9e-4 and 5e-3. The cause is rounding error, which Adam
//! amplifies.

#![allow(
    clippy::expect_used,
    reason = "a panic of the harness is a finding of its run"
)]

mod cluster;
mod fault;
mod interrupt;
mod round;
mod verdict;

use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::ensure;
use fault::Deck;
use integration_tests::table::by_fault;
use integration_tests::{STEADY, number, seed, variable};
use verdict::{TOLERANCE, Twin};

/// Flags in addition to [`STEADY`] that make a run long enough for several faults.
const LONGER: &[&str] = &["--epochs=6", "--model=resnet18"];

fn main() -> anyhow::Result<ExitCode> {
    interrupt::watch()?;
    let first: u64 = seed()?;
    let minutes = number("MINUTES")?.unwrap_or(10.0);
    ensure!(minutes > 0.0, "MINUTES is more than 0");
    let tolerance = number("TOLERANCE")?.unwrap_or(TOLERANCE);
    let (flags, only) = (variable("FLAGS").unwrap_or_default(), variable("ONLY"));
    let mut settings = [STEADY, LONGER].concat();
    settings.extend(flags.split_whitespace());
    let deck = Deck::new(only.as_deref())?;

    println!("SEED={first}");
    println!("a run without faults");
    let twin = Twin::run(&settings, tolerance)?;
    let end = Instant::now() + Duration::from_secs_f64(60.0 * minutes);
    let (mut rows, mut findings) = (Vec::new(), 0);
    for seed in first.. {
        if Instant::now() >= end || interrupt::interrupted() {
            break;
        }
        println!("\nSEED={seed}");
        let round = round::run(&settings, &deck, seed, &twin);
        for finding in &round.findings {
            println!("  FOUND {finding}");
        }
        if let Some(evidence) = &round.evidence {
            println!("  its files: {}", evidence.display());
        }
        findings += round.findings.len();
        rows.extend(round.faults);
    }
    println!("\n{}", by_fault(&rows));
    let ended = match findings {
        0 if interrupt::interrupted() => "interrupted".to_owned(),
        0 => "no invariant is broken".to_owned(),
        _ => format!("{findings} findings"),
    };
    println!("\n{ended}; SEED={first} repeats this");
    let failed = findings > 0 || interrupt::interrupted();
    Ok(ExitCode::from(u8::from(failed)))
}
