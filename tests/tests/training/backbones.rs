//! Tests that a run's guarantees hold for every model family and for `--model auto`. The "pretrained" weights
//! are random.

use std::path::{Path, PathBuf};
use std::process::Command;

use integration_tests::baseline::Baseline;
use integration_tests::{
    Ended, Run, assert_contains, assert_succeeded, demo_set, flag, printed, words,
};
use models::{Model, Role};
use safetensors::tensor::{Dtype, TensorView, serialize_to_file};
use serde_json::Value;

pub(crate) const MOBILENET: &str = "mobilenetv3_large_100";
/// A tolerance that requires exact equality.
pub(crate) const EXACT: f64 = f64::MIN_POSITIVE;
/// Flags for the model's default recipe on a few small images, with three steps per epoch.
pub(crate) const FEW: &[&str] = &[
    "--data=demo",
    "--limit-per-class=3",
    "--image-size=42",
    "--global-batch=8",
    "--epochs=3",
    "--patience=9",
    "--precision=fp32",
    "--device=cpu",
    "--threads-per-worker=1",
    "--metrics-listen=127.0.0.1:0",
    "--metrics-linger=0",
    // On a busy machine, these models may take longer to load, to step and to save than the defaults allow.
    "--collective-timeout=120",
    "--stall-timeout=170",
    "--rejoin-timeout=170",
    "--grace=170",
];

/// Writes random weights, in which every layer affects the output, to the path under `folder` where runs look
/// for pretrained weights. Returns that path.
pub(crate) fn write_weights(folder: &Path, model: &str) -> PathBuf {
    let model = Model::named(model).unwrap();
    let mut random = fastrand::Rng::with_seed(1);
    let mut specs = model.architecture(56).backbone_tensors();
    specs.retain(|spec| spec.role != Role::BatchCounter);
    let data = specs.iter().map(|spec| {
        let (middle, spread) = match spec.role {
            Role::Weight => (
                0.0,
                (4.0 * spec.shape[0] as f32 / spec.numel() as f32).sqrt(),
            ),
            _ if spec.name.ends_with("weight") || spec.name.ends_with("var") => (1.0, 0.1),
            _ => (0.0, 0.1),
        };
        // Drawing every value would take seconds. The period is prime, so the rows of a weight still differ.
        let values = (0..spec.numel().min(65_537)).map(|_| 2.0 * random.f32() - 1.0);
        let period = Vec::from_iter(values.map(|value| middle + spread * value));
        let values = period.repeat(spec.numel().div_ceil(period.len()));
        bytemuck::cast_slice(&values[..spec.numel()]).to_vec()
    });
    let data: Vec<Vec<u8>> = data.collect();
    let views = specs.iter().zip(&data).map(|(spec, bytes)| {
        let view = TensorView::new(Dtype::F32, spec.shape.clone(), bytes);
        (&spec.name, view.unwrap())
    });
    let name = model.pretrained().map(|weights| weights.file_name());
    let name = name.unwrap_or_else(|| format!("{}.safetensors", model.name()));
    let path = folder.join("data/weights").join(name);
    std::fs::create_dir_all(path.parent().unwrap()).unwrap();
    serialize_to_file(views, None, &path).unwrap();
    if model.pretrained().is_some() {
        // `fetch weights --sha256` leaves this file, with which other weights can stand in for the published ones.
        let [sum, _] = printed(Command::new("sha256sum").arg(&path), 0);
        std::fs::write(path.with_added_extension("sha256"), &sum[..64]).unwrap();
    }
    path
}

/// Writes weights as [`write_weights`] does, and returns the `--pretrained` flag for them.
pub(crate) fn pretrained(folder: &Path, model: &str) -> String {
    flag("pretrained", write_weights(folder, model))
}

fn a_kill_and_a_resume_change_no_bit(model: &str, further: &[&str]) {
    let folder = tempfile::tempdir().unwrap();
    let weights = pretrained(folder.path(), model);
    let model = format!("--model={model}");
    let arguments = [
        FEW,
        &["--workers=2", "--recipe=finetune", &model, &weights],
        further,
    ]
    .concat();
    let undisturbed = Run::start(&arguments).finish();
    let losses = undisturbed.column("validation_loss");
    assert_ne!(losses[0], losses[2], "fine-tuning follows the probe");
    let mut run = Run::start(&arguments);
    run.until("the first step of fine-tuning", |run| run.steps() >= 4);
    run.lose_worker(1);
    let stopped = run.interrupt();
    stopped.assert_said(130, &["feature cache: "]);
    Baseline::from(&undisturbed).assert_within(&stopped.resume(&[]).finish(), EXACT);
}

/// MobileNet has channel counts that are not multiples of 16, which the fused BatchNorm needs.
#[test]
fn a_kill_and_a_resume_change_no_bit_of_mobilenet_with_synchronized_batch_norm() {
    a_kill_and_a_resume_change_no_bit(MOBILENET, &["--batch-norm=sync", "--epochs=5"]);
}

