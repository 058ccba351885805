//! Tests `--recipe auto` and `--refit` with real processes. The "pretrained" weights are random.

use std::path::Path;
use std::process::Command;

use integration_tests::baseline::Baseline;
use integration_tests::fake_gpu::FakeGpu;
use integration_tests::{
    Ended, Run, assert_contains, assert_succeeded, coordinator, demo_set, kill, printed,
};
use rustix::process::Signal;
use serde_json::Value;

use crate::backbones::{EXACT, FEW, write_weights};

/// A working directory with the demo set, and the weights of `model`.
struct Folder {
    folder: tempfile::TempDir,
    flags: Vec<String>,
}

impl Folder {
    fn new(model: &str) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let weights = write_weights(folder.path(), model);
        std::os::unix::fs::symlink(
            demo_set().parent().unwrap(),
            folder.path().join("data/demo"),
        )
        .unwrap();
        let mut flags = Vec::from_iter(
            FEW.iter()
                .filter(|flag| !flag.starts_with("--epochs"))
                .map(|flag| flag.to_string()),
        );
        flags.extend(["--recipe=auto", "--global-batch=32"].map(str::to_owned));
        if model == "tiny" {
            flags.extend([
                "--model=tiny".to_owned(),
                format!("--pretrained={}", weights.display()),
            ]);
        }
        Self { folder, flags }
    }

    fn with<'a>(&'a self, further: &[&'a str]) -> Vec<&'a str> {
        let own = self.flags.iter().map(String::as_str);
        own.chain(further.iter().copied()).collect()
    }

    fn enter(&self, command: &mut Command) {
        command.current_dir(self.folder.path());
    }

    fn start_with(&self, further: &[&str], prepare: impl FnOnce(&mut Command)) -> Run {
        Run::start_with(&self.with(further), |command| {
            self.enter(command);
            prepare(command);
        })
    }

    fn start(&self, further: &[&str]) -> Run {
        self.start_with(further, |_| {})
    }

    /// Resumes a run with the flags that started it, as a supervisor would.
    fn resume(&self, ended: Ended, further: &[&str]) -> Run {
        ended.resume_with(&self.with(further), |command| self.enter(command))
    }

    /// Returns the loss that `coordinator evaluate` finds, and what it prints to stderr.
    fn evaluate(&self, run: &Path, further: &[&str]) -> (f64, String) {
        let mut command = coordinator();
        self.enter(command.arg("evaluate").arg(run).arg("--json").args(further));
        let [json, said] = printed(&mut command, 0);
        let figures: Value = serde_json::from_str(&json).unwrap();
        (figures["loss"].as_f64().unwrap(), said)
    }
}

/// Returns the choice, and the trials without their throughput, in a fixed order.
fn findings(ended: &Ended) -> (Value, Vec<String>) {
    let chosen = ended.events("recipe_chosen").pop().unwrap();
    let trial = |trial: &Value| {
        format!(
            "{} {} {}",
            trial["choice"], trial["loss"], trial["flipped_losses"]
        )
    };
    let mut trials = Vec::from_iter(chosen["trials"].as_array().unwrap().iter().map(trial));
    trials.sort();
    (chosen["choice"].clone(), trials)
}

const FINE_TUNES: &[&str] = &["--limit-per-class=16", "--epochs=4", "--freeze=none"];

#[test]
fn kills_during_the_trials_and_during_training_change_no_bit() {
    let folder = Folder::new("tiny");
    let flags = [
        FINE_TUNES,
        &["--workers=2", "--hold-timeout=0", "--lr=auto"],
    ]
    .concat();
    let undisturbed = folder.start(&flags).finish();
    let (choice, trials) = findings(&undisturbed);
    assert!(
        trials.len() > 3 && choice["fine_tuning"]["epochs"] == 4,
        "{trials:?}"
    );
    undisturbed.assert_said(
        0,
        &[
            "probe after vflip",
            "recipe auto chose fine-tuning tiny at 42 px",
        ],
    );
    assert!(
        undisturbed
            .text("report.html")
            .contains("probe after vflip")
    );

    let mut run = folder.start(&flags);
    run.until("the first trial", |run| run.output().contains("trial: "));
    kill(run.workers()[0]);
    run.until("the first result", |run| !run.events("trial").is_empty());
    run.signal(Signal::KILL);
    let mut run = folder.resume(run.wait(), &flags);
    run.until("a training step", |run| run.steps() >= 2);
    run.lose_worker(1);
    run.signal(Signal::KILL);
    let resumed = folder.resume(run.wait(), &flags).finish().left_no_process();
    assert_eq!(
        resumed.events("trial").len(),
        trials.len(),
        "no recorded trial runs twice"
    );
    assert_eq!(findings(&resumed), (choice, trials));
    Baseline::from(&undisturbed).assert_within(&resumed, EXACT);
}

