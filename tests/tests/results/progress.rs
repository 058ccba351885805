//! Tests of the progress bars, in a pseudo-terminal that `script` provides.

use std::process::Command;

use integration_tests::{METRICS, assert_contains, coordinator, printed, read, words};
use serde_json::Value;

use crate::results::review::Project;

const JOB: &str = "--run-dir=run --model=tiny --pretrained=weights.safetensors --image-size=32 --epochs=3 \
    --device=cpu --precision=fp32 --threads-per-worker=1 --workers=1";
const CLEAR_LINE: &str = "\x1b[2K";

/// Runs the coordinator with these `arguments` in a wide terminal, and returns each text that a line has shown.
fn in_terminal(project: &Project, arguments: &str) -> Vec<String> {
    let plain = coordinator();
    let program = plain.get_program().display();
    let line = format!("stty rows 24 cols 200 && exec '{program}' {arguments}");
    let mut script = Command::new("script");
    script.args(["--quiet", "--return", "--command", &line, "/dev/null"]);
    for (name, value) in plain.get_envs() {
        match value {
            Some(value) => script.env(name, value),
            None => script.env_remove(name),
        };
    }
    script.env("TERM", "xterm").env_remove("NO_COLOR");
    script.env("SHELL", "/bin/sh").current_dir(&project.0);
    let [screen, _] = printed(&mut script, 0);
    let texts = screen.split(['\r', '\n']);
    texts
        .map(|text| text.replace(CLEAR_LINE, "").trim_end().to_owned())
        .collect()
}

fn is_progress(text: &str) -> bool {
    text.ends_with(" left") || text.ends_with(" so far") && !text.ends_with("best so far")
}

/// Returns the work that is done in each bar that begins with `start`.
fn counts(screen: &[String], start: &str) -> Vec<u64> {
    let count = |text: &String| text.strip_prefix(start)?.split_once('/')?.0.parse().ok();
    screen.iter().filter_map(count).collect()
}

#[track_caller]
fn assert_advances(screen: &[String], start: &str) {
    let counts = counts(screen, start);
    assert!(
        counts.is_sorted() && counts.first() < counts.last(),
        "{start}{counts:?} in {screen:#?}"
    );
}

/// Runs a job with these `flags`, and checks that each of the `bars` advances. A bar is the name of a stage, and the text
/// between that and the count.
fn assert_stages_advance(project: &Project, flags: &str, bars: &[(&str, &str)]) {
    let arguments = [&words(JOB), METRICS, &words(flags)].concat();
    let screen = in_terminal(project, &arguments.join(" "));
    let plan: Value = serde_json::from_str(&read(project.path("run/plan.json"))).unwrap();
    let stages = plan["stages"].as_array().unwrap();
    for (name, text) in bars {
        let index = stages.iter().position(|stage| stage["name"] == *name);
        let start = format!("[{}/{}] {name}{text}", index.unwrap() + 1, stages.len());
        assert_advances(&screen, &start);
    }
    assert!(counts(&screen, "[").is_sorted(), "{screen:#?}");
    for text in screen.iter().filter(|text| is_progress(text)) {
        assert!(text.chars().count() <= 100, "{text}");
        assert!(!text.contains(" ended"), "{text}");
    }
}

#[test]
fn a_terminal_shows_the_stages_of_the_auto_recipe_advance() {
    let flags =
        "--data=classes.csv --test-fraction=0.2 --limit-per-class=12 --recipe=auto --ensemble=2";
    let bars = [
        ("trials", " "),
        ("comparison", ": candidates "),
        ("ensemble", ": candidates "),
    ];
    assert_stages_advance(&Project::new(), flags, &bars);
}

#[test]
fn a_terminal_shows_the_commands_that_apply_a_model_and_the_stages_of_its_student_advance() {
    let project = Project::new();
    let trained = project.train("--data=classes.csv --test-fraction=0.2");
    let teacher = trained.path().display().to_string();
    assert_commands_advance(&project, &teacher);
    let flags = format!("--teacher={teacher} --unlabelled=inbox --max-model-size=3");
    let bars = [
        ("teaching", ": images "),
        ("training", ": epoch "),
        ("export", ": steps "),
    ];
    assert_stages_advance(&project, &flags, &bars);
}

/// Checks the bar of each command that applies the model of the run directory `run`.
fn assert_commands_advance(project: &Project, run: &str) {
    for command in [
        format!("evaluate {run}"),
        format!("predict {run} inbox --output=predictions.csv"),
        format!("embed {run} inbox --output=features.npy"),
        format!("compare --paired {run} {run}"),
        "check --images --data=classes.csv --model=tiny --pretrained=weights.safetensors --image-size=33"
            .to_owned(),
    ] {
        assert_advances(&in_terminal(project, &command), "images ");
    }
    let screen = in_terminal(project, &format!("review {run} --unlabelled=inbox"));
    assert_advances(&screen, "images ");
    assert_contains(&screen.join("\n"), &["choosing the images to review"]);
}
