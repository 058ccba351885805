//! Tests that the files of format version 1 give the results that they gave in the releases that wrote them.
//!
//! The release f9b7219a exported the small model in `released/f9b7219a`, and was killed in each of the runs beside it, so the
//! weights and checkpoints are its own. It also wrote `RUN.prediction.json` for [`IMAGE`], and `RUN.resumed.jsonl`,
//! the metrics after it resumed a copy of the run. The runs in `released/a872324b` are of the same model, and were killed
//! while `--recipe auto` fine-tuned, and after that had lost to the probe. `resumed.jsonl` is of an undisturbed one.
//!
//! `released/b5617620` has jobs of that model too. `first` and `sweep` have finished, and the others were killed.
//! `decisions.csv` is about a review of `first`, `corrected` trains with it, and `student` learns from `first`. They name
//! their inputs below [`RECORDED_IN`], so the tests open a project that has moved.
//!
//! `released/643024eb` has a finished run with `--min-recall`, its `evaluate --part test`, and what it has sent to MLflow,
//! which the Python package's tests continue. Its `resumed.jsonl` has a third epoch.

use std::path::{Path, PathBuf};
use std::process::Command;

use integration_tests::{coordinator, copied, events, json_lines, printed, sorted, words};
use serde_json::Value;

/// These runs were killed in their second epoch. `single-label` has `--recipe auto`, and so affine transforms. The release
/// b5617620 wrote its `resumed.jsonl` with `--augment-on device`, because its host interpolated them twice.
const RUNS: [&str; 3] = ["single-label", "multi-label", "regression"];
const IMAGE: &str = "shapes/circle/image_0001.jpg";
const RECORDED_IN: &str = "/srv/project";

/// A temporary copy of the released files, with the images that they were trained on.
struct Project(tempfile::TempDir);

impl Project {
    fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        for release in ["f9b7219a", "a872324b", "b5617620", "643024eb"] {
            let files = Path::new(env!("CARGO_MANIFEST_DIR"))
                .join("tests/project/released")
                .join(release);
            printed(
                Command::new("cp").arg("-rT").arg(files).arg(folder.path()),
                0,
            );
        }
        let shapes = folder.path().join("shapes");
        std::fs::rename(copied(&[14; 4]).keep(), &shapes).unwrap();
        for class in sorted(&shapes) {
            let inbox = folder.path().join("inbox").join(class.file_name().unwrap());
            std::fs::create_dir_all(&inbox).unwrap();
            for image in &sorted(&class)[12..] {
                std::fs::rename(image, inbox.join(image.file_name().unwrap())).unwrap();
            }
        }
        Self(folder)
    }

    /// Runs the coordinator, checks that it succeeds, and returns its stdout.
    fn run(&self, arguments: &str) -> String {
        let mut command = coordinator();
        let [stdout, _] = printed(command.current_dir(&self.0).args(words(arguments)), 0);
        stdout
    }

    fn path(&self, file: &str) -> PathBuf {
        self.0.path().join(file)
    }

    fn text(&self, file: &str) -> String {
        std::fs::read_to_string(self.path(file)).unwrap()
    }

    fn json(&self, file: &str) -> Value {
        serde_json::from_str(&self.text(file)).unwrap()
    }

    fn lines(&self, file: &str) -> Vec<Value> {
        json_lines(&self.text(file))
    }

    fn assert_predicts_the_same(&self, run: &str, image: &str) {
        let actual = &json_lines(&self.run(&format!("predict {run} {image} --json")))[0];
        let expected = &self.json(&format!("{run}.prediction.json"));
        assert!(
            agrees(actual, expected, 1e-4),
            "{actual} instead of {expected}"
        );
    }

    /// The model's activations are smooth, so other kernels change its losses only by rounding.
    fn assert_resumes_the_same(&self, run: &str, flags: &str, epoch: u32) {
        self.run(&format!("--resume {run} {flags}"));
        let resumed = events(&self.path(run), "resumed");
        assert_eq!(resumed[0]["epoch"], epoch, "{run}");
        let actual = self.lines(&format!("{run}/metrics.jsonl"));
        let expected = self.lines(&format!("{run}.resumed.jsonl"));
        assert_eq!(actual.len(), expected.len(), "{run}");
        for (actual, expected) in actual.iter().zip(&expected) {
            for key in ["train_loss", "validation_loss", "learning_rates"] {
                assert!(
                    agrees(&actual[key], &expected[key], 1e-4),
                    "{key} of {run}: {actual} instead of {expected}"
                );
            }
        }
    }
}

