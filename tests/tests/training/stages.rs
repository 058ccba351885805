//! Tests that a job keeps its plan, its address and its remote workers through its stages. `tests/bucket/limits.py`
//! kills a job in each of them.

use std::fs;

use integration_tests::snapshot::{DEFAULT_CONSOLE, LINES_OF_A_RUN, assert_console};
use integration_tests::{
    Ended, METRICS, PATIENT, Run, assert_contains, assert_succeeded, flag, read, words,
};
use serde_json::Value;

use crate::results::review::Project;
use crate::training::backbones::write_weights;

const AUTO: &str = "--data=classes.csv --test-fraction=0.2 --limit-per-class=12 --model=tiny --image-size=32 \
    --device=cpu --precision=fp32 --threads-per-worker=1";

/// Returns each stage of a stored or served plan as its name and its state.
fn states(plan: &Value) -> Vec<String> {
    let stages = plan["stages"].as_array().unwrap().iter();
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    stages
        .map(|stage| text(&stage["name"]) + " " + &text(&stage["state"]))
        .collect()
}

fn stage(run: &Ended, name: &str) -> Value {
    let plan = run.json("plan.json");
    let mut stages = plan["stages"].as_array().unwrap().iter();
    stages.find(|stage| stage["name"] == name).unwrap().clone()
}

