//! Tests that a run detects image files that have changed, also at the same size, and stale copies of them.

use std::path::Path;

use integration_tests::{
    Ended, Run, assert_contains, assert_succeeded, copied, flag, json_lines, printed, sorted,
    two_classes, worker,
};

/// Flips a bit near the end of a JPEG, so that it still decodes. Returns its path relative to `root`.
fn change(root: &Path) -> String {
    let class = sorted(root).into_iter().find(|path| path.is_dir()).unwrap();
    let image = sorted(&class).pop().unwrap();
    let mut bytes = std::fs::read(&image).unwrap();
    assert_eq!(bytes[bytes.len() - 2..], [0xFF, 0xD9]);
    // Choose a byte that is not part of a JPEG marker, before or after the flip.
    let at = (bytes.len() - 40..bytes.len() - 4)
        .rfind(|at| bytes[at - 1] < 0xFE && bytes[*at] < 0xFE)
        .unwrap();
    bytes[at] ^= 1;
    std::fs::write(&image, bytes).unwrap();
    let path = image.strip_prefix(root).unwrap();
    path.display().to_string()
}

/// Returns the records of the run's `files.jsonl`, one per image.
fn list(ended: &Ended) -> Vec<serde_json::Value> {
    json_lines(&ended.text("files.jsonl"))
}

/// Checks that the run failed, with one line about the content of the file `path`.
fn assert_named(ended: &Ended, path: &str) {
    let expected = format!("1 with the same size but different content ({path})");
    assert_eq!(ended.code, 3, "{}", ended.output);
    let lines = ended.output.lines();
    let said: Vec<&str> = lines.filter(|line| line.contains(&expected)).collect();
    assert_eq!(said.len(), 1, "`{expected}` in:\n{}", ended.output);
}

#[test]
fn a_resume_finds_them_before_it_trains() {
    let root = two_classes();
    let data = flag("data", root.path());
    let ended = Run::small(1, &["--epochs=1", &data]).finish();
    let first = list(&ended);
    assert_eq!(first.len(), 16);
    assert!(first.iter().all(|file| file["xxh3"].is_string()));

    let ended = ended.resume(&["--epochs=2"]).finish();
    assert_eq!(list(&ended), first);

    let path = change(root.path());
    // Both workers find the change, and it is reported once.
    let refused = ended.resume(&["--epochs=3", "--workers=2"]);
    let refused = refused.wait().left_no_process();
    assert_named(&refused, &path);
    assert_eq!(refused.epochs().len(), 2);

    // An older version's run directory has no checksums, so the resume is accepted and adds them.
    let former = first
        .iter()
        .map(|file| serde_json::json!({"path": file["path"], "bytes": file["bytes"]}));
    let former = String::from_iter(former.map(|line| format!("{line}\n")));
    std::fs::write(refused.path().join("files.jsonl"), former).unwrap();
    let ended = refused.resume(&["--epochs=3", "--workers=1"]).finish();
    assert_eq!(ended.epochs().len(), 3);
    let differs = list(&ended).into_iter().zip(&first);
    let differs: Vec<_> = differs.filter(|(now, then)| now != *then).collect();
    assert_eq!(differs.len(), 1, "{differs:?}");
    assert_eq!(differs[0].0["path"], *path);
    assert!(differs[0].0["xxh3"].is_string());
}

#[test]
fn hosts_of_a_run_must_have_the_same() {
    let roots = [two_classes(), two_classes()];
    let path = change(roots[1].path());
    let mut run = Run::small(2, &["--no-spawn", "--epochs=1"]);
    let workers = roots
        .each_ref()
        .map(|root| run.join(&[&flag("data", root)]));
    let ended = run.wait();
    for mut worker in workers {
        worker.wait().unwrap();
    }
    assert_named(&ended, &path);
    assert!(ended.output.contains("workers have different data"));
}

#[test]
fn the_coordinators_copy_decides_and_workers_with_another_are_refused() {
    let (current, incomplete, rewritten) = (copied(&[8; 3]), two_classes(), copied(&[8; 3]));
    let path = change(rewritten.path());
    let data = flag("data", current.path());
    for streaming in ["--streaming=off", "--streaming=on"] {
        let mut run = Run::small(1, &["--no-spawn", "--epochs=1", &data, streaming]);
        for (copy, difference) in [(&incomplete, "8 removed"), (&rewritten, &*path)] {
            let mut stale = worker(&run.url());
            let [_, said] = printed(stale.arg(flag("data", copy.path())), 1);
            assert_contains(
                &said,
                &[
                    "refused this worker",
                    "differs from the coordinator's",
                    difference,
                ],
            );
        }
        assert!(run.events("formed").is_empty());
        let trains = run.join(&[]);
        let ended = run.finish();
        assert_succeeded([trains]);
        assert_eq!(ended.text("labels.txt").lines().count(), 3);
        assert!(list(&ended).iter().all(|file| file["xxh3"].is_string()));
        let mut resumed = ended.resume(&["--epochs=2"]);
        let trains = resumed.join(&[]);
        resumed.finish();
        assert_succeeded([trains]);
    }
}

#[test]
fn a_worker_does_not_take_its_earlier_download_for_a_changed_file() {
    let (root, cache) = (two_classes(), tempfile::tempdir().unwrap());
    let data = flag("data", root.path());
    for _ in 0..2 {
        let mut run = Run::small(1, &["--no-spawn", "--epochs=1", &data]);
        assert_succeeded([run.join(&["--data=coordinator", &flag("cache-dir", cache.path())])]);
        run.finish();
        change(root.path());
    }
}
