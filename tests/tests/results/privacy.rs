//! Tests that pictures and names of the data reach nobody who cannot read the data.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use integration_tests::{
    Run, SMALL, assert_contains, assert_lacks, flag, sorted, terminate, two_classes, words,
};

/// Returns the files and folders at `path` for which the group or other users have a permission.
fn shared(path: &Path) -> Vec<PathBuf> {
    let mut found =
        Vec::from_iter((path.metadata().unwrap().mode() & 0o077 != 0).then(|| path.to_owned()));
    if path.is_dir() {
        found.extend(sorted(path).iter().flat_map(|entry| shared(entry)));
    }
    found
}

#[test]
fn a_run_of_private_images_shows_them_to_nobody_else() {
    let data = two_classes();
    fs::set_permissions(&data, PermissionsExt::from_mode(0o700)).unwrap();
    let class = &sorted(data.path())[0];
    let class = class.file_name().unwrap().to_str().unwrap();
    let own = words("--workers=1 --epochs=1 --metrics-linger=600");
    let mut run = Run::start(&[SMALL, &own, &[&flag("data", &data)]].concat());
    run.until_said("/metrics for 600 s more");
    assert_contains(&run.get_as_owner("/status").unwrap(), &[class]);
    assert_lacks(&run.get("/status").unwrap(), &[class]);
    assert_lacks(&run.get("/metrics").unwrap(), &[class]);
    terminate(run.pid());
    let run = run.finish();
    assert!(run.path().join("predictions.png").exists());

    let image = &sorted(&data.path().join(class))[0];
    let outputs = tempfile::tempdir().unwrap();
    let output = |name: &str, file: &str| flag(name, outputs.path().join(file));
    let grid = output("grid", "grid.png");
    run.ask(
        "predict",
        &[image.to_str().unwrap(), &grid, "--device=cpu"],
        0,
    );
    run.ask(
        "evaluate",
        &[&output("report", "evaluation.html"), "--device=cpu"],
        0,
    );
    run.ask(
        "review",
        &[&output("output", "review.html"), "--device=cpu"],
        0,
    );
    run.ask("report", &[&output("output", "report.html")], 0);
    run.ask("export", &[&output("output", "labels.csv")], 0);
    for path in sorted(outputs.path()).into_iter().chain([run.path()]) {
        assert_eq!(shared(&path), Vec::<PathBuf>::new());
    }
}

#[test]
fn the_names_and_labels_in_a_private_list_of_public_images_stay_private() {
    let (data, outputs) = (two_classes(), tempfile::tempdir().unwrap());
    fs::set_permissions(&data, PermissionsExt::from_mode(0o755)).unwrap();
    let rows = sorted(data.path()).into_iter().zip(["well", "ill"]);
    let rows = rows.flat_map(|(class, label)| {
        sorted(&class)
            .into_iter()
            .map(move |image| format!("{},{label}\n", image.display()))
    });
    let list = data.path().join("labels.csv");
    fs::write(&list, format!("path,label\n{}", String::from_iter(rows))).unwrap();
    fs::set_permissions(&list, PermissionsExt::from_mode(0o600)).unwrap();
    let own = words("--workers=1 --epochs=1");
    let run = Run::start(&[SMALL, &own, &[&flag("data", &list)]].concat()).finish();
    let output = |name: &str, file: &str| flag(name, outputs.path().join(file));
    run.ask(
        "predict",
        &[
            list.to_str().unwrap(),
            &output("output", "rows.csv"),
            "--device=cpu",
        ],
        0,
    );
    run.ask(
        "evaluate",
        &[&output("report", "evaluation.html"), "--device=cpu"],
        0,
    );
    run.ask(
        "review",
        &[&output("output", "review.html"), "--device=cpu"],
        0,
    );
    assert_eq!(
        shared(outputs.path()).iter().find(|path| path.is_file()),
        None
    );
}