/// Whether `actual` has everything in `expected`, with numbers within `tolerance`. Objects may have gained fields.
fn agrees(actual: &Value, expected: &Value, tolerance: f64) -> bool {
    match (actual, expected) {
        (Value::Number(actual), Value::Number(expected)) => {
            (actual.as_f64().unwrap() - expected.as_f64().unwrap()).abs() < tolerance
        }
        (Value::Array(actual), Value::Array(expected)) => {
            let mut pairs = actual.iter().zip(expected);
            actual.len() == expected.len()
                && pairs.all(|(actual, expected)| agrees(actual, expected, tolerance))
        }
        (Value::Object(_), Value::Object(expected)) => expected
            .iter()
            .all(|(key, expected)| agrees(&actual[key], expected, tolerance)),
        _ => actual == expected,
    }
}

#[test]
fn the_best_weights_of_each_task_predict_the_same() {
    let project = Project::new();
    for run in RUNS {
        project.assert_predicts_the_same(run, IMAGE);
    }
}

#[test]
fn the_checkpoints_of_classifiers_resume_with_the_same_losses() {
    let project = Project::new();
    project.assert_resumes_the_same("single-label", "--augment-on=device", 2);
    project.assert_resumes_the_same("multi-label", "", 2);
}

#[test]
fn a_run_with_affine_transforms_resumes_on_the_host_as_on_the_device() {
    let project = Project::new();
    project.run("--resume single-label");
    let losses = |file| {
        Value::from_iter(
            project
                .lines(file)
                .iter()
                .map(|epoch| epoch["validation_loss"].clone()),
        )
    };
    let (actual, expected) = (
        losses("single-label/metrics.jsonl"),
        losses("single-label.resumed.jsonl"),
    );
    // The host rounds its pixels to 8 bits.
    assert!(
        agrees(&actual, &expected, 1e-3),
        "{actual} instead of {expected}"
    );
}

