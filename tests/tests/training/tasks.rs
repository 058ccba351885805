//! Trains multi-label and regression models with real processes.

use std::process::Command;

use integration_tests::baseline::Baseline;
use integration_tests::fake_gpu::FakeGpu;
use integration_tests::tasks::{IMAGES, LISTS, coloured, flags};
use integration_tests::{
    ENDLESS, Ended, Run, STEADY, assert_lacks, assert_succeeded, flag, read, words,
};
use tempfile::TempDir;

use crate::training::backbones::{EXACT, MOBILENET, write_weights};

/// One task's data, in a working directory with random "pretrained" weights.
struct Case {
    folder: TempDir,
    flags: Vec<String>,
    is_numeric: bool,
}

fn cases(images: usize) -> [Case; 2] {
    LISTS.map(|list| {
        let folder = coloured(images);
        let mut flags = flags(&folder, list);
        flags.push(flag("pretrained", write_weights(folder.path(), "tiny")));
        Case {
            folder,
            flags,
            is_numeric: list.0 == "regression",
        }
    })
}

impl Case {
    fn start_with(&self, further: &str, prepare: impl FnOnce(&mut Command)) -> Run {
        let flags = self.flags.iter().map(String::as_str).chain(words(further));
        Run::start_with(&Vec::from_iter(flags), |command| {
            prepare(command.current_dir(&self.folder))
        })
    }

    fn start(&self, further: &str) -> Run {
        self.start_with(further, |_| {})
    }

    fn train(&self, further: &str) -> Ended {
        self.start(further).finish()
    }

    /// Returns the settings that change the loss or the targets.
    fn options(&self) -> &str {
        if self.is_numeric {
            "--mixup=0.4"
        } else {
            "--cutmix=1 --class-weights=balanced --label-smoothing=0.1"
        }
    }
}

#[test]
fn every_head_learns_and_the_test_set_gets_the_thresholds_of_validation() {
    for case in cases(2 * IMAGES) {
        for head in [
            "--recipe=probe --refit",
            "--head=fitted --epochs=1 --layer-lr=1e-6",
            "--head=random --epochs=15 --patience=15",
        ] {
            let ended = case.train(&format!("{head} --test-fraction=0.2"));
            let test = ended.json("test.json");
            let (metric, least, cutoff) = if case.is_numeric {
                ("test_r2", 0.7, "margin")
            } else {
                ("test_map", 0.95, "threshold")
            };
            assert!(test[metric].as_f64().unwrap() > least, "{head}: {test}");
            let validation = ended.confusion(test["epoch"].as_u64().unwrap() as usize);
            let [chosen, used] = [&validation, &test["evaluation"]]
                .map(|evaluation| evaluation["outputs"][0][cutoff].as_f64().unwrap());
            assert!((chosen / used - 1.0).abs() < 1e-12);
            assert!(!ended.output.contains("accuracy"), "{}", ended.output);
        }
    }
}

#[test]
fn a_probe_is_judged_on_all_its_images_whatever_the_number_of_workers() {
    let [_, numbers] = cases(IMAGES);
    let [one, two] =
        ["1", "2"].map(|workers| numbers.train(&format!("--recipe=probe --workers={workers}")));
    let errors = [&one, &two].map(|run| {
        let epoch = run.confusion(1);
        let (own, pooled) = (
            &epoch["outputs"][0],
            &epoch["cross_validated"]["outputs"][0],
        );
        assert_eq!(own["known"], run.images("validation").len());
        assert_eq!(pooled["known"], IMAGES);
        assert_eq!(own["margin"], pooled["margin"]);
        let mae = &pooled["metrics"]["mae"];
        assert!(mae["interval"][1].as_f64().unwrap() < mae["baseline"].as_f64().unwrap());
        mae["value"].as_f64().unwrap()
    });
    assert!((errors[0] / errors[1] - 1.0).abs() < 0.02, "{errors:?}");
    assert!(!one.path().join("curves.png").exists());
}

