//! Tests of what `--recipe auto` trains on large data sets.

use super::portfolio::real_space;
use super::*;

const CONVNEXT_T: &str = "convnext_tiny";
const CONVNEXT_B: &str = "convnext_base";
const VIT_B: &str = "vit_base_patch14_dinov2";

/// GPUs that each train ConvNeXt-T at 224 px on 1,000 images per second.
fn data_on(gpus: usize) -> Data {
    Data {
        speed: 17_000.0 * gpus as f64,
        ..CLOSE
    }
}

fn job(images: usize, gpus: usize) -> Job {
    Job {
        train: images - images / 10,
        validation: images / 10,
        workers: gpus,
        ranks: gpus,
        ..ON_GPU
    }
}

fn limited(job: Job, seconds: u64) -> Job {
    Job {
        time: within(seconds).time,
        ..job
    }
}

fn with_large_backbones(constraints: Constraints) -> Space {
    let mut space = real_space(constraints);
    for (model, cost, size_multiple) in [(CONVNEXT_B, 23.0, 1), (VIT_B, 26.0, 14)] {
        space.backbones.push(Backbone {
            parameters: 87_000_000,
            size_multiple,
            is_probed: false,
            ..backbone(model, cost)
        });
    }
    space
}

fn decide(constraints: Constraints, job: &Job) -> Decision {
    data_on(job.workers).search_in(with_large_backbones(constraints), job)
}

/// Returns the models that are fine-tuned, with the first candidate first and the others sorted.
fn fine_tuned(decision: &Decision) -> Vec<&str> {
    let tuned = decision
        .candidates()
        .filter(|choice| choice.fine_tuning.is_some());
    let mut models = Vec::from_iter(tuned.map(|choice| choice.model.as_str()));
    models[1..].sort_unstable();
    models
}

#[test]
fn the_backbone_and_the_batch_follow_the_images_and_the_effort() {
    for (images, effort, model, batch_size) in [
        (9_000, Effort::Thorough, CONVNEXT_T, None),
        (10_000, Effort::Thorough, CONVNEXT_B, Some(32)),
        (30_000, Effort::Normal, CONVNEXT_T, Some(64)),
        (50_000, Effort::Normal, CONVNEXT_B, Some(128)),
        (200_000, Effort::Quick, CONVNEXT_T, Some(256)),
        (200_000, Effort::Normal, CONVNEXT_B, Some(256)),
        (1_000_000, Effort::Quick, CONVNEXT_B, Some(512)),
    ] {
        for gpus in [1, 8] {
            let choice = decide(with_effort(effort), &job(images, gpus)).choice;
            let tuning = choice.fine_tuning.unwrap();
            let found = (
                choice.model.as_str(),
                tuning.batch_size,
                tuning.follows_paper,
            );
            assert_eq!(
                found,
                (model, batch_size, model == CONVNEXT_B),
                "{images} {effort:?}"
            );
        }
    }
}

#[test]
fn a_larger_batch_raises_the_usual_learning_rate_and_not_the_papers() {
    let lr = |images| decide(OPEN, &job(images, 1)).choice.fine_tuning.unwrap().lr;
    assert_eq!(
        [12_000, 30_000, 40_000, 60_000, 600_000].map(lr),
        [3e-4, 4.2e-4, 6e-4, 5e-5, 5e-5]
    );
}

#[test]
fn eight_gpus_train_the_large_backbones_before_further_small_ones() {
    let small = decide(OPEN, &job(30_000, 8));
    assert_eq!(small.workers_per_candidate, 2);
    assert_eq!(fine_tuned(&small)[..2], [CONVNEXT_T, CONVNEXT_B]);
    assert!(fine_tuned(&small).contains(&VIT_B));
    for (images, effort, workers, models) in [
        (50_000, Effort::Normal, 4, &[CONVNEXT_B, CONVNEXT_T][..]),
        (200_000, Effort::Normal, 8, &[CONVNEXT_B]),
        (1_000_000, Effort::Normal, 8, &[CONVNEXT_B]),
        (
            1_000_000,
            Effort::Thorough,
            8,
            &[CONVNEXT_B, CONVNEXT_T, VIT_B],
        ),
    ] {
        let decision = decide(with_effort(effort), &job(images, 8));
        assert_eq!(
            (decision.workers_per_candidate, &fine_tuned(&decision)[..]),
            (workers, models)
        );
    }
}

