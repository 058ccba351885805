//! The harness of the tests of whole runs: it starts the real binaries, waits for their output,
//! injects faults, and leaves no process behind. It panics when an expectation does not hold.

#![allow(clippy::expect_used, reason = "a test harness fails by panicking")]

mod ended;
mod preload;
mod process;
mod programs;
mod run;

pub mod baseline;
pub mod disk;
pub mod fake_gpu;
pub mod fault;
pub mod injection_point;
pub mod memory;
pub mod metrics;
pub mod network;
pub mod table;

use std::path::Path;

use serde_json::Value;

pub use ended::Ended;
pub use preload::Preload;
pub use process::{
    alive, assert_exited, assert_succeeded, kill, pause, resident_kib, terminate, unpause, within,
};
pub use programs::{
    binary, coordinator, copied, demo_set, folder, scratch, sorted, two_classes, variable, worker,
};
pub use run::Run;

/// The settings of a run that takes seconds: few small demo images, and a result that does not
/// depend on which rank has which samples. Of a flag that is given again, the last one counts.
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
];

/// In addition to [`SMALL`]: long enough for a fault in the middle, and with a learning rate so
/// small that rounding errors, which Adam amplifies, do not show when weights are compared.
pub const STEADY: &[&str] = &[
    "--epochs=3",
    "--patience=9",
    "--layer-lr=uniform=1e-5",
    "--lr-schedule=constant",
    "--seed=11",
];
/// In addition to [`STEADY`], for what needs time within a run.
pub const LONGER: &[&str] = &["--epochs=15", "--patience=15", "--layer-lr=uniform=1e-6"];
/// For a run that the test ends.
pub const ENDLESS: &[&str] = &["--epochs=500", "--patience=500"];
/// In addition to [`STEADY`]: BatchNorm trains, by the statistics of the global batch. Its last layers
/// have more than one pixel.
pub const SYNC: &[&str] = &["--batch-norm=sync", "--image-size=48"];
/// In addition to [`SMALL`]: the outputs of the first layers are computed once, and kept.
pub const KEPT: &[&str] = &["--freeze=stem,layer1,layer2", "--freeze-batch-norm"];
/// In addition to [`SMALL`]: all that has a state, is random, or depends on the global batch, beside
/// plain Adam.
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
];
/// The epochs of a run with [`STEADY`].
pub const STEADY_EPOCHS: usize = 3;
/// The steps of each epoch: 96 samples in batches of 16.
pub const STEADY_STEPS: usize = 6;

/// The text of a file; of one that does not exist, that of an empty one.
pub fn read(path: impl AsRef<Path>) -> String {
    String::from_utf8_lossy(&std::fs::read(path).unwrap_or_default()).into_owned()
}

/// The complete lines of `events.jsonl` in a run directory, read without the types of the program.
pub fn journal(run_dir: &Path) -> Vec<Value> {
    let text = read(run_dir.join("events.jsonl"));
    let lines = text.lines();
    lines.flat_map(serde_json::from_str).collect()
}

/// Those of one kind.
pub fn events(run_dir: &Path, kind: &str) -> Vec<Value> {
    let mut entries = journal(run_dir);
    entries.retain(|entry| entry["event"] == kind);
    entries
}

/// Runs `work` and turns a panic of the harness, which it has printed already, into an error: the
/// first line of its message.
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
