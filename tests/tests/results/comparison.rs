//! Tests of comparisons between runs whose classes, settings or groups matter.

use std::fs;

use integration_tests::{
    Ended, Run, assert_contains, assert_lacks, coordinator, flag, printed, read, words,
};
use serde_json::{Value, json};

use super::review::{Project, content};

/// Writes `list.csv`, in which `class` names an image by whether it is red and whether it is green. Every five images
/// share a patient.
fn write_list(project: &Project, class: impl Fn([bool; 2]) -> &'static str) {
    let mut list = "path,label,patient\n".to_owned();
    for (at, line) in read(project.path("labels.csv")).lines().skip(1).enumerate() {
        let cells: Vec<&str> = line.split(',').collect();
        let class = class([cells[1] == "1", cells[2] == "1"]);
        list += &format!("{},{class},p{}\n", cells[0], at / 5);
    }
    fs::write(project.path("list.csv"), list).unwrap();
}

fn compare(project: &Project, flags: &str, runs: [&Ended; 2]) -> String {
    let mut command = coordinator();
    command.current_dir(&project.0).arg("compare");
    printed(command.args(words(flags)).args(runs.map(Ended::path)), 0).concat()
}

#[test]
fn a_class_folder_that_is_renamed_between_two_rounds_is_no_gain() {
    let project = Project::new();
    for line in read(project.path("classes.csv")).lines().skip(1) {
        let (image, label) = line.split_once(',').unwrap();
        let folder = project.path(if label == "1" {
            "photos/ant"
        } else {
            "photos/bee"
        });
        fs::create_dir_all(&folder).unwrap();
        fs::rename(project.path(image), folder.join(image)).unwrap();
    }
    let first = project.train("--data=photos --test-fraction=0.3");
    let mut review = coordinator();
    review
        .current_dir(&project.0)
        .arg("review")
        .arg(first.path());
    printed(review.args(words("--device=cpu --output=page.html")), 0);
    let page = content(&project.path("page.html"));
    let mut suspects = page["suspects"].as_array().unwrap().iter();
    let item = suspects.find(|item| item["previous"] == "bee").unwrap();
    let [image, id, run] =
        [&item["image"], &item["id"], &page["run"]].map(|text| text.as_str().unwrap());
    let decisions = format!(
        "image,decision,class,previous,id,source,run\n{image},confirmed,bee,bee,{id},,{run}\n"
    );
    fs::write(project.path("decisions.csv"), decisions).unwrap();

    fs::rename(project.path("photos/ant"), project.path("photos/insect")).unwrap();
    let second = project
        .start_again(&first, &["--corrections=decisions.csv"])
        .finish();
    let comparison = second.json("comparison.json");
    for (key, run) in [("before", &first), ("after", &second)] {
        assert_eq!(comparison[key], run.json("test.json")["test_accuracy"]);
    }
    assert_eq!(comparison["before"], comparison["after"]);
    let renamed = json!([{"before": ["ant"], "after": ["insect"], "compared": true}]);
    assert_eq!(comparison["classes"], renamed);
    assert_eq!(comparison["settings"], json!({}));
    for text in [second.said(), second.text("report.html")] {
        assert_contains(&text, &["no clear change", "ant is renamed to insect"]);
        assert_lacks(&text, &["is better", "settings differ"]);
    }
}

#[test]
fn classes_that_are_merged_in_a_list_are_named_with_the_settings_and_the_groups() {
    let project = Project::new();
    let flags = "--data=list.csv --label-column=label --group-column=patient --test-fraction=0.4";
    let class = |merged: bool| {
        move |colours: [bool; 2]| match colours {
            [false, _] => "dark",
            [true, true] if !merged => "yellow",
            [true, _] => "red",
        }
    };
    write_list(&project, class(false));
    let first = project.train(flags);
    write_list(&project, class(true));
    let second = project.train(&format!("{flags} --image-size=40"));

    let merged = "red, yellow are merged into red";
    assert_contains(
        &compare(&project, "--device=cpu", [&first, &second]),
        &[merged],
    );
    let paired = || compare(&project, "--device=cpu --paired", [&first, &second]);
    assert_contains(
        &paired(),
        &["no clear change", merged, "--image-size from", " groups\n"],
    );

    // An older version has stored no labels, so the list alone cannot tell a merged class from a removed one.
    let mut split = first.json("split.json");
    split.as_object_mut().unwrap().remove("labels").unwrap();
    fs::write(first.path().join("split.json"), split.to_string()).unwrap();
    assert_contains(&paired(), &["no verdict", "yellow is removed"]);
}

#[test]
fn the_paired_test_of_a_study_has_a_block_for_each_group() {
    let project = Project::new();
    write_list(&project, |[red, _]| if red { "red" } else { "dark" });
    let first = project.train(
        "--data=list.csv --label-column=label --group-column=patient --validation-fraction=0.5",
    );
    let config = flag("config", first.path().join("config.toml"));
    let sweep = ["sweep", &config, "--vary=image-size=32,33"];
    let sweep = Run::start_in(&project.0, &sweep).finish();
    let patients = sweep.images("validation").len() / 5;
    for candidate in sweep.json("study.json")["candidates"].as_array().unwrap() {
        let blocks = candidate["result"]["group_losses"].as_array().unwrap();
        assert_eq!(blocks.len(), patients);
        let sum: f64 = blocks.iter().filter_map(Value::as_f64).sum();
        assert!((sum - candidate["result"]["loss"].as_f64().unwrap()).abs() < 1e-5);
    }
}
