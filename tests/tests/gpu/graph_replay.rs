//! Trains on a fake GPU that computes, with CUDA graphs and without, and demands the same bits. Three steps warm
//! up and the fourth is captured. Each epoch ends with a partial batch, which runs eagerly between the replays.

use std::process::Command;

use integration_tests::baseline::Baseline;
use integration_tests::fake_gpu::FakeGpu;
use integration_tests::{
    Cause, Ended, NO_TIMEOUTS, Run, SMALL, assert_contains, assert_lacks, kill, tasks, words,
};
use settings::training::Training;

use crate::training::backbones::{EXACT, pretrained};
use crate::training::own_models::MODEL;

/// 28 images train, in four full batches and a partial one.
const DEMO: &str =
    "--limit-per-class=4 --validation-fraction=0.3 --global-batch=6 --image-size=36 --epochs=2";

/// Together, these cases change every training setting. Where a graph lasts for one epoch only, a smaller
/// validation set leaves a fifth full batch to replay it on.
const SETTINGS: [&str; 4] = [
    "--clip-grad-norm=0.5 --class-weights=balanced --split=random --label-smoothing=0.1 --batch-norm=per-rank \
     --optimizer=sgd --momentum=0.8 --nesterov=true --weight-decay=0.01 --lr-schedule=cosine --lr-interval=step \
     --freeze=stem,layer1 --unfreeze-epoch=3 --epochs=4 --micro-batch=2 --drop-path=0.3",
    "--augment=randaugment --crop-scale=0.5 --affine-degrees=10 --hflip=0.3 --vflip=0.3 --random-erasing=0.3 \
     --mixup=0.4 --cutmix=1 --image-size-schedule=33:1,36 --epochs=3 --ema=0.8 --optimizer=adamw --weight-decay=0.05 \
     --filter-bias-and-norm=true --batch-norm=ghost --convolution=direct --precision=bf16 --validation-fraction=0.15 \
     --gradient-compression=bf16 --precise-batch-norm=20",
    "--augment=standard --augment-on=device --affine-degrees=10 --vflip=0.3 --random-erasing=0.3 --cutmix=1 \
     --image-size-schedule=33:1,36 --epochs=3 --precision=fp16 --validation-fraction=0.15",
    "--model=tiny --head=probe --refit=true --freeze=stem,layer1 --freeze-batch-norm=true --unfreeze-epoch=4 --epochs=4 \
     --validation-fraction=0.15",
];

fn prepare(gpu: &FakeGpu, command: &mut Command, captures: bool) {
    gpu.prepare_to_compute(command, "0,1");
    let refused = if captures { "0" } else { "1" };
    command.env("FAKEGPU_CAPABILITY", "75");
    command.env("FAKEGPU_REFUSED_RECORDINGS", refused);
}

fn start(gpu: &FakeGpu, flags: &str, captures: bool) -> Run {
    start_with(gpu, flags, captures, &[])
}

fn start_with(gpu: &FakeGpu, flags: &str, captures: bool, variables: &[(&str, &str)]) -> Run {
    let flags = format!("{flags} --device=cuda --patience=99 --rejoin-timeout=170");
    Run::start_with(&[&words(&flags), NO_TIMEOUTS].concat(), |command| {
        prepare(gpu, command, captures);
        command.envs(variables.iter().copied());
    })
}

fn assert_equal(replayed: &Ended, eager: &Ended) {
    // The refusal shows that the run gets as far as a capture.
    assert_contains(&eager.said_with_candidates(), &["cannot capture"]);
    assert_lacks(&replayed.said_with_candidates(), &["cannot capture"]);
    Baseline::from(eager).assert_within(replayed, EXACT);
}

/// Trains with CUDA graphs, and checks that they also ran in a later step than the one that was captured.
fn finish_with_replays(gpu: &FakeGpu, flags: &str) -> Ended {
    let count = |call: &str| gpu.traces().matches(call).count();
    let replays = || count("launch graph") - count("instantiate graph");
    let before = replays();
    let ended = start_with(gpu, flags, true, &[("FAKEGPU_TRACE", "1")]).finish();
    assert!(
        replays() > before,
        "no graph was replayed: {}",
        ended.said()
    );
    ended
}

/// Compares runs of each number of `workers`, from random "pretrained" weights of `model` if there is one.
fn compare(model: Option<&str>, flags: &str, workers: &[usize]) {
    let Some(gpu) = FakeGpu::new() else { return };
    let folder = tempfile::tempdir().unwrap();
    let weights = |model| format!("--model={model} {}", pretrained(folder.path(), model));
    let weights = model.map(weights).unwrap_or_default();
    for workers in workers {
        let flags = format!("{flags} {weights} --workers={workers}");
        println!("{flags}");
        let replayed = finish_with_replays(&gpu, &flags);
        assert_equal(&replayed, &start(&gpu, &flags, false).finish());
    }
}

fn demo(flags: &str) -> String {
    format!("{} {DEMO} {flags}", SMALL.join(" "))
}

