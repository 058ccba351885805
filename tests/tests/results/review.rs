//! Tests of `coordinator review` and of the runs that train with its decisions. `make page-test` drives the page itself.

mod lists;

use std::fs;
use std::path::{Path, PathBuf};

use integration_tests::fake_gpu::FakeGpu;
use integration_tests::tasks::{IMAGES, LISTS, coloured};
use integration_tests::{
    Ended, METRICS, PATIENT, Run, SMALL, assert_contains, assert_lacks, assert_one_line,
    assert_succeeded, coordinator, flag, printed, read, words,
};
use serde_json::Value;
use tempfile::TempDir;

use crate::training::backbones::write_weights;

pub(crate) const UNLABELLED: usize = 20;
const CLASSES: &str = "--data=classes.csv --test-fraction=0.2";

/// A working directory with the lists of all three tasks, and further images in `inbox`.
pub(crate) struct Project(pub(crate) TempDir);

impl Project {
    pub(crate) fn new() -> Self {
        let project = Self(coloured(IMAGES));
        let more = coloured(IMAGES + UNLABELLED);
        fs::create_dir(project.path("inbox")).unwrap();
        for name in (IMAGES..IMAGES + UNLABELLED).map(|number| format!("{number}.ppm")) {
            fs::copy(more.path().join(&name), project.path("inbox").join(name)).unwrap();
        }
        let first_two_cells = |line: &str| Vec::from_iter(line.split(',').take(2)).join(",") + "\n";
        let classes = String::from_iter(
            read(project.path("labels.csv"))
                .lines()
                .map(first_two_cells),
        );
        fs::write(project.path("classes.csv"), classes.replace("red", "label")).unwrap();
        fs::rename(
            write_weights(project.0.path(), "tiny"),
            project.path("weights.safetensors"),
        )
        .unwrap();
        project
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Trains a linear probe, unless `flags` say otherwise.
    pub(crate) fn train(&self, flags: &str) -> Ended {
        Run::start_in(&self.0, &Self::probe(flags)).finish()
    }

    fn probe(flags: &str) -> Vec<&str> {
        let mut all = SMALL.to_vec();
        all.retain(|flag| !flag.starts_with("--limit-per-class"));
        all.extend(words(
            "--model=tiny --pretrained=weights.safetensors --recipe=probe",
        ));
        [all, words(flags)].concat()
    }

    /// Starts `command` in the project, with a feature cache that no other test fills.
    fn with_own_cache(&self, command: &mut std::process::Command) {
        command
            .current_dir(&self.0)
            .env("FINETUNE_CACHE_DIR", self.path("cache"));
    }

    pub(crate) fn start_again(&self, earlier: &Ended, flags: &[&str]) -> Run {
        let config = flag("config", earlier.path().join("config.toml"));
        Run::start_in(&self.0, &[&[config.as_str()], flags].concat())
    }

    /// Returns the summary and the content of the page.
    pub(crate) fn review(&self, run: Option<&Ended>, flags: &str) -> (String, Value) {
        let mut command = coordinator();
        command
            .current_dir(&self.0)
            .arg("review")
            .args(run.map(Ended::path));
        let said = printed(
            command
                .args(words("--device=cpu --output=page.html --force"))
                .args(words(flags)),
            0,
        );
        (said.concat(), content(&self.path("page.html")))
    }

    /// Writes the file that the page would save. Each decision has an item, and the cells of its decision and its label.
    fn save(&self, name: &str, page: &Value, heading: &str, decisions: &[(&Value, &str)]) {
        let mut csv = format!("image,decision,{heading},previous,id,source,run\n");
        for (item, cells) in decisions {
            let source = if item["label"].is_null() {
                text(&page["source"])
            } else {
                ""
            };
            let [image, previous, id] = ["image", "previous", "id"].map(|key| text(&item[key]));
            csv += &format!(
                "{image},{cells},{previous},{id},{source},{}\n",
                text(&page["run"])
            );
        }
        fs::write(self.path(name), csv).unwrap();
    }
}

pub(crate) fn content(page: &Path) -> Value {
    let html = read(page);
    let (_, rest) = html.split_once("application/json\">").unwrap();
    serde_json::from_str(rest.split_once("</script>").unwrap().0).unwrap()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap()
}

fn images(queue: &Value) -> Vec<String> {
    queue
        .as_array()
        .unwrap()
        .iter()
        .map(|item| text(&item["image"]).to_owned())
        .collect()
}

fn sorted(mut paths: Vec<String>) -> Vec<String> {
    paths.sort();
    paths
}

#[test]
fn held_out_images_are_reviewed_blindly_and_their_copies_are_not_offered() {
    let project = Project::new();
    let first = project.train(CLASSES);
    let held_out = [first.images("validation"), first.images("test")].concat();
    fs::copy(project.path(&held_out[0]), project.path("inbox/copy.ppm")).unwrap();
    let mut edited = fs::read(project.path(&held_out[1])).unwrap();
    edited[100] ^= 1;
    fs::write(project.path("inbox/edited.ppm"), edited).unwrap();
    fs::write(project.path("inbox/broken.ppm"), "P6").unwrap();

    let (said, page) = project.review(Some(&first), "--unlabelled=inbox");
    assert_contains(
        &said,
        &[
            "20 of 23; not offered: 2",
            "broken.ppm",
            "a quarter, a half",
            "--corrections decisions-TIME.csv",
        ],
    );
    assert_lacks(&images(&page["unlabelled"]).join(" "), &["copy", "edited"]);
    assert!(
        images(&page["suspects"])
            .iter()
            .all(|image| !held_out.contains(image))
    );
    let blind = page["held_out"].as_array().unwrap();
    assert!(
        blind
            .iter()
            .all(|item| item["predictions"][0].is_null() && item["heat_map"][0].is_null())
    );
}

#[test]
fn a_review_offers_the_mistakes_of_the_report_and_every_twin() {
    let project = Project::new();
    let list = read(project.path("classes.csv"));
    let mut rows = Vec::from_iter(list.lines().map(str::to_owned));
    let flipped = |row: &str| {
        let (path, label) = row.split_once(',').unwrap();
        format!("{path},{}", if label == "0" { 1 } else { 0 })
    };
    let (original, _) = list.lines().nth(1).unwrap().split_once(',').unwrap();
    fs::copy(project.path(original), project.path("twin.ppm")).unwrap();
    let twin = flipped(&rows[1]).replace(original, "twin.ppm");
    for row in rows.iter_mut().skip(3).step_by(3) {
        *row = flipped(row);
    }
    rows.push(twin);
    fs::write(project.path("classes.csv"), rows.join("\n")).unwrap();
    let run = project.train(CLASSES);
    let (_, page) = project.review(Some(&run), "");
    let offered = [images(&page["suspects"]), images(&page["held_out"])].concat();
    let report = read(run.path().join("report.html"));
    assert_contains(&report, &[" test images, the highest loss first"]);
    let files = report.split("<p class=\"file\">").skip(1);
    let mistakes = Vec::from_iter(files.map(|rest| rest.split('<').next().unwrap()));
    assert!(mistakes.len() > 1, "{mistakes:?}");
    for path in mistakes.into_iter().chain([original, "twin.ppm"]) {
        assert!(
            offered.iter().any(|image| image == path),
            "{path}: {offered:?}"
        );
    }
}

#[test]
fn a_second_round_keeps_the_split_and_is_compared_on_the_same_labels() {
    let project = Project::new();
    let first = project.train(CLASSES);
    let (_, page) = project.review(Some(&first), "--unlabelled=inbox");
    let blind = page["held_out"].as_array().unwrap();
    let test_set = first.images("test");
    let is_tested = |item: &&Value| test_set.iter().any(|path| item["image"] == **path);
    let tested = blind.iter().find(is_tested).unwrap();
    let flipped = if tested["previous"] == "0" {
        "corrected,1"
    } else {
        "corrected,0"
    };
    project.save(
        "a.csv",
        &page,
        "class",
        &[(tested, flipped), (&page["suspects"][0], "unusable,")],
    );
    let kept = &page["suspects"][1];
    let confirmed = format!("confirmed,{}", text(&kept["previous"]));
    project.save(
        "b.csv",
        &page,
        "class",
        &[(&page["unlabelled"][0], "labelled,1"), (kept, &confirmed)],
    );
    let second = project
        .start_again(&first, &words("--corrections a.csv --corrections b.csv"))
        .finish();
    second.assert_said(
        0,
        &[
            "1 label corrected, 1 confirmed, 1 image added, 1 unusable",
            "same 16 test images",
        ],
    );
    assert_lacks(&second.said(), &["settings differ", "other settings"]);
    for set in ["validation", "test"] {
        assert_eq!(sorted(second.images(set)), sorted(first.images(set)));
    }
    let comparison = second.json("comparison.json");
    assert_eq!(
        comparison["after"],
        second.json("test.json")["test_accuracy"]
    );
    let stored = first.json("test.json")["test_accuracy"].as_f64().unwrap();
    assert_eq!(
        (comparison["before"].as_f64().unwrap() - stored).abs(),
        1.0 / 16.0
    );
    assert_contains(&second.text("report.html"), &["Since the review"]);

    // The run has its own copy of the decisions, and the next review neither repeats them nor computes features.
    fs::remove_file(project.path("a.csv")).unwrap();
    assert_contains(&second.ask("evaluate", &["--part=all"], 0)[0], &["80 "]);
    let (said, next) = project.review(Some(&second), "--unlabelled=inbox");
    assert_contains(&said, &["19 of 20", "99 of 99 images"]);
    assert!(!images(&next["suspects"]).contains(&text(&kept["image"]).to_owned()));
    let partial = project
        .start_again(&second, &["--corrections=b.csv"])
        .finish();
    partial.assert_said(0, &["2 decisions that this one lacks"]);
    fs::copy(project.path("classes.csv"), project.path("moved.csv")).unwrap();
    let other = second.ask("evaluate", &[&flag("data", project.path("moved.csv"))], 0);
    assert_contains(&other.concat(), &["corrections differ for 2 images"]);
    let weights = second.weights();
    let refused = second
        .resume_in(&project.0, &["--corrections=b.csv", "--epochs=2"])
        .wait();
    refused.assert_said(2, &["a resume cannot change the labels"]);

    let config = flag("config", refused.path().join("config.toml"));
    let uncached = Run::start_with(&[&config], |command| project.with_own_cache(command));
    assert!(uncached.finish().weights() == weights);
}

#[test]
#[cfg_attr(not(target_arch = "x86_64"), ignore = "the fused pass needs AVX2")]
fn a_probe_leaves_its_features_for_the_review_and_for_the_next_run() {
    let project = Project::new();
    let train = || {
        Run::start_with(&Project::probe(CLASSES), |command| {
            project.with_own_cache(command)
        })
        .finish()
    };
    let size = || {
        let files = integration_tests::sorted(&project.path("cache/features"));
        Vec::from_iter(files.iter().map(|file| file.metadata().unwrap().len()))
    };
    let (first, filled) = (train(), size());
    assert!(train().weights() == first.weights());
    assert_eq!(size(), filled, "the second run has computed features");

    let mut command = coordinator();
    project.with_own_cache(command.arg("review").arg(first.path()));
    let said = printed(command.arg("--device=cpu"), 0).concat();
    assert_contains(&said, &["80 of 80 images"]);
}

#[test]
fn other_settings_are_named_before_training_with_a_command_that_repeats_the_reviewed_ones() {
    let project = Project::new();
    let first = project.train(CLASSES);
    let (_, page) = project.review(Some(&first), "");
    project.save(
        "a b.csv",
        &page,
        "class",
        &[(&page["suspects"][0], "unusable,")],
    );
    let other = project
        .start_again(&first, &["--corrections=a b.csv", "--image-size=40"])
        .finish();
    let said = other.said();
    let (before_training, _) = said.split_once("train loss").unwrap();
    assert_contains(before_training, &["reviewed run's (--image-size from "]);
    assert_contains(
        &said,
        &[
            "other settings",
            "  the settings differ (--image-size from ",
        ],
    );

    assert_lacks(&other.text("model-card.md"), &["config.toml --corrections"]);

    let suggestion = "`coordinator train --config";
    let (_, rest) = before_training.split_once(suggestion).unwrap();
    let (arguments, _) = rest.split_once('`').unwrap();
    let mut shell = std::process::Command::new("sh");
    shell
        .current_dir(&project.0)
        .args(["-c", &format!("printf '%s\\n' --config{arguments}")]);
    let arguments = String::from_utf8(shell.output().unwrap().stdout).unwrap();
    let repeated = Run::start_in(&project.0, &arguments.lines().collect::<Vec<_>>()).finish();
    repeated.assert_said(0, &["1 unusable"]);
    assert_lacks(&repeated.said(), &["settings differ"]);
    let alone = Run::start_in(&project.0, &["--corrections=a b.csv"]).finish();
    alone.assert_said(0, &["settings: from the reviewed run"]);
    assert_lacks(&alone.said(), &["differ from the reviewed run's"]);
    assert_eq!(
        repeated.json("comparison.json")["settings"],
        serde_json::json!({})
    );
}

#[test]
fn groups_that_cross_an_inherited_split_are_not_scored() {
    let project = Project::new();
    let first = project.train(CLASSES);
    let (_, page) = project.review(Some(&first), "");
    project.save(
        "a.csv",
        &page,
        "class",
        &[(&page["suspects"][0], "unusable,")],
    );
    let flags = words(r"--corrections=a.csv --group-pattern=(\d)\.ppm");
    let teacher = project.start_again(&first, &flags).finish();
    teacher.assert_said(
        0,
        &[
            "keeps the data's 10 groups",
            "leaves 16 test images out of the score",
        ],
    );

    let flags = "--model=tiny --image-size=32 --epochs=1 --device=cpu --threads-per-worker=1";
    let taught = flag("teacher", teacher.path());
    let flags = [&words(flags), METRICS, &[taught.as_str()]].concat();
    let student = Run::start_in(&project.0, &flags).finish();
    for run in [teacher, student] {
        let split: Value = serde_json::from_str(&run.text("split.json")).unwrap();
        let groups = |set: &str| -> Vec<char> {
            let files = split[set].as_array().into_iter().flatten();
            let last_digit = |file| text(file).chars().rfind(char::is_ascii_digit);
            files.filter_map(last_digit).collect()
        };
        let (trained, scored) = (
            groups("train"),
            [groups("validation"), groups("test")].concat(),
        );
        assert!(!trained.is_empty() && !scored.is_empty(), "{split}");
        assert!(
            scored.iter().all(|group| !trained.contains(group)),
            "{split}"
        );
    }
}

#[test]
fn a_kill_and_remote_workers_change_no_bit_of_a_second_round() {
    let project = Project::new();
    let first = project.train("--data=classes.csv --recipe=notebook --model=tiny --pretrained=none --epochs=4 --patience=4");
    let archived = std::process::Command::new("tar")
        .current_dir(&project.0)
        .args(words("cf inbox.tar --remove-files inbox"))
        .status();
    assert!(archived.unwrap().success());
    let (_, page) = project.review(Some(&first), "--unlabelled=inbox.tar");
    project.save(
        "a.csv",
        &page,
        "class",
        &[
            (&page["unlabelled"][0], "new,other"),
            (&page["suspects"][0], "new,other"),
        ],
    );
    let expected = project
        .start_again(&first, &["--corrections=a.csv"])
        .finish();
    assert_eq!(expected.text("labels.txt"), "0\n1\nother\n");

    let mut remote = project.start_again(&first, &[&["--corrections=a.csv"], PATIENT].concat());
    let worker = remote.join(&[
        "--data=coordinator",
        &flag("cache-dir", project.path("remote")),
    ]);
    assert!(remote.finish().weights() == expected.weights());
    assert_succeeded([worker]);

    let mut killed = project.start_again(&first, &["--corrections=a.csv"]);
    killed.until_written("split.json");
    let killed = killed.kill_all();
    fs::remove_file(project.path("a.csv")).unwrap();
    let resumed = killed.resume(&[]).finish();
    assert!(resumed.weights() == expected.weights());
    assert_eq!(
        resumed.json("comparison.json"),
        expected.json("comparison.json")
    );
}

#[test]
fn labels_and_numbers_are_reviewed_and_reach_every_candidate_of_a_sweep() {
    let project = Project::new();
    let cases = [
        ("red,green,blue", "labels", "new,red|wet", "map"),
        ("mass,offset", "value:mass", "labelled,1500", "mae"),
    ];
    for ((task, list), (columns, heading, cells, metric)) in LISTS.into_iter().zip(cases) {
        let first = project.train(&format!(
            "--task={task} --data={list} --label-column={columns}"
        ));
        let (_, page) = project.review(Some(&first), "--unlabelled=inbox --count=5");
        assert_eq!(
            [&page["suspects"], &page["unlabelled"]].map(|queue| images(queue).len()),
            [5, 5]
        );
        project.save(
            "a.csv",
            &page,
            heading,
            &[
                (&page["unlabelled"][0], cells),
                (&page["suspects"][0], cells),
            ],
        );
        let config = flag("config", first.path().join("config.toml"));
        let sweep = Run::start_in(
            &project.0,
            &[
                "sweep",
                &config,
                "--vary=image-size=32,33",
                "--corrections=a.csv",
            ],
        )
        .finish();
        assert_eq!(sweep.images("train").len(), first.images("train").len() + 1);
        assert_eq!(
            sweep.text("candidates/2/corrections.json"),
            sweep.text("corrections.json")
        );
        let comparison = sweep.json("comparison.json");
        let validated = first.column(&format!("validation_{metric}"))[0];
        assert!(
            (comparison["before"].as_f64().unwrap() / validated - 1.0).abs() < 1e-3,
            "{comparison} {validated}"
        );
    }
}

#[test]
fn a_folder_without_labels_gets_a_first_batch_and_then_a_run() {
    let project = Project::new();
    let (_, page) = project.review(
        None,
        "inbox --count=14 --model=tiny --pretrained=weights.safetensors --image-size=32",
    );
    let items = page["unlabelled"].as_array().unwrap().iter();
    project.save(
        "a.csv",
        &page,
        "class",
        &Vec::from_iter(items.zip(["new,a", "new,b"].into_iter().cycle())),
    );
    let first = project.train("--data=inbox --corrections=a.csv");
    assert_eq!(
        first.images("train").len() + first.images("validation").len(),
        14
    );
    let (_, next) = project.review(Some(&first), "--unlabelled=inbox");
    assert_eq!(images(&next["unlabelled"]).len(), 6);
    assert!(
        images(&next["unlabelled"])
            .iter()
            .all(|image| !images(&page["unlabelled"]).contains(image))
    );

    fs::create_dir(project.path("empty")).unwrap();
    for (folder, cause) in [("empty", "holds no images"), ("absent", "is no folder")] {
        assert_one_line(
            &first.ask("review", &[&flag("unlabelled", project.path(folder))], 3)[1],
            cause,
        );
    }
}

#[test]
fn a_round_runs_on_several_gpus() {
    let Some(gpu) = FakeGpu::new() else { return };
    let project = Project::new();
    let first = project
        .train("--data=classes.csv --recipe=notebook --model=tiny --pretrained=none --epochs=1");
    let mut command = coordinator();
    gpu.prepare_to_compute(&mut command, "0");
    printed(
        command
            .current_dir(&project.0)
            .arg("review")
            .arg(first.path())
            .args(words("--unlabelled=inbox --device=cuda")),
        0,
    );
    let page = content(&first.path().join("review.html"));
    project.save(
        "a.csv",
        &page,
        "class",
        &[(&page["unlabelled"][0], "labelled,1")],
    );
    let flags = [
        &flag("config", first.path().join("config.toml")),
        "--corrections=a.csv",
        "--device=cuda",
        "--workers=2",
    ];
    let second = Run::start_with(&flags, |command| {
        gpu.prepare_to_compute(command.current_dir(&project.0), "0,1")
    })
    .finish();
    second.assert_said(0, &["1 image added", "same 16 validation images"]);
}
