//! The GPU checks of recipes: the default one's accuracy and time on one GPU and on two, its repeatability, and the
//! trials of `auto`.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Instant;

use integration_tests::{Ended, METRICS, Run, demo_set, flag, kill, words};
use serde_json::Value;

use crate::report::Seen;
use crate::runs::ended_well;
use crate::setting::{Setting, Waits};

const CALTECH101: &str = "data/caltech101/101_ObjectCategories";
const RESNET18: &str = "data/weights/resnet18.tv_in1k.safetensors";

pub(crate) fn on_one_and_two_gpus(setting: &Setting, seen: &mut Seen) -> Result<(), Waits> {
    let gpu = setting.two_gpus()?;
    // A dry run starts from the weights of a small run on the CPU.
    let small = (setting.dry).then(|| Run::small(1, &["--epochs=1"]).finish());
    let fetched = |path: &str, what: &str| {
        let missing = |_| Waits::for_(format!("`coordinator fetch {what}`"));
        Path::new(path).canonicalize().map_err(missing)
    };
    let (data, weights) = match &small {
        Some(small) => (demo_set(), small.path()),
        None => (
            fetched(CALTECH101, "caltech101")?,
            fetched(RESNET18, "weights")?,
        ),
    };
    let dry = words("--model=tiny --limit-per-class=4 --image-size=33 --epochs=1");
    let mut accuracies = Vec::new();
    for gpus in [1, 2] {
        let flags = [
            &format!("--data={}", data.display()),
            &format!("--pretrained={}", weights.display()),
            &format!("--workers={gpus}"),
            "--device=cuda",
            // With an explicit size, all workers train.
            "--global-batch=32",
        ];
        let arguments = [setting.pick(&[][..], &dry), METRICS, &flags].concat();
        let began = Instant::now();
        let run = Run::start_with(&arguments, |command| gpu.prepare(command, "0,1"));
        let ended = ended_well(run);
        let seconds = began.elapsed().as_secs_f64();
        ended.assert_said(0, &["recipe: default"]);
        let last = |key| *ended.column(key).last().expect("an epoch");
        let (accuracy, speed) = (last("validation_accuracy"), last("images_per_second"));
        if !setting.dry {
            seen.figure(format!("accuracy on {gpus}"), accuracy);
            seen.figure(format!("images/s on {gpus}"), speed);
            seen.figure(format!("seconds on {gpus}"), seconds);
        }
        accuracies.push(accuracy);
    }
    let (one, two) = (accuracies[0], accuracies[1]);
    assert!(
        setting.dry || one.min(two) >= 0.94,
        "accuracies of {one} and {two}"
    );
    assert!((one - two).abs() <= 0.01, "accuracies of {one} and {two}");
    Ok(())
}

/// Returns the flag for the weights of a small run with these `arguments`, and the folder that holds them.
fn pretrained(arguments: &[&str]) -> (tempfile::TempDir, String) {
    let small = Run::small(1, &[&["--epochs=1"], arguments].concat()).finish();
    // Outside its run directory, the file says nothing about the images that it was trained on.
    let folder = tempfile::tempdir().expect("a temporary folder");
    let weights = folder.path().join("small.safetensors");
    std::fs::copy(small.path().join("best.safetensors"), &weights).expect("a copy");
    (folder, flag("pretrained", weights))
}

