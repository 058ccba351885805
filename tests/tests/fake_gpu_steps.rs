//! Counts the CUDA calls of a training step on the fake GPU. The counts may fall, but must never rise.

use std::collections::HashMap;

use integration_tests::fake_gpu::FakeGpu;
use integration_tests::{KEPT, Run, SMALL, STEADY};

/// The numbers of CUDA calls in one training step.
#[derive(Debug, Default, Clone, PartialEq, Eq, Hash)]
struct Counts {
    launches: usize,
    copies_to_device: usize,
    copies_to_host: usize,
    copies_on_device: usize,
    synchronisations: usize,
}

impl Counts {
    fn of(calls: &[&str]) -> Self {
        let count = |what: &str| calls.iter().filter(|call| call.contains(what)).count();
        Self {
            launches: count(": launch "),
            copies_to_device: count(": copy to device"),
            copies_to_host: count(": copy to host"),
            copies_on_device: count(": copy on device"),
            synchronisations: count(": synchronize "),
        }
    }
}

/// Trains with the first `refused` CUDA graph captures failing. Returns local rank 0's trace of device calls,
/// and the output of all processes.
fn traced(workers: usize, further: &[&str], refused: usize) -> Option<(String, String)> {
    let gpu = FakeGpu::new()?;
    let workers = format!("--workers={workers}");
    let ours = [
        &workers,
        "--model=resnet18",
        "--device=cuda",
        "--precision=bf16",
        "--batch-norm=per-rank",
        "--image-size=64",
    ];
    let flags = [SMALL, STEADY, &ours, further].concat();
    let mut run = Run::start_with(&flags, |command| {
        gpu.prepare(command, "0,1");
        command
            .env("FAKEGPU_TRACE", "1")
            .env("FAKEGPU_REFUSED_RECORDINGS", refused.to_string());
    });
    run.until("workers", |run| run.steps() > 0);
    let rank_0 = run.workers()[0];
    let ended = run.wait().succeeded();
    Some((gpu.trace(rank_0), ended.said()))
}

/// Returns local rank 0's most common call counts for a step, from one batch to the next.
fn steady(workers: usize, further: &[&str]) -> Option<Counts> {
    let (trace, _) = traced(workers, further, 0)?;
    assert!(!trace.contains("loader: "), "the images are on the device");
    let calls: Vec<&str> = trace.lines().collect();
    // Each step has one addcmul, which normalizes the batch's images.
    let steps = calls.split_inclusive(|call| call.contains("addcmul"));
    let mut seen = HashMap::<Counts, usize>::new();
    for step in steps.skip(1) {
        *seen.entry(Counts::of(step)).or_default() += 1;
    }
    let usual = seen.into_iter().max_by_key(|(_, times)| *times);
    let (step, times) = usual.unwrap_or_default();
    assert!(times >= 6, "{times} steps are alike");
    Some(step)
}

/// Checks the call counts of a typical step. With several ranks, the host may synchronize once, since no
/// update may follow a failed all-reduce. Whether it does depends on the speed of the all-reduce.
fn assert_steady(workers: usize, further: &[&str], launches: usize, copies_on_device: usize) {
    let Some(counted) = steady(workers, further) else {
        return;
    };
    let step = Counts {
        launches,
        copies_to_device: 0,
        copies_to_host: 1,
        copies_on_device,
        synchronisations: counted.synchronisations.min(workers - 1),
    };
    assert_eq!(counted, step, "lower the figures if there are fewer");
}

/// A small step replays two CUDA graphs: one for the gradients and one for the optimizer update.
#[test]
fn small_steps_are_replayed() {
    assert_steady(1, &[], 5, 4);
}

#[test]
fn small_steps_of_two_ranks_are_replayed_around_their_all_reduce() {
    assert_steady(2, &[], 7, 4);
}

/// Large steps run eagerly, without CUDA graphs, so that the all-reduce overlaps the backward pass.
#[test]
fn large_steps_of_two_ranks_are_launched() {
    let large = ["--limit-per-class=80", "--global-batch=130"];
    assert_steady(2, &large, 387, 3);
}

/// With the feature cache, the stem runs in the first epoch only. Its max pooling, the model's only one,
/// shows that.
#[test]
fn frozen_layers_compute_nothing_after_the_first_epoch() {
    let stems = |epochs| {
        let (trace, _) = traced(1, &[KEPT, &[epochs]].concat(), 1)?;
        Some(trace.matches("max_pool_forward").count())
    };
    let once = stems("--epochs=1");
    assert_ne!(once, Some(0));
    assert_eq!(stems("--epochs=3"), once);
}

/// If the gradients' graph cannot be captured, the update runs eagerly too. A replayed update would read the
/// gradients of the captured step.
#[test]
fn without_a_recording_of_the_gradients_the_update_is_launched_too() {
    let Some((trace, said)) = traced(1, &[], 1) else {
        return;
    };
    assert_eq!(said.matches("cannot capture").count(), 1, "{said}");
    assert!(!trace.contains("launch graph"), "a graph is replayed");
}
