//! Tests `coordinator sweep`, and through it what every study does: placement, recovery, and the winner's files.

use std::path::Path;
use std::process::Command;

use integration_tests::baseline::Baseline;
use integration_tests::fake_gpu::FakeGpu;
use integration_tests::{
    Ended, Run, SMALL, assert_contains, assert_succeeded, coordinator, demo_set, events, flag,
    kill, printed, read, sorted, two_classes, words,
};
use serde_json::Value;

use crate::training::backbones::{EXACT, link_demo_set, write_weights};

/// Three candidates, of which the second wins, because the others hardly learn.
const THREE: &str = "--workers=2 --vary=lr=1e-7,1e-3,1e-8 --epochs=3 --test-fraction=0.2 --batch-norm=per-rank --image-size=33";

pub(crate) fn arguments(flags: &str) -> Vec<&str> {
    let mut all = [&["sweep"], SMALL].concat();
    all.retain(|flag| !flag.starts_with("--layer-lr"));
    [all, words(flags)].concat()
}

pub(crate) fn start(flags: &str) -> Run {
    Run::start(&arguments(flags))
}

pub(super) fn assert_same_study(undisturbed: &Ended, other: &Ended) {
    assert_eq!(
        other.candidate_losses(),
        undisturbed.candidate_losses(),
        "{}",
        other.output
    );
    assert_eq!(
        other.json("test.json")["test_loss"],
        undisturbed.json("test.json")["test_loss"]
    );
    Baseline::from(undisturbed).assert_within(other, EXACT);
}

fn predicts(run: &Path) {
    let image = &sorted(&sorted(&demo_set())[0])[0];
    printed(coordinator().arg("predict").arg(run).arg(image), 0);
}

#[test]
fn the_winner_becomes_an_ordinary_run_and_alone_sees_the_test_set() {
    let ended = start(
        &format!("{THREE} --vary=seed=1 --vary=lr-schedule=constant").replace("1e-8", "1e30"),
    );
    let ended = ended.finish().left_no_process();
    assert_eq!(ended.json("study.json")["winner"], 2);
    ended.assert_said(
        0,
        &[
            "candidate 3 failed: the loss became infinite",
            "95 % CI",
            "winner",
            "flatter",
        ],
    );
    assert_contains(&ended.text("report.html"), &["lr=1e-7 seed=1", "winner"]);
    assert_eq!(ended.said().matches("test: loss").count(), 1);
    for number in [1, 2] {
        let candidate = ended.path().join(format!("candidates/{number}"));
        assert!(!candidate.join("test.json").exists());
        assert_eq!(read(candidate.join("split.json")), ended.text("split.json"));
    }
    predicts(&ended.path().join("candidates/1"));

    // The candidates have the split of the first one's seed, which is also the winner's here.
    let config = flag("config", ended.path().join("config.toml"));
    let alone = Run::start(&[&config]).finish();
    Baseline::from(&alone).assert_within(&ended, EXACT);
    assert_eq!(
        alone.json("test.json")["test_loss"],
        ended.json("test.json")["test_loss"]
    );
    let [ended, alone] = [ended, alone].map(|run| run.resume(&["--epochs=4"]).finish());
    assert_eq!(ended.epochs().len(), 4);
    Baseline::from(&alone).assert_within(&ended, EXACT);
}

#[test]
fn kills_in_every_phase_change_no_bit_of_any_candidate() {
    let flags = format!("{THREE} --epochs=8 --patience=9 --hold-timeout=0");
    let undisturbed = start(&flags).finish();
    let mut run = start(&flags);
    run.until_said("metrics: ");
    let mut run = run.kill_all().resume(&[]);
    run.until_written("candidates/2/metrics.jsonl");
    let losses = |run: &Run| {
        ["candidates/1", "candidates/2"].map(|name| events(&run.path().join(name), "lost").len())
    };
    kill(run.workers()[0]);
    run.until("a lost worker", |run| losses(run) != [0, 0]);
    assert_eq!(
        losses(&run).iter().sum::<usize>(),
        1,
        "the other candidate is not disturbed"
    );
    let mut run = run.kill_all().resume(&[]);
    run.until_candidate(3, "started");
    let mut run = run.kill().resume(&[]);
    run.until_candidate(3, "finished");
    let mut run = run.kill_all().resume(&[]);
    run.until("the winner", |run| {
        read(run.path().join("study.json")).contains("\"winner\":2")
    });
    let killed = run.kill_all();
    let resumed = if killed.has_finished() {
        killed
    } else {
        killed.resume(&[]).finish()
    };
    assert_same_study(&undisturbed, &resumed.left_no_process());
}

