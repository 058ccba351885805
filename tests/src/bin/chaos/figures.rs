//! Measures the recovery time from the SIGKILL of a worker to the first step of the next generation.

use std::time::Duration;

use integration_tests::fault::kill_and_recover;
use integration_tests::table::median_and_maximum;
use integration_tests::{Run, caught, variable, words};

/// The number of samples in each measurement.
const SAMPLES: usize = 12;

/// Measures and prints the recovery time with a spare worker, with a replacement and with neither. Returns
/// whether all three measurements succeeded.
pub(crate) fn run(seed: u64) -> anyhow::Result<bool> {
    let load = std::fs::read_to_string("/proc/loadavg").unwrap_or_default();
    println!("\nload: {}", load.trim());
    println!("\n| SIGKILL of a worker | samples | median | maximum |\n|---|---:|---:|---:|");
    let mut random = fastrand::Rng::with_seed(seed);
    let spared = caught(|| apart(&["--max-restarts=0", "--spares=1"], &mut random));
    let replaced = caught(|| replaced(&mut random));
    let shrunk = caught(|| apart(&["--max-restarts=0", "--rejoin-timeout=0"], &mut random));
    let measured = [
        ("with a new worker", replaced),
        ("with a spare worker", spared),
        ("with the remaining worker", shrunk),
    ];
    let mut succeeded = Vec::new();
    for (name, seconds) in &measured {
        match seconds {
            Ok(seconds) => {
                let figures = median_and_maximum(seconds.clone());
                println!("| {name} | {} | {figures} |", seconds.len());
                succeeded.push((name, seconds));
            }
            Err(panic) => println!("| {name} | {panic} | |"),
        }
    }
    let is_complete = succeeded.len() == measured.len();
    if is_complete && let Some(file) = variable("RESULT") {
        std::fs::write(file, serde_json::to_string(&succeeded)? + "\n")?;
    }
    Ok(is_complete)
}

/// Starts a practically endless run with 50 steps per epoch. With the short epochs of the other runs, a third
/// of the steps would be slowed down by checkpoint writes.
fn endless(further: &[&str]) -> Run {
    let arguments = words("--model=resnet18 --epochs=5000 --patience=5000 --limit-per-class=100");
    let mut run = Run::small(2, &[&arguments, further].concat());
    run.until("a few steps", |run| run.steps() >= 10);
    run
}

/// Measures the recovery times with a replacement worker. All kills hit one run, at random moments of a step.
fn replaced(random: &mut fastrand::Rng) -> Vec<f64> {
    let mut run = endless(&[]);
    let mut seconds = Vec::new();
    for _ in 0..SAMPLES {
        std::thread::sleep(Duration::from_secs_f64(1.0 + random.f64()));
        seconds.push(time_to_recover(&mut run, random));
    }
    seconds
}

/// Measures each recovery time in a separate run, started with the `further` flags.
fn apart(further: &[&str], random: &mut fastrand::Rng) -> Vec<f64> {
    let sample = |_| {
        let mut run = endless(further);
        // Wait long enough for a spare worker to be ready.
        std::thread::sleep(Duration::from_secs_f64(2.0 + 0.5 * random.f64()));
        time_to_recover(&mut run, random)
    };
    (0..SAMPLES).map(sample).collect()
}

fn time_to_recover(run: &mut Run, random: &mut fastrand::Rng) -> f64 {
    run.until("two workers", |run| run.workers().len() >= 2);
    let worker = run.workers()[random.usize(..2)];
    kill_and_recover(run, worker).0
}