#[test]
fn fine_tuning_that_validates_worse_leaves_the_linear_probe_on_any_number_of_workers() {
    let folder = tempfile::tempdir().unwrap();
    let weights = pretrained(folder.path(), MOBILENET);
    let model = format!("--model={MOBILENET}");
    let run = |further: &str| {
        let own = [&model, &weights, "--limit-per-class=6", "--workers=2"];
        Run::start(&[FEW, &own, &words(further)].concat()).finish()
    };
    let probe = run("--recipe=probe --epochs=1");
    let ruined = run(
        "--recipe=finetune --epochs=2 --freeze=stem --optimizer=sgd --weight-decay=9 --lr=0.05",
    );
    let losses = ruined.column("validation_loss");
    assert!(losses[1] > losses[0], "{losses:?}");
    assert!(ruined.weights() == probe.weights());
    let three = run("--workers=3 --recipe=probe --epochs=1").column("validation_loss");
    assert!((three[0] - losses[0]).abs() < 0.02, "{three:?} {losses:?}");
}

#[test]
fn weights_of_another_model_are_refused_before_a_worker_starts() {
    let folder = tempfile::tempdir().unwrap();
    let weights = pretrained(folder.path(), MOBILENET);
    let ended = Run::start(&[FEW, &["--model=convnext_tiny", &weights]].concat()).wait();
    ended.assert_said(4, &["pass --model mobilenetv3_large_100"]);
    assert!(!ended.path().exists());
}

/// Lets runs in the working directory `folder` share the demo set of all tests.
pub(crate) fn link_demo_set(folder: &Path) {
    std::os::unix::fs::symlink(demo_set().parent().unwrap(), folder.join("data/demo")).unwrap();
}

/// Returns a working directory with the demo set and the weights of the two small candidate models.
fn two_candidates() -> tempfile::TempDir {
    let folder = tempfile::tempdir().unwrap();
    for model in [MOBILENET, "efficientnet_b0"] {
        write_weights(folder.path(), model);
    }
    link_demo_set(folder.path());
    folder
}

fn start_auto(folder: &Path, further: &[&str]) -> Run {
    let auto = ["--model=auto", "--limit-per-class=6", "--epochs=2"];
    Run::start_in(folder, &[FEW, &auto, further].concat())
}

/// Returns the model that `--model auto` selected, and the probe loss of each candidate.
fn choice(ended: &Ended) -> (String, Vec<Value>) {
    let [selected] = &ended.events("model_selected")[..] else {
        panic!("{}", ended.said());
    };
    let candidates = selected["candidates"].as_array().unwrap().iter();
    let losses = candidates.map(|candidate| candidate["loss"].clone());
    let model = selected["model"].as_str().unwrap();
    (model.to_owned(), losses.collect())
}

#[test]
fn auto_chooses_alike_after_a_kill_and_with_remote_workers_and_the_same_command_resumes_the_winner()
{
    let folder = two_candidates();
    let mut run = start_auto(folder.path(), &["--workers=1", "--hold-timeout=0"]);
    run.until_said("probing ");
    let killed = run.kill();
    assert_contains(&killed.output, &["convnext_tiny is left out"]);
    assert_contains(&killed.text("config.toml"), &["model = \"auto\""]);
    let local = killed.resume_in(&folder, &[]).finish().left_no_process();
    local.assert_said(0, &["  selected"]);
    let (winner, losses) = choice(&local);
    assert_eq!((losses.len(), local.epochs().len()), (2, 2));
    let lowest = usize::from(losses[1].as_f64() < losses[0].as_f64());
    assert_eq!(winner, [MOBILENET, "efficientnet_b0"][lowest]);
    let config = local.text("config.toml");
    assert_contains(
        &config,
        &[&format!("model = \"{winner}\""), "recipe = \"default\""],
    );

    let mut run = start_auto(folder.path(), &["--workers=3", "--no-spawn"]);
    let workers = [(); 3].map(|()| run.join_in(&folder));
    let remote = run.finish();
    assert_succeeded(workers);
    assert_eq!(choice(&remote), choice(&local));
    assert_eq!(remote.epochs()[1]["world_size"], 3);

    let resumed = local.resume_in(&folder, &["--model=auto", "--epochs=3"]);
    let resumed = resumed.finish();
    assert_eq!(choice(&resumed), (winner, losses));
    assert_eq!(resumed.epochs().len(), 3);
}

mod slow {
    use super::*;

    #[test]
    fn a_kill_and_a_resume_change_no_bit_of_a_vit_in_micro_batches() {
        a_kill_and_a_resume_change_no_bit("vit_small_patch14_dinov2", &["--micro-batch=2"]);
    }

    #[test]
    fn a_kill_and_a_resume_change_no_bit_of_convnext() {
        a_kill_and_a_resume_change_no_bit("convnext_tiny", &[]);
    }
}
