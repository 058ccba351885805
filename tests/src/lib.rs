//! The harness for end-to-end tests. It starts the real binaries, waits for their output, injects faults, and
//! leaves no process behind. It panics when an expectation does not hold.

#![allow(clippy::expect_used, reason = "a test harness fails by panicking")]

mod ended;
mod lost_workers;
mod preload;
mod process;
mod programs;
mod run;
mod skip;

pub mod baseline;
pub mod disk;
pub mod fake_gpu;
pub mod fault;
pub mod injection_point;
pub mod memory;
pub mod metrics;
pub mod network;
pub mod random_jobs;
pub mod snapshot;
pub mod table;
pub mod tasks;

use std::path::Path;
use std::time::Duration;

pub use ended::{Ended, floats};
pub use lost_workers::{Cause, LostWorkers, NO_TIMEOUTS};
pub use preload::Preload;
pub use process::{
    Throttled, alive, assert_exited, assert_succeeded, kill, pause, resident_kib, terminate,
    unpause, within,
};
pub use programs::{
    binary, coordinator, copied, demo_set, flag, folder, judge, number, printed, scratch, seed,
    sorted, two_classes, variable, worker,
};
pub use run::Run;
use serde_json::Value;
pub use skip::skip;

/// The default limit on a wait. It only guards against a hang, so it allows for a very busy machine.
pub const TIMEOUT: Duration = Duration::from_secs(600);

/// The flags of a run that takes seconds: a few small demo images, and a result that does not depend on how
/// samples are sharded over ranks. A later occurrence of a flag overrides these.
pub const SMALL: &[&str] = &[
    "--data=demo",
    "--model=tiny",
    "--limit-per-class=12",
    "--image-size=32",
    "--global-batch=16",
    "--precision=fp32",
    "--batch-norm=frozen",
    "--device=cpu",
    "--threads-per-worker=1",
    "--layer-lr=uniform=1e-3",
    "--metrics-listen=127.0.0.1:0",
    "--metrics-linger=0",
    // On a busy machine, the default may end an interrupted run before its last files are written.
    "--grace=120",
];

/// Flags to add to [`SMALL`] for a run that is long enough for a fault in the middle. The learning rate is so
/// small that rounding errors, which Adam amplifies, do not show when weights are compared.
pub const STEADY: &[&str] = &[
    "--epochs=3",
    "--patience=9",
    "--layer-lr=uniform=1e-5",
    "--lr-schedule=constant",
    "--seed=11",
];
/// Flags to add to [`STEADY`] for tests that need a longer run.
pub const LONGER: &[&str] = &["--epochs=10", "--patience=15", "--layer-lr=uniform=1e-6"];
/// The flags of a run that lasts until the test stops it.
pub const ENDLESS: &[&str] = &["--epochs=500", "--patience=500"];
/// The flags of a run whose workers the test starts, and which waits for them however slow the machine is.
pub const PATIENT: &[&str] = &["--no-spawn", "--rejoin-timeout=170"];
/// The flags of a metrics server on a free port, which ends with the run.
pub const METRICS: &[&str] = &["--metrics-listen=127.0.0.1:0", "--metrics-linger=0"];
/// Flags to add to [`STEADY`] for synchronized BatchNorm, which uses the statistics of the global batch. The
/// image size leaves the last feature maps more than one pixel.
pub const SYNC: &[&str] = &["--batch-norm=sync", "--image-size=48"];
/// Flags to add to [`SMALL`] that freeze the first layers, so that the run uses the feature cache.
pub const KEPT: &[&str] = &["--freeze=stem,layer1,layer2", "--freeze-batch-norm"];
/// Flags to add to [`SMALL`] that enable every training option beyond plain Adam that is stateful, is random
/// or depends on the global batch.
pub const RECIPE: &[&str] = &[
    "--optimizer=adamw",
    "--weight-decay=0.05",
    "--clip-grad-norm=0.5",
    "--label-smoothing=0.1",
    "--class-weights=balanced",
    "--split=random",
    "--ema=0.8",
    "--freeze=stem,layer1",
    "--unfreeze-epoch=2",
    "--augment=randaugment",
    "--image-size=36",
    "--image-size-schedule=33:1,36",
    "--random-erasing=0.3",
    "--mixup=0.4",
    "--cutmix=1",
    "--drop-path=0.2",
];
/// The number of epochs in a run with [`STEADY`].
pub const STEADY_EPOCHS: usize = 3;
/// The number of steps per epoch in a run with [`STEADY`]: 96 samples in batches of 16.
pub const STEADY_STEPS: usize = 6;

/// Returns the text of a file, or an empty string if it cannot be read.
pub fn read(path: impl AsRef<Path>) -> String {
    String::from_utf8_lossy(&std::fs::read(path).unwrap_or_default()).into_owned()
}

/// Parses a text with one JSON value on each line.
pub fn json_lines(text: &str) -> Vec<Value> {
    let parse = |line| serde_json::from_str(line).expect(line);
    text.lines().map(parse).collect()
}

/// Checks that a text contains all of these strings.
#[track_caller]
pub fn assert_contains(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "no `{part}` in:\n{text}");
    }
}

/// Checks that a text contains none of these strings.
#[track_caller]
pub fn assert_lacks(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(!text.contains(part), "`{part}` in:\n{text}");
    }
}

/// Checks that a text is one line, which contains `part`.
#[track_caller]
pub fn assert_one_line(text: &str, part: &str) {
    assert_contains(text, &[part]);
    assert_eq!(text.lines().count(), 1, "{text}");
}

/// Splits a command line into its arguments, none of which may contain a space.
pub fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

/// Returns the complete records of a run directory's `events.jsonl` as plain JSON, without the program's
/// types.
pub fn journal(run_dir: &Path) -> Vec<Value> {
    let text = read(run_dir.join("events.jsonl"));
    let lines = text.lines();
    lines.flat_map(serde_json::from_str).collect()
}

/// Returns the records of one kind from a run directory's `events.jsonl`.
pub fn events(run_dir: &Path, kind: &str) -> Vec<Value> {
    let mut entries = journal(run_dir);
    entries.retain(|entry| entry["event"] == kind);
    entries
}

/// Runs `work`, and turns a panic into an error that holds the first line of its message. The full message
/// has already been printed.
pub fn caught<T: Send>(work: impl FnOnce() -> T + Send) -> Result<T, String> {
    std::thread::scope(|scope| {
        scope.spawn(work).join().map_err(|panic| {
            let text = panic.downcast_ref::<String>().map(String::as_str);
            let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
            let text = text.unwrap_or("the harness panicked");
            text.lines().next().unwrap_or_default().to_owned()
        })
    })
}
