//! Runs the README's commands, as typed and in their order.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use integration_tests::tasks::coloured;
use integration_tests::{
    assert_contains, assert_lacks, coordinator, events, printed, read, sorted, words,
};
use serde_json::{Value, json};

use crate::results::review::content;
use crate::training::backbones::write_weights;

/// These commands build the programs and put them on the path, which has happened before a test runs, or download images.
const SET_UP: [&str; 4] = [
    "coordinator fetch caltech101",
    "make train",
    "make test",
    r#"export PATH="$PWD/target/release:$PATH""#,
];
/// The classes, in the order of the colour channel that is bright in their images.
const CLASSES: [&str; 2] = ["red", "green"];
/// The name that the review page gives to its file has a part that varies.
const DECISIONS: &str = "decisions-2643ae24.csv";

/// Returns the commands of the README's shell examples and transcripts, without their comments.
fn commands() -> Vec<&'static str> {
    let blocks = include_str!("../../../README.md").split("```");
    let mut commands = Vec::new();
    for block in blocks.skip(1).step_by(2) {
        if let Some(script) = block.strip_prefix("sh\n") {
            commands.extend(script.lines());
        } else if let Some(transcript) = block.strip_prefix("console\n") {
            let lines = transcript.lines();
            commands.extend(lines.filter_map(|line| line.strip_prefix("$ ")));
        }
    }
    commands
        .into_iter()
        .map(|line| line.split(" # ").next().unwrap().trim_end())
        .collect()
}

/// Writes a noisy image whose colour is that of the class with this index.
fn write_image(path: &Path, class: usize, random: &mut fastrand::Rng) {
    const SIDE: usize = 32;
    let blocks: Vec<u8> = (0..64).map(|_| random.u8(..100)).collect();
    let mut file = format!("P6 {SIDE} {SIDE} 255\n").into_bytes();
    for at in 0..SIDE * SIDE {
        let noise = blocks[at / SIDE / 4 * 8 + at % SIDE / 4];
        file.extend((0..3).map(|channel| noise + if channel == class { 150 } else { 0 }));
    }
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, file).unwrap();
}

/// Writes `photos` and `photo.jpg`. In each class, one training image belongs to the other class, and has its name.
fn write_photos(here: &Path) {
    let mut random = fastrand::Rng::with_seed(1);
    for (class, name) in CLASSES.iter().enumerate() {
        for number in 0..16 {
            let set = if number < 12 { "train" } else { "val" };
            let path = here.join(format!("photos/{set}/{name}/{number}.ppm"));
            write_image(&path, class, &mut random);
        }
        let other = CLASSES[1 - class];
        let planted = here.join(format!("photos/train/{other}/{name}.ppm"));
        write_image(&planted, class, &mut random);
    }
    write_image(&here.join("photo.jpg"), 0, &mut random);
}

/// Stands in for a person who corrects both planted errors, which the review page must offer.
fn correct_the_planted_errors(here: &Path) {
    let page = content(&here.join("runs/first/review.html"));
    let suspects = page["suspects"].as_array().unwrap();
    let mut csv = "decision,class,id,run\n".to_owned();
    for name in CLASSES {
        let file = format!("/{name}.ppm");
        let planted = suspects
            .iter()
            .find(|suspect| suspect["image"].as_str().unwrap().ends_with(&file))
            .unwrap_or_else(|| panic!("the review does not doubt {file}"));
        csv += &format!("corrected,{name},{},{}\n", planted["id"], page["run"]);
    }
    fs::write(here.join(DECISIONS), csv).unwrap();
}

/// Runs the README's commands with these environment `variables`, on small images. Random weights stand in for the
/// pretrained weights of `models`, so nothing is downloaded. The Python package is not on the path.
fn run_the_commands(models: &[&str], variables: &[(&str, &str)]) {
    let folder = tempfile::tempdir().unwrap();
    let here = folder.path();
    write_photos(here);
    let inbox = coloured(3);
    symlink(inbox.path(), here.join("inbox")).unwrap();
    for model in models {
        write_weights(here, model);
    }
    symlink(here.join("photos"), here.join("data/caltech101")).unwrap();
    for line in commands().into_iter().filter(|line| !SET_UP.contains(line)) {
        let line = line.replace("decisions-*.csv", DECISIONS);
        let Some(arguments) = line.strip_prefix("coordinator ") else {
            panic!("this test cannot run `{line}`");
        };
        let mut command = coordinator();
        command.current_dir(here).args(words(arguments)).envs([
            ("FINETUNE_IMAGE_SIZE", "48"),
            ("FINETUNE_METRICS_LISTEN", "127.0.0.1:0"),
            ("FINETUNE_THREADS_PER_WORKER", "1"),
            ("FINETUNE_GRACE", "300"),
        ]);
        if arguments.contains("--recipe notebook") {
            // No later command uses this run's model, so it need not train until it stops by itself.
            command.env("FINETUNE_EPOCHS", "2");
        }
        let output = printed(command.envs(variables.iter().copied()), 0).concat();
        if arguments.starts_with("review") {
            correct_the_planted_errors(here);
        }
        if arguments.contains("--corrections") {
            assert_lacks(&output, &["worse"]);
        }
        if arguments.contains("--recipe auto") {
            for line in ["metrics: ", "page: ", "data: "] {
                assert_eq!(output.matches(line).count(), 1, "{line}in {output}");
            }
        }
    }
    // The last run is named by its time, and digits sort before letters.
    let [corrected, caltech, first] = &sorted(&here.join("runs"))[..] else {
        panic!("the README starts three runs");
    };
    assert_contains(&read(caltech.join("metrics.jsonl")), &[r#""world_size":2"#]);
    assert!(!events(first, "recipe_chosen").is_empty());
    assert!(corrected.join("model.onnx").is_file());
    let comparison: Value = serde_json::from_str(&read(corrected.join("comparison.json"))).unwrap();
    assert_eq!(comparison["settings"], json!({}), "only the labels differ");
    let [before, after] = ["before", "after"].map(|key| comparison[key].as_f64().unwrap());
    assert!(after >= before, "{comparison}");
}

#[test]
fn the_commands_of_the_readme_run_and_correcting_labels_does_no_harm() {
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
