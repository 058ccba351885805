//! Helpers for the training runs of several GPU checks, and the check of the demo run.

use std::process::Command;

use integration_tests::fake_gpu::FakeGpu;
use integration_tests::{Ended, METRICS, Run, SMALL, STEADY};

use crate::report::Seen;
use crate::setting::{Setting, Waits};

/// The flags of a run on the demo set whose result depends neither on the number of ranks nor on faults.
const FULL: &[&str] = &[
    "--data=demo",
    "--model=resnet18",
    // With an explicit size, all workers train.
    "--global-batch=32",
    "--precision=fp32",
    "--batch-norm=frozen",
    "--layer-lr=uniform=1e-5",
    "--lr-schedule=constant",
    "--seed=11",
];

/// Starts a reproducible run with one worker on each `visible` GPU, and lets `change` modify its command first. A dry run
/// uses smaller settings.
pub(crate) fn steady_with(
    setting: &Setting,
    gpu: &FakeGpu,
    visible: &str,
    arguments: &[&str],
    change: impl FnOnce(&mut Command),
) -> Run {
    let kind = setting.pick([FULL, METRICS].concat(), [SMALL, STEADY].concat());
    let workers = format!("--workers={}", visible.split(',').count());
    let ours = ["--device=cuda", "--patience=100000", "--max-restarts=100"];
    let arguments = [&kind, &ours[..], &[workers.as_str()], arguments].concat();
    Run::start_with(&arguments, |command| {
        gpu.prepare(command, visible);
        change(command);
    })
}

/// Waits for a run, and checks that it succeeded and that no process called `std::terminate`.
pub(crate) fn ended_well(run: Run) -> Ended {
    let ended = run.finish().left_no_process();
    let said = ended.said();
    let terminated = said.lines().find(|line| line.contains("terminate called"));
    assert_eq!(terminated, None, "in a run that must end in peace");
    ended
}

/// The keys of an epoch's losses in `metrics.jsonl`.
pub(crate) const LOSSES: &[&str] = &["train_loss", "validation_loss"];

/// Returns the largest difference between the losses `keys` of two runs. Without `expected`, it compares with
/// the fake GPU's constant losses. Panics if the numbers of epochs differ.
pub(crate) fn apart(ended: &Ended, expected: Option<&Ended>, keys: &[&str]) -> f64 {
    let mut largest: f64 = 0.0;
    for key in keys {
        let losses = ended.column(key);
        let expected = match expected {
            Some(other) => other.column(key),
            None => vec![untouched(key); losses.len()],
        };
        assert_eq!(losses.len(), expected.len(), "the number of epochs");
        for (a, b) in losses.iter().zip(expected) {
            assert!(a.is_finite(), "{key} is {a}");
            largest = largest.max((a - b).abs());
        }
    }
    largest
}

/// Returns the loss that the fake GPU yields, since it computes nothing. The training loss, summed on the
/// device, is 0. The validation loss, computed on the host from all-zero logits for 10 classes, is ln 10.
fn untouched(key: &str) -> f64 {
    match key {
        "validation_loss" => 10_f64.ln(),
        _ => 0.0,
    }
}

/// Checks the accuracy of the default demo run on the GPU, and compares its training losses with the CPU's.
pub(crate) fn demo(setting: &Setting, seen: &mut Seen) -> Result<(), Waits> {
    let gpu = setting.gpu()?;
    let on = |device: &str| {
        let flags = ["--workers=1", "--data=demo", "--seed=42"];
        let dry = [SMALL, &["--epochs=1"]].concat();
        let arguments = [setting.pick(&[][..], &dry), &flags, METRICS, &[device]].concat();
        let run = Run::start_with(&arguments, |command| gpu.prepare(command, "0"));
        ended_well(run)
    };
    let on_gpu = on("--device=cuda");
    if setting.dry {
        let apart = apart(&on_gpu, None, LOSSES);
        assert!(apart < 1e-6, "the fake GPU has computed: {apart}");
        return Ok(());
    }
    let cpu = on("--device=cpu");
    let accuracies = on_gpu.column("validation_accuracy");
    let best = accuracies.into_iter().fold(0.0, f64::max);
    let largest = apart(&on_gpu, Some(&cpu), &["train_loss"]) / cpu.column("train_loss")[0];
    seen.figure("accuracy", best);
    seen.figure("largest difference, of the first loss", largest);
    assert!(best >= 0.98, "an accuracy of {best}");
    assert!(
        largest <= 0.05,
        "losses differ by {largest:.3} of the first"
    );
    Ok(())
}
