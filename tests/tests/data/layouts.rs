//! Data sets in the layouts in which they are published.

use std::fmt::Write;
use std::fs;

use integration_tests::{
    Run, SMALL, assert_contains, assert_succeeded, coordinator, copied, flag, printed, sorted,
    words,
};

/// Returns the folder of a competition: `train.csv` with 12 images of 6 patients, `train_images` and
/// `test_images`.
fn competition() -> tempfile::TempDir {
    let root = copied(&[7, 7]);
    let classes = sorted(root.path());
    for folder in ["train_images", "test_images"] {
        fs::create_dir(root.path().join(folder)).unwrap();
    }
    let mut list = "image_id,patient_id,dx\n".to_owned();
    for (class, name) in classes.iter().zip(["benign", "malignant"]) {
        for (number, file) in sorted(class).iter().enumerate() {
            let folder = ["train_images", "test_images"][number / 6];
            let target = root.path().join(folder).join(format!("{name}{number}.jpg"));
            fs::rename(file, target).unwrap();
            if number < 6 {
                writeln!(list, "{name}{number},{number},{name}").unwrap();
            }
        }
        fs::remove_dir(class).unwrap();
    }
    fs::write(root.path().join("train.csv"), list).unwrap();
    root
}

#[test]
fn check_shows_how_it_read_a_list_that_is_given_by_its_bare_name() {
    let data = competition();
    let mut command = coordinator();
    command.arg("check").args(SMALL).current_dir(data.path());
    command.args(["--data=train.csv", "--group-column=patient_id"]);
    let [text, _] = printed(&mut command, 0);
    let expected = "  layout           list\n  list             train.csv: 12 rows\n  columns          paths: image_id; \
                    labels: dx\n  groups           6, by the column patient_id\n  classes          2\n";
    assert_contains(&text, &[expected, " in 12 files"]);
}

#[test]
fn workers_with_and_without_the_data_agree_on_a_folder_with_a_list_and_groups() {
    let data = competition();
    let folder = flag("data", data.path());
    let flags = words("--group-column=patient_id --epochs=1 --no-spawn");
    let mut run = Run::small(2, &[&flags[..], &[&folder]].concat());
    let cache = tempfile::tempdir().unwrap();
    let cache = flag("cache-dir", cache.path());
    let workers =
        [&["--data=coordinator"][..], &[]].map(|flags| run.join(&[flags, &[&cache]].concat()));
    let ended = run.wait();
    assert_succeeded(workers);
    ended.assert_said(0, &["are those in train.csv"]);
    let split = ended.json("split.json");
    assert_eq!(split["classes"], serde_json::json!(["benign", "malignant"]));
    let images = ["train", "validation"].map(|set| split[set].as_array().unwrap().len());
    assert_eq!(images[0] + images[1], 12);
}
