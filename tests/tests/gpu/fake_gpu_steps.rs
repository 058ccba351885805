//! Counts the CUDA calls of a training step on the fake GPU. The counts may fall, but must never rise.

use std::collections::HashMap;

use integration_tests::fake_gpu::FakeGpu;
use integration_tests::{KEPT, METRICS, Run, SMALL, STEADY, demo_set, flag, words};

use crate::training::backbones::{FEW, pretrained};
use crate::training::own_models::MODEL;

/// The numbers of CUDA calls in one training step.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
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
        "--device=cuda",
        "--precision=bf16",
        "--batch-norm=per-rank",
        "--image-size=64",
        // The final predictions are part of the trace, so a busy machine must not skip them.
        "--grace=200",
    ];
    let flags = [SMALL, STEADY, &ours, further].concat();
    let mut run = Run::start_with(&flags, |command| {
        gpu.prepare(command, "0,1");
        command
            .env("FAKEGPU_TRACE", "1")
            .env("FAKEGPU_REFUSED_RECORDINGS", refused.to_string());
    });
    run.until("rank 0", |run| run.worker(0).is_some());
    let rank_0 = run.workers()[0];
    let ended = run.finish();
    Some((gpu.trace(rank_0), ended.said()))
}

/// Returns local rank 0's most common numbers of CUDA calls in a training step, from one batch to the next.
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
    let usual = seen.iter().max_by_key(|(_, times)| **times);
    let (step, &times) = usual.expect("the trace has steps");
    assert!(times >= 6, "only {times} steps are alike: {seen:#?}");
    Some(step.clone())
}

/// Checks the numbers of CUDA kernel launches, memory copies and host synchronizations in a typical training step.
fn assert_steady(workers: usize, further: &[&str], launches: usize, copies_on_device: usize) {
    let Some(counted) = steady(workers, further) else {
        return;
    };
    // Several ranks vote on the step: each waits for its collectives, all-reduces a ballot, and waits for the sum.
    let votes = usize::from(workers > 1);
    // They also concatenate, scale, all-reduce and store BatchNorm's running statistics.
    let statistics = 4 * votes;
    let step = Counts {
        launches: launches + votes + statistics,
        copies_to_device: votes,
        copies_to_host: 1 + votes,
        copies_on_device,
        synchronisations: 2 * votes,
    };
    assert_eq!(counted, step, "lower the figures if there are fewer");
}

/// A small step replays two CUDA graphs: one for the gradients and one for the optimizer update.
#[test]
fn small_steps_are_replayed() {
    assert_steady(1, &[], 4, 3);
}

#[test]
fn small_steps_of_two_ranks_are_replayed_around_their_all_reduce() {
    assert_steady(2, &[], 6, 3);
}

/// The crops, flips and affine transforms of a batch take seven launches, and nothing is copied from the host. The one
/// further copy on the device brings the keys of the step's dropout masks to the graph's input.
#[test]
fn augmentation_on_the_device_and_an_exported_model_with_dropout_need_no_host() {
    let flags = [MODEL, "--augment=standard", "--affine-degrees=15"];
    assert_steady(1, &flags, 4 + 7, 3 + 1);
    assert_steady(2, &flags, 6 + 7, 3 + 1);
}

