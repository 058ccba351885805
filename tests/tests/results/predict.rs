//! Tests of `coordinator predict`, `evaluate` and `report`. They must reproduce the run's own validation
//! accuracy, for any number of workers.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use integration_tests::{
    Ended, Run, assert_contains, coordinator, copied, demo_set, flag, json_lines, printed,
};
use serde_json::Value;

/// Runs `coordinator predict`, checks its exit code, and returns its standard output and error.
#[track_caller]
fn predict(run: &Path, paths: &[PathBuf], further: &[&str], code: i32) -> [String; 2] {
    let mut command = coordinator();
    command.arg("predict").arg(run).args(paths);
    printed(command.args(["--device", "cpu"]).args(further), code)
}

/// Returns the paths of a run's validation images.
fn validation(ended: &Ended) -> Vec<PathBuf> {
    let paths = ended.images("validation");
    paths.iter().map(|path| demo_set().join(path)).collect()
}

/// Returns the record of the epoch with the lowest validation loss.
fn best_epoch(ended: &Ended) -> Value {
    let loss = |epoch: &Value| epoch["calibration"]["lowest_loss"].as_f64().unwrap();
    let epochs = ended.epochs().into_iter();
    epochs.min_by(|a, b| loss(a).total_cmp(&loss(b))).unwrap()
}

#[test]
fn predict_and_evaluate_repeat_the_validation_of_a_run() {
    let ended = Run::small(2, &["--epochs=2", "--resize=letterbox"]).finish();
    the_classes_of_images_are_those_of_the_run_that_was_validated(&ended);
    an_evaluation_gives_the_figures_that_the_run_reported(&ended);
}

#[test]
fn a_run_ends_with_a_whole_report_and_its_commands_explain_what_they_cannot_do() {
    let ended = Run::small(2, &["--epochs=1"]).finish();
    the_report_of_a_run_is_whole_when_it_ends(&ended);
    an_image_that_cannot_be_read_has_a_line_and_the_weights_of_another_program_none(&ended);
    an_export_never_replaces_the_weights_of_its_run(&ended);
    an_evaluation_says_how_to_restore_a_missing_demo_set(&ended);
}

fn the_classes_of_images_are_those_of_the_run_that_was_validated(ended: &Ended) {
    let files = validation(ended);
    let ask = |flags: &[&str]| json_lines(&predict(&ended.path(), &files, flags, 0)[0]);
    let answers = ask(&["--json", "--top=2"]);
    assert_eq!(answers.len(), files.len());
    let (mut right, mut unknown) = (0, 0);
    for (answer, file) in answers.iter().zip(&files) {
        assert_eq!(answer["path"].as_str(), file.to_str());
        let probabilities = answer["probabilities"].as_array().expect("a list");
        assert_eq!(probabilities.len(), 2);
        assert!(probabilities[0].as_f64() >= probabilities[1].as_f64());
        unknown += usize::from(answer["unknown"].as_bool().expect("known"));
        let class = answer["classes"][0].as_str().expect("a class");
        right += usize::from(file.parent().unwrap().ends_with(class));
    }
    let accuracy = right as f64 / files.len() as f64;
    assert_eq!(best_epoch(ended)["validation_accuracy"], accuracy);
    assert!(unknown <= files.len() / 4, "{unknown}");
    for answer in ask(&["--json", "--uncalibrated"]) {
        assert!(answer["unknown"].is_null(), "{answer}");
    }

    let together = ask(&["--json", "--top=2", "--workers=3"]);
    for (one, other) in together.iter().zip(&answers) {
        assert_eq!(one["path"], other["path"]);
        assert_eq!(one["classes"], other["classes"]);
        // A different batch size may change the order of summation.
        for (a, b) in numbers(&one["probabilities"]).zip(numbers(&other["probabilities"])) {
            assert!((a - b).abs() < 1e-6, "{one} {other}");
        }
    }
    assert_eq!(together.len(), answers.len());
}

