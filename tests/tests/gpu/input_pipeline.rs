//! How batches reach a fake GPU from host memory.

use std::process::Command;

use integration_tests::baseline::Baseline;
use integration_tests::fake_gpu::FakeGpu;
use integration_tests::{Run, SMALL, STEADY, words};

use crate::training::backbones::EXACT;

const ONE_GPU: &[&str] = &["--workers=1", "--device=cuda"];

/// Returns the device calls of a run with augmentation, whose images stay in host memory.
fn trace(gpu: &FakeGpu, prepare: impl FnOnce(&mut Command)) -> String {
    let on_host = ["--streaming=on", "--augment=standard", "--augment-on=host"];
    let flags = [SMALL, STEADY, ONE_GPU, &on_host].concat();
    let mut run = Run::start_with(&flags, |command| prepare(command.env("FAKEGPU_TRACE", "1")));
    run.until("rank 0", |run| run.worker(0).is_some());
    let pid = run.workers()[0];
    run.finish();
    gpu.trace(pid)
}

#[test]
fn a_step_awaits_the_copy_stream_and_the_host_awaits_nothing() {
    let Some(gpu) = FakeGpu::new() else { return };
    let trace = trace(&gpu, |command| gpu.prepare(command, "0"));
    assert!(!trace.contains("loader: "), "it would disturb a capture");
    // Each step starts with the addcmul that normalizes its images.
    let replays = trace
        .split("addcmul")
        .filter(|step| step.contains("launch graph"));
    let replays = Vec::from_iter(replays);
    for step in &replays {
        assert_eq!(step.matches("await another stream").count(), 2, "{step}");
    }
    // The capture synchronizes, and so does the end of each epoch.
    let waiting = replays.iter().filter(|step| step.contains("synchronize"));
    assert!(replays.len() >= 12 && waiting.count() <= 4, "{replays:#?}");
}

#[test]
fn uploaded_batches_give_the_bits_of_images_in_gpu_memory() {
    let Some(gpu) = FakeGpu::new() else { return };
    let [resident, uploaded] = ["--streaming=off", "--streaming=on"].map(|streaming| {
        let flags = [SMALL, STEADY, ONE_GPU, &[streaming, "--epochs=2"]].concat();
        let run = Run::start_with(&flags, |command| gpu.prepare_to_compute(command, "0"));
        run.finish()
    });
    Baseline::from(&resident).assert_within(&uploaded, EXACT);
}

#[test]
fn the_device_augments_uploaded_batches_like_images_in_its_memory() {
    let Some(gpu) = FakeGpu::new() else { return };
    let run = |further: &str| {
        let flags = format!(
            "--workers=2 --device=cuda --epochs=2 --augment=standard --affine-degrees=15 {further}"
        );
        let flags = [SMALL, STEADY, &words(&flags)].concat();
        Run::start_with(&flags, |command| {
            gpu.prepare_to_compute(command.env("FAKEGPU_TRACE", "1"), "0,1")
        })
        .finish()
    };
    let launches = |operator| gpu.traces().matches(operator).count();
    let resident = run("--augment-on=device");
    let resamplings = launches("grid_sampler");
    assert!(resamplings > 0);
    let uploaded = run("--augment-on=device --streaming=on");
    assert_eq!(launches("grid_sampler"), 2 * resamplings);
    Baseline::from(&resident).assert_within(&uploaded, EXACT);
}

/// To reuse the memory of an upload, the allocator marks the end of its use with an event. An allocator that stays
/// in capture mode does not, and the GPU fills up.
#[test]
fn the_memory_of_batches_is_reused_after_a_failed_capture() {
    let Some(gpu) = FakeGpu::new() else { return };
    let trace = trace(&gpu, |command| {
        gpu.prepare_to_compute(command.env("FAKEGPU_REFUSED_RECORDINGS", "1"), "0")
    });
    assert!(!trace.contains("launch graph"));
    // Each upload is awaited once. The other events, for the losses, are half as many.
    let [uploads, events] =
        ["await another stream", "mark the default stream"].map(|call| trace.matches(call).count());
    assert!(
        uploads >= 36 && events >= uploads,
        "{uploads} uploads, {events} events"
    );
}
