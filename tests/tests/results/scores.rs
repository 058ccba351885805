//! Tests that every command gives the figures of the model with which a run predicts, on images that are new to it.

use std::fs;

use integration_tests::{
    Ended, Run, assert_contains, assert_lacks, coordinator, flag, printed, read, words,
};
use serde_json::Value;

use super::review::Project;

/// Writes a list of the `images`, each with its folder, its number and its patient. Their class is whether they are red.
fn write_list(
    project: &Project,
    name: &str,
    images: impl Iterator<Item = (&'static str, usize, usize)>,
) {
    let classes = read(project.path("classes.csv"));
    let classes = Vec::from_iter(
        classes
            .lines()
            .skip(1)
            .map(|line| line.split_once(',').unwrap().1),
    );
    let row = |(folder, at, patient): (&str, usize, usize)| {
        format!("{folder}{at}.ppm,{},p{patient}\n", classes[at])
    };
    fs::write(
        project.path(name),
        "path,label,owner\n".to_owned() + &String::from_iter(images.map(row)),
    )
    .unwrap();
}

/// Runs a subcommand in the `project`, and returns its standard output and error.
#[track_caller]
fn ask(
    project: &Project,
    subcommand: &str,
    runs: &[&Ended],
    flags: &str,
    code: i32,
) -> [String; 2] {
    let mut command = coordinator();
    command
        .current_dir(&project.0)
        .arg(subcommand)
        .args(runs.iter().map(|run| run.path()));
    printed(command.args(words(flags)), code)
}

#[track_caller]
fn evaluate(project: &Project, run: &Ended, flags: &str) -> (Value, String) {
    let [json, notes] = ask(
        project,
        "evaluate",
        &[run],
        &format!("--device=cpu --json {flags}"),
        0,
    );
    (serde_json::from_str(&json).unwrap(), notes)
}

/// Returns the line of `runs --json`.
fn listed(run: &Ended) -> Value {
    let mut command = coordinator();
    let [json, _] = printed(
        command
            .args(["runs", "--json"])
            .arg(run.path().parent().unwrap()),
        0,
    );
    serde_json::from_str(&json).unwrap()
}

#[track_caller]
fn assert_close(one: &Value, other: &Value) {
    let apart = one.as_f64().unwrap() - other.as_f64().unwrap();
    assert!(apart.abs() < 1e-5, "{one} is not {other}");
}

#[test]
fn a_run_in_bf16_has_the_figures_of_evaluate() {
    let project = Project::new();
    // The second epoch validates from the feature cache.
    let run = project.train(
        "--data=classes.csv --test-fraction=0.2 --precision=bf16 --recipe=notebook --epochs=2 \
         --freeze=stem,layer1 --freeze-batch-norm",
    );
    let (test, _) = evaluate(&project, &run, "--part=test");
    assert_close(&test["loss"], &run.json("test.json")["test_loss"]);
    assert_eq!(
        test["test_accuracy"],
        run.json("test.json")["test_accuracy"]
    );
    let (validation, _) = evaluate(&project, &run, "");
    assert_close(&validation["loss"], &listed(&run)["validation_loss"]);
}

#[test]
fn copies_and_groups_of_training_images_leave_an_evaluation() {
    let project = Project::new();
    write_list(&project, "own.csv", (0..40).map(|at| ("", at, at / 4)));
    let run = project.train("--data=own.csv --label-column=label --group-column=owner");
    let trained = run.images("train").into_iter();
    let trained: Vec<usize> = trained
        .map(|path| path.trim_end_matches(".ppm").parse().unwrap())
        .collect();
    fs::create_dir(project.path("brighter")).unwrap();
    for at in &trained[..6] {
        let mut bytes = fs::read(project.path(&format!("{at}.ppm"))).unwrap();
        let header = bytes.len() - 3 * 32 * 32;
        bytes[header..].iter_mut().for_each(|level| *level += 2);
        fs::write(project.path(&format!("brighter/{at}.ppm")), bytes).unwrap();
    }
    let copies = || trained[..6].iter().map(|at| ("brighter/", *at, 100 + at));
    let new = (40..60).map(|at| ("", at, 200 + at));
    let of_trained_patient = (60..63).map(|at| ("", at, trained[0] / 4));
    write_list(
        &project,
        "more.csv",
        copies().chain(new).chain(of_trained_patient),
    );
    let (figures, notes) = evaluate(&project, &run, "--data=more.csv");
    assert_eq!(
        [&figures["samples"], &figures["left_out"]],
        [20, 9],
        "{notes}"
    );
    assert_contains(
        &notes,
        &["without 9 images with a copy or a member of the same group in training"],
    );

    write_list(&project, "copies.csv", copies());
    let [_, error] = ask(
        &project,
        "evaluate",
        &[&run],
        "--device=cpu --data=copies.csv",
        3,
    );
    assert_contains(&error, &["--part all evaluates them anyway"]);
    let (figures, _) = evaluate(&project, &run, "--data=copies.csv --part=all");
    assert_eq!(figures["warning_records"][0]["kind"], "leaked_images");
}

#[test]
fn all_intervals_allow_for_groups_and_other_test_sets_are_pointed_out() {
    let project = Project::new();
    write_list(&project, "own.csv", (0..80).map(|at| ("", at, at / 8)));
    let flags = "--data=own.csv --label-column=label --test-fraction=0.3";
    let grouped = project.train(&format!("{flags} --group-column=owner"));
    let figures = listed(&grouped);
    for part in ["test", "validation"] {
        let (evaluated, _) = evaluate(&project, &grouped, &format!("--part={part}"));
        for end in [0, 1] {
            let stored = &figures[format!("{part}_accuracy_interval")][end];
            assert_close(stored, &evaluated["top1_accuracy_interval"][end]);
        }
    }
    let stored = grouped.json("test.json");
    let effective = stored["per_class"]["effective_samples"].as_f64().unwrap();
    assert!(effective < stored["samples"].as_f64().unwrap(), "{stored}");

    let other = project.train(&format!("{flags} --seed=5"));
    let [table, _] = ask(&project, "compare", &[&grouped, &other], "", 0);
    assert_contains(&table, &["is scored on other images than"]);
    let [table, _] = ask(&project, "compare", &[&other, &other], "", 0);
    assert_lacks(&table, &["other images"]);
}

#[test]
fn an_ensemble_is_scored_as_a_whole_without_an_image_that_has_become_unreadable() {
    let project = Project::new();
    let mut sweep = crate::training::sweep::arguments(
        "--data=numbers.csv --task=regression --label-column=mass --test-fraction=0.3 \
         --pretrained=weights.safetensors --recipe=probe --vary=seed=1 --folds=2",
    );
    sweep.retain(|flag| !flag.starts_with("--limit-per-class"));
    let sweep = Run::start_in(&project.0, &sweep).finish();
    let damaged = project.path(&sweep.images("validation")[0]);
    let size = damaged.metadata().unwrap().len() as usize;
    fs::write(damaged, vec![0; size]).unwrap();
    let said = ask(&project, "ensemble", &[&sweep], "--device=cpu", 0).concat();
    assert_contains(
        &said,
        &[
            "left out of the ensemble's validation",
            "ensemble of 2 folds",
        ],
    );

    let [paired, _] = ask(
        &project,
        "compare",
        &[&sweep, &sweep],
        "--device=cpu --paired",
        0,
    );
    let (_, figures) = paired.split_once("went from ").unwrap();
    let shown: f64 = figures.split(' ').next().unwrap().parse().unwrap();
    let is_shown =
        |file| (sweep.json(file)["test_mae"].as_f64().unwrap() / shown - 1.0).abs() < 1e-3;
    assert!(
        is_shown("test.json") && !is_shown("test-best.json"),
        "{paired}"
    );
    assert_eq!(listed(&sweep)["validation_mae"], Value::Null);
}

#[test]
fn a_run_with_a_new_class_has_one_verdict_on_its_earlier_run() {
    let project = Project::new();
    write_list(&project, "old.csv", (0..60).map(|at| ("", at, at)));
    let flags = "--label-column=label --test-fraction=0.3";
    let first = project.train(&format!("--data=old.csv {flags}"));
    let added = String::from_iter((60..80).map(|at| format!("{at}.ppm,new,p{at}\n")));
    fs::write(
        project.path("new.csv"),
        read(project.path("old.csv")) + &added,
    )
    .unwrap();
    let pretrained = flag("pretrained", first.path());
    let second = project.train(&format!(
        "--data=new.csv {flags} --refit=false {pretrained}"
    ));
    let comparison = second.json("comparison.json");
    assert_eq!(comparison["images"], first.images("test").len());
    assert_eq!(
        comparison["before"],
        first.json("test.json")["test_accuracy"]
    );
    let [paired, _] = ask(
        &project,
        "compare",
        &[&first, &second],
        "--device=cpu --paired",
        0,
    );
    let lines = Vec::from_iter(paired.lines().take(3));
    second.assert_said(
        0,
        &[&format!("since the earlier run: {}", lines.join("\n"))],
    );
    assert_eq!(second.json("comparison.json"), comparison);
}
