//! Tests of `--precise-batch-norm`.

use std::collections::HashMap;

use integration_tests::baseline::Baseline;
use integration_tests::fake_gpu::FakeGpu;
use integration_tests::{
    Ended, KEPT, NO_TIMEOUTS, Run, SMALL, STEADY, demo_set, flag, tasks, words,
};

use crate::training::backbones::{EXACT, pretrained};
use crate::training::own_models::MODEL;

/// There are two ghost groups, of which the second takes the remainder.
const PRECISE: &[&str] = &["--precise-batch-norm=40", "--image-size=36"];
/// The flags of one epoch whose steps are too small to change a weight that is not 0.
const STILL: &[&str] = &["--epochs=1", "--layer-lr=uniform=1e-20"];

/// Returns the saved means and variances of BatchNorm.
fn statistics(run: &Ended) -> Vec<(String, Vec<f32>)> {
    let mut weights = run.weights();
    weights.retain(|(name, _)| name.contains(".running_"));
    assert!(!weights.is_empty());
    weights
}

#[test]
fn a_short_run_of_the_auto_recipe_validates_and_saves_statistics_that_fit_its_weights() {
    let auto = words(
        "--recipe=auto --freeze=none --hflip=0 --vflip=0 --augment=none --batch-norm=ghost --image-size=36 \
         --limit-per-class=24 --global-batch=64 --layer-lr=1e-2 --epochs=4 --patience=9 --test-fraction=0.2",
    );
    let data = flag("data", demo_set());
    let run = |more: &[&str]| Run::small(1, &[&auto[..], &[data.as_str()], more].concat()).finish();
    let precise = run(&[]);
    let stale = run(&["--precise-batch-norm=0"]);
    assert_eq!(precise.column("train_loss"), stale.column("train_loss"));
    let losses = |run: &Ended| {
        let test = run.json("test.json")["test_loss"].as_f64().unwrap();
        [run.column("validation_loss")[3], test]
    };
    for (precise, stale) in losses(&precise).into_iter().zip(losses(&stale)) {
        assert!(precise < 0.9 * stale, "{precise} against {stale}");
    }
}

/// Of three workers, two have no validation chunk.
#[test]
fn equal_weights_get_the_same_bits_with_any_workers_and_in_any_mode() {
    let of = |workers, more: &[&str]| {
        statistics(&Run::small(workers, &[PRECISE, STILL, more].concat()).finish())
    };
    let alone = of(1, &["--batch-norm=ghost"]);
    assert_eq!(of(3, &["--batch-norm=per-rank"]), alone);
    assert_eq!(of(2, &["--batch-norm=sync", "--ema=0.8"]), alone);
}

#[test]
fn a_kill_and_a_resume_change_no_bit_with_an_ema_and_frozen_stages() {
    let further = words("--batch-norm=per-rank --epochs=5 --unfreeze-epoch=5 --ema=0.8");
    let baseline = Baseline::of(&[STEADY, PRECISE, KEPT, &further].concat());
    let mut run = Run::small(2, &baseline.arguments());
    run.until("the middle of the first epoch", |run| run.steps() >= 3);
    run.lose_worker(1);
    baseline.assert_within(&run.interrupt().resume(&[]).finish(), EXACT);
}

#[test]
fn statistics_that_training_keeps_are_not_recomputed() {
    let folder = tempfile::tempdir().unwrap();
    let weights = pretrained(folder.path(), "tiny");
    let run = |more: &[&str]| Run::small(1, &[PRECISE, STILL, &[&weights], more].concat()).finish();
    for idle in [
        &["--batch-norm=frozen"][..],
        &["--batch-norm=ghost", "--head=probe"],
    ] {
        let refused = Run::small(1, &[PRECISE, STILL, &[&weights], idle].concat()).wait();
        refused.assert_said(2, &["--precise-batch-norm has no effect"]);
    }
    let initial = statistics(&run(&["--batch-norm=frozen", "--precise-batch-norm=0"]));
    let partly = run(&[KEPT, &["--batch-norm=ghost"]].concat());
    for ((name, before), (_, after)) in initial.iter().zip(statistics(&partly)) {
        let trains = name.starts_with("layer3") || name.starts_with("layer4");
        assert_eq!(*before != after, trains, "{name}");
    }
}

#[test]
fn a_probe_keeps_the_running_statistics_of_its_first_steps() {
    let folder = tempfile::tempdir().unwrap();
    let weights = pretrained(folder.path(), "tiny");
    let of = |more: &[&str]| {
        let flags = [
            &[
                "--epochs=2",
                "--layer-lr=uniform=1e-20",
                "--batch-norm=per-rank",
                "--head=probe",
                &weights,
                "--image-size=36",
            ],
            more,
        ];
        Run::small(1, &flags.concat())
            .finish()
            .column("validation_loss")
    };
    for (batch, is_kept) in [("--global-batch=16", true), ("--global-batch=3", false)] {
        assert_eq!(of(&[batch, PRECISE[0]]) == of(&[batch]), is_kept, "{batch}");
    }
}

/// The statistics of these weights are far from those of the images, as ImageNet's are from those of spectrograms. A head
/// that is fitted under them starts at a loss above that of chance.
#[test]
fn a_fitted_head_starts_better_than_chance_under_the_statistics_of_a_batch() {
    let folder = tempfile::tempdir().unwrap();
    let (weights, data) = (pretrained(folder.path(), "tiny"), flag("data", demo_set()));
    let own = words("--head=fitted --image-size=36 --limit-per-class=24 --global-batch=32");
    let [alone, two] = [1, 2].map(|workers| {
        let flags = [STILL, &own, &[&weights, &data, "--batch-norm=ghost"]].concat();
        let run = Run::small(workers, &flags).finish();
        let classes = HashMap::<_, _>::from_iter(run.weights())["fc.bias"].len();
        let (loss, chance) = (run.column("train_loss")[0], (classes as f64).ln());
        assert!(loss < 0.9 * chance, "{loss} against {chance}");
        loss
    });
    assert!((alone - two).abs() < 1e-3, "{alone} against {two}");
}

/// Asserts that the statistics are the same after the few steps of large batches and the many of small ones. The running
/// statistics would differ.
fn assert_recomputed(start: impl Fn(&[&str]) -> Run) {
    let [few, many] = ["--global-batch=32", "--global-batch=6"].map(|batch| {
        let flags = [PRECISE, STILL, &["--batch-norm=per-rank", batch]].concat();
        statistics(&start(&flags).finish())
    });
    assert_eq!(few, many);
}

#[test]
fn an_exported_model_with_dropout_is_recomputed() {
    assert_recomputed(|flags| Run::small(1, &[&[MODEL], flags].concat()));
}

#[test]
fn the_other_tasks_are_recomputed() {
    let folder = tasks::coloured(tasks::IMAGES);
    for list in tasks::LISTS {
        let task = tasks::flags(&folder, list);
        let task: Vec<_> = task.iter().map(String::as_str).collect();
        assert_recomputed(|flags| Run::start(&[&task, &["--workers=1"][..], flags].concat()));
    }
}

#[test]
fn two_gpus_that_replay_cuda_graphs_recompute() {
    let Some(gpu) = FakeGpu::new() else { return };
    let on_gpus = words("--device=cuda --workers=2 --limit-per-class=5 --precision=fp16");
    assert_recomputed(|flags| {
        Run::start_with(&[SMALL, NO_TIMEOUTS, &on_gpus, flags].concat(), |command| {
            gpu.prepare_to_compute(command, "0,1");
            command.env("FAKEGPU_TRACE", "1");
        })
    });
    assert!(gpu.traces().contains("launch graph"));
}
