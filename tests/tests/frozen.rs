//! Tests that the feature cache for frozen layers never changes a result, wherever it is and whoever filled
//! it.

#![allow(clippy::expect_used, reason = "a test fails by panicking")]

use std::os::fd::AsRawFd;
use std::process::Stdio;

use integration_tests::baseline::Baseline;
use integration_tests::{KEPT, Run, STEADY, SYNC, events, kill, worker};
use rustix::fs::{MemfdFlags, SealFlags, fcntl_add_seals, memfd_create};
use rustix::process::Signal;

/// A tolerance that requires exact equality.
const EXACT: f64 = f64::MIN_POSITIVE;

#[test]
fn workers_that_keep_outputs_end_with_the_bits_of_those_that_cannot() {
    let arguments = [STEADY, SYNC, KEPT].concat();
    // A machine cache whose file of features cannot grow.
    let images = tempfile::tempfile().expect("a file");
    images.set_len(1 << 24).expect("a size");
    let features = memfd_create("features", MemfdFlags::ALLOW_SEALING).expect("a file");
    fcntl_add_seals(&features, SealFlags::GROW).expect("a seal");
    let (images, features) = (images.as_raw_fd(), features.as_raw_fd());
    let cache = format!("1:{}:{images}:{features}", std::process::id());
    for workers in 1..=3 {
        let keeping = Run::small(workers, &arguments).wait().succeeded();
        let mut run = Run::small(workers, &[&arguments[..], &["--no-spawn"]].concat());
        let mut command = worker(&run.url());
        command
            .env("FINETUNE_MACHINE_CACHE", &cache)
            .stderr(Stdio::piped());
        let joined: Vec<_> = (0..workers).map(|_| command.spawn()).collect();
        Baseline::from(&keeping).assert_within(&run.wait().succeeded(), EXACT);
        let warning = "the feature cache is full";
        assert!(!keeping.said().contains(warning));
        for worker in joined {
            let ended = worker.and_then(|worker| worker.wait_with_output());
            let said = ended.expect("the worker ran").stderr;
            assert!(String::from_utf8_lossy(&said).contains(warning));
        }
    }
}

#[test]
fn the_result_is_that_of_the_whole_network_with_the_same_layers_frozen() {
    for images in ["--augment=none", "--augment=flip"] {
        let whole = Baseline::of(&[STEADY, KEPT, &[images, "--freeze-batch-norm=false"]].concat());
        let cut = Run::small(2, &[STEADY, KEPT, &[images]].concat());
        whole.assert_same(&cut.wait().succeeded());
    }
}

#[test]
fn a_kill_and_a_resume_change_no_bit_up_to_the_epoch_that_trains_all_layers() {
    let further: &[&str] = &["--epochs=6", "--unfreeze-epoch=6", "--ema=0.8"];
    let baseline = Baseline::of(&[STEADY, SYNC, KEPT, further].concat());
    let mut run = Run::small(2, &baseline.arguments());
    run.until("the middle of the first epoch", |run| run.steps() >= 3);
    kill(run.workers()[1]);
    run.until("a recovery", |run| {
        !events(&run.path(), "recovered").is_empty()
    });
    run.signal(Signal::INT);
    let stopped = run.wait();
    stopped.assert_said(130, &["outputs of stem to layer2"]);
    baseline.assert_within(&stopped.resume(&[]).wait().succeeded(), EXACT);
}

/// Frozen BatchNorm statistics must not be averaged over ranks: in floating point, the mean of three equal
/// numbers can differ from them.
#[test]
fn frozen_groups_keep_their_weights_and_statistics_where_ranks_average_the_others() {
    let per_rank = [STEADY, SYNC, &["--epochs=1", "--batch-norm=per-rank"]].concat();
    let before = Run::small(1, &per_rank).wait().succeeded();
    let pretrained = format!("--pretrained={}", before.path().display());
    let after = Run::small(3, &[&per_rank, KEPT, &[pretrained.as_str()]].concat());
    let after = after.wait().succeeded();
    for ((name, before), (_, after)) in before.weights().iter().zip(&after.weights()) {
        let trains = ["layer3", "layer4", "fc"].map(|group| name.starts_with(group));
        assert_eq!(before != after, trains.contains(&true), "{name}");
    }
}