#[test]
fn every_training_setting() {
    for (name, _) in settings::defaults::<Training>() {
        assert_contains(&SETTINGS.concat(), &[&format!("--{name}=")]);
    }
    for flags in SETTINGS {
        compare(Some("tiny"), &demo(flags), &[2]);
    }
}

fn compare_recipe(recipe: &str, workers: &[usize]) {
    let flags = demo(&format!("--recipe={recipe}")).replace("--batch-norm=frozen", "");
    compare(Some("tiny"), &flags, workers);
}

#[test]
fn the_auto_recipe() {
    compare_recipe("auto --freeze=none --candidates=1", &[2]);
}

fn compare_tasks(workers: usize) {
    let folder = tasks::coloured(tasks::IMAGES / 2);
    let losses = ["--class-weights=balanced", "--mixup=0.4"];
    for (list, loss) in tasks::LISTS.into_iter().zip(losses) {
        let task = tasks::flags(&folder, list).join(" ");
        let flags = format!("{task} {loss} --global-batch=6 --epochs=2");
        compare(None, &flags, &[workers]);
    }
}

#[test]
fn every_task() {
    compare_tasks(2);
}

fn compare_exported_model(workers: usize) {
    let flags = format!("{MODEL} --batch-norm=per-rank");
    compare(None, &demo(&flags), &[workers]);
}

#[test]
fn an_exported_model_with_dropout() {
    compare_exported_model(2);
}

/// To save time, only the last stage trains, twice on 10 images in batches of 3.
fn compare_model(model: &str, workers: usize) {
    let groups = models::Model::named(model).unwrap().groups();
    let frozen = groups[..groups.len() - 2].join(",");
    let flags = demo(&format!(
        "--limit-per-class=2 --validation-fraction=0.5 --global-batch=3 --image-size=42 \
         --recipe=notebook --optimizer=sgd --layer-lr=1e-4 --drop-path=0.3 --freeze={frozen}"
    ));
    compare(Some(model), &flags, &[workers]);
}

#[test]
fn a_model_with_depthwise_convolutions() {
    compare_model("mobilenetv3_large_100", 2);
}

/// Checks that the training thread waits for its stream directly before it destroys a graph.
fn assert_destroyed_after_a_wait(trace: &str) {
    let calls: Vec<&str> = trace
        .lines()
        .filter(|call| call.starts_with("train: "))
        .collect();
    let destroyed = calls
        .iter()
        .position(|call| call.ends_with("destroy graph"));
    assert_eq!(calls[destroyed.unwrap() - 1], "train: synchronize stream");
}

#[test]
fn a_regroup_captures_anew() {
    let Some(gpu) = FakeGpu::new() else { return };
    let flags = demo(
        "--workers=2 --min-workers=2 --clip-grad-norm=0.5 --epochs=3 --augment=standard --augment-on=device",
    );
    let variables = [("FAKEGPU_TRACE", "1"), ("FAKEGPU_INJECTION_POINTS", "1")];
    gpu.hold_set_up(true);
    let mut run = start_with(&gpu, &flags, true, &variables);
    run.until("the set-up", |run| {
        run.worker(1).is_some_and(|pid| gpu.is_held(pid))
    });
    // A step launches two graphs. So rank 1 completes the captured step and one replay, and is held in the next.
    let workers = run.workers();
    gpu.hold_at(workers[1], &["launch graph"; 5]);
    gpu.hold_set_up(false);
    let count = |pid, call: &str| gpu.trace(pid).matches(call).count();
    run.until("a replayed step", |_| {
        count(workers[1], "launch graph") >= 4
    });
    kill(workers[1]);
    let replayed = run.finish();
    assert_destroyed_after_a_wait(&gpu.trace(workers[0]));
    assert_eq!(count(workers[0], "instantiate graph"), 4);
    assert_eq!(replayed.events("recovered").len(), 1);
    replayed.lost_workers().assert_are(&[Cause::Disconnected]);
    assert_equal(&replayed, &start(&gpu, &flags, false).finish());
}

#[test]
fn an_invalidated_capture_changes_no_bit() {
    let Some(gpu) = FakeGpu::new() else { return };
    let flags = demo(
        "--workers=2 --augment=standard --affine-degrees=15 --augment-on=host --batch-norm=per-rank",
    );
    let invalidated =
        start_with(&gpu, &flags, true, &[("FAKEGPU_INVALIDATES_CAPTURES", "1")]).finish();
    assert_eq!(invalidated.events("lost").len(), 0);
    assert_equal(&finish_with_replays(&gpu, &flags), &invalidated);
    // With `--augment-on=host`, the device resamples no image.
    assert_lacks(&gpu.traces(), &["grid_sampler"]);
}

