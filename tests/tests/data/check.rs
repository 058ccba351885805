//! Tests that `coordinator check` reports what a run with the same flags would do, and writes no files.

use std::path::Path;

use integration_tests::{
    Run, SMALL, assert_contains, assert_one_line, coordinator, copied, flag, printed, sorted,
};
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

/// Returns the arguments of a small run that uses all images. `data` is its `--data` flag.
fn arguments<'a>(data: &'a str, further: &[&'a str]) -> Vec<&'a str> {
    let split = [data, "--limit-per-class=1000", "--test-fraction=0.2"];
    let training = ["--seed=5", "--epochs=1", "--pretrained=none"];
    [SMALL, &split, &training, further].concat()
}

/// Runs `coordinator check` in `folder`, checks its exit code, and returns its standard output and error.
fn check(folder: &Path, arguments: &[&str], code: i32) -> [String; 2] {
    let mut command = coordinator();
    command.arg("check").args(arguments).current_dir(folder);
    printed(&mut command, code)
}

#[test]
fn a_check_shows_the_split_of_the_run_and_writes_nothing() {
    let (data, folder) = (images([12, 9, 5]), tempfile::tempdir().unwrap());
    let source = flag("data", &data);
    let run_dir = flag("run-dir", folder.path().join("run"));
    let [text, object] = [&[][..], &["--json", &run_dir]].map(|further| {
        let [said, errors] = check(folder.path(), &arguments(&source, further), 0);
        assert_eq!(errors, "");
        said
    });
    assert_eq!(sorted(folder.path()).len(), 0);
    assert_contains(&text, &["  classes          3\n", "  images"]);
    assert_contains(&text, &["text.jpg: is not an image but text"]);
    assert_contains(&text, &["estimate         not known"]);
    let object: Value = serde_json::from_str(&object).unwrap();

    let ended = Run::start(&arguments(&source, &[])).finish();
    let split = ended.json("split.json");
    assert_eq!(object["data"]["found"]["split"], split);
    assert_eq!(split["test"].as_array().map(Vec::len), Some(5));
    check_resume(folder.path(), &ended.path(), data.path());
}

/// Tests `coordinator check --resume` on `run`, which has completed one epoch on `data`.
fn check_resume(folder: &Path, run: &Path, data: &Path) {
    let resume = |further: &[&str], code, words| {
        let said = check(folder, &[further, &[&flag("resume", run)]].concat(), code);
        assert_contains(&said.concat(), &[words]);
    };
    let before = sorted(run).len();
    resume(&[], 2, "--epochs N` with N above 1");
    resume(&["--epochs=3"], 0, "split            as the run has it\n");
    std::fs::write(sorted(data)[0].join("new.jpg"), "").unwrap();
    resume(&["--epochs=3"], 3, "the data that the run was started with");
    assert_eq!(sorted(run).len(), before);
}

#[test]
fn a_check_ends_as_the_run_would() {
    let data = images([4, 4, 4]);
    let folder = tempfile::tempdir().unwrap();
    let page = folder.path().join("weights.pth");
    std::fs::write(&page, "<!DOCTYPE html>").unwrap();
    let before = sorted(folder.path()).len();
    let source = flag("data", &data);
    for (fault, code) in [
        ("--data=/no/such/folder", 3),
        ("--strict-data", 3),
        (&flag("pretrained", page), 4),
        ("--workers=99", 2),
        ("--worker-binary=/no/such/worker", 8),
    ] {
        let arguments = arguments(&source, &[fault]);
        let [_, line] = check(folder.path(), &arguments, code);
        assert!(line.starts_with("error: "), "{line}");
        Run::start(&arguments).wait().assert_said(code, &[&line]);
    }
    assert_eq!(sorted(folder.path()).len(), before);
}

#[test]
fn a_look_at_the_images_finds_copies_and_needs_weights() {
    let data = copied(&[12, 12, 12]);
    let classes = sorted(data.path());
    let image = sorted(&classes[0])[1].clone();
    std::fs::copy(&image, classes[1].join("copy.png")).unwrap();
    std::fs::write(classes[2].join("text.jpg"), "no image").unwrap();
    let folder = tempfile::tempdir().unwrap();
    let source = flag("data", &data);
    let look = |further: &[&str], code| check(folder.path(), &arguments(&source, further), code);
    let weights = crate::training::backbones::pretrained(folder.path(), "tiny");
    let [found, _] = look(&[&weights, "--images", "--json", "--report=images.html"], 0);
    let found: Value = serde_json::from_str(&found).unwrap();
    let images = &found["images"];
    assert_eq!(images["images"], 37);
    assert!(images["unreadable"][0]["error"].is_string(), "{images}");
    let pair = [image, classes[1].join("copy.png")];
    let pair = pair
        .each_ref()
        .map(|path| path.strip_prefix(&data).unwrap().to_str());
    let has_both = |group: &Value| {
        let members = group["images"].as_array().unwrap().iter();
        let paths = Vec::from_iter(members.map(|image| image["path"].as_str()));
        pair.iter().all(|path| paths.contains(path))
    };
    let groups = images["copies"].as_array().unwrap();
    assert!(groups.iter().any(has_both), "{images}");
    let page = std::fs::read_to_string(folder.path().join("images.html")).unwrap();
    assert!(page.contains("copy.png") && page.contains("data:image/jpeg;base64,"));

    let [_, line] = look(&["--images"], 2);
    assert_one_line(&line, "--pretrained");
}
