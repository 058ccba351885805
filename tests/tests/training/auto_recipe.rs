//! Tests `--recipe auto` and `--refit` with real processes. The "pretrained" weights are random.

use std::path::Path;
use std::process::Command;

use integration_tests::baseline::Baseline;
use integration_tests::fake_gpu::FakeGpu;
use integration_tests::{
    Ended, Run, assert_contains, assert_succeeded, coordinator, flag, kill, printed, words,
};
use serde_json::Value;

use crate::training::backbones::{EXACT, FEW, link_demo_set, write_weights};

/// A working directory with the demo set, and the weights of `model`.
struct Folder {
    folder: tempfile::TempDir,
    flags: Vec<String>,
}

impl Folder {
    fn new(model: &str) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let weights = write_weights(folder.path(), model);
        link_demo_set(folder.path());
        let mut flags = Vec::from_iter(FEW.iter().map(|flag| flag.to_string()));
        flags.retain(|flag| !flag.starts_with("--epochs"));
        flags.extend(["--recipe=auto", "--global-batch=32"].map(str::to_owned));
        if model == "tiny" {
            flags.extend(["--model=tiny".to_owned(), flag("pretrained", weights)]);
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

    fn start(&self, further: &[&str]) -> Run {
        Run::start_in(&self.folder, &self.with(further))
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

/// Returns the final choice, and the trials before training without their throughput, in a fixed order.
fn findings(ended: &Ended) -> (Value, Vec<String>) {
    let decisions = ended.events("recipe_chosen");
    let (first, last) = (&decisions[0], &decisions[decisions.len() - 1]);
    let trial = |trial: &Value| {
        format!(
            "{} {} {}",
            trial["choice"], trial["loss"], trial["flipped_losses"]
        )
    };
    let mut trials = Vec::from_iter(first["trials"].as_array().unwrap().iter().map(trial));
    trials.sort();
    (last["choice"].clone(), trials)
}

/// A time limit that has expired by the end of start-up on any machine, so the search can choose only a linear probe.
const ONLY_PROBES: &str = "--max-time=1s";
const FINE_TUNES: &[&str] = &["--limit-per-class=16", "--epochs=4", "--freeze=none"];

#[test]
fn kills_during_the_trials_and_during_training_change_no_bit() {
    let folder = Folder::new("tiny");
    let own = [
        "--workers=2",
        "--hold-timeout=0",
        "--lr=auto",
        "--effort=thorough",
    ];
    let flags = [FINE_TUNES, &own].concat();
    let undisturbed = folder.start(&flags).finish();
    let (choice, trials) = findings(&undisturbed);
    assert!(trials.len() > 3, "{trials:?}");
    assert_eq!(choice["fine_tuning"]["epochs"], 4);
    let chosen = "recipe auto chose fine-tuning tiny at 42 px";
    undisturbed.assert_said(0, &["probe after vflip", chosen]);
    assert_contains(&undisturbed.text("report.html"), &["probe after vflip"]);

    let mut run = folder.start(&flags);
    run.until_said("trial: ");
    kill(run.workers()[0]);
    run.until("the first result", |run| !run.events("trial").is_empty());
    let mut run = folder.resume(run.kill(), &flags);
    run.until("a training step", |run| run.steps() >= 2);
    run.lose_worker(1);
    let resumed = folder.resume(run.kill(), &flags).finish().left_no_process();
    assert_eq!(
        resumed.events("trial").len(),
        trials.len(),
        "no recorded trial runs twice"
    );
    assert_eq!(findings(&resumed), (choice, trials));
    Baseline::from(&undisturbed).assert_within(&resumed, EXACT);
}

/// A learning rate this high ruins the backbone, so the linear probe wins.
const FALLS_BACK: &[&str] = &[
    "--limit-per-class=16",
    "--epochs=3",
    "--lr=0.5",
    "--test-fraction=0.2",
];

#[test]
fn a_run_that_falls_back_to_its_probe_equals_one_that_trains_only_that_probe_despite_kills() {
    let folder = Folder::new("tiny");
    let flags = [FALLS_BACK, &["--workers=2", "--hold-timeout=0"]].concat();
    let undisturbed = folder.start(&flags).finish();
    let reasons = Vec::from_iter(
        undisturbed
            .events("recipe_chosen")
            .iter()
            .map(|event| event["reason"].clone()),
    );
    assert_eq!(reasons, ["provisional", "finished_models"]);
    undisturbed.assert_said(
        0,
        &[
            "plan: compare",
            "chose fine-tuning",
            "chose a linear probe",
            "Both were trained",
        ],
    );
    assert_contains(
        &undisturbed.text("report.html"),
        &["chose a linear probe", "chosen"],
    );
    assert_eq!(
        undisturbed.said().matches("test: loss").count(),
        1,
        "only the winner sees the test set"
    );
    assert!(!undisturbed.path().join("fallback.toml").exists());
    let baseline = Baseline::from(&undisturbed);

    // This run computes the features that the other has from its trials.
    let config = flag("config", undisturbed.path().join("config.toml"));
    let repeated = Run::start_in(&folder.folder, &[&config]).finish();
    assert_eq!(repeated.events("trial").len(), 0);
    baseline.assert_within(&repeated, EXACT);

    let mut run = folder.start(&flags);
    run.until("a step of fine-tuning", |run| run.steps() >= 2);
    let mut run = folder.resume(run.kill(), &flags);
    run.until("the final decision", |run| {
        run.events("recipe_chosen").len() == 2
    });
    let mut run = folder.resume(run.kill(), &flags);
    run.until_said("metrics: ");
    let stopped = run.interrupt();
    let has_weights = stopped.path().join("best.safetensors").exists();
    let warns = stopped.output.contains("the run has no weights");
    assert_eq!(warns, !has_weights, "{}", stopped.output);
    let resumed = folder.resume(stopped, &flags).finish().left_no_process();
    assert_eq!(findings(&resumed), findings(&undisturbed));
    baseline.assert_within(&resumed, EXACT);
}

#[test]
fn remote_workers_follow_the_run_back_to_its_probe() {
    let folder = Folder::new("tiny");
    let mut run = folder.start(&[FALLS_BACK, &["--workers=2", "--no-spawn"]].concat());
    let workers = [(); 2].map(|()| run.join_in(&folder.folder));
    let ended = run.finish();
    assert_succeeded(workers);
    ended.assert_said(
        0,
        &["chose fine-tuning", "chose a linear probe", "  refit  "],
    );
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
    let (_, trials) = findings(&resumed);
    assert_eq!(resumed.events("trial").len(), before + trials.len());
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
fn a_time_limit_too_short_for_fine_tuning_gets_a_probe_of_a_backbone_whose_weights_are_here() {
    let folder = Folder::new("efficientnet_b0");
    let ended = folder.start(&["--limit-per-class=10", ONLY_PROBES]).wait();
    let chosen = "chose a linear probe of efficientnet_b0";
    ended.assert_said(
        0,
        &[
            "convnext_tiny is left out",
            chosen,
            "too short",
            "  refit  ",
        ],
    );
    assert_eq!(ended.epochs().len(), 1);
    let settings = ["convolution = \"fused\"", "exif-orientation = \"apply\""];
    assert_contains(&ended.text("config.toml"), &settings);
}

#[test]
fn a_refit_changes_only_the_saved_head_and_no_figure_uses_it_on_validation_images() {
    let folder = Folder::new("tiny");
    let flags = words(
        "--limit-per-class=10 --validation-fraction=0.5 --workers=2 --freeze=stem,layer1,layer2,layer3,layer4",
    );
    let train = |more: &[&str]| folder.start(&[&flags, more].concat()).finish();
    let (plain, refitted) = (train(&["--refit=false"]), train(&[]));
    let losses = plain.column("validation_loss");
    assert_eq!(refitted.column("validation_loss"), losses);
    let weights = plain.weights().into_iter().zip(refitted.weights());
    let changed = weights.filter(|(one, other)| one != other);
    let changed = Vec::from_iter(changed.map(|((name, _), _)| name));
    assert_eq!(changed, ["fc.bias", "fc.weight"]);
    let picture = |run: &Ended| std::fs::read(run.path().join("predictions.png")).unwrap();
    assert!(picture(&plain) == picture(&refitted));

    let evaluate = |flags| [&plain, &refitted].map(|run| folder.evaluate(&run.path(), flags));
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
        (&FINE_TUNES[..2], "fine-tuning"),
        (&["--limit-per-class=10", ONLY_PROBES], "a linear probe"),
    ] {
        let flags = [flags, &["--workers=2", "--device=cuda", "--precision=bf16"]].concat();
        let run = Run::start_with(&folder.with(&flags), |command| {
            gpu.prepare(command.current_dir(&folder.folder), "0,1")
        });
        let ended = run.wait();
        ended.assert_said(0, &["NCCL", &format!("recipe auto chose {chosen}")]);
    }
}