#[test]
fn an_interrupted_study_has_the_best_finished_model_and_a_resume_may_change_all_candidates() {
    let mut run = start(
        "--workers=2 --vary=patience=9000,1 --epochs=9000 --min-delta=100 --lr-schedule=constant",
    );
    run.until_candidate(2, "finished");
    run.until("the state of both", |run| {
        run.metric("finetune_candidates{state=\"finished\"}") == Some(1.0)
    });
    assert_eq!(
        run.metric("finetune_candidate_workers{candidate=\"1\"}"),
        Some(1.0)
    );
    run.until("the steps and the epochs of the first", |run| {
        run.steps() > 0 && run.epochs() > 2
    });
    let status: Value = serde_json::from_str(&run.get_as_owner("/status").unwrap()).unwrap();
    assert_eq!(status["candidates"]["rows"][0][1], "patience=1");
    let stopped = run.interrupt().left_no_process();
    stopped.assert_said(
        130,
        &["has the model of candidate 2", "continues the study"],
    );
    assert_eq!(stopped.epochs().len(), 2);
    predicts(&stopped.path());

    let [shown, source] = ["", "candidates/2/"]
        .map(|folder| stopped.path().join(format!("{folder}best.safetensors")));
    let sound = std::fs::read(&source).unwrap();
    std::fs::write(&source, &sound[..sound.len() / 2]).unwrap();
    let stopped = stopped.resume(&[]).wait();
    stopped.assert_said(
        6,
        &[
            "candidates/2/best.safetensors",
            "trains that candidate anew",
        ],
    );
    assert!(
        std::fs::read(shown).unwrap() == sound,
        "the sound copy is kept"
    );
    std::fs::remove_dir_all(source.parent().unwrap()).unwrap();

    let refused = stopped.resume(&["--patience=5"]).wait();
    refused.assert_said(2, &["varies patience"]);
    let trained = read(refused.path().join("candidates/1/metrics.jsonl"))
        .lines()
        .count();
    let resumed = refused
        .resume(&[&format!("--epochs={}", trained + 1)])
        .finish();
    assert_eq!(
        read(resumed.path().join("candidates/1/metrics.jsonl"))
            .lines()
            .count(),
        trained + 1
    );
}

#[test]
fn if_every_candidate_fails_the_job_does_and_other_settings_can_mend_it() {
    let failed = start(
        "--workers=2 --vary=seed=1,2 --lr=1e30 --epochs=2 --micro-batch=4 --batch-norm=frozen --limit-per-class=3",
    )
    .wait()
    .left_no_process();
    failed.assert_said(10, &["every candidate has failed"]);
    let mended = failed.resume(&["--lr=1e-4", "--micro-batch=auto"]).finish();
    assert_contains(
        &read(mended.path().join("candidates/2/config.toml")),
        &["micro-batch = \"auto\""],
    );
    assert!(mended.candidate_losses().iter().all(Option::is_some));
}

#[test]
fn images_that_are_gone_stop_a_resumed_study_and_fail_no_candidate() {
    let (data, elsewhere) = (two_classes(), tempfile::tempdir().unwrap());
    let flags = "--vary=patience=1,9000 --epochs=9000 --min-delta=100";
    let mut run = start(&format!("{flags} {}", flag("data", data.path())));
    run.until_candidate(1, "finished");
    let stopped = run.interrupt();
    std::fs::rename(data.path(), elsewhere.path().join("moved")).unwrap();
    let refused = stopped.resume(&[]).wait();
    refused.assert_said(3, &[]);
    assert_eq!(
        [
            &refused.candidates()[1]["result"],
            &refused.json("study.json")["winner"]
        ],
        [&Value::Null; 2]
    );
}

