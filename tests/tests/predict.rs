//! Tests of `coordinator predict`, `evaluate` and `report`. They must reproduce the run's own validation
//! accuracy, for any number of workers.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use integration_tests::{Ended, Run, coordinator, demo_set, flag, json_lines};
use serde_json::Value;

fn predict(run: &Path, paths: &[PathBuf], further: &[&str]) -> Output {
    let mut command: Command = coordinator();
    command.arg("predict").arg(run).args(paths);
    command.args(["--device", "cpu"]).args(further);
    command.output().expect("a program that starts")
}

fn lines(output: &Output) -> Vec<Value> {
    json_lines(&String::from_utf8_lossy(&output.stdout))
}

/// Returns the paths of a run's validation images, and the class of each.
fn validation(run: &Path) -> (Vec<PathBuf>, Vec<String>) {
    let split = std::fs::read(run.join("split.json")).expect("the split");
    let split: Value = serde_json::from_slice(&split).expect("JSON");
    let paths = split["validation"].as_array().expect("a list");
    let paths = paths.iter().map(|path| path.as_str().expect("a path"));
    let class = |path: &str| path.split('/').next().unwrap_or_default().to_owned();
    let (files, classes) = paths
        .map(|path| (demo_set().join(path), class(path)))
        .unzip();
    (files, classes)
}

#[test]
fn the_classes_of_images_are_those_of_the_run_that_was_validated() {
    let arguments = &["--epochs=2", "--resize=letterbox"];
    let ended = Run::small(2, arguments).finish();
    let run = ended.path();
    let (files, classes) = validation(&run);
    let alone = predict(&run, &files, &["--json", "--top=2"]);
    assert!(alone.status.success(), "{alone:?}");
    let answers = lines(&alone);
    assert_eq!(answers.len(), files.len());
    let (mut right, mut unknown) = (0, 0);
    for ((answer, file), class) in answers.iter().zip(&files).zip(&classes) {
        assert_eq!(answer["path"].as_str(), file.to_str());
        let probabilities = answer["probabilities"].as_array().expect("a list");
        assert_eq!(probabilities.len(), 2);
        assert!(probabilities[0].as_f64() >= probabilities[1].as_f64());
        unknown += usize::from(answer["unknown"].as_bool().expect("known"));
        right += usize::from(answer["classes"][0] == class.as_str());
    }
    let accuracy = ended.column("validation_accuracy");
    let losses = ended.column("validation_loss");
    let best = (0..losses.len()).min_by(|a, b| losses[*a].total_cmp(&losses[*b]));
    let reported = accuracy[best.expect("an epoch")];
    assert_eq!(right as f64 / files.len() as f64, reported);
    assert!(unknown <= files.len() / 4, "{unknown}");
    let plain = lines(&predict(&run, &files, &["--json", "--uncalibrated"]));
    assert!(
        plain.iter().all(|answer| answer["unknown"].is_null()),
        "{plain:?}"
    );

    let together = predict(&run, &files, &["--json", "--top=2", "--workers=3"]);
    for (one, other) in lines(&together).iter().zip(&answers) {
        assert_eq!(
            (&one["path"], &one["classes"]),
            (&other["path"], &other["classes"])
        );
        // A different batch size may change the order of summation.
        for (a, b) in numbers(&one["probabilities"]).zip(numbers(&other["probabilities"])) {
            assert!((a - b).abs() < 1e-6, "{one} {other}");
        }
    }
    assert_eq!(lines(&together).len(), answers.len());
}

fn numbers(list: &Value) -> impl Iterator<Item = f64> {
    let list = list.as_array().into_iter().flatten();
    list.map(|number| number.as_f64().expect("a number"))
}

#[test]
fn an_image_that_cannot_be_read_has_a_line_and_the_weights_of_another_program_none() {
    let ended = Run::small(1, &["--epochs=1"]).finish();
    let (files, _) = validation(&ended.path());
    let missing = PathBuf::from("no such image.jpg");
    let paths = [missing, files[0].clone()];
    let mixed = predict(&ended.path(), &paths, &[]);
    assert_eq!(mixed.status.code(), Some(3));
    let text = String::from_utf8_lossy(&mixed.stdout);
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
    let listed = listed.output().expect("a program that starts");
    for read in [predict(&ended.path(), &[latin], &[]), listed] {
        let text = String::from_utf8_lossy(&read.stdout);
        assert!(
            read.status.success() && text.contains(r"caf\xe9.png: "),
            "{text}"
        );
    }

    let foreign = ended.path().join("metrics.jsonl");
    let refused = predict(&foreign, &paths, &[]);
    assert_eq!(refused.status.code(), Some(4), "{refused:?}");
    assert_eq!(String::from_utf8_lossy(&refused.stderr).lines().count(), 1);
    let absent = predict(Path::new("no/such/run"), &paths, &[]);
    assert_eq!(absent.status.code(), Some(6), "{absent:?}");
    the_grid_has_the_images_that_can_be_read(&ended, &files);
}

