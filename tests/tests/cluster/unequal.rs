//! Tests that with `--balance auto` a slow worker gets a smaller share of each batch, and that the result
//! matches that of equal shares.

use integration_tests::baseline::Baseline;
use integration_tests::{Run, STEADY, SYNC, Throttled};

/// Flags to add to [`STEADY`] for a run long enough to measure a slow worker for several epochs.
const LONG: &[&str] = &["--epochs=5", "--patience=99", "--layer-lr=uniform=1e-6"];
const BATCH: u64 = 16;

/// Throttles the second of two workers. Synchronized BatchNorm keeps the result independent of the ranks'
/// shares.
#[test]
fn a_slow_rank_gets_less_and_the_result_stays() {
    let common = [STEADY, LONG, SYNC].concat();
    let mut run = Run::small(2, &[&common[..], &["--balance=auto"]].concat());
    run.until("a group", |run| !run.events("formed").is_empty());
    let throttled = Throttled::new(run.worker(1).expect("a worker"));
    run.until("other slices", |run| {
        let share = |rank| {
            let series = format!("finetune_batch_share_ratio{{rank=\"{rank}\"}}");
            run.metric(&series).unwrap_or_default()
        };
        share(0) > 0.5 && share(1) < 0.5 && (share(0) + share(1) - 1.0).abs() < 1e-9
    });
    drop(throttled);
    let ended = run.wait().left_no_process();
    ended.assert_said(0, &["rebalanced: from epoch"]);
    // Other processes on the machine can cause further changes, in either direction.
    let mut changes = ended.events("rebalanced").into_iter();
    let change =
        changes.find(|change| change["samples"][0].as_u64() > change["samples"][1].as_u64());
    let change = change.expect("a change in favour of rank 0");
    let samples: Vec<u64> = serde_json::from_value(change["samples"].clone()).expect("numbers");
    assert!(samples[1] > 0, "{change}");
    assert_eq!(samples.iter().sum::<u64>(), BATCH, "{change}");
    assert!(change["gain"].as_f64() >= Some(0.1), "{change}");
    // The tolerance allows for a different order of summation, in single precision over a few dozen steps.
    Baseline::of(&common).assert_within(&ended, 1e-4);
}