#[test]
fn a_resume_with_other_settings_repeats_the_recorded_trials() {
    let folder = Folder::new("tiny");
    let mut run = folder.start(FINE_TUNES);
    run.until("the first result", |run| !run.events("trial").is_empty());
    let stopped = run.interrupt();
    let before = stopped.events("trial").len();
    let resumed = folder
        .resume(stopped, &[FINE_TUNES, &["--weight-decay=0.5"]].concat())
        .finish();
    assert_eq!(
        resumed.events("trial").len(),
        before + findings(&resumed).1.len()
    );
}

#[test]
fn one_local_and_two_remote_workers_make_the_same_choice() {
    let (folder, flags) = (Folder::new("tiny"), &FINE_TUNES[..2]);
    let local = folder.start(&[flags, &["--workers=1"]].concat()).finish();
    let mut run = folder.start(&[flags, &["--workers=2", "--no-spawn"]].concat());
    // A worker's path to the pretrained weights may differ from the coordinator's.
    let own = folder.flags.last().unwrap();
    let workers =
        Vec::from_iter((0..2).map(|_| run.join_with(|command| folder.enter(command.arg(own)))));
    let remote = run.finish();
    assert_succeeded(workers);
    assert_eq!(findings(&remote), findings(&local));
    assert_eq!(remote.epochs()[0]["world_size"], 2);
}

#[test]
fn ten_images_per_class_get_a_probe_of_a_backbone_whose_weights_are_here() {
    let ended = Folder::new("efficientnet_b0")
        .start(&["--limit-per-class=10"])
        .wait();
    ended.assert_said(
        0,
        &[
            "convnext_tiny is left out",
            "chose a linear probe of efficientnet_b0",
            "  refit  ",
        ],
    );
    assert_eq!(ended.epochs().len(), 1);
    let config = ended.text("config.toml");
    assert_contains(
        &config,
        &["convolution = \"fused\"", "exif-orientation = \"apply\""],
    );
}

#[test]
fn a_refit_changes_only_the_saved_head_and_no_figure_uses_it_on_validation_images() {
    let folder = Folder::new("tiny");
    let flags = [
        "--limit-per-class=10",
        "--validation-fraction=0.5",
        "--workers=2",
    ];
    let plain = folder
        .start(&[&flags[..], &["--refit=false"]].concat())
        .finish();
    let refitted = folder.start(&flags).finish();
    assert_eq!(
        refitted.column("validation_loss"),
        plain.column("validation_loss")
    );
    let weights = plain.weights().into_iter().zip(refitted.weights());
    let changed = Vec::from_iter(
        weights
            .filter(|(one, other)| one != other)
            .map(|((name, _), _)| name),
    );
    assert_eq!(changed, ["fc.bias", "fc.weight"]);
    let picture = |of: &Ended| std::fs::read(of.path().join("predictions.png")).unwrap();
    assert!(picture(&plain) == picture(&refitted));

    let evaluate = |flags| [&plain, &refitted].map(|of| folder.evaluate(&of.path(), flags));
    let [(before, _), (after, _)] = evaluate(&["--part=all"][..]);
    assert!(after < before, "the head has learnt from more images");
    let [(before, _), (after, said)] = evaluate(&[]);
    assert!((after - before).abs() < 1e-4);
    assert!(said.contains("on the training images alone"), "{said}");

    // Later epochs continue from the head that was validated.
    let [plain, refitted] = [plain, refitted].map(|ended| {
        let resumed = ended.resume_with(&["--epochs=2"], |command| folder.enter(command));
        resumed.finish().column("validation_loss")
    });
    assert_eq!(plain, refitted);
}

#[test]
fn trials_and_training_run_on_two_fake_gpus() {
    let Some(gpu) = FakeGpu::new() else { return };
    let folder = Folder::new("tiny");
    for (flags, chosen) in [
        (FINE_TUNES, "fine-tuning"),
        (&["--limit-per-class=10"], "a linear probe"),
    ] {
        let flags = [flags, &["--workers=2", "--device=cuda", "--precision=bf16"]].concat();
        let ended = folder
            .start_with(&flags, |command| gpu.prepare(command, "0,1"))
            .wait();
        ended.assert_said(0, &["NCCL", &format!("recipe auto chose {chosen}")]);
    }
}
