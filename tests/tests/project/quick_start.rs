//! Runs the README's commands for one's own images, as typed and in their order.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use integration_tests::tasks::coloured;
use integration_tests::{coordinator, events, printed, sorted, two_classes, words};

use crate::results::review::content;
use crate::training::backbones::write_weights;

/// Returns the arguments of each `coordinator` command in the section of the README with this heading.
fn commands(heading: &str) -> Vec<Vec<&'static str>> {
    let (_, rest) = include_str!("../../../README.md")
        .split_once(heading)
        .unwrap();
    let section = rest.split("\n## ").next().unwrap();
    let lines = section
        .lines()
        .filter_map(|line| line.strip_prefix("coordinator "));
    Vec::from_iter(lines.map(|line| words(line.split(" # ").next().unwrap())))
}

/// Stands in for a person who leaves out one image on the page of the newest run.
fn save_a_decision(here: &Path) {
    let page = content(
        &sorted(&here.join("runs"))
            .pop()
            .unwrap()
            .join("review.html"),
    );
    let (id, run) = (&page["suspects"][0]["id"], &page["run"]);
    fs::write(
        here.join("decisions.csv"),
        format!("decision,class,id,run\nunusable,,{id},{run}\n"),
    )
    .unwrap();
}

/// Runs the README's commands with these environment `variables`, on small images. Random weights stand in for the
/// pretrained weights of `models`, so nothing is downloaded.
fn run_the_commands(models: &[&str], variables: &[(&str, &str)]) {
    let (folder, photos) = (tempfile::tempdir().unwrap(), two_classes());
    let here = folder.path();
    symlink(photos.path(), here.join("photos")).unwrap();
    let photo = &sorted(&sorted(photos.path())[0])[0];
    fs::copy(photo, here.join("photo.jpg")).unwrap();
    let inbox = coloured(3);
    symlink(inbox.path(), here.join("inbox")).unwrap();
    for model in models {
        write_weights(here, model);
    }
    for arguments in commands("## Train on your own images") {
        let mut command = coordinator();
        command.current_dir(here).args(&arguments).envs([
            ("FINETUNE_IMAGE_SIZE", "48"),
            ("FINETUNE_METRICS_LISTEN", "127.0.0.1:0"),
            ("FINETUNE_THREADS_PER_WORKER", "1"),
            ("FINETUNE_GRACE", "300"),
        ]);
        let output = printed(command.envs(variables.iter().copied()), 0).concat();
        if arguments[0] == "review" {
            save_a_decision(here);
        }
        if arguments.contains(&"auto") {
            for line in ["metrics: ", "page: ", "data: "] {
                assert_eq!(output.matches(line).count(), 1, "{line}in {output}");
            }
        }
    }
    let [selected, resumed, corrected] = &sorted(&here.join("runs"))[..] else {
        panic!("the README starts three runs");
    };
    assert!(!events(selected, "recipe_chosen").is_empty());
    assert!(!events(resumed, "resumed").is_empty());
    assert!(corrected.join("comparison.json").is_file());
    assert!(corrected.join("model.onnx").is_file());
}

#[test]
fn the_commands_of_the_readme_train_resume_evaluate_predict_and_export() {
    let variables = [
        ("FINETUNE_MODEL", "tiny"),
        ("FINETUNE_PRETRAINED", "data/weights/tiny.safetensors"),
    ];
    run_the_commands(&["tiny"], &variables);
}

mod slow {
    use super::*;

    #[test]
    fn the_commands_of_the_readme_choose_their_own_models() {
        run_the_commands(&["efficientnet_b0", "resnet18"], &[]);
    }
}