fn numbers(list: &Value) -> impl Iterator<Item = f64> {
    let list = list.as_array().into_iter().flatten();
    list.map(|number| number.as_f64().expect("a number"))
}

fn an_image_that_cannot_be_read_has_a_line_and_the_weights_of_another_program_none(ended: &Ended) {
    let files = validation(ended);
    let missing = PathBuf::from("no such image.jpg");
    let paths = [missing, files[0].clone()];
    let [text, _] = predict(&ended.path(), &paths, &[], 3);
    assert_eq!(text.lines().count(), 2, "{text}");
    assert!(text.starts_with("no such image.jpg: error: "), "{text}");

    let latin = ended.path().join(OsStr::from_bytes(b"caf\xe9.png"));
    std::fs::copy(&files[0], &latin).expect("a copy");
    let list = ended.path().join("list.txt");
    std::fs::write(&list, [latin.as_os_str().as_bytes(), b"\r\n"].concat()).expect("a list");
    let mut listed = coordinator();
    listed.arg("predict").arg(ended.path());
    listed.args(["-", "--device", "cpu"]);
    listed.stdin(std::fs::File::open(list).expect("the list"));
    let named = predict(&ended.path(), &[latin], &[], 0);
    for [text, _] in [named, printed(&mut listed, 0)] {
        assert_contains(&text, &[r"caf\xe9.png: "]);
    }

    let foreign = ended.path().join("metrics.jsonl");
    let [_, error] = predict(&foreign, &paths, &[], 4);
    assert_eq!(error.lines().count(), 1, "{error}");
    predict(Path::new("no/such/run"), &paths, &[], 6);
    the_grid_has_the_images_that_can_be_read(ended, &files);
}

fn an_export_never_replaces_the_weights_of_its_run(ended: &Ended) {
    let export = |file: &str, code| {
        let output = format!("--output={}", ended.path().join(file).display());
        ended.ask("export", &[&output, "--half", "--force"], code)
    };
    let weights = ended.weights();
    for file in [
        "best.safetensors",
        "logs/../best.safetensors",
        "logs/best.safetensors",
        "ensemble.safetensors",
    ] {
        let [_, error] = export(file, 12);
        assert_contains(&error, &["is reserved for a run's own file"]);
    }
    std::fs::create_dir(ended.path().join("mine")).expect("a folder");
    export("mine/best.safetensors", 0);
    assert!(ended.weights() == weights);
}

fn an_evaluation_says_how_to_restore_a_missing_demo_set(ended: &Ended) {
    let mut command = coordinator();
    command.arg("evaluate").arg(ended.path());
    command.env("FINETUNE_CACHE_DIR", ended.path().join("empty"));
    let [_, error] = printed(&mut command, 3);
    assert_contains(&error, &["training with --data demo generates it again"]);
}

