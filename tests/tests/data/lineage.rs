//! Tests that an image that has trained a model never validates it, through chains of `--pretrained RUN`.

use std::collections::BTreeSet;
use std::path::Path;

use integration_tests::tasks::{IMAGES, LISTS, coloured, flags};
use integration_tests::{
    Ended, Run, assert_contains, assert_lacks, coordinator, copied, flag, json_lines, printed,
    read, sorted, words,
};

fn train(data: &Path, weights: Option<&Path>, flags: &[&str]) -> Ended {
    let weights = flag("pretrained", weights.unwrap_or(Path::new("none")));
    Run::on_data(data, &[&[weights.as_str()], flags].concat())
}

/// Returns the checksums of the images in a set of a run.
fn contents(run: &Ended, set: &str) -> BTreeSet<String> {
    let split = run.json("split.json");
    json_lines(&run.text("files.jsonl"))
        .iter()
        .filter(|file| split[set].as_array().unwrap().contains(&file["path"]))
        .map(|file| file["xxh3"].to_string())
        .collect()
}

/// Copies `images` images of each of two classes, and gives them new names.
fn renamed(images: usize) -> tempfile::TempDir {
    let data = copied(&[images; 2]);
    for class in sorted(data.path()) {
        for (image, number) in sorted(&class).into_iter().rev().zip(10..) {
            std::fs::rename(&image, class.join(format!("{images}-{number}.jpg"))).unwrap();
        }
    }
    data
}

#[test]
fn images_keep_their_set_although_they_are_renamed_and_the_first_run_is_deleted() {
    let first = train(renamed(6).path(), None, &["--resize=letterbox"]);
    let [trained, validated] = ["train", "validation"].map(|set| contents(&first, set));
    // The second run lacks some images of the first, which the third has again.
    let second = train(renamed(4).path(), Some(&first.path()), &["--seed=2"]);
    second.assert_said(0, &["keeps the earlier run's --resize letterbox"]);
    assert!(
        second
            .text("config.toml")
            .contains("resize = \"letterbox\"")
    );
    drop(first);
    let data = renamed(8);
    let third = train(data.path(), Some(&second.path()), &["--seed=3"]);
    let note = "split: keeps 12 images in the sets of the earlier run, and splits 4 new images";
    third.assert_said(0, &[note]);
    assert!(trained.is_subset(&contents(&third, "train")));
    let now = contents(&third, "validation");
    assert!(!now.is_disjoint(&validated) && now.is_disjoint(&contents(&second, "train")));

    // A trailing byte changes the size and the checksum, as saving an image again would.
    let saved_again = data.path().join(&third.images("train")[0]);
    let content = [std::fs::read(&saved_again).unwrap(), vec![0]].concat();
    std::fs::write(saved_again, content).unwrap();
    let mut folds = coordinator();
    folds.args(["--folds=2", "--image-size=32", "--batch-norm=frozen"]);
    folds.args([flag("data", &data), flag("pretrained", third.path())]);
    let [said, _] = printed(&mut folds, 0);
    let left_out = format!("the accuracy leaves out {} images", 16 - now.len());
    assert_contains(&said, &[&left_out, &format!(", {} images)", now.len())]);
}

#[test]
fn images_that_have_trained_the_weights_do_not_validate_if_they_can_be_traced() {
    let data = copied(&[8; 2]);
    let first = train(data.path(), None, &[]);
    the_auto_recipe_says_that_it_cannot_leave_out_the_images_of_the_backbone(data.path(), &first);
    let copies = renamed(8);
    let validation = flag("validation", copies.path());
    let defined = train(data.path(), Some(&first.path()), &[&validation]);
    defined.assert_said(0, &["so the run draws another"]);
    let validated = defined.images("validation").len();
    assert_eq!(validated, 2 * first.images("validation").len());

    let copy = data.path().join("weights.safetensors");
    std::fs::copy(first.path().join("best.safetensors"), &copy).unwrap();
    let untraced = train(data.path(), Some(&copy), &[]);
    untraced.assert_said(0, &["an earlier run may have trained the initial weights"]);
}

fn the_auto_recipe_says_that_it_cannot_leave_out_the_images_of_the_backbone(
    data: &Path,
    first: &Ended,
) {
    let auto = train(
        data,
        Some(&first.path()),
        &["--recipe=auto", "--head=probe"],
    );
    assert_contains(&auto.text("warnings.json"), &["the trials have only"]);
    let epoch = auto.json("epochs/001.json");
    assert!(epoch.get("cross_validated").is_none());
}

