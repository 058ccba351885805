//! Tests the cross-validation of `coordinator sweep --folds`: the pooled predictions, and the ensemble of the folds.

use std::collections::{BTreeMap, BTreeSet};

use integration_tests::fake_gpu::FakeGpu;
use integration_tests::{
    Ended, PATIENT, Run, assert_contains, assert_lacks, assert_succeeded, copied, flag, json_lines,
    kill, read, sorted, words,
};
use serde_json::Value;

use crate::training::sweep::{arguments, assert_same_study, start};

const JOINED: &str = "--workers=2 --folds=3 --ensemble=3 --epochs=6 --patience=9 --test-fraction=0.2 --limit-per-class=8";
const RESULTS: [&str; 2] = ["out-of-fold.csv", "cross-validation.json"];

/// Returns the cells of each row of the predictions, by their headings.
fn predictions(ended: &Ended) -> Vec<BTreeMap<String, String>> {
    let text = ended.text("out-of-fold.csv");
    let mut rows = text.lines().map(|line| line.split(',').map(str::to_owned));
    let headings = rows.next().unwrap();
    rows.map(|row| headings.clone().zip(row).collect())
        .collect()
}

fn evaluated(ended: &Ended, flags: &[&str]) -> Value {
    let [printed, _] = ended.ask("evaluate", &[&["--json"], flags].concat(), 0);
    serde_json::from_str(&printed).unwrap()
}

#[test]
fn each_image_is_predicted_once_by_a_fold_that_has_seen_neither_its_group_nor_its_copy() {
    let data = copied(&[12, 12]);
    let images = sorted(data.path())
        .into_iter()
        .flat_map(|class| sorted(&class));
    let mut list = "path,label,patient\n".to_owned();
    for (at, image) in images.enumerate() {
        list += &format!("{},{},{}\n", image.display(), at / 12, at / 2);
        // Each copy is said to be of a patient of its own.
        if at % 4 == 0 {
            let copy = image.with_file_name(format!("copy-{at}.jpg"));
            std::fs::copy(&image, &copy).unwrap();
            list += &format!("{},{},copy-{at}\n", copy.display(), at / 12);
        }
    }
    let file = data.path().join("list.csv");
    std::fs::write(&file, &list).unwrap();
    let flags = "--workers=2 --folds=3 --epochs=6 --patience=1 --lr=3e-3 --group-column=patient --limit-per-class=99";
    let ended = start(&format!("{flags} {}", flag("data", &file))).finish();

    let rows = predictions(&ended);
    let row_of = |line: &str| {
        let path = line.split(',').next().unwrap();
        rows.iter()
            .find(|row| path.ends_with(&row["path"]))
            .unwrap()
    };
    let lines = Vec::from_iter(list.lines().skip(1));
    assert_eq!(rows.len(), lines.len());
    // Two patients take five lines: an image, its copy, the same patient's other image, and those of the next patient.
    for five in lines.chunks(5) {
        for together in [&five[..3], &five[3..]] {
            let places = together.iter().map(|line| row_of(line));
            let places = places.map(|row| (&row["fold"], &row["group"]));
            assert_eq!(BTreeSet::from_iter(places).len(), 1, "{together:?}");
        }
    }

    let pooled = ended.json("cross-validation.json");
    let folds = pooled["folds"].as_array().unwrap();
    let is_right = |row: &&BTreeMap<String, String>| row["label"] == row["predicted"];
    for (index, fold) in folds.iter().enumerate() {
        let number = (index + 1).to_string();
        let own = Vec::from_iter(rows.iter().filter(|row| row["fold"] == number));
        let split = ended.json(&format!("candidates/{number}/split.json"));
        let held_out = split["validation"].as_array().unwrap().iter();
        assert_eq!(
            BTreeSet::from_iter(own.iter().map(|row| row["path"].as_str())),
            held_out.map(|path| path.as_str().unwrap()).collect()
        );
        let others = folds.iter().filter(|other| *other != fold);
        let later = others.map(|other| other["best"]["epoch"].as_u64()).max();
        let epoch = later.unwrap().min(fold["epochs"].as_u64()).unwrap();
        assert_eq!(fold["pooled"]["epoch"], epoch);
        let epochs = json_lines(&ended.text(&format!("candidates/{number}/metrics.jsonl")));
        assert_eq!(
            epochs[epoch as usize - 1]["validation_accuracy"],
            own.iter().copied().filter(is_right).count() as f64 / own.len() as f64
        );
    }
    let differs = |fold: &Value| fold["pooled"]["epoch"] != fold["best"]["epoch"];
    assert!(folds.iter().any(differs), "{folds:?}");
    assert_eq!(
        pooled["metrics"]["accuracy"]["value"],
        rows.iter().filter(is_right).count() as f64 / 30.0
    );
    assert_eq!(pooled["groups"], 12);
    let said = ["of 30 out-of-fold images (95 % CI", "allow for 12 groups"];
    ended.assert_said(0, &said);
    assert_contains(&ended.text("report.html"), &said);
}