#[test]
fn further_values_train_only_their_candidates_and_give_the_result_of_the_whole_sweep() {
    let flags = "--workers=1 --epochs=3 --test-fraction=0.2 --batch-norm=per-rank --image-size=33 --limit-per-class=6";
    let whole = start(&format!("{flags} --vary=lr=1e-7,1e-8,1e-3")).finish();
    let first = start(&format!("{flags} --vary=lr=1e-7,1e-8")).finish();
    let journal = || read(first.path().join("candidates/1/events.jsonl"));
    let trained = journal();
    let widen = |flags: &str, code| {
        let mut command = coordinator();
        command
            .args(["sweep", "--metrics-listen=127.0.0.1:0"])
            .arg(flag("resume", first.path()));
        printed(command.args(words(flags)), code).concat()
    };
    assert_contains(
        &widen("--vary=lr=1e-7,1e-3", 2),
        &["the candidate lr=1e-8", "repeat"],
    );
    assert_contains(&widen("--vary=lr=1e-7,1e-8 --folds=2", 2), &["no --folds"]);
    // Simulates a changed default: the candidates have 3 epochs, but study.json no longer lists --epochs=3.
    let mut study = first.json("study.json");
    study["fixed"]
        .as_object_mut()
        .unwrap()
        .remove("epochs")
        .unwrap();
    std::fs::write(first.path().join("study.json"), study.to_string()).unwrap();
    std::fs::remove_file(first.path().join("checksums.json")).unwrap();
    let said = widen("--vary=lr=1e-3,1e-7,1e-8", 0);
    assert_contains(&said, &["from 2 to 3 candidates"]);
    assert_eq!(journal(), trained);
    assert_eq!(first.json("study.json")["winner"], 3);
    assert_eq!(first.candidate_losses(), whole.candidate_losses());
    assert_eq!(first.json("test.json"), whole.json("test.json"));

    widen("--vary=lr=1e-3,1e-7,1e-8,1e-9", 0);
    assert_eq!(first.json("test.json"), whole.json("test.json"));
    let files = || ["study.json", "test.json", "metrics.jsonl"].map(|name| first.text(name));
    let before = files();
    std::fs::remove_dir_all(first.path().join("candidates/3")).unwrap();
    let refusal = widen("--vary=lr=1e-3,1e-7,1e-8,1e-9,1e-2", 2);
    assert_contains(&refusal, &["candidate 3 has been removed"]);
    assert_eq!(files(), before);

    widen("--epochs=4 --patience=9", 0);
    let refusal = widen("--vary=lr=1e-3,1e-7,1e-8,1e-9,1e-2", 2);
    assert_contains(&refusal, &["winner was resumed", "epochs"]);
}

#[test]
fn random_weights_are_not_ranked_against_pretrained_ones() {
    let folder = tempfile::tempdir().unwrap();
    write_weights(folder.path(), "resnet18");
    link_demo_set(folder.path());
    let mut flags = arguments(
        "--vary=model=resnet18,resnet34 --pretrained=auto --no-spawn --listen=127.0.0.1:0",
    );
    flags.retain(|flag| !flag.starts_with("--model"));
    let refused = Run::start_in(&folder, &flags).wait();
    assert_contains(
        &refused.output,
        &["model=resnet34 has no pretrained weights"],
    );
    assert!(!refused.path().join("study.json").exists());
}

#[test]
fn a_misspelt_or_oversized_sweep_is_refused_before_anything_is_written() {
    let folder = tempfile::tempdir().unwrap();
    let run_dir = flag("run-dir", folder.path().join("run"));
    let seeds = Vec::from_iter((0..300).map(|seed| seed.to_string())).join(",");
    for (flags, cause) in [
        ("--vary=weight-decai=0,1", "did you mean `weight-decay`?"),
        ("--vary=optimizer=adam,adamx", "with optimizer=adamx"),
        ("--vary=lr=1e-3,0.001", "the same configuration"),
        ("--vary=hflip=0,0.5", "no effect without --augment"),
        ("--vary=image-size=32,64", "also sets it"),
        (&format!("--vary=seed={seeds}"), "300 candidates"),
        ("--vary=seed=1,2 --lr-finder", "lr-finder"),
        ("", "needs --vary"),
    ] {
        let [_, refusal] = printed(coordinator().args(arguments(flags)).arg(&run_dir), 2);
        assert_contains(refusal.lines().next().unwrap(), &[cause]);
        assert_eq!(sorted(folder.path()), [] as [&Path; 0]);
    }
}

#[test]
fn a_candidate_that_does_not_fit_into_a_gpu_is_skipped_and_its_worker_goes_on() {
    let Some(gpu) = FakeGpu::new() else { return };
    let mut flags = arguments(
        "--vary=model=resnet18,tiny --pretrained=none --epochs=1 --device=cuda --no-spawn --limit-per-class=3",
    );
    flags.retain(|flag| *flag != "--model=tiny");
    let mut run = Run::start(&flags);
    let worker = run.join_with(|command: &mut Command| {
        gpu.prepare_to_compute(command.env("FAKEGPU_MEMORY_MIB", "200"), "0");
    });
    let ended = run.finish();
    assert_succeeded([worker]);
    ended.assert_said(0, &["candidate 1 failed", "out of memory"]);
    assert_eq!(ended.json("study.json")["winner"], 2);
}
