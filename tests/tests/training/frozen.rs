//! Tests that the feature cache for frozen layers never changes a result, wherever it is and whoever filled
//! it.

use std::os::fd::AsRawFd;
use std::process::Stdio;

use integration_tests::baseline::Baseline;
use integration_tests::{KEPT, Run, STEADY, SYNC, flag, words, worker};
use rustix::fs::{MemfdFlags, SealFlags, fcntl_add_seals, memfd_create};

use crate::training::backbones::EXACT;

#[test]
fn workers_with_a_feature_cache_end_with_the_bits_of_those_without() {
    compare_with_a_full_cache(3);
}

fn compare_with_a_full_cache(workers: usize) {
    let arguments = [STEADY, SYNC, KEPT, &["--epochs=2"]].concat();
    // A machine cache whose file of features cannot grow.
    let images = tempfile::tempfile().expect("a file");
    images.set_len(1 << 24).expect("a size");
    let features = memfd_create("features", MemfdFlags::ALLOW_SEALING).expect("a file");
    fcntl_add_seals(&features, SealFlags::GROW).expect("a seal");
    let (images, features) = (images.as_raw_fd(), features.as_raw_fd());
    let cache = format!("1:{}:{images}:{features}", std::process::id());
    let keeping = Run::small(workers, &arguments).finish();
    let mut run = Run::small(workers, &[&arguments[..], &["--no-spawn"]].concat());
    let mut command = worker(&run.url());
    command
        .env("FINETUNE_MACHINE_CACHE", &cache)
        .stderr(Stdio::piped());
    let joined: Vec<_> = (0..workers).map(|_| command.spawn()).collect();
    Baseline::from(&keeping).assert_within(&run.finish(), EXACT);
    let warning = "the feature cache is full";
    assert!(!keeping.said().contains(warning));
    for worker in joined {
        let ended = worker.and_then(|worker| worker.wait_with_output());
        let said = ended.expect("the worker ran").stderr;
        assert!(String::from_utf8_lossy(&said).contains(warning));
    }
}

#[test]
fn the_result_is_that_of_the_whole_network_with_the_same_layers_frozen() {
    for images in ["--augment=none", "--augment=flip"] {
        let cut = [STEADY, KEPT, &[images, "--epochs=2"]].concat();
        let whole = Baseline::of(&[&cut[..], &["--freeze-batch-norm=false"]].concat());
        whole.assert_same(&Run::small(2, &cut).finish());
    }
}

#[test]
fn a_kill_and_a_resume_change_no_bit_up_to_the_epoch_that_trains_all_layers() {
    kill_and_resume(&["--batch-norm=ghost", "--global-batch=32"]);
}

fn kill_and_resume(batch_norm: &[&str]) {
    let further: &[&str] = &["--epochs=6", "--unfreeze-epoch=6", "--ema=0.8"];
    let baseline = Baseline::of(&[STEADY, SYNC, KEPT, further, batch_norm].concat());
    let mut run = Run::small(2, &baseline.arguments());
    run.until("the middle of the first epoch", |run| run.steps() >= 3);
    run.lose_worker(1);
    let stopped = run.interrupt();
    stopped.assert_said(130, &["outputs of stem to layer2"]);
    baseline.assert_within(&stopped.resume(&[]).finish(), EXACT);
}

/// Batches of 40 have groups of 16 and 24. One worker normalizes both in one pass or in two micro-batches, and the
/// first of three workers gets none.
#[test]
fn ghost_batch_norm_gives_the_same_weights_and_statistics_however_the_batch_is_divided() {
    let ghost = words("--batch-norm=ghost --image-size=48 --global-batch=40 --epochs=1");
    let sgd = ["--optimizer=sgd", "--layer-lr=1e-2"];
    let weights = |workers, more: &[&str]| {
        let ended = Run::small(workers, &[&ghost[..], &sgd, more].concat()).finish();
        Vec::from_iter(ended.weights().into_iter().flat_map(|(_, values)| values))
    };
    let alone = weights(1, &[]);
    let distance = |other: Vec<f32>| {
        assert!(other.iter().all(|weight| weight.is_finite()));
        let apart = |(one, other): (&f32, f32)| (one - other).abs() / one.abs().max(1.0);
        alone.iter().zip(other).map(apart).fold(0.0, f32::max)
    };
    for (workers, more) in [
        (1, "--micro-batch=16"),
        (2, "--verify-every=1"),
        (3, "--verify-every=1"),
    ] {
        let distance = distance(weights(workers, &[more]));
        assert!(distance < 2e-3, "{workers} workers, {more}: {distance}");
    }
    assert!(distance(weights(1, &["--batch-norm=sync"])) > 1e-2);
}

/// Frozen BatchNorm statistics must not be averaged over ranks: in floating point, the mean of three equal
/// numbers can differ from them.
#[test]
fn frozen_groups_keep_their_weights_and_statistics_where_ranks_average_the_others() {
    let per_rank = [STEADY, SYNC, &["--epochs=1", "--batch-norm=per-rank"]].concat();
    let before = Run::small(1, &per_rank).finish();
    let pretrained = flag("pretrained", before.path());
    let after = Run::small(3, &[&per_rank, KEPT, &[pretrained.as_str()]].concat());
    let after = after.finish();
    for ((name, before), (_, after)) in before.weights().iter().zip(&after.weights()) {
        let trains = ["layer3", "layer4", "fc"].map(|group| name.starts_with(group));
        assert_eq!(before != after, trains.contains(&true), "{name}");
    }
}

mod slow {
    use super::*;

    #[test]
    fn a_kill_and_a_resume_change_no_bit_with_synchronized_batch_norm() {
        kill_and_resume(&["--batch-norm=sync"]);
    }

    #[test]
    fn one_worker_with_a_feature_cache_ends_with_the_bits_of_one_without() {
        compare_with_a_full_cache(1);
    }
}