/// Large steps run eagerly, without CUDA graphs, so that the all-reduce overlaps the backward pass.
#[test]
fn large_steps_of_two_ranks_are_launched() {
    let many = words("--limit-per-class=100 --validation-fraction=0.02 --epochs=5");
    let large = |flags| [&many[..], &words(flags)].concat();
    assert_steady(2, &large("--global-batch=256"), 6, 3);
    // DDP overlaps the all-reduce bucket by bucket, and the gradients of `tiny` are too small for its 25 MiB buckets.
    assert_steady(2, &large("--global-batch=258 --model=resnet18"), 390, 2);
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

/// Trains `model` with its default recipe and the `further` flags on several GPUs, and checks that at least `replayed` steps of rank 0
/// take two graph launches, no collective inside the graphs, and at most 30 launches in all. A step is counted
/// from one graph of the gradients to the next, so some also contain the validation or the checkpoint of an epoch.
fn assert_default_recipe_scales(model: &str, gpus: usize, further: &[&str], replayed: usize) {
    let Some(gpu) = FakeGpu::new() else { return };
    let folder = tempfile::tempdir().expect("a temporary folder");
    let ours = [
        &format!("--model={model}"),
        &pretrained(folder.path(), model),
        &format!("--workers={gpus}"),
        "--device=cuda",
        "--precision=bf16",
        // On a busy machine, a timeout would form a new group, which captures its graphs again.
        "--collective-timeout=120",
        "--stall-timeout=170",
        "--grace=170",
    ];
    let features = match model {
        "convnext_tiny" => 768,
        "efficientnet_b0" => 1280,
        "vit_small_patch14_dinov2" => 384,
        _ => 128,
    };
    let mut run = Run::start_with(&[further, &ours].concat(), |command| {
        gpu.prepare(command, "0,1,2,3,4,5,6,7");
        command.env("FAKEGPU_TRACE", "1");
        command.env("FAKEGPU_IDENTITY_ROWS", (features + 1).to_string());
    });
    run.until("a group", |run| !run.events("formed").is_empty());
    let rank_0 = run.workers()[0];
    let ended = run.finish();
    let (trace, said) = (gpu.trace(rank_0), ended.said());
    assert_eq!(ended.events("lost").len(), 0, "{said}");
    let warning = format!("too small for {gpus} GPUs");
    assert_eq!(said.matches(&warning).count(), 1, "{said}");
    assert!(!trace.contains("record nccl"), "a collective is captured");
    let between: Vec<&str> = trace.split(": launch graph\n").skip(1).collect();
    let count = |step: &[&str; 2]| 2 + step.concat().matches(": launch ").count();
    let launches: Vec<usize> = between.as_chunks().0.iter().map(count).collect();
    println!("{model} on {gpus} GPUs: {launches:?}");
    let few = launches.iter().filter(|launches| **launches <= 30);
    assert!(few.count() >= replayed, "{model}: {launches:?}");
}

/// Of three epochs with five steps each, eleven steps follow the capture. Each of the two epoch ends between
/// them adds launches to at most two. Misses of a feature cache would add launches to all.
fn assert_recipe_scales(recipe: &str, gpus: usize) {
    // The demo set has defaults of its own, so its images are passed as a folder.
    let data = flag("data", demo_set());
    // Without a batch size, the default recipe would train on one GPU.
    let own = format!(
        "--recipe={recipe} --global-batch=32 --limit-per-class=20 --image-size=33 --epochs=3"
    );
    let own = words(&own);
    let flags = [METRICS, &own, &[&data, "--threads-per-worker=1"]].concat();
    assert_default_recipe_scales("tiny", gpus, &flags, 7);
}

#[test]
fn the_default_recipe_is_replayed_on_two_gpus() {
    assert_recipe_scales("default", 2);
}

#[test]
fn transfer_is_replayed_on_two_gpus() {
    assert_recipe_scales("transfer", 2);
}

/// Checks that `--recipe auto` replays CUDA graphs. The flags fix every hyperparameter, so the recipe runs no trials.
fn assert_auto_scales(model: &str, gpus: usize) {
    let chosen = "--recipe=auto --head=random --freeze=none --layer-lr=1e-4 --hflip=0.5 --vflip=0 --epochs=1 --global-batch=8 --limit-per-class=9";
    assert_default_recipe_scales(model, gpus, &[FEW, &words(chosen)].concat(), 4);
}

/// The number of kernel launches must grow neither with the parameter groups, of which the ViT has the most, nor with
/// EfficientNet's ghost BatchNorm.
#[test]
fn the_auto_recipe_is_replayed_on_two_gpus() {
    for model in [
        "convnext_tiny",
        "vit_small_patch14_dinov2",
        "efficientnet_b0",
    ] {
        assert_auto_scales(model, 2);
    }
}

#[test]
fn the_auto_recipe_is_replayed_on_eight_gpus() {
    assert_auto_scales("tiny", 8);
}

mod slow {
    use super::*;

    #[test]
    fn transfer_is_replayed_on_eight_gpus() {
        assert_recipe_scales("transfer", 8);
    }

    /// After the linear probe, the model is fine-tuned for six steps. The last two replay the CUDA graphs, and one of
    /// them may also launch the kernels that copy a checkpoint, so only one is required to have few launches.
    #[test]
    fn the_default_recipe_of_every_other_family_is_replayed_on_two_gpus() {
        let flags = [FEW, &["--epochs=2", "--global-batch=4"]].concat();
        for model in [
            "convnext_tiny",
            "efficientnet_b0",
            "vit_small_patch14_dinov2",
        ] {
            assert_default_recipe_scales(model, 2, &flags, 1);
        }
    }
}
