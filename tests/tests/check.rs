//! Tests that `coordinator check` reports what a run with the same flags would do, and writes no files.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::path::Path;
use std::process::{Command, Output};

use integration_tests::{Run, SMALL, coordinator, copied, sorted};
use serde_json::Value;

/// Returns a data set of three demo classes with these image counts, plus files that are not valid images.
fn images(counts: [usize; 3]) -> tempfile::TempDir {
    let root = copied(&counts);
    for class in sorted(root.path()) {
        std::fs::write(class.join("empty.jpg"), "").unwrap();
        std::fs::write(class.join("text.jpg"), "no image").unwrap();
    }
    root
}

/// Returns the arguments of a small run that uses all images in `data`.
fn arguments(data: &str) -> Vec<String> {
    let further = [
        "--epochs=1",
        "--test-fraction=0.2",
        "--seed=5",
        "--pretrained=none",
        "--limit-per-class=1000",
        &format!("--data={data}"),
    ];
    let all = SMALL.iter().chain(&further);
    all.map(|argument| (*argument).to_owned()).collect()
}

/// Runs `coordinator check` with `folder` as its working directory.
fn check(folder: &Path, arguments: &[String]) -> Output {
    let mut command: Command = coordinator();
    command.arg("check").args(arguments).current_dir(folder);
    command.output().unwrap()
}

#[test]
fn a_check_shows_the_split_of_the_run_and_writes_nothing() {
    let data = images([12, 9, 5]);
    let arguments = arguments(data.path().to_str().unwrap());
    let folder = tempfile::tempdir().unwrap();
    let run_dir = folder.path().join("run").display().to_string();
    let with = |further: &[&str]| {
        let further = further.iter().map(|argument| (*argument).to_owned());
        [arguments.clone(), further.collect()].concat()
    };
    let text = check(folder.path(), &arguments);
    let object = check(folder.path(), &with(&["--json", "--run-dir", &run_dir]));
    for output in [&text, &object] {
        assert_eq!(output.status.code(), Some(0), "{output:?}");
        assert!(output.stderr.is_empty(), "{output:?}");
    }
    assert_eq!(sorted(folder.path()).len(), 0);
    let text = String::from_utf8(text.stdout).unwrap();
    for line in [
        "  classes          3\n",
        "  images",
        "text.jpg: is not an image but text",
        "estimate         not known",
    ] {
        assert!(text.contains(line), "{line:?} is not in\n{text}");
    }
    let object: Value = serde_json::from_slice(&object.stdout).unwrap();

    let flags: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let ended = Run::start(&flags).wait().succeeded();
    let split = std::fs::read(ended.path().join("split.json")).unwrap();
    let split: Value = serde_json::from_slice(&split).unwrap();
    assert_eq!(object["data"]["found"]["split"], split);
    assert_eq!(split["test"].as_array().map(Vec::len), Some(5));
    check_resume(folder.path(), &ended.path(), data.path());
}

/// Tests `coordinator check --resume` on `run`, which has completed one epoch on `data`.
fn check_resume(folder: &Path, run: &Path, data: &Path) {
    let resume = |further: &[&str]| {
        let resume = format!("--resume={}", run.display());
        let further = further.iter().map(|argument| (*argument).to_owned());
        let arguments: Vec<String> = further.chain([resume]).collect();
        let output = check(folder, &arguments);
        let text = [output.stdout, output.stderr].concat();
        (output.status.code(), String::from_utf8(text).unwrap())
    };
    let before = sorted(run).len();
    let (code, text) = resume(&[]);
    assert!(
        code == Some(2) && text.contains("--epochs N` with N above 1"),
        "{code:?} {text}"
    );
    let (code, text) = resume(&["--epochs=3"]);
    assert!(
        code == Some(0) && text.contains("split            as the run has it\n"),
        "{code:?} {text}"
    );
    std::fs::write(sorted(data)[0].join("new.jpg"), "").unwrap();
    let (code, text) = resume(&["--epochs=3"]);
    assert!(
        code == Some(3) && text.contains("the data that the run was started with"),
        "{code:?} {text}"
    );
    assert_eq!(sorted(run).len(), before);
}