#[test]
fn a_resume_during_the_trials_keeps_the_ensemble() {
    let project = Project::new();
    let weights = flag("pretrained", write_weights(project.0.path(), "tiny"));
    let own = words("--recipe=auto --epochs=2 --ensemble=2 --candidates=2");
    let flags = [&words(AUTO), METRICS, &own, &[weights.as_str()]].concat();
    // Without workers, the job stays in its first stage.
    let mut run = Run::start_in(&project.0, &[&flags, PATIENT].concat());
    run.until("the trials", |run| {
        run.metric(r#"finetune_stage_info{stage="trials",state="running"}"#) == Some(1.0)
    });
    let served: Value = serde_json::from_str(&run.get("/status").unwrap()).unwrap();
    let planned = [
        "trials running",
        "comparison pending",
        "training pending",
        "ensemble pending",
        "test pending",
    ];
    assert_eq!(states(&served), planned);
    let killed = run.kill_all();
    assert_eq!(states(&killed.json("plan.json")), planned);

    let resumed = killed.resume_in(&project.0, &["--no-spawn=false"]).finish();
    assert_eq!(resumed.json("study.json")["ensemble"], 2);
    let state = if resumed.path().join("ensemble.safetensors").exists() {
        "finished"
    } else {
        "skipped"
    };
    assert_eq!(stage(&resumed, "ensemble")["state"], state);
    let trials = stage(&resumed, "trials");
    assert_eq!(trials["done"], resumed.events("trial").len());
    assert_eq!(trials["total"], trials["done"]);
    assert_eq!(
        stage(&resumed, "comparison")["done"],
        resumed.candidates().len()
    );
}

#[test]
fn further_epochs_reopen_the_training_and_the_test() {
    let project = Project::new();
    let own = words("--pretrained=none --recipe=notebook --image-size=33 --epochs=2 --patience=9");
    let first = Run::start_in(&project.0, &[&words(AUTO), METRICS, &own].concat()).finish();
    assert_eq!(
        states(&first.json("plan.json")),
        ["training finished", "test finished"]
    );
    assert_eq!(stage(&first, "training")["done"], 2);
    assert_eq!(stage(&first, "test")["done"], first.images("test").len());

    // A run of an earlier version has no plan.
    fs::remove_file(first.path().join("plan.json")).unwrap();
    fs::remove_file(first.path().join("checksums.json")).unwrap();
    let second = first.resume_in(&project.0, &["--epochs=3"]).finish();
    assert_eq!(stage(&second, "training")["done"], 3);
    let result = stage(&second, "test")["result"].to_string();
    let accuracy = 100.0 * second.json("test.json")["test_accuracy"].as_f64().unwrap();
    assert_contains(&result, &[&format!("test accuracy {accuracy:.2}")]);

    let plan = second.text("plan.json");
    let refused = second
        .resume_in(&project.0, &["--max-model-size=50"])
        .wait();
    refused.assert_said(2, &["max-model-size"]);
    assert_eq!(refused.text("plan.json"), plan);
}

#[test]
fn a_student_is_exported_only_if_it_has_trained_to_its_end() {
    let project = Project::new();
    let teacher = project.train("--data=classes.csv --test-fraction=0.2");
    let taught = flag("teacher", teacher.path());
    let start = |own: &[&str]| {
        let flags =
            words("--model=tiny --image-size=32 --epochs=1 --device=cpu --threads-per-worker=1");
        Run::start_in(
            &project.0,
            &[&flags, METRICS, &[taught.as_str()], own].concat(),
        )
        .wait()
    };
    let student = start(&["--unlabelled=inbox", DEFAULT_CONSOLE]).succeeded();
    let expected = "
metrics: http://N:N/metrics (for Prometheus)
page: http://N:N/…/ (this run, live in a browser)
student: ResNetN with few channels at N px, taught by …
soft targets: N labelled images and N unlabelled
data: N classes, N training images, N validation images, N test images
training with N worker in fpN
epoch train loss val loss accuracy images/s time
N/N N N N% N N s

finished after N epoch
time N s
model tiny at N px, trained from scratch
test accuracy N % of N test images (N % CI N to N %; baseline N %)
report RUN/report.html
next coordinator predict RUN photo.jpg

Model (accuracy) Validation Test Size Latency
teacher: tiny, N px N % N % N MB N ms
student: tiny, N px N % N % N MB N ms
The latency is of one image on one thread of …
the student has N MB, and takes N ms
";
    assert_console(&student, LINES_OF_A_RUN, expected);

    let finder = start(&["--lr-finder"]).succeeded();
    assert_eq!(
        states(&finder.json("plan.json")),
        ["teaching finished", "training finished"]
    );

    let diverged = start(&["--layer-lr=uniform=1e30"]);
    let stopped = [
        "teaching finished",
        "training stopped",
        "test pending",
        "export pending",
    ];
    assert_eq!(states(&diverged.json("plan.json")), stopped);
    let refused = diverged.resume_in(&project.0, &[]).wait();
    refused.assert_said(2, &["--lr"]);
    assert_eq!(states(&refused.json("plan.json")), stopped);
}

#[test]
fn a_limit_keeps_its_remote_workers_and_divides_its_time() {
    let project = Project::new();
    let weights = flag("pretrained", write_weights(project.0.path(), "tiny"));
    // The teacher has no other backbone.
    write_weights(project.0.path(), "efficientnet_b0");
    let own = words(
        "--unlabelled=inbox --effort=quick --candidates=1 --epochs=1 --max-model-size=3 --max-time=1m --workers=2",
    );
    let flags = [&words(AUTO), METRICS, PATIENT, &own, &[weights.as_str()]].concat();
    let mut run = Run::start_with(&flags, |command| {
        command.current_dir(&project.0).env("HF_HUB_OFFLINE", "1");
    });
    let workers = [run.join_in(&project.0), run.join_in(&project.0)];
    let student = run.finish();
    assert_succeeded(workers);
    assert!(student.path().join("model.onnx").exists());
    let teacher = read(format!("{}-teacher/config.toml", student.path().display()));
    for settings in [teacher, student.text("config.toml")] {
        assert_contains(&settings, &[r#"max-time = "30s""#, "no-spawn = true"]);
    }
    let states = states(&student.json("plan.json"));
    assert_eq!(states[0], "teacher-trials finished");
    assert_eq!(
        states[4..],
        [
            "teaching finished",
            "training finished",
            "test finished",
            "export finished"
        ]
    );

    // The same command must not give the student the time of the whole job.
    let repeated = student.resume_in(&project.0, &["--max-time=1m"]).finish();
    assert!(!repeated.said().contains("max-time"), "{}", repeated.said());
}
