//! Tests that with `--balance auto` a slow worker gets a smaller share of each batch, and that the result
//! matches that of equal shares.

#![allow(clippy::expect_used, reason = "a test fails by panicking")]

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use integration_tests::baseline::Baseline;
use integration_tests::{Run, STEADY, SYNC, pause, unpause};

/// Flags to add to [`STEADY`] for a run long enough to slow a worker down after its first steps.
const LONG: &[&str] = &["--epochs=5", "--patience=99", "--layer-lr=uniform=1e-6"];
const BATCH: u64 = 16;

/// A guard that lets a process run only a third of the time, until it is dropped.
struct Throttled {
    over: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Throttled {
    fn new(pid: u32) -> Self {
        let over = Arc::new(AtomicBool::new(false));
        let seen = Arc::clone(&over);
        let thread = std::thread::spawn(move || {
            while !seen.load(Ordering::Relaxed) {
                pause(pid);
                std::thread::sleep(Duration::from_millis(10));
                unpause(pid);
                std::thread::sleep(Duration::from_millis(5));
            }
        });
        Self {
            over,
            thread: Some(thread),
        }
    }
}

impl Drop for Throttled {
    fn drop(&mut self) {
        self.over.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            // The thread leaves the process running when it ends.
            let _ = thread.join();
        }
    }
}

/// Throttles the second of two workers. Synchronized BatchNorm keeps the result independent of the ranks'
/// shares.
#[test]
fn a_slow_rank_gets_less_and_the_result_stays() {
    let common = [STEADY, LONG, SYNC].concat();
    let mut run = Run::small(2, &[&common[..], &["--balance=auto"]].concat());
    run.until("the first steps", |run| run.steps() > 2);
    let throttled = Throttled::new(run.worker(1).expect("a worker"));
    run.until("other slices", |run| !run.events("rebalanced").is_empty());
    run.until("their metrics", |run| {
        let share = |rank| {
            let series = format!("finetune_batch_share_ratio{{rank=\"{rank}\"}}");
            run.metric(&series).unwrap_or_default()
        };
        share(0) > 0.5 && share(1) < 0.5 && (share(0) + share(1) - 1.0).abs() < 1e-9
    });
    drop(throttled);
    let ended = run.wait().left_no_process();
    ended.assert_said(0, &["rebalanced: from epoch"]);
    let change = &ended.events("rebalanced")[0];
    let samples: Vec<u64> = serde_json::from_value(change["samples"].clone()).expect("numbers");
    assert!(samples[0] > samples[1] && samples[1] > 0, "{change}");
    assert_eq!(samples.iter().sum::<u64>(), BATCH, "{change}");
    assert!(change["gain"].as_f64() >= Some(0.1), "{change}");
    // The tolerance allows for a different order of summation, in single precision over a few dozen steps.
    Baseline::of(&common).assert_within(&ended, 1e-4);
}
