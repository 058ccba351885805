//! Tests `--recipe auto` and `--refit` with real processes. The "pretrained" weights are random.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use integration_tests::baseline::Baseline;
use integration_tests::fake_gpu::FakeGpu;
use integration_tests::network::Network;
use integration_tests::{
    Ended, METRICS, Run, assert_contains, assert_lacks, assert_succeeded, coordinator, demo_set,
    flag, kill, printed, tasks, words, worker,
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
    let own = ["--workers=2", "--hold-timeout=0", "--candidates=3"];
    let flags = [FINE_TUNES, &own].concat();
    let undisturbed = folder.start(&flags).finish();
    let (choice, trials) = findings(&undisturbed);
    // The demo images vary in their proportions, so two of the trials compare letterboxing with squashing.
    assert_eq!(
        (trials.len(), undisturbed.candidates().len()),
        (5, 3),
        "{trials:?}"
    );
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
    kill(run.workers()[1]);
    run.until_said(": lost: ");
    let resumed = folder.resume(run.kill(), &flags).finish().left_no_process();
    assert_eq!(
        resumed.events("trial").len(),
        trials.len(),
        "no recorded trial runs twice"
    );
    assert_eq!(findings(&resumed), (choice, trials));
    assert_eq!(resumed.candidate_losses(), undisturbed.candidate_losses());
    Baseline::from(&undisturbed).assert_within(&resumed, EXACT);
}

/// A learning rate this high ruins the backbone, so the linear probe wins.
const PROBE_WINS: &[&str] = &[
    // Precise BN would rescue the fine-tuned candidates.
    "--precise-batch-norm=0",
    "--limit-per-class=16",
    "--epochs=3",
    "--lr=0.5",
    "--test-fraction=0.2",
];

/// Checks that two remote workers follow a run through its trials and its study, and find what the `local` run has.
fn assert_remote_workers_choose_alike(folder: &Folder, local: &Ended) {
    let mut run = folder.start(&[PROBE_WINS, &["--workers=2", "--no-spawn"]].concat());
    let workers = [(); 2].map(|()| run.join_in(&folder.folder));
    let remote = run.finish();
    assert_succeeded(workers);
    remote.assert_said(
        0,
        &["candidate 3 finished", "chose a linear probe", "  refit  "],
    );
    assert_eq!(findings(&remote), findings(local));
    assert_eq!(remote.candidate_losses(), local.candidate_losses());
    let provisional = |run: &Ended| run.events("recipe_chosen")[0]["choice"].clone();
    assert_eq!(provisional(&remote), provisional(local));
}

#[test]
fn a_probe_wins_alike_on_any_workers_and_despite_kills_and_equals_a_run_of_only_that_probe() {
    let folder = Folder::new("tiny");
    let undisturbed = folder
        .start(&[PROBE_WINS, &["--workers=1"]].concat())
        .finish();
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
            "study of 3 candidates",
            "chose a linear probe",
        ],
    );
    assert_contains(
        &undisturbed.text("report.html"),
        &["chose a linear probe", "winner"],
    );
    assert_eq!(
        undisturbed.said().matches("test: loss").count(),
        1,
        "only the winner sees the test set"
    );
    let baseline = Baseline::from(&undisturbed);

    // This run computes the features that the other has from its trials.
    let config = flag("config", undisturbed.path().join("config.toml"));
    let repeated = Run::start_in(&folder.folder, &[&config]).finish();
    assert_eq!(repeated.events("trial").len(), 0);
    baseline.assert_within(&repeated, EXACT);

    assert_remote_workers_choose_alike(&folder, &undisturbed);

    let flags = [PROBE_WINS, &["--workers=2", "--hold-timeout=0"]].concat();
    let mut run = folder.start(&flags);
    run.until("a step of fine-tuning", |run| run.steps() >= 2);
    let mut run = folder.resume(run.kill(), &flags);
    run.until("the final decision", |run| {
        run.events("recipe_chosen").len() == 2
    });
    let killed = run.kill_all();
    assert!(killed.path().join("best.safetensors").exists());
    let resumed = if killed.has_finished() {
        killed
    } else {
        folder.resume(killed, &flags).finish()
    };
    assert_eq!(findings(&resumed), findings(&undisturbed));
    baseline.assert_within(&resumed, EXACT);
}

#[test]
fn a_multilayer_head_is_tried_unasked_unless_timm_must_load_the_model() {
    let folder = Folder::new("tiny");
    let flags = words("--limit-per-class=10 --workers=2 --freeze=stem,layer1,layer2,layer3,layer4");
    let has_tried = |ended: &Ended| {
        (ended.events("trial").iter()).any(|trial| trial["choice"]["multilayer"] == true)
    };
    let unasked = folder.start(&flags).finish();
    unasked.assert_said(0, &["chose a multilayer head", "--timm-compatible"]);
    let plain = folder
        .start(&[&flags[..], &["--timm-compatible"]].concat())
        .finish();
    plain.assert_said(0, &["chose a linear probe"]);
    assert_eq!([has_tried(&unasked), has_tried(&plain)], [true, false]);
}

