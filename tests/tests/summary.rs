//! The figures at the end of a run, and what qualifies them.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::fs;
use std::path::Path;

use integration_tests::{Ended, Run, SMALL, coordinator, copied, read, sorted};
use serde_json::Value;

/// Trains for one epoch on `data`.
pub(crate) fn train(data: &Path, further: &[&str]) -> Ended {
    let data = format!("--data={}", data.display());
    Run::small(1, &[&["--epochs=1", &data], further].concat())
        .wait()
        .succeeded()
}

/// Runs a subcommand on the run, and returns its standard output and standard error.
fn ask(command: &str, run: &Ended, further: &[&str]) -> [String; 2] {
    let mut program = coordinator();
    program.arg(command).arg(run.path()).arg("--device=cpu");
    let output = program.args(further).output().unwrap();
    [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap())
}

fn copy_folder(from: &Path, to: &Path, prefix: &str) {
    fs::create_dir_all(to).unwrap();
    for (index, file) in sorted(from).iter().enumerate() {
        fs::copy(file, to.join(format!("{prefix}{index}.jpg"))).unwrap();
    }
}

#[test]
fn the_test_accuracy_leads_and_copies_of_training_images_are_pointed_out() {
    let (images, home) = (copied(&[8, 4]), tempfile::tempdir().unwrap());
    let data = home.path().join("photos");
    for part in ["train", "val", "test"] {
        for (class, name) in sorted(images.path()).iter().zip(["a", "b"]) {
            copy_folder(class, &data.join(part).join(name), part);
        }
    }
    let data = format!("--data={}", data.display());
    let arguments = [SMALL, &["--epochs=1", "--freeze=stem", &data]].concat();
    let run = Run::start_with(&arguments, |command| {
        command.env("HOME", home.path());
    });
    let run = run.wait().succeeded();
    let copies = "12 of its 12 images are copies of training images";
    run.assert_said(
        0,
        &[
            "finished after 1 epoch\n  test accuracy    ",
            " % of 12 validation images (95 % CI ",
            "majority baseline 66.67 %",
            copies,
        ],
    );
    let report = read(run.path().join("report.html"));
    for said in [
        "<dl id=\"figures\">\n<div><dt>Test accuracy",
        copies,
        ">frozen<",
        "~/photos",
    ] {
        assert!(report.contains(said), "{said}");
    }
    for absent in ["0.00e0", "op-5", home.path().to_str().unwrap()] {
        assert!(!report.contains(absent), "{absent}");
    }
    let [text, _] = ask("evaluate", &run, &[]);
    assert!(
        text.starts_with("test     ") && text.contains(copies),
        "{text}"
    );
    assert!(
        text.contains("\nbalanced ") && !text.contains("top-5"),
        "{text}"
    );
}

#[test]
fn evaluate_leaves_out_renamed_copies_of_the_training_images() {
    let (data, copy) = (copied(&[10, 10]), tempfile::tempdir().unwrap());
    let run = train(data.path(), &[]);
    for class in sorted(data.path()) {
        copy_folder(
            &class,
            &copy.path().join(class.file_name().unwrap()),
            "renamed",
        );
    }
    let copy = format!("--data={}", copy.path().display());
    for (part, samples, note) in [
        (&[][..], 4, "without its 16 training images"),
        (
            &["--part=all"],
            20,
            "the run trained on 16 of these 20 images",
        ),
    ] {
        let [json, notes] = ask("evaluate", &run, &[&["--json", &copy], part].concat());
        assert!(notes.contains(note), "{notes}");
        assert_eq!(
            serde_json::from_str::<Value>(&json).unwrap()["samples"],
            samples
        );
    }
}

#[test]
fn small_classes_leave_the_detection_of_unknown_images_on() {
    // The classes have two, one and no validation images.
    let data = copied(&[10, 5, 1]);
    let run = train(data.path(), &["--epochs=3"]);
    let classes = sorted(data.path());
    let lacking = classes[2].file_name().unwrap().to_str().unwrap();
    run.assert_said(
        0,
        &[&format!(
            "not detected among the images predicted as {lacking},"
        )],
    );
    let [json, _] = ask("predict", &run, &["--json", data.path().to_str().unwrap()]);
    let answers: Vec<Value> = json.lines().flat_map(serde_json::from_str).collect();
    assert!(
        answers.iter().any(|answer| answer["unknown"].is_boolean()),
        "{json}"
    );
    for answer in answers {
        assert_eq!(
            answer["unknown"].is_null(),
            answer["classes"][0] == lacking,
            "{answer}"
        );
    }
}

#[test]
fn class_weights_reach_every_kind_of_linear_probe() {
    let (data, folder) = (copied(&[20, 5]), tempfile::tempdir().unwrap());
    let weights = crate::backbones::write_weights(folder.path(), "tiny");
    let weights = format!("--pretrained={}", weights.display());
    for head in ["--head=soft", "--head=probe"] {
        // With this learning rate, only the probe determines the head.
        let flags = [head, &weights, "--layer-lr=uniform=1e-12"];
        let [plain, balanced] = [&[][..], &["--class-weights=balanced"]].map(|further| {
            let tensors = train(data.path(), &[&flags, further].concat()).weights();
            tensors
                .into_iter()
                .find(|(name, _)| name == "fc.bias")
                .unwrap()
                .1
        });
        assert!(
            (plain[1] - balanced[1]).abs() > 1e-3,
            "{head}: {plain:?} {balanced:?}"
        );
    }
}
