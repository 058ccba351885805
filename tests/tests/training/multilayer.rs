//! Tests of `--head multilayer` with real processes. The "pretrained" weights are random.

use integration_tests::baseline::Baseline;
use integration_tests::fake_gpu::FakeGpu;
use integration_tests::tasks::{IMAGES, LISTS, coloured};
use integration_tests::{
    Ended, METRICS, Run, assert_contains, assert_lacks, flag, floats, read, sorted, words,
};
use models::Model;
use safetensors::SafeTensors;
use serde_json::Value;
use tempfile::TempDir;

use crate::results::review::Project;
use crate::training::backbones::{EXACT, pretrained, write_weights};
use crate::training::trials::patients;

const COMMON: &str =
    "--model=tiny --image-size=32 --head=multilayer --threads-per-worker=1 --grace=120";
const DEMO: &str = "--data=demo --limit-per-class=6 --global-batch=16 --refit";

/// Returns the flags of a multilayer head on the weights in `folder`, followed by `flags`.
fn arguments(folder: &TempDir, flags: &str) -> String {
    let weights = pretrained(folder.path(), "tiny");
    format!(
        "{COMMON} {weights} {} --device=cpu --workers=1 {flags}",
        METRICS.join(" ")
    )
}

fn start(folder: &TempDir, flags: &str) -> Run {
    Run::start_in(folder, &words(&arguments(folder, flags)))
}

fn evaluated(ended: &Ended, part: &str) -> Value {
    let [printed, _] = ended.ask("evaluate", &["--json", &format!("--part={part}")], 0);
    serde_json::from_str(&printed).unwrap()
}

/// The last batch leaves one of three workers without an image.
#[test]
fn neither_the_number_of_workers_nor_a_kill_changes_a_bit_of_the_head() {
    let folder = tempfile::tempdir().unwrap();
    let mut run = start(&folder, &format!("{DEMO} --workers=3 --global-batch=23"));
    run.until("a process group", |run| !run.events("formed").is_empty());
    let resumed = run.kill_all().resume_in(&folder, &[]).finish();
    let whole = start(&folder, &format!("{DEMO} --global-batch=23")).finish();
    assert_eq!(resumed.weights(), whole.weights());
    whole.assert_said(0, &["multilayer head"]);
    let initial = std::fs::read(write_weights(folder.path(), "tiny")).unwrap();
    let initial = SafeTensors::deserialize(&initial).unwrap();
    let first_layer = floats(initial.tensor("conv1.weight").unwrap().data());
    assert_eq!(whole.tensor("conv1.weight"), first_layer);
}

#[test]
fn an_interrupt_does_not_wait_for_the_fit() {
    let folder = tempfile::tempdir().unwrap();
    for image in 0..2400_u64 {
        let class = folder.path().join(format!("images/{}", image % 2));
        std::fs::create_dir_all(&class).unwrap();
        let pixels = (1..=48_u64).map(|at| (((image + 1) * at * at * 2_654_435_761) >> 13) as u8);
        let bytes = Vec::from_iter(b"P6\n4 4\n255\n".iter().copied().chain(pixels));
        std::fs::write(class.join(format!("{image}.ppm")), bytes).unwrap();
    }
    let mut run = start(&folder, "--data=images --split=random");
    let fits = |worker: u32| {
        let threads = sorted(format!("/proc/{worker}/task").as_ref());
        threads
            .iter()
            .any(|thread| read(thread.join("comm")) == "fit\n")
    };
    run.until("the fit", |run| run.worker(0).is_some_and(fits));
    // The steps that follow a fit would have left a checkpoint.
    let ended = run.interrupt();
    assert!(ended.events("checkpoint").is_empty(), "{}", ended.output);
}

#[test]
fn two_gpus_fit_the_head_of_one() {
    let Some(gpu) = FakeGpu::new() else { return };
    let folder = tempfile::tempdir().unwrap();
    let on_gpus = |workers| {
        let flags = arguments(
            &folder,
            &format!("{DEMO} --device=cuda --workers={workers}"),
        );
        Run::start_with(&words(&flags), |command| {
            gpu.prepare_to_compute(command, "0,1")
        })
        .finish()
    };
    Baseline::from(&on_gpus(1)).assert_within(&on_gpus(2), 1e-3);
}

#[test]
fn every_task_is_learned_and_evaluated_from_the_saved_weights() {
    let folder = coloured(IMAGES);
    for ((task, list), metric, least) in [(LISTS[0], "map", 0.95), (LISTS[1], "r2", 0.8)] {
        let columns = if task == "regression" {
            "--label-column=mass,offset"
        } else {
            ""
        };
        let data = flag("data", folder.path().join(list));
        let ended = start(
            &folder,
            &format!("--task={task} {data} {columns} --workers=2"),
        )
        .finish();
        let found = evaluated(&ended, "validation");
        let loss = ended.column("validation_loss")[0];
        assert!(
            (found["loss"].as_f64().unwrap() - loss).abs() < 1e-3,
            "{found}"
        );
        assert!(
            found["metrics"][metric]["value"].as_f64().unwrap() > least,
            "{found}"
        );
    }
}