#[test]
fn once_the_time_is_up_a_study_concludes_what_has_trained_and_starts_no_further_fine_tuning() {
    let folder = Folder::new("tiny");
    let flags = words("--workers=1 --candidates=3 --freeze=none --epochs=9000 --patience=9000");
    let mut run = folder.start(&flags);
    run.until_written("candidates/1/best.safetensors");
    let ended = folder
        .resume(run.interrupt(), &[&flags[..], &["--max-time=1s"]].concat())
        .finish();
    ended.assert_said(0, &["candidate 2 failed: --max-time has left it no time"]);
    assert!(!ended.path().join("candidates/2").exists());
    assert_eq!(ended.json("study.json")["winner"], 1);
    assert_eq!(
        ended.text("metrics.jsonl"),
        ended.text("candidates/1/metrics.jsonl")
    );
}

#[test]
fn a_resume_with_other_settings_repeats_the_recorded_trials() {
    let folder = Folder::new("tiny");
    let flags = [FINE_TUNES, &["--epochs=1", "--candidates=2"]].concat();
    let mut run = folder.start(&flags);
    run.until("the first result", |run| !run.events("trial").is_empty());
    let stopped = run.interrupt();
    let before = stopped.events("trial").len();
    let resumed = folder
        .resume(stopped, &[&flags[..], &["--weight-decay=0.5"]].concat())
        .finish();
    let (_, trials) = findings(&resumed);
    assert_eq!(resumed.events("trial").len(), before + trials.len());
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
        "--limit-per-class=10 --validation-fraction=0.5 --workers=2 --freeze=stem,layer1,layer2,layer3,layer4 \
         --timm-compatible",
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

fn assert_two_fake_gpus_choose(flags: &[&str], chosen: &str) {
    let Some(gpu) = FakeGpu::new() else { return };
    let folder = Folder::new("tiny");
    let flags = [flags, &["--workers=2", "--device=cuda", "--precision=bf16"]].concat();
    let run = Run::start_with(&folder.with(&flags), |command| {
        gpu.prepare(command.current_dir(&folder.folder), "0,1")
    });
    let ended = run.wait();
    ended.assert_said(0, &["NCCL", &format!("recipe auto chose {chosen}")]);
}

#[test]
fn trials_and_training_run_on_two_fake_gpus() {
    assert_two_fake_gpus_choose(&FINE_TUNES[..2], "fine-tuning");
    assert_two_fake_gpus_choose(&["--limit-per-class=10", ONLY_PROBES], "a linear probe");
}

/// Returns the arguments of the first command that has `word` in the guide to distributed training.
fn command_of_the_guide(word: &str) -> Vec<&'static str> {
    let mut lines = include_str!("../../../docs/guides/distributed.md").lines();
    let line = lines
        .find(|line| line.starts_with("coordinator ") && line.contains(word))
        .unwrap();
    words(line.split(" # ").next().unwrap())[1..].to_vec()
}

/// The variables that keep a command of the guide short and offline.
fn shorten(command: &mut Command, folder: &Folder) {
    let photos = folder.folder.path().join("photos");
    if !photos.exists() {
        std::os::unix::fs::symlink(demo_set(), photos).unwrap();
    }
    let settings = folder
        .flags
        .iter()
        .filter_map(|flag| flag[2..].split_once('='));
    for (key, value) in settings
        .chain([("epochs", "1")])
        .filter(|(key, _)| *key != "device")
    {
        command.env(
            format!("FINETUNE_{}", key.to_uppercase().replace('-', "_")),
            value,
        );
    }
    folder.enter(command);
}

#[test]
fn the_command_of_the_guide_trains_on_two_hosts() {
    let Some(network) = Network::with_hosts(2) else {
        return;
    };
    let folder = Folder::new("tiny");
    let token = folder.folder.path().join("join-token");
    std::fs::write(&token, "a-token-that-is-long-enough-for-a-test\n").unwrap();
    let arguments = [command_of_the_guide("--no-spawn"), vec!["--workers=2"]].concat();
    let mut run = Run::start_with(&arguments, |command| {
        shorten(command, &folder);
        *command = network.on(0, command);
    });
    run.until_said("waiting for 2 workers");
    let workers = [0, 1].map(|host| {
        let mut command = worker(&format!("http://{}:7000", Network::address(0)));
        command
            .args(words("--data coordinator --token-file"))
            .arg(&token);
        run.track(&mut command);
        network.on(host, &command).spawn().unwrap()
    });
    let ended = run.finish().left_no_process();
    assert_succeeded(workers);
    let states = Vec::from_iter(
        ended
            .events("candidate")
            .iter()
            .map(|event| event["state"].clone()),
    );
    assert_eq!(
        states[..2],
        ["started", "started"],
        "two train side by side"
    );
    assert!(ended.candidate_losses().iter().all(Option::is_some));
}