#[test]
fn a_check_ends_as_the_run_would() {
    let data = images([4, 4, 4]);
    let folder = tempfile::tempdir().unwrap();
    let page = folder.path().join("weights.pth");
    std::fs::write(&page, "<!DOCTYPE html>").unwrap();
    let before = sorted(folder.path()).len();
    let sound = arguments(data.path().to_str().unwrap());
    let absent = arguments("/no/such/folder");
    let with = |further: String| [sound.clone(), vec![further]].concat();
    for (arguments, code) in [
        (absent, 3),
        (with("--strict-data".to_owned()), 3),
        (with(format!("--pretrained={}", page.display())), 4),
        (with("--workers=99".to_owned()), 2),
        (with("--worker-binary=/no/such/worker".to_owned()), 8),
    ] {
        let checked = check(folder.path(), &arguments);
        let flags: Vec<&str> = arguments.iter().map(String::as_str).collect();
        let ran = Run::start(&flags).wait();
        assert_eq!(
            (checked.status.code(), ran.code),
            (Some(code), code),
            "{}",
            ran.output
        );
        let line = String::from_utf8(checked.stderr).unwrap();
        assert!(
            line.starts_with("error: ") && ran.output.contains(&line),
            "{line}\n{}",
            ran.output
        );
    }
    assert_eq!(sorted(folder.path()).len(), before);
}

#[test]
fn a_look_at_the_images_finds_copies_and_needs_weights() {
    let ended = Run::small(2, &["--epochs=3"]).wait().succeeded();
    let data = copied(&[12, 12, 12]);
    let classes = sorted(data.path());
    let image = sorted(&classes[0])[1].clone();
    std::fs::copy(&image, classes[1].join("copy.png")).unwrap();
    std::fs::write(classes[2].join("text.jpg"), "no image").unwrap();
    let folder = tempfile::tempdir().unwrap();
    let look = |weights: &str, further: &[&str]| {
        let mut arguments = arguments(data.path().to_str().unwrap());
        arguments.extend([format!("--pretrained={weights}"), "--images".to_owned()]);
        arguments.extend(further.iter().map(|argument| (*argument).to_owned()));
        check(folder.path(), &arguments)
    };
    let weights = ended.path().join("best.safetensors");
    let found = look(
        weights.to_str().unwrap(),
        &["--json", "--report=images.html"],
    );
    assert_eq!(found.status.code(), Some(0), "{found:?}");
    let found: Value = serde_json::from_slice(&found.stdout).unwrap();
    let images = &found["images"];
    assert_eq!(images["images"], 37);
    assert!(images["unreadable"][0]["error"].is_string(), "{images}");
    let of = |path: &Path| {
        path.strip_prefix(data.path())
            .unwrap()
            .to_str()
            .unwrap()
            .to_owned()
    };
    let pair = [of(&image), of(&classes[1].join("copy.png"))];
    let groups = images["copies"].as_array().unwrap().iter();
    let paths = |group: &Value| -> Vec<String> {
        let images = group["images"].as_array().unwrap().iter();
        images
            .map(|image| image["path"].as_str().unwrap().to_owned())
            .collect()
    };
    let mut groups = groups.map(paths);
    assert!(
        groups.any(|group| pair.iter().all(|path| group.contains(path))),
        "{images}"
    );
    let page = std::fs::read_to_string(folder.path().join("images.html")).unwrap();
    assert!(page.contains("copy.png") && page.contains("data:image/jpeg;base64,"));

    let refused = look("none", &[]);
    let line = String::from_utf8(refused.stderr).unwrap();
    assert_eq!(refused.status.code(), Some(2), "{line}");
    assert!(
        line.lines().count() == 1 && line.contains("--pretrained"),
        "{line}"
    );
}
