//! The GPU checks that compare a run with the same run in fp32 on the CPU. In a dry run, the fake GPU computes.

use integration_tests::{Ended, Run, SMALL, flag, words};

use crate::report::Seen;
use crate::runs::{LOSSES, apart, ended_well};
use crate::setting::{Setting, Waits};

/// Each epoch ends with a partial batch. Unlike Adam, SGD does not amplify rounding errors.
const FLAGS: &str =
    "--limit-per-class=5 --global-batch=6 --epochs=2 --optimizer=sgd --clip-grad-norm=0.5";

/// Trains with `flags` on both devices, and in addition with `on_gpu` on the GPU. Returns that run.
fn compare(
    setting: &Setting,
    seen: &mut Seen,
    flags: &str,
    on_gpu: &str,
    tolerance: f64,
) -> Result<Ended, Waits> {
    let gpu = setting.gpu()?;
    let [cpu, cuda] = [String::new(), format!("--device=cuda {on_gpu}")].map(|device| {
        let flags = format!("{FLAGS} {flags} {device}");
        let run = Run::start_with(&[SMALL, &words(&flags)].concat(), |command| {
            gpu.prepare_to_compute(command.env("NVIDIA_TF32_OVERRIDE", "0"), "0,1");
        });
        ended_well(run)
    });
    let largest = apart(&cuda, Some(&cpu), LOSSES) / cpu.column("train_loss")[0];
    seen.figure("largest difference, of the first loss", largest);
    assert!(
        largest < tolerance,
        "the losses differ by {largest} of the first"
    );
    assert!(
        !cuda.said().contains("cannot capture"),
        "no CUDA graph was captured"
    );
    Ok(cuda)
}

pub(crate) fn clipping(setting: &Setting, seen: &mut Seen) -> Result<(), Waits> {
    compare(setting, seen, "", "", 1e-3).map(drop)
}

/// The tolerance allows for the first steps, which the loss scaling skips.
pub(crate) fn fp16(setting: &Setting, seen: &mut Seen) -> Result<(), Waits> {
    let losses = compare(setting, seen, "", "--precision=fp16", 0.1)?.column("train_loss");
    assert!(losses[1] < losses[0], "the training losses are {losses:?}");
    Ok(())
}

pub(crate) fn uploads(setting: &Setting, seen: &mut Seen) -> Result<(), Waits> {
    let flags =
        "--streaming=on --augment=standard --augment-on=device --affine-degrees=15 --mixup=0.2";
    compare(setting, seen, flags, "", 1e-3).map(drop)
}

/// The model has BatchNorm, dropout and stochastic depth. It is part of this program, which runs without the sources.
pub(crate) fn exported_model(setting: &Setting, seen: &mut Seen) -> Result<(), Waits> {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let file = folder.path().join("residual.safetensors");
    let model = include_bytes!("../../../../benchmarks/own-models/residual.safetensors");
    std::fs::write(&file, model).expect("a file");
    let flags = format!(
        "{} --image-size=36 --batch-norm=per-rank",
        flag("model", file)
    );
    compare(setting, seen, &flags, "", 1e-3).map(drop)
}

pub(crate) fn all_gpus(setting: &Setting, seen: &mut Seen) -> Result<(), Waits> {
    let gpus = setting.pick(setting.gpus, 2);
    // `--workers auto` takes only the GPUs that get 32 images of a batch.
    let flags = format!(
        "--limit-per-class=40 --global-batch={} --test-fraction=0.4",
        32 * gpus
    );
    let ended = compare(setting, seen, &flags, "--workers=auto", 1e-3)?;
    assert_eq!(
        ended.column("world_size")[0],
        gpus as f64,
        "the number of workers"
    );
    ended.assert_said(0, &["160 test images"]);
    Ok(())
}