fn an_evaluation_gives_the_figures_that_the_run_reported(ended: &Ended) {
    let evaluate = |further: &[&str]| {
        let flags = [&["--device=cpu", "--json"], further].concat();
        let [text, _] = ended.ask("evaluate", &flags, 0);
        (serde_json::from_str::<Value>(&text).expect("JSON"), text)
    };
    let (figures, text) = evaluate(&["--workers=2"]);
    let best = best_epoch(ended);
    let number = |value: &Value| value.as_f64().expect("a number");
    let apart = number(&figures["loss"]) - number(&best["validation_loss"]);
    assert!(apart.abs() < 1e-6, "{text} {best}");
    let accuracy = number(&best["validation_accuracy"]);
    assert_eq!(figures["top1_accuracy"], accuracy);
    let top5 = number(&best["validation_top5_accuracy"]);
    assert_eq!(figures["top5_accuracy"], top5);
    let rows: Vec<Vec<usize>> = serde_json::from_value(figures["confusion"].clone()).unwrap();
    let mut sparse = Vec::new();
    for (truth, row) in rows.into_iter().enumerate() {
        let cells = row.into_iter().enumerate().filter(|(_, count)| *count > 0);
        sparse.extend(cells.map(|(predicted, count)| [truth, predicted, count]));
    }
    let recorded = ended.confusion(number(&best["epoch"]) as usize);
    assert_eq!(recorded["confusion"], Value::from(sparse));

    let files = validation(ended);
    let mistakes = figures["mistakes"].as_array().expect("a list");
    let wrong = mistakes.len() as f64 / files.len() as f64;
    assert!((wrong + accuracy - 1.0).abs() < 1e-9, "{text}");
    let of_set = |mistake: &Value| {
        let path = mistake["path"].as_str().expect("a path");
        files.iter().any(|file| file.ends_with(path))
    };
    assert!(mistakes.iter().all(of_set), "{text}");

    // `--data` accepts any directory with the run's classes, and leaves out the training images.
    let more = copied(&[24; 10]);
    let (all, page) = (more.path().to_owned(), ended.path().join("evaluation.html"));
    let [all, page] = [&all, &page].map(|path| path.to_str().expect("a path"));
    let (figures, text) = evaluate(&["--data", all, "--report", page]);
    assert!(figures["samples"].as_u64() > Some(100), "{text}");
    let mistakes = figures["mistakes"].as_array().expect("a list");
    assert!(mistakes.is_sorted_by(|one, other| one["loss"].as_f64() >= other["loss"].as_f64()));
    let page = std::fs::read_to_string(page).expect("the report");
    let images = page.matches("src=\"data:image/jpeg;base64,/9j/").count();
    assert_eq!(images, mistakes.len().min(24));
    assert!(images > 0, "no mistake is shown");
}

fn the_report_of_a_run_is_whole_when_it_ends(ended: &Ended) {
    assert!(ended.output.contains("report.html"), "{}", ended.output);
    let file = ended.path().join("report.html");
    let document = || std::fs::read_to_string(&file).expect("the report");
    let written = document();
    let accuracy = ended.column("validation_accuracy")[0];
    let wrong = 24 - (24.0 * accuracy).round() as usize;
    assert!(wrong > 0, "one epoch is not enough");
    assert!(written.contains("id=\"confusion\"") && written.contains("Nothing went wrong."));
    let images = written.matches("src=\"data:image/jpeg;base64,/9j/");
    assert!(written.contains("id=\"inputs\""));
    assert_eq!(images.count(), wrong + 1, "the mistakes, and the inputs");
    let files = validation(ended);
    for path in written.split("class=\"file\">").skip(1) {
        let path = demo_set().join(path.split('<').next().expect("a path"));
        assert!(files.contains(&path), "{path:?}");
    }

    // `coordinator report` needs neither workers nor data, and writes the same report.
    ended.ask("report", &[], 0);
    let without_times = |document: &str| {
        let parts = document
            .split("<time")
            .map(|part| part.split("</time>").last());
        parts.flatten().collect::<String>()
    };
    assert_eq!(without_times(&document()), without_times(&written));
    // An existing file that is not a report is not overwritten.
    let other = ended.path().join("labels.txt");
    ended.ask("report", &[&flag("output", other)], 12);
}

fn the_grid_has_the_images_that_can_be_read(ended: &Ended, files: &[PathBuf]) {
    let grid = ended.path().join("grid.png");
    let to = ["--grid", grid.to_str().expect("a path")];
    let [text, _] = predict(&ended.path(), &files[..3], &to, 0);
    let png = std::fs::read(&grid).expect("the grid");
    // The PNG header's width and height are those of one row of three images, and the legend.
    assert_eq!(png[16..24], [0, 0, 2, 188, 0, 0, 1, 178]);
    assert_eq!(text.lines().count(), 3, "{text}");
    predict(&ended.path(), &files[..3], &to, 12);
    let many: Vec<PathBuf> = files.iter().cycle().take(26).cloned().collect();
    predict(&ended.path(), &many, &[to[0], to[1], "--force"], 2);
}