#[test]
fn a_large_backbone_keeps_the_image_size_and_the_budget() {
    let (space, job) = (with_large_backbones(OPEN), job(200_000, 8));
    let large = decide(OPEN, &job).choice;
    let usual = data_on(8).search_in(real_space(OPEN), &job).choice;
    assert_eq!(
        (usual.model.as_str(), usual.image_size),
        (CONVNEXT_T, large.image_size)
    );
    let [large, usual] = [large, usual].map(|choice| space.backbone(&choice).work(&job, &choice));
    assert!(
        (0.8..1.15).contains(&(large / usual)),
        "{large} and {usual}"
    );
}

#[test]
fn a_time_limit_must_leave_a_large_backbone_enough_epochs() {
    let epochs = |epochs| Constraints { epochs, ..OPEN };
    for (seconds, constraints, model) in [
        (400, OPEN, CONVNEXT_T),
        (3600, OPEN, CONVNEXT_B),
        (3600, epochs(Some(50)), CONVNEXT_T),
    ] {
        let job = limited(job(200_000, 8), seconds);
        let choice = decide(constraints, &job).choice;
        assert_eq!(choice.model, model, "{seconds}");
        let work = with_large_backbones(OPEN)
            .backbone(&choice)
            .work(&job, &choice);
        assert!(
            work / data_on(8).speed < job.time.unwrap().left.as_secs_f64(),
            "{seconds}"
        );
    }
}

#[test]
fn cpus_keep_the_usual_backbone_and_batch() {
    let job = Job {
        on_gpu: false,
        ..job(1_000_000, 8)
    };
    let decision = decide(with_effort(Effort::Thorough), &job);
    let mut tunings = decision
        .candidates()
        .filter_map(|choice| choice.fine_tuning);
    assert!(tunings.all(|tuning| !tuning.follows_paper && tuning.batch_size.is_none()));
}

#[test]
fn the_next_large_backbone_leads_if_the_first_has_no_weights() {
    let mut space = with_large_backbones(OPEN);
    space
        .backbones
        .retain(|backbone| backbone.model != CONVNEXT_B);
    let choice = data_on(8).search_in(space, &job(200_000, 8)).choice;
    assert_eq!(
        (choice.model.as_str(), choice.fine_tuning.unwrap().lr),
        (VIT_B, 2e-5)
    );
}

#[test]
fn a_named_model_and_the_users_settings_hold() {
    let constraints = Constraints {
        tunes_model: false,
        tunes_lr: false,
        tunes_batch: false,
        epochs: Some(3),
        image_size: Some(448.into()),
        ..OPEN
    };
    for model in [CONVNEXT_T, CONVNEXT_B] {
        let mut space = with_large_backbones(constraints);
        space.backbones.retain(|backbone| backbone.model == model);
        let choice = data_on(8).search_in(space, &job(1_000_000, 8)).choice;
        assert_eq!(
            (choice.model.as_str(), choice.image_size.side()),
            (model, 448)
        );
        let tuning = choice.fine_tuning.unwrap();
        assert_eq!(
            (tuning.epochs, tuning.lr, tuning.batch_size),
            (3, 3e-4, None)
        );
        assert_eq!(tuning.follows_paper, model == CONVNEXT_B);
    }
}

#[test]
fn large_data_is_fine_tuned_even_if_a_probe_leads_by_far() {
    let photos = Data {
        loss: |_| 0.06,
        ..CLOSE
    };
    let alone = Constraints {
        candidates: Some(1),
        ..OPEN
    };
    for on_gpu in [false, true] {
        let kinds = |constraints, images| {
            let decision = photos.search(
                constraints,
                &Job {
                    on_gpu,
                    ..job(images, 1)
                },
            );
            let fine_tunes = |choice: &Choice| choice.fine_tuning.is_some();
            (
                decision.candidates().any(fine_tunes),
                decision.candidates().all(fine_tunes),
            )
        };
        assert_eq!(kinds(OPEN, LARGE_DATA - 1), (false, false));
        assert_eq!(
            kinds(OPEN, LARGE_DATA),
            (true, false),
            "the probe stays a rival"
        );
        assert_eq!(kinds(alone, LARGE_DATA), (true, true));
        let frozen = Constraints {
            may_fine_tune: false,
            ..OPEN
        };
        assert_eq!(kinds(frozen, LARGE_DATA), (false, false));
    }
}

#[test]
fn one_epoch_within_a_time_limit_is_enough_for_large_data_only() {
    let epochs = |images| {
        let tuning = CLOSE
            .search(
                OPEN,
                &limited(
                    Job {
                        on_gpu: false,
                        ..job(images, 1)
                    },
                    1500,
                ),
            )
            .choice
            .fine_tuning;
        tuning.map(|tuning| tuning.epochs)
    };
    assert_eq!([LARGE_DATA - 1, LARGE_DATA].map(epochs), [None, Some(1)]);
}