#[test]
fn a_regression_run_resumes_with_the_same_losses_and_records_its_format_and_a_newer_one_is_refused()
{
    let project = Project::new();
    let journal = project.path("regression/events.jsonl");
    let stored = project.text("regression/events.jsonl");
    project.assert_resumes_the_same("regression", "", 2);
    let resumed = project.text("regression/events.jsonl");
    assert!(resumed.starts_with(&stored) && resumed.contains(r#""format":1"#));

    std::fs::write(journal, resumed.replace(r#""format":1"#, r#""format":99"#)).unwrap();
    for line in [
        "--resume regression",
        "report regression",
        "export regression",
        "predict regression shapes",
    ] {
        let [_, said] = printed(coordinator().current_dir(&project.0).args(words(line)), 6);
        assert!(said.contains("has format 99"), "{line}: {said}");
    }
}

#[test]
fn a_run_keeps_its_bands_and_their_range() {
    let project = Project::new();
    project.assert_predicts_the_same("bands", "arrays/field/0.npy");
    project.assert_resumes_the_same("bands", "", 2);
}

#[test]
fn a_student_goes_on_without_its_teacher() {
    let project = Project::new();
    std::fs::remove_dir_all(project.path("first")).unwrap();
    project.assert_predicts_the_same("student", IMAGE);
    project.assert_resumes_the_same("student", "--unlabelled=inbox", 3);
}

#[test]
fn a_corrected_run_goes_on_without_its_decisions() {
    let project = Project::new();
    std::fs::remove_file(project.path("decisions.csv")).unwrap();
    project.assert_resumes_the_same("corrected", "--unlabelled=inbox", 3);
}

#[test]
fn a_run_keeps_its_threshold_and_takes_another_without_stored_outputs() {
    let project = Project::new();
    project.assert_predicts_the_same("threshold", IMAGE);
    let evaluate = |flags: &str| {
        json_lines(&project.run(&format!("evaluate threshold --json {flags}"))).remove(0)
    };
    let (actual, expected) = (
        evaluate("--part=test"),
        project.json("threshold.evaluation.json"),
    );
    for key in ["confusion", "operating_point", "metrics"] {
        assert!(
            agrees(&actual[key], &expected[key], 1e-4),
            "{key}: {actual}"
        );
    }
    assert_eq!(
        evaluate("--min-recall=cross=0.5")["operating_point"]["class"],
        "cross"
    );
    project.assert_resumes_the_same("threshold", "--epochs=3 --mlflow-uri=none", 3);
}

/// The decisions confirm, correct, remove and add images.
#[test]
fn the_decisions_of_a_review_give_the_same_labels_and_sets() {
    let project = Project::new();
    project.run(
        "--config=first/config.toml --corrections=decisions.csv --unlabelled=inbox --epochs=1 --run-dir=second",
    );
    let [actual, expected] =
        ["second", "corrected"].map(|run| project.json(&format!("{run}/split.json")));
    for key in ["classes", "labels", "train", "validation", "test"] {
        assert_eq!(actual[key], expected[key], "{key}");
    }
    assert_eq!(project.json("second/comparison.json")["images"], 12);
}

#[test]
fn a_finished_sweep_predicts_with_its_ensemble_and_takes_a_further_value() {
    let project = Project::new();
    project.assert_predicts_the_same("sweep", IMAGE);

    // A sweep grows only while its pretrained weights are at the stored path.
    for file in ["sweep/config.toml", "sweep/study.json"] {
        let text = project.text(file);
        let moved = text.replace(RECORDED_IN, &project.0.path().to_string_lossy());
        std::fs::write(project.path(file), moved).unwrap();
    }
    std::fs::remove_file(project.path("sweep/checksums.json")).unwrap();
    project.run("sweep --resume sweep --vary=seed=5,6,7");
    assert_eq!(started_candidates(&project.path("sweep")), [1, 2, 3]);
    assert!(project.json("sweep/study.json")["winner"].is_u64());
}

#[test]
fn a_study_that_was_killed_in_its_second_candidate_trains_only_the_rest() {
    let project = Project::new();
    let journal = project.text("auto/candidates/1/events.jsonl");
    project.run("--resume auto");
    assert_eq!(project.text("auto/candidates/1/events.jsonl"), journal);
    let resumed = events(&project.path("auto/candidates/2"), "resumed");
    assert!(resumed[0]["epoch"].as_u64() >= Some(2), "{resumed:?}");
    assert!(project.json("auto/study.json")["winner"].is_u64());
    assert_eq!(project.json("auto/test.json")["samples"], 10);
}

/// Returns the number of each candidate that the study in `run` has started, in order.
fn started_candidates(run: &Path) -> Vec<Value> {
    let mut started = events(run, "candidate");
    started.retain(|event| event["state"] == "started");
    Vec::from_iter(started.iter().map(|event| event["number"].clone()))
}

/// The choice may differ from the release's, because `--recipe auto` is free to improve.
#[test]
fn a_run_that_was_killed_during_its_trials_chooses_a_recipe_and_ends() {
    let project = Project::new();
    let run = project.path("trials");
    assert_eq!(events(&run, "trial").len(), 1);
    project.run("--resume trials");
    let chosen = events(&run, "recipe_chosen").pop().expect("a choice");
    assert_ne!(chosen["reason"], "provisional");
    assert_eq!(events(&run, "ended")[0]["ok"], true);
}

#[test]
fn runs_that_stopped_around_the_fallback_end_with_the_probe_of_the_release() {
    let project = Project::new();
    let first_epoch = project.lines("provisional/metrics.jsonl").remove(0);
    for run in ["provisional", "fallback"] {
        project.run(&format!("--resume {run}"));
        let (actual, expected) = (
            project.lines(&format!("{run}/metrics.jsonl")),
            project.lines("resumed.jsonl"),
        );
        let losses = |epochs: Vec<Value>| {
            Value::from_iter(epochs.iter().map(|epoch| epoch["validation_loss"].clone()))
        };
        assert!(agrees(&losses(actual), &losses(expected), 1e-4), "{run}");
        assert!(!project.path(run).join("fallback.toml").exists());
    }
    let fine_tuned = project.lines("provisional/candidates/1/metrics.jsonl");
    assert_eq!(
        (&fine_tuned[0], fine_tuned.len()),
        (&first_epoch, 5),
        "it has continued from its checkpoint"
    );
}
