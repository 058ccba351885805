//! The figures at the end of a run, and what qualifies them.

use std::fs;
use std::path::Path;

use integration_tests::{Run, SMALL, copied, flag, read, sorted};
use serde_json::Value;

const CPU: &str = "--device=cpu";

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
    let run = run.finish();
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
    let [text, _] = run.ask("evaluate", &[CPU], 0);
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
    let run = Run::on_data(data.path(), &[]);
    for class in sorted(data.path()) {
        copy_folder(
            &class,
            &copy.path().join(class.file_name().unwrap()),
            "renamed",
        );
    }
    let copy = flag("data", copy.path());
    for (part, samples, note) in [
        (&[][..], 4, "without its 16 training images"),
        (
            &["--part=all"],
            20,
            "the run trained on 16 of these 20 images",
        ),
    ] {
        let [json, notes] = run.ask("evaluate", &[&[CPU, "--json", &copy], part].concat(), 0);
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
    let run = Run::on_data(data.path(), &["--epochs=3"]);
    let classes = sorted(data.path());
    let lacking = classes[2].file_name().unwrap().to_str().unwrap();
    run.assert_said(
        0,
        &[&format!(
            "not detected among the images predicted as {lacking},"
        )],
    );
    let [json, _] = run.ask(
        "predict",
        &[CPU, "--json", data.path().to_str().unwrap()],
        0,
    );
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
            let tensors = Run::on_data(data.path(), &[&flags, further].concat()).weights();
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