/// cuDNN keeps its first plan for a shape, and fitting the head runs the shapes of the training steps.
#[test]
fn cudnn_benchmarks_the_first_convolution_of_a_batch_except_for_a_resnet() {
    let folder = tempfile::tempdir().unwrap();
    for (model, plan) in [
        ("mobilenetv3_large_100", "benchmark"),
        ("tiny", "heuristic"),
    ] {
        let Some(gpu) = FakeGpu::new() else { return };
        let weights = pretrained(folder.path(), model);
        let flags = format!("--workers=1 --epochs=1 --head=fitted --model={model} {weights}");
        let mut run = start_with(&gpu, &demo(&flags), true, &[("FAKEGPU_TRACE", "1")]);
        run.until("a plan", |_| gpu.traces().contains("train: plan "));
        drop(run);
        let trace = gpu.traces();
        let first = trace
            .lines()
            .find_map(|call| call.strip_prefix("train: plan "));
        assert_eq!(first, Some(plan), "{model}");
    }
}

/// Returns the loss scale of a run's last checkpoint.
fn loss_scale(ended: &Ended) -> f32 {
    let mut state = ended.last_state().into_iter();
    state.find(|(name, _)| name == "scaler.scale").unwrap().1[0]
}

/// A CPU computes slowly in fp16, so this test takes the smallest model. Faint images and a high learning rate make its
/// gradients overflow.
#[test]
fn a_t4_trains_in_fp16_and_its_loss_scale_survives_a_kill_and_a_resume() {
    kill_and_resume_in_fp16(&format!("{MODEL} --std=1000,1000,1000 --layer-lr=0.1"));
}

fn kill_and_resume_in_fp16(model: &str) {
    let Some(gpu) = FakeGpu::new() else { return };
    // The flags in `model` must make some scaled gradients overflow. A full batch has one ghost BatchNorm group for
    // each rank.
    let flags = demo(&format!(
        "--workers=2 --min-workers=2 --precision=auto --clip-grad-norm=0.5 --verify-every=1 --lr-schedule=constant \
         --limit-per-class=21 --validation-fraction=0.2 --global-batch=32 --batch-norm=ghost {model}",
    ));
    let mut run = start(&gpu, &flags, true);
    run.until("replayed steps", |run| run.steps() > 5);
    kill(run.workers()[1]);
    let resumed = run
        .finish()
        .resume_with(&["--epochs=3"], |command| prepare(&gpu, command, true))
        .wait();
    resumed.assert_said(0, &["fp16"]);
    resumed.lost_workers().assert_are(&[Cause::Disconnected]);
    let eager = start(&gpu, &format!("{flags} --epochs=3"), false).finish();
    assert_equal(&resumed, &eager);
    assert!(loss_scale(&eager) < 65536.0, "no step was skipped");
    assert_eq!(loss_scale(&resumed), loss_scale(&eager));
    eager
        .resume(&["--epochs=4", "--device=cpu", "--precision=fp32"])
        .finish();
}

/// This also covers what only a GPU does outside the graphs, such as gathering batches on the device.
#[test]
fn two_gpus_train_as_one_cpu_does() {
    let Some(gpu) = FakeGpu::new() else { return };
    let flags = demo("--optimizer=sgd --clip-grad-norm=0.5");
    let cpu = Run::start(&words(&flags)).finish();
    let gpus = start(&gpu, &format!("{flags} --workers=2"), true).finish();
    Baseline::from(&cpu).assert_within(&gpus, 1e-3);
}

#[test]
fn rectangles_with_five_bands() {
    let data = crate::data::measurements::arrays();
    let flags = format!(
        "{} --data={} --limit-per-class=14 --global-batch=6 --epochs=2 --image-size=32x48",
        SMALL.join(" "),
        data.path().display()
    );
    compare(Some("tiny"), &format!("{flags} --precision=bf16"), &[2]);
}

mod slow {
    use super::*;

    #[test]
    fn every_training_setting_and_task_on_one_rank() {
        for flags in SETTINGS {
            compare(Some("tiny"), &demo(flags), &[1]);
        }
        compare_tasks(1);
        compare_exported_model(1);
    }

    /// `probe` has no step to capture, and neither has the SyncBatchNorm of `quick` and `strong` on two ranks.
    #[test]
    fn every_recipe() {
        for recipe in ["auto --freeze=none", "transfer", "quick", "strong"] {
            compare_recipe(recipe, &[1]);
        }
        compare_recipe("default", &[1]);
        // A batch of 6 is too small for ghost BatchNorm on two ranks, so these would default to SyncBatchNorm.
        compare_recipe("default --batch-norm=ghost", &[2]);
        compare_recipe("transfer --batch-norm=ghost", &[2]);
        compare_recipe("finetune --epochs=3", &[1, 2]);
        compare_recipe("notebook", &[1, 2]);
    }

    #[test]
    fn every_other_family() {
        compare_model("efficientnet_b0", 1);
        compare_model("vit_small_patch14_dinov2", 1);
    }

    /// The all-reduce depends on the parameters' strides, so a model without BatchNorm has two workers too.
    #[test]
    fn the_first_choice_of_the_auto_recipe() {
        compare_model("convnext_tiny", 2);
    }

    #[test]
    fn a_built_in_model_in_fp16() {
        kill_and_resume_in_fp16("--model=tiny");
    }
}