#[test]
fn the_ensemble_of_the_winners_folds_is_scored_only_on_the_test_set_and_can_teach() {
    let ended = start(&format!("{JOINED} --epochs=2 --vary=lr=1e-8,1e-3")).finish();
    ended.assert_said(
        0,
        &[
            "ensemble of 3 folds",
            "ensemble: test accuracy",
            "among 2, which makes the figures optimistic",
        ],
    );
    assert_eq!(
        ended.json("cross-validation.json")["folds"][0]["candidate"],
        4
    );
    let ensemble = std::fs::read(ended.path().join("ensemble.safetensors")).unwrap();
    let members = safetensors::SafeTensors::deserialize(&ensemble).unwrap();
    let head = |file: &[u8]| {
        let tensors = safetensors::SafeTensors::deserialize(file).unwrap();
        tensors.tensor("fc.weight").unwrap().data().to_vec()
    };
    for (member, number) in [("0", 4), ("1", 5), ("2", 6)] {
        let fold = ended
            .path()
            .join(format!("candidates/{number}/best.safetensors"));
        assert!(
            head(members.tensor(member).unwrap().data()) == head(&std::fs::read(fold).unwrap())
        );
    }

    let test = ended.json("test.json");
    assert_eq!(test["model"], "ensemble.safetensors");
    assert_eq!(evaluated(&ended, &[])["loss"], test["test_loss"]);
    let [_, refusal] = ended.ask("evaluate", &["--part=validation"], 3);
    assert_contains(&refusal, &["has trained on the validation images"]);
    assert_contains(
        &ended.text("report.html"),
        &["only the test figures are its own"],
    );

    let mut flags = arguments("--epochs=1 --pretrained=none");
    flags.retain(|flag| !["sweep", "--data=demo", "--limit-per-class=12"].contains(flag));
    let teacher = flag("teacher", ended.path());
    let student = Run::start(&[&flags[..], &[&teacher]].concat()).finish();
    student.assert_said(0, &["taught by the ensemble", "folds have trained on"]);
}

#[test]
fn without_a_test_set_the_ensemble_has_no_figures() {
    let data = copied(&[6, 6]);
    let data = flag("data", data.path());
    let ended = start(&format!("--workers=2 --folds=3 --epochs=1 {data}")).finish();
    let validated = evaluated(&ended, &[]);
    assert_eq!(evaluated(&ended, &[&data])["samples"], validated["samples"]);

    let [printed, _] = ended.ask("ensemble", &[], 0);
    assert_contains(&printed, &["3 folds, not scored", "no test set"]);
    assert_lacks(&printed, &["accuracy", "loss"]);
    assert_contains(&ended.text("report.html"), &["no figures of its own"]);
    let [_, refusal] = ended.ask("evaluate", &[], 3);
    assert_contains(&refusal, &["no test set", "--data"]);
    let [_, refusal] = ended.ask("evaluate", &[&data], 3);
    assert_contains(&refusal, &["12 training images only"]);

    let [printed, _] = ended.ask("ensemble", &["--size=2"], 0);
    assert_contains(&printed, &["2 of 3 folds", "on 8 out-of-fold"]);
    ended.ask("ensemble", &["--size=1"], 0);
    assert_eq!(evaluated(&ended, &[])["loss"], validated["loss"]);

    let before = RESULTS.map(|name| ended.text(name));
    let longer = ended.resume(&["--epochs=2"]).finish();
    assert_eq!(RESULTS.map(|name| longer.text(name)), before);
    assert_lacks(&longer.output, &["out-of-fold images"]);
    assert_contains(
        &longer.text("report.html"),
        &["trained the first fold further"],
    );
}