/// Trains for one epoch on one of the [`LISTS`] in `folder`.
fn train_on_list(
    folder: &tempfile::TempDir,
    list: (&str, &str),
    weights: Option<&Ended>,
    further: &str,
) -> Ended {
    let mut all = flags(folder, list);
    all.extend(weights.map(|run| flag("pretrained", run.path())));
    let all = all
        .iter()
        .map(String::as_str)
        .chain(["--workers=1", "--epochs=1"])
        .chain(words(further));
    Run::start(&Vec::from_iter(all)).finish()
}

/// Returns the number of images from which a run has cross-validated its thresholds or intervals.
fn pooled(run: &Ended) -> serde_json::Value {
    run.json("epochs/001.json")["cross_validated"]["samples"].clone()
}

/// Fine-tunes a model on half of a `list`, and fits a probe to its backbone on the whole list.
/// Checks that the probe leaves out the images that have fine-tuned the backbone, and returns its run.
fn probe_after_fine_tuning(folder: &tempfile::TempDir, list: (&str, &str)) -> Ended {
    let file = folder.path().join(list.1);
    let whole = read(&file);
    let half = Vec::from_iter(whole.lines().take(1 + IMAGES / 2));
    std::fs::write(&file, half.join("\n")).unwrap();
    let first = train_on_list(folder, list, None, "");
    std::fs::write(&file, whole).unwrap();
    let second = train_on_list(folder, list, Some(&first), "--head=probe");
    assert_eq!(pooled(&second), IMAGES - first.images("train").len());
    assert_lacks(&second.said(), &["trained the initial weights on some"]);
    second
}

#[test]
fn images_that_have_fine_tuned_the_backbone_give_no_interval() {
    let folder = coloured(IMAGES);
    let second = probe_after_fine_tuning(&folder, LISTS[1]);
    // The second run has left the backbone as it was.
    let third = train_on_list(&folder, LISTS[1], Some(&second), "--head=probe");
    assert_eq!(pooled(&third), pooled(&second));
}

/// Settings that read the images differently than the earlier run, and make them all look alike.
const RUINOUS: &str = "--image-size=40 --std=1e6,1e6,1e6 --head=random --layer-lr=uniform=1e-9";
const WORSE: &str = "model is worse than the earlier one";

#[track_caller]
fn assert_scored(run: &Ended, expected: f64) {
    let value = run.json("comparison.json")["before"].as_f64().unwrap();
    assert!(
        (value / expected - 1.0).abs() < 1e-4,
        "{value} is not {expected}"
    );
}

#[test]
fn a_classifier_that_is_worse_than_the_earlier_one_is_reported_as_such() {
    let (folder, list) = (coloured(IMAGES), ("single-label", "labels.csv"));
    let train = |weights, further: &str| {
        train_on_list(
            &folder,
            list,
            weights,
            &format!("--label-column=red {further}"),
        )
    };
    let first = train(None, "--head=probe --test-fraction=0.2");
    assert!(!first.path().join("comparison.json").exists());
    let second = train(Some(&first), RUINOUS);
    assert_scored(
        &second,
        first.json("test.json")["test_accuracy"].as_f64().unwrap(),
    );
    for text in [
        second.said(),
        second.text("warnings.json"),
        second.text("report.html"),
    ] {
        assert_contains(&text, &[WORSE, "on the same 16 test images"]);
    }
}

#[test]
fn images_of_the_backbone_give_no_threshold_and_an_earlier_model_is_scored_on_the_outputs_that_it_has()
 {
    let folder = coloured(IMAGES);
    let labels = probe_after_fine_tuning(&folder, LISTS[0]);
    let ruined = train_on_list(&folder, LISTS[0], Some(&labels), RUINOUS);
    assert_scored(&ruined, labels.column("validation_map")[0]);
    ruined.assert_said(0, &[WORSE]);

    let one = train_on_list(
        &folder,
        LISTS[1],
        Some(&labels),
        "--head=probe --label-column=offset",
    );
    assert_lacks(&one.said(), &["earlier run:"]);
    let both = train_on_list(&folder, LISTS[1], Some(&one), RUINOUS);
    assert_scored(&both, one.column("validation_mae")[0]);
    both.assert_said(0, &[WORSE, "mass is added"]);
}