#[test]
fn a_trial_holds_out_whole_groups() {
    let folder = patients();
    let accuracy = |flags| {
        let mut run = start(&folder, &format!("--data=images --recipe=auto {flags}"));
        let trial = |trials: Vec<Value>| {
            trials
                .into_iter()
                .find(|trial| trial["choice"]["multilayer"] == true)
        };
        run.until("the head's trial", |run| {
            trial(run.events("trial")).is_some()
        });
        let trial = trial(run.kill_all().events("trial")).unwrap();
        assert!(trial["last_stage_loss"].is_number(), "{trial}");
        trial["accuracy"].as_f64().unwrap()
    };
    let (ungrouped, grouped) = (accuracy(""), accuracy("--group-pattern=^p[0-9]"));
    assert!(ungrouped > 0.9 && grouped < 0.3, "{ungrouped}, {grouped}");
}

#[test]
fn the_auto_recipe_does_not_fine_tune_a_good_head_and_its_settings_repeat_it() {
    let folder = coloured(IMAGES);
    let data = flag("data", folder.path().join(LISTS[0].1));
    let flags = format!("{data} --task=multi-label --recipe=auto");
    let auto = start(&folder, &flags).finish();
    auto.assert_said(0, &["recipe auto chose a multilayer head on tiny at 32 px"]);
    let repeated = Run::start_in(&folder, &[&flag("config", auto.path().join("config.toml"))]);
    Baseline::from(&auto).assert_within(&repeated.finish(), EXACT);
}

#[test]
fn further_training_takes_only_the_backbone_and_a_page_is_refused() {
    let folder = tempfile::tempdir().unwrap();
    let first = Run::start(&words(&arguments(&folder, DEMO))).finish();
    let further = Run::small(
        1,
        &[
            "--epochs=1",
            "--limit-per-class=6",
            &flag("pretrained", first.path()),
        ],
    );
    let further = further.finish();
    further.assert_said(0, &["multilayer head cannot be trained further"]);
    assert!(further.path().join("comparison.json").exists());
    assert_lacks(
        &first.text("report.html"),
        &["Show heat maps", "The heat maps are"],
    );
    let [_, said] = first.ask("export", &["--format=html"], 4);
    assert_contains(&said, &["does not implement a multilayer head"]);
    let resumed = first.resume(&[]).wait();
    assert_contains(
        &resumed.said(),
        &["its multilayer head cannot be trained further"],
    );
}

#[test]
fn a_review_and_a_student_get_the_outputs_of_predict() {
    let project = Project::new();
    let run = project.train("--data=classes.csv --head=multilayer");
    let assert_predicts = |image: &Value, class: &Value, probability: &Value| {
        let path = project.path("inbox").join(image.as_str().unwrap());
        let [line, _] = run.ask("predict", &["--json", path.to_str().unwrap()], 0);
        let answer: Value = serde_json::from_str(&line).unwrap();
        let top = answer["probabilities"][0].as_f64().unwrap();
        let is_top = answer["classes"][0].as_str() == Some(&class.to_string());
        let expected = if is_top { top } else { 1.0 - top };
        assert!(
            (probability.as_f64().unwrap() - expected).abs() < 5e-3,
            "{answer}, {probability}"
        );
    };
    // The second review reads the cache that the first has filled.
    for _ in 0..2 {
        let (_, page) = project.review(Some(&run), "--unlabelled=inbox");
        let item = &page["unlabelled"][0];
        assert_predicts(
            &item["image"],
            &item["predictions"][0][0],
            &item["predictions"][0][1],
        );
    }
    let teacher = flag("teacher", run.path());
    let student = start(&project.0, &format!("{teacher} --unlabelled=inbox")).finish();
    let taught = &student.json("corrections.json")["distillation"]["unlabelled"][0];
    assert_predicts(
        &taught["entry"],
        &taught["targets"][0][0],
        &taught["targets"][0][1],
    );
}

#[test]
fn a_size_limit_counts_the_head() {
    let folder = tempfile::tempdir().unwrap();
    let parameters = Model::TINY.architecture(32).parameters(10) as f64;
    let limit = format!(
        "--data=demo --recipe=auto --max-model-size={}",
        4.1e-6 * parameters
    );
    start(&folder, &limit)
        .wait()
        .assert_said(2, &["--head multilayer could mean either"]);
}