fn assert_each_image_validates_one_of_three_folds(ended: &Ended) {
    ended.assert_said(0, &["1 to 3", "means over 3 folds"]);
    let set = |number: usize, name: &str| -> BTreeSet<String> {
        serde_json::from_value(ended.json(&format!("candidates/{number}/split.json"))[name].take())
            .unwrap()
    };
    let mut validated = Vec::from_iter((1..=3).flat_map(|fold| set(fold, "validation")));
    validated.sort();
    for fold in 1..=3 {
        assert_eq!(
            Vec::from_iter(&set(fold, "train") | &set(fold, "validation")),
            validated
        );
        assert_eq!(set(fold, "test"), BTreeSet::from_iter(ended.images("test")));
    }
}

/// The remote workers move between the candidates, and outlast a peer and the coordinator.
#[test]
fn each_image_validates_one_fold_and_remote_workers_and_kills_change_no_bit() {
    let flags = format!("{JOINED} --batch-norm=per-rank --image-size=33");
    let undisturbed = start(&flags).finish();
    assert_each_image_validates_one_of_three_folds(&undisturbed);

    let mut run = Run::start(&[&arguments(&flags), PATIENT, &["--quarantine=off"]].concat());
    let [mut lost, survivor] = [(); 2].map(|()| run.join(&[]));
    run.until_written("candidates/2/metrics.jsonl");
    kill(lost.id());
    lost.wait().unwrap();
    let replacement = run.join(&[]);
    run.until_candidate(3, "started");
    let resumed = run.kill().resume(&[]).finish();
    assert_succeeded([survivor, replacement]);
    assert_same_study(&undisturbed, &resumed);
    for name in [RESULTS[0], RESULTS[1], "test.json"] {
        assert_eq!(resumed.text(name), undisturbed.text(name), "{name}");
    }
}

#[test]
fn a_fold_without_stored_outputs_costs_only_the_pooled_figures() {
    let flags = "--workers=1 --folds=2 --epochs=1 --limit-per-class=4";
    let first = start(&format!("{flags} --vary=lr=1e-3")).finish();
    assert!(first.path().join(RESULTS[0]).exists());
    let epoch = first.path().join("candidates/2/epochs/001.json");
    let mut stored: Value = serde_json::from_str(&read(&epoch)).unwrap();
    stored["validation_outputs"].take();
    std::fs::write(epoch, stored.to_string()).unwrap();

    let mut command = integration_tests::coordinator();
    command.args(words(
        "sweep --folds=2 --vary=lr=1e-3,1e30 --ensemble=2 --metrics-listen=127.0.0.1:0",
    ));
    let said = integration_tests::printed(command.arg(flag("resume", first.path())), 0).concat();
    assert_contains(
        &said,
        &[
            "no out-of-fold predictions: candidate 2 lacks",
            "ensemble of 2 folds",
        ],
    );
    assert!(RESULTS.iter().all(|name| !first.path().join(name).exists()));
}

#[test]
fn two_folds_train_data_parallel_on_four_fake_gpus_and_are_pooled() {
    let Some(gpu) = FakeGpu::new() else { return };
    let flags = arguments("--workers=auto --folds=2 --global-batch=64 --epochs=1 --device=cuda");
    let ended = Run::start_with(&flags, |command| {
        gpu.prepare_to_compute(command, "0,1,2,3");
    })
    .finish();
    let ranks = [1, 2].map(|number| ended.events_of(number, "formed")[0]["workers"].clone());
    let groups = ranks.each_ref().map(|group| group.as_array().unwrap());
    assert_eq!(groups.map(Vec::len), [2, 2], "{ranks:?}");
    let ranks = groups.into_iter().flatten();
    assert_eq!(
        BTreeSet::from_iter(ranks.map(|rank| rank[1].to_string())).len(),
        4
    );
    let mut images = [ended.images("train"), ended.images("validation")].concat();
    images.sort();
    let mut predicted = Vec::from_iter(predictions(&ended).iter().map(|row| row["path"].clone()));
    predicted.sort();
    assert_eq!(predicted, images);
}
