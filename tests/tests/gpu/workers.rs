//! `--workers N` on machines with fewer GPUs than workers, and with more than the job keeps busy.

use integration_tests::fake_gpu::FakeGpu;
use integration_tests::{
    Ended, METRICS, NO_TIMEOUTS, Run, assert_contains, assert_lacks, demo_set, flag, words,
};

use crate::training::backbones::pretrained;

/// Trains with the default recipe and `--device auto`, and checks that one rank replays CUDA graphs with ghost BatchNorm.
fn train_on_one_of(gpu: &FakeGpu, visible: &str, workers: usize) -> Ended {
    let folder = tempfile::tempdir().expect("a temporary folder");
    // The demo set has defaults of its own, so its images are passed as a folder.
    let (data, weights) = (flag("data", demo_set()), pretrained(folder.path(), "tiny"));
    let own = format!(
        "--workers={workers} --model=tiny --precision=bf16 --limit-per-class=20 --image-size=33 --epochs=2 \
         --threads-per-worker=1"
    );
    let inputs = [data.as_str(), weights.as_str()];
    let flags = [METRICS, NO_TIMEOUTS, &words(&own), &inputs].concat();
    let run = Run::start_with(&flags, |command| {
        gpu.prepare(command.env("FAKEGPU_TRACE", "1"), visible)
    });
    let ended = run.finish();
    assert_eq!(ended.events("formed")[0]["world_size"], 1);
    assert!(gpu.traces().contains("launch graph"), "{}", ended.said());
    assert_contains(
        &ended.text("config.toml"),
        &[
            "\nworkers = 1\n",
            "global-batch = 32",
            "batch-norm = \"ghost\"",
        ],
    );
    assert_lacks(&ended.said(), &["too small for"]);
    ended
}

#[test]
fn two_workers_train_on_the_only_gpu() {
    let Some(gpu) = FakeGpu::new() else { return };
    let said = train_on_one_of(&gpu, "0", 2).said();
    assert_eq!(
        said.matches("workers: 1 in place of 2").count(),
        1,
        "{said}"
    );
}

#[test]
fn a_small_job_on_four_gpus_trains_on_one_and_has_three_spares() {
    let Some(gpu) = FakeGpu::new() else { return };
    let ended = train_on_one_of(&gpu, "0,1,2,3", 4);
    let (said, note) = (ended.said(), "workers: 1 of 4 GPUs, with 3 spares");
    assert_eq!(said.matches(note).count(), 1, "{said}");
    assert_eq!(ended.events("joined").len(), 4, "{said}");
}