#[test]
fn an_evaluation_gives_the_figures_that_the_run_reported() {
    let ended = Run::small(2, &["--epochs=2"]).finish();
    let evaluate = |further: &[&str]| {
        let flags = [&["--device=cpu", "--json"], further].concat();
        let [text, _] = ended.ask("evaluate", &flags, 0);
        (serde_json::from_str::<Value>(&text).expect("JSON"), text)
    };
    let (figures, text) = evaluate(&["--workers=2"]);
    let losses = ended.column("validation_loss");
    let best = (0..losses.len()).min_by(|a, b| losses[*a].total_cmp(&losses[*b]));
    let best = best.expect("an epoch");
    let loss = figures["loss"].as_f64().expect("a number");
    assert!(
        (loss - losses[best]).abs() < 1e-6,
        "{loss} {}",
        losses[best]
    );
    let accuracy = ended.column("validation_accuracy")[best];
    assert_eq!(figures["top1_accuracy"].as_f64(), Some(accuracy));
    let accuracy = ended.column("validation_top5_accuracy")[best];
    assert_eq!(figures["top5_accuracy"].as_f64(), Some(accuracy));
    let rows = figures["confusion"].as_array().expect("rows");
    let row = |(truth, row): (usize, &Value)| {
        let counts = row.as_array().expect("a row").clone().into_iter();
        let cells = counts
            .enumerate()
            .filter(|(_, count)| count.as_u64() != Some(0));
        cells
            .map(move |(predicted, count)| serde_json::json!([truth, predicted, count]))
            .collect::<Vec<Value>>()
    };
    let sparse: Vec<Value> = rows.iter().enumerate().flat_map(row).collect();
    assert_eq!(ended.confusion(best + 1)["confusion"], Value::from(sparse));

    let (files, _) = validation(&ended.path());
    let mistakes = figures["mistakes"].as_array().expect("a list");
    let wrong = mistakes.len() as f64 / files.len() as f64;
    assert!(
        (wrong + ended.column("validation_accuracy")[best] - 1.0).abs() < 1e-9,
        "{text}"
    );
    let of_set = |of: &Value| {
        let path = of["path"].as_str().expect("a path");
        files.iter().any(|file| file.ends_with(path))
    };
    assert!(mistakes.iter().all(of_set), "{text}");

    // `--data` accepts any directory with the run's classes, and leaves out the training images.
    let (all, page) = (demo_set(), ended.path().join("evaluation.html"));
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

#[test]
fn the_report_of_a_run_is_whole_when_it_ends() {
    let ended = Run::small(2, &["--epochs=1"]).finish();
    assert!(ended.output.contains("report.html"), "{}", ended.output);
    let file = ended.path().join("report.html");
    let document = || std::fs::read_to_string(&file).expect("the report");
    let written = document();
    let accuracy = ended.column("validation_accuracy")[0];
    let wrong = 24 - (24.0 * accuracy).round() as usize;
    assert!(wrong > 0, "one epoch is not enough");
    assert!(written.contains("id=\"confusion\"") && written.contains("Nothing went wrong."));
    let images = written.matches("src=\"data:image/jpeg;base64,/9j/");
    assert_eq!(images.count(), wrong);
    let (files, _) = validation(&ended.path());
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
    let drawn = predict(&ended.path(), &files[..3], &to);
    assert!(drawn.status.success(), "{drawn:?}");
    let png = std::fs::read(&grid).expect("the grid");
    // The PNG header's width and height are those of one row of three images, and the legend.
    assert_eq!(png[16..24], [0, 0, 2, 188, 0, 0, 1, 178]);
    let lines = String::from_utf8_lossy(&drawn.stdout).lines().count();
    assert_eq!(lines, 3, "{drawn:?}");
    assert_eq!(
        predict(&ended.path(), &files[..3], &to).status.code(),
        Some(12)
    );
    let many: Vec<PathBuf> = files.iter().cycle().take(26).cloned().collect();
    let refused = predict(&ended.path(), &many, &[to[0], to[1], "--force"]);
    assert_eq!(refused.status.code(), Some(2), "{refused:?}");
}