#[test]
fn an_ensemble_takes_a_regression_probe_as_it_was_validated() {
    let (folder, images) = (Folder::new("tiny"), tasks::coloured(tasks::IMAGES));
    let own = tasks::flags(&images, tasks::LISTS[1]);
    let data = own
        .iter()
        .map(String::as_str)
        .skip_while(|flag| !flag.starts_with("--task"));
    let sweep = words(
        "sweep --recipe=probe --model=tiny --device=cpu --precision=fp32 --workers=2 --refit \
         --vary=image-size=33,36,39 --ensemble=2",
    );
    let arguments = [
        &sweep,
        METRICS,
        &[folder.flags.last().unwrap().as_str()],
        &Vec::from_iter(data),
    ]
    .concat();
    let ended = Run::start(&arguments).finish();
    let figure = |line: &str| -> f64 {
        let (_, rest) = ended
            .output
            .split_once(&format!("\n{line:10}validation loss "))
            .expect(&ended.output);
        rest.split(',').next().unwrap().parse().unwrap()
    };
    let best = ended
        .candidate_losses()
        .into_iter()
        .flatten()
        .fold(f64::NAN, f64::min);
    assert!(
        (figure("winner") / best - 1.0).abs() < 0.01,
        "{best}: {}",
        ended.output
    );
    let (loss, _) = folder.evaluate(&ended.path(), &[]);
    assert!(
        loss < best && (figure("ensemble") / loss - 1.0).abs() < 0.01,
        "{loss}"
    );

    std::fs::remove_dir_all(ended.path().join("candidates")).unwrap();
    ended.ask("ensemble", &[], 0);
    assert!(
        (folder.evaluate(&ended.path(), &[]).0 - loss).abs() < 1e-9,
        "the ensemble is kept"
    );

    let documents = || {
        let mut runs = coordinator();
        let [listed, _] = printed(runs.arg("runs").arg(ended.path().parent().unwrap()), 0);
        [
            ended.text("report.html"),
            ended.text("model-card.md"),
            listed,
        ]
    };
    for document in documents() {
        assert_contains(&document, &["ensemble of "]);
    }
    ended.ask("ensemble", &["--size=1"], 0);
    for document in documents() {
        assert_lacks(&document, &["ensemble of "]);
    }
    assert!((folder.evaluate(&ended.path(), &[]).0 / best - 1.0).abs() < 1e-3);
}

/// Probes at different image sizes make different mistakes, even with random weights.
#[test]
fn the_summary_advises_the_ensemble_that_the_command_then_builds() {
    let folder = Folder::new("tiny");
    let mut arguments = words(
        "sweep --data=demo --recipe=probe --model=tiny --device=cpu --workers=2 --limit-per-class=60 \
         --validation-fraction=0.7 --vary=image-size=44,48,52",
    );
    arguments.extend(METRICS);
    arguments.push(folder.flags.last().unwrap());
    let ended = Run::start_in(&folder.folder, &arguments).finish();
    ended.assert_said(
        0,
        &[
            "  as an ensemble  ",
            "times the latency",
            "to predict with that ensemble",
        ],
    );
    assert_contains(&ended.text("report.html"), &["times the latency"]);

    let study = ended.json("study.json");
    for candidate in study["candidates"].as_array().unwrap() {
        let result = &candidate["result"];
        let blocks = result["block_losses"].as_array().unwrap().iter();
        let sum: f64 = blocks.filter_map(Value::as_f64).sum();
        assert!((sum - result["loss"].as_f64().unwrap()).abs() < 1e-5);
    }
    let mut command = coordinator();
    folder.enter(command.arg("ensemble").arg(ended.path()));
    let [built, _] = printed(&mut command, 0);
    let (_, figures) = built.split_once("ensemble  validation loss ").unwrap();
    let loss: f64 = figures.split(',').next().unwrap().parse().unwrap();
    let advised = study["ensemble_advice"]["loss"].as_f64().unwrap();
    assert!((loss - advised).abs() < 2e-3, "{advised}: {built}");
}

mod slow {
    use super::*;

    #[test]
    fn the_command_of_the_guide_trains_on_eight_gpus() {
        let Some(gpu) = FakeGpu::new() else { return };
        let folder = Folder::new("convnext_tiny");
        for model in ["efficientnet_b0", "resnet18"] {
            write_weights(folder.folder.path(), model);
        }
        let run = Run::start_with(&command_of_the_guide("--workers auto"), |command| {
            // Its checkpoints are the smallest.
            command.env("FINETUNE_OPTIMIZER", "sgd");
            shorten(command, &folder);
            gpu.prepare(command, "0,1,2,3,4,5,6,7");
        });
        let ended = run.finish().left_no_process();
        let devices = (1..=ended.candidates().len())
            .map(|number| ended.events_of(number, "formed")[0]["workers"][0][1].to_string());
        assert_eq!(BTreeSet::from_iter(devices).len(), 8, "{}", ended.output);
    }

    #[test]
    fn two_fake_gpus_fine_tune_without_a_probe_to_compare_with() {
        assert_two_fake_gpus_choose(FINE_TUNES, "fine-tuning");
    }
}