/// Makes three runs of the default recipe side by side, so that no result can depend on timing, and kills the worker of one.
pub(crate) fn repeats(setting: &Setting, seen: &mut Seen) -> Result<(), Waits> {
    let gpu = setting.gpu()?;
    let model = setting.pick("--model=resnet18", "--model=tiny");
    let (_folder, weights) = pretrained(&[model, "--batch-norm=per-rank", "--image-size=48"]);
    let size = setting.pick("--image-size=224", "--image-size=33 --limit-per-class=5");
    let flags = format!(
        "--data=demo --workers=1 --device=cuda --precision=bf16 --epochs=10 --patience=10 {model} {size}"
    );
    let arguments = [&words(&flags)[..], METRICS, &[weights.as_str()]].concat();
    let [mut killed, first, second] = std::array::from_fn(|_| {
        Run::start_with(&arguments, |command| gpu.prepare_to_compute(command, "0"))
    });
    killed.until("two epochs", |run| run.epochs() >= 2);
    kill(killed.workers()[0]);
    let [killed, first, second] = [killed, first, second].map(ended_well);
    first.assert_said(0, &["recipe: default"]);
    assert_eq!(killed.events("recovered").len(), 1, "recoveries");

    let is_fused = first.said().contains("using the fused GPU kernels");
    seen.add("fused kernels", is_fused);
    let others = [("a second run", second), ("a run with a kill", killed)];
    let identical = others.map(|(name, other)| {
        let distance = first.state_distance(&other);
        seen.add(format!("{name} differs by"), format!("{distance:e}"));
        distance == 0.0 && first.weights() == other.weights()
    });
    assert_eq!(identical, [true; 2], "whether the runs are identical");
    assert!(
        setting.dry || is_fused,
        "no fused kernels:\n{}",
        first.said()
    );
    Ok(())
}

/// Runs the search of `--recipe auto` on the CPU and on the GPU, from the weights of a small run. Rounding may change
/// which trials follow a close result, so only those that both runs have are compared.
pub(crate) fn auto(setting: &Setting, seen: &mut Seen) -> Result<(), Waits> {
    let gpu = setting.gpu()?;
    let (_folder, weights) = pretrained(&[]);
    // Only two candidates are compared. A third would train at a learning rate of 3e-3, where rounding errors grow
    // until its validation loss differs by 6 % between the instruction sets of one CPU.
    let search = words(
        "--recipe=auto --candidates=2 --freeze=none --model=tiny --workers=1 --limit-per-class=16 \
         --image-size=42 --global-batch=32 --epochs=4 --precision=fp32 --seed=11",
    );
    let [cpu, cuda] = ["--device=cpu", "--device=cuda"].map(|device| {
        let arguments = [&search, METRICS, &["--data=demo", &weights, device]].concat();
        ended_well(Run::start_with(&arguments, |command| {
            gpu.prepare_to_compute(command.env("NVIDIA_TF32_OVERRIDE", "0"), "0");
        }))
    });
    cuda.lost_workers().assert_are(&[]);
    let (expected, found) = (trial_losses(&cpu), trial_losses(&cuda));
    for (kind, tolerance) in [("probe", 0.01), ("candidate", 0.1)] {
        let apart = found.iter().filter(|(trial, _)| trial.0 == kind);
        let apart =
            apart.filter_map(|(trial, loss)| Some((loss / expected.get(trial)? - 1.0).abs()));
        let largest = apart
            .max_by(f64::total_cmp)
            .unwrap_or_else(|| panic!("no {kind} on both devices"));
        seen.figure(format!("largest difference of a {kind}"), largest);
        assert!(
            largest < tolerance,
            "the loss of a {kind} differs by {largest}"
        );
    }
    Ok(())
}

/// Returns the loss of each trial and each candidate of a run, by its kind and its settings.
fn trial_losses(ended: &Ended) -> BTreeMap<(&'static str, String), f64> {
    let loss = |value: &Value| value["loss"].as_f64().unwrap_or(f64::NAN);
    let trials = ended
        .events("trial")
        .into_iter()
        .filter(|trial| trial["kind"] != "symmetries")
        .map(|trial| (("probe", trial["choice"].to_string()), loss(&trial)));
    let candidates = ended.candidates().into_iter();
    let candidates = candidates.map(|candidate| {
        (
            ("candidate", candidate["name"].to_string()),
            loss(&candidate["result"]),
        )
    });
    trials.chain(candidates).collect()
}