#[test]
fn a_killed_worker_and_a_resume_change_no_bit() {
    for case in cases(IMAGES / 2) {
        let options = case.options();
        let flags = format!("{options} --workers=2 --min-workers=2 --ema=0.8 --test-fraction=0.1");
        let flags = format!("{flags} --lr-schedule=constant {}", ENDLESS.join(" "));
        let mut run = case.start(&flags);
        run.until_written("checkpoints/latest");
        run.lose_worker(0);
        let killed = run.kill_all();
        let end = killed.two_more_epochs();
        let resumed = killed.resume(&[&end]).finish();
        let undisturbed = case.train(&format!("{flags} {end}"));
        Baseline::from(&undisturbed).assert_within(&resumed, EXACT);
        assert_eq!(resumed.json("test.json"), undisturbed.json("test.json"));
    }
}

#[test]
fn two_workers_that_download_and_stream_the_data_train_as_one_does() {
    for case in cases(IMAGES) {
        std::fs::write(case.folder.path().join("3.ppm"), "damaged").unwrap();
        let (steady, options) = (STEADY.join(" "), case.options());
        let flags = format!("{steady} {options} --head=random --streaming=on --epochs=2");
        let mut run = case.start(&format!("{flags} --workers=2 --no-spawn --micro-batch=3"));
        let cache = flag("cache-dir", case.folder.path().join("cache"));
        let workers = [run.join(&[]), run.join(&["--data=coordinator", &cache])];
        let ended = run.finish();
        assert_succeeded(workers);
        Baseline::from(&case.train(&flags)).assert_within(&ended, 1e-3);
    }
}

#[test]
fn a_later_run_continues_with_the_head_of_the_same_task_only() {
    let [labels, numbers] = cases(IMAGES);
    let first = numbers.train("--recipe=probe");
    let weights = flag("pretrained", first.path());
    let flags = format!("{weights} --head=random --epochs=1 --layer-lr=1e-30");
    let [before, after] =
        [&first, &numbers.train(&flags)].map(|run| run.column("validation_mae")[0]);
    assert!((after / before - 1.0).abs() < 1e-3, "{before} {after}");
    // A row that predicts a mass in the thousands would be a huge logit.
    let list = labels.folder.path().join(LISTS[0].1);
    std::fs::write(&list, read(&list).replace("red", "mass")).unwrap();
    assert!(labels.train(&flags).column("validation_loss")[0] < 10.0);
}

#[test]
fn the_automatic_choices_score_each_task_by_its_own_metric() {
    for mut case in cases(IMAGES / 2) {
        let trials = case.train("--recipe=auto --epochs=2 --candidates=2");
        case.flags
            .retain(|flag| !flag.starts_with("--pretrained") && !flag.starts_with("--layer-lr"));
        write_weights(case.folder.path(), MOBILENET);
        let probes = case.train("--model=auto --recipe=probe --image-size=42");
        for ended in [trials, probes] {
            let metric = if case.is_numeric { "MAE" } else { "mAP" };
            let header = |line: &str| line.contains("  loss") && line.contains(metric);
            assert!(ended.output.lines().any(header), "{}", ended.output);
            assert_lacks(&ended.output, &["NaN"]);
        }
    }
}

#[test]
fn two_fake_gpus_run_trials_and_replay_the_steps() {
    let [labels, _] = cases(IMAGES);
    train_on_two_fake_gpus(&labels);
}

fn train_on_two_fake_gpus(case: &Case) {
    let Some(gpu) = FakeGpu::new() else { return };
    let flags = format!(
        "{} --workers=2 --device=cuda --precision=bf16 --recipe=auto --head=soft --epochs=3 --test-fraction=0.1",
        case.options()
    );
    let ended = case
        .start_with(&flags, |command| gpu.prepare(command, "0,1"))
        .wait();
    ended.assert_said(0, &["NCCL", "chose fine-tuning"]);
    assert!(!ended.said().contains("cannot"), "{}", ended.said());
}

#[test]
fn a_setting_that_makes_no_sense_gets_one_line() {
    let [_, numbers] = cases(IMAGES);
    for (flag, cause) in [
        ("--label-smoothing=0.1", "label-smoothing does not apply"),
        ("--class-weights=balanced", "class-weights does not apply"),
        ("--limit-per-class=3", "limit-per-class does not apply"),
        ("--data=demo", "needs your own data"),
    ] {
        let ended = numbers.start(flag).wait();
        ended.assert_said(2, &[cause]);
        assert_eq!(ended.output.lines().count(), 1, "{}", ended.output);
    }
}

mod slow {
    use super::*;

    #[test]
    fn two_fake_gpus_train_a_regression() {
        let [_, numbers] = cases(IMAGES);
        train_on_two_fake_gpus(&numbers);
    }
}
