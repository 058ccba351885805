//! Tests of the search, against made-up losses.

use proptest::prelude::*;

use super::*;
use crate::schedule::{Decay, GroupLrs};

pub(crate) fn space() -> Space {
    let backbone = |model: &str, cost| Backbone {
        model: model.to_owned(),
        weights: format!("{model}.safetensors"),
        cost,
        parameters: 20_000_000,
        size_multiple: if model == "vit" { 14 } else { 1 },
        batch_size: 32,
        schedule: Schedule {
            per_step: true,
            warmup_epochs: 1,
            layer_decay: 0.5,
            ..Schedule::new(GroupLrs::uniform(["body", "head"], 3e-4), Decay::Cosine)
        },
        training: vec![("hflip".to_owned(), "0.25".to_owned())],
    };
    Space {
        backbones: vec![
            backbone("large", 7.0),
            backbone("small", 1.5),
            backbone("vit", 7.0),
        ],
        constraints: Constraints {
            image_size: None,
            epochs: None,
            min_epochs: 1,
            may_probe: true,
            may_fine_tune: true,
            tunes_lr: true,
            tunes_hflip: true,
            tunes_vflip: true,
        },
    }
}

const JOB: Job = Job {
    train: 3600,
    validation: 400,
    test: 1000,
    classes: 10,
    objective: Objective::SingleLabel,
    sample: [840, 360],
    on_gpu: false,
    time: None,
};
const ON_GPU: Job = Job {
    on_gpu: true,
    ..JOB
};
const FEW_PER_CLASS: Job = Job {
    classes: 400,
    ..ON_GPU
};

fn within(seconds: u64) -> Job {
    let total = Duration::from_secs(seconds);
    Job {
        time: Some(TimeLimit {
            total,
            left: total / 2,
            workers: 2,
        }),
        ..JOB
    }
}

/// Runs a search to its end, one trial at a time. `pick` selects among those that may run, `loss` scores a choice,
/// and a worker does `speed` work per second. A vertical flip doubles the loss.
fn search(
    space: &Space,
    job: &Job,
    (pick, speed): (usize, f64),
    loss: impl Fn(&Choice) -> f64,
) -> (Choice, Vec<Trial>) {
    let (mut trials, mut results) = (Vec::new(), Vec::new());
    loop {
        let trial = match next(space, job, &results) {
            Step::Choose(choice) => return (choice, trials),
            Step::Run(mut ready) => ready.swap_remove(pick % ready.len()),
        };
        assert!(!trials.contains(&trial), "{trial:?} runs twice");
        trials.push(trial.clone());
        let (loss, choice) = (loss(&trial.choice), &trial.choice);
        let score = TrialScore {
            loss,
            metric: 0.5,
            flipped_losses: trial.tests_flips.then_some([loss, 2.0 * loss]),
            images_per_second: speed / space.backbone(choice).forward(choice.image_size),
        };
        results.push(TrialResult { trial, score });
    }
}

const IN_ORDER: (usize, f64) = (0, 60.0);

/// Returns losses that are `tuned` after fine-tuning, and 1 for a linear probe.
fn tuning_gives(tuned: f64) -> impl Fn(&Choice) -> f64 {
    move |choice| choice.fine_tuning.map_or(1.0, |_| tuned)
}

fn is_probe(trial: &Trial) -> bool {
    trial.choice.fine_tuning.is_none()
}

#[test]
fn fine_tuning_is_chosen_only_if_it_beats_the_probe() {
    let (tuned, _) = search(&space(), &JOB, IN_ORDER, tuning_gives(0.5));
    assert!(tuned.fine_tuning.is_some());
    assert_eq!((&*tuned.model, tuned.image_size), ("large", 64));
    for loss in [3.0, f64::NAN] {
        let (probe, _) = search(&space(), &JOB, IN_ORDER, tuning_gives(loss));
        assert_eq!(
            (&*probe.model, probe.image_size, probe.fine_tuning),
            ("large", 224, None)
        );
    }
}

#[test]
fn upright_images_are_flipped_horizontally_only_in_long_runs() {
    for (job, hflip) in [(JOB, false), (ON_GPU, true)] {
        let (tuned, _) = search(&space(), &job, IN_ORDER, tuning_gives(0.5));
        let tuning = tuned.fine_tuning.unwrap();
        assert_eq!((tuning.hflip, tuning.vflip), (hflip, false));
    }
}

#[test]
fn a_short_run_gets_both_flips_if_neither_does_harm() {
    // Doubling a loss of zero does not raise it.
    let loss = |choice: &Choice| f64::from(choice.image_size > 64);
    let (tuned, _) = search(&space(), &JOB, IN_ORDER, loss);
    let tuning = tuned.fine_tuning.unwrap();
    assert!(tuning.epochs < 10 && tuning.hflip && tuning.vflip);
}

#[test]
fn regression_fine_tunes_without_a_trial_if_larger_images_do_not_help_the_probe() {
    for (objective, at_64_px, fine_tunes) in [
        (Objective::Regression, 0.99, true),
        (Objective::Regression, 1.01, false),
        (Objective::MultiLabel, 0.99, false),
    ] {
        let job = Job {
            train: 360,
            validation: 40,
            sample: [280, 120],
            objective,
            ..JOB
        };
        let loss = |choice: &Choice| match (choice.fine_tuning, choice.image_size) {
            (Some(_), _) => 1.1,
            (None, 64) => at_64_px,
            (None, _) => 1.0,
        };
        let (choice, trials) = search(&space(), &job, IN_ORDER, loss);
        assert_eq!(choice.fine_tuning.is_some(), fine_tunes);
        assert_eq!(trials.iter().all(is_probe), fine_tunes);
    }
}

#[test]
fn ten_images_per_class_get_a_probe_without_a_fine_tuning_trial() {
    let (choice, trials) = search(&space(), &FEW_PER_CLASS, IN_ORDER, tuning_gives(0.1));
    assert_eq!(choice.fine_tuning, None);
    assert!(!trials.is_empty() && trials.iter().all(is_probe));
}

#[test]
fn a_later_backbone_has_to_be_clearly_better() {
    let winner = |of_vit: f64| {
        let loss = |choice: &Choice| if choice.model == "vit" { of_vit } else { 1.0 };
        search(&space(), &FEW_PER_CLASS, IN_ORDER, loss).0.model
    };
    assert_eq!([0.95, 0.7].map(winner), ["large", "vit"]);
}

#[test]
fn cpus_compare_probes_on_small_images_and_train_the_best_on_large_ones() {
    let loss = |choice: &Choice| if choice.model == "vit" { 0.5 } else { 1.0 };
    let job = Job {
        train: 360,
        validation: 40,
        classes: 40,
        sample: [280, 120],
        ..JOB
    };
    let (choice, trials) = search(&space(), &job, IN_ORDER, loss);
    assert_eq!((&*choice.model, choice.image_size), ("vit", 224));
    let sizes = Vec::from_iter(trials.iter().map(|trial| trial.choice.image_size));
    assert_eq!(sizes, [128, 128, 126]);
}

#[test]
fn a_gpu_halves_more_arms_in_longer_rounds_and_finds_the_learning_rate() {
    let loss = |choice: &Choice| match choice.fine_tuning {
        Some(tuning) if tuning.lr == 1e-4 => 0.2,
        Some(_) => 0.5,
        None => 1.0,
    };
    let (choice, trials) = search(&space(), &ON_GPU, IN_ORDER, loss);
    assert_eq!((&*choice.model, choice.image_size), ("large", 224));
    assert_eq!(choice.fine_tuning.unwrap().lr, 1e-4);
    let tunings = trials.iter().filter_map(|trial| trial.choice.fine_tuning);
    let epochs = Vec::from_iter(tunings.map(|tuning| tuning.epochs));
    assert!(
        epochs.is_sorted() && epochs[0] < epochs[epochs.len() - 1],
        "{epochs:?}"
    );
    assert!(search(&space(), &JOB, IN_ORDER, loss).1.len() < trials.len());
}

#[test]
fn a_time_limit_decides_how_much_the_search_spends() {
    let choice = |seconds| search(&space(), &within(seconds), IN_ORDER, tuning_gives(0.1)).0;
    let [short, medium, long] = [30, 1200, 36_000].map(choice);
    assert_eq!((short.fine_tuning, short.image_size), (None, 64));
    assert!(medium.fine_tuning.is_some() && medium.image_size < 224 && long.image_size == 224);
}

#[test]
fn a_few_epochs_that_the_user_has_set_are_tried_within_a_time_limit() {
    let mut space = space();
    space.constraints.epochs = Some(2);
    let (choice, _) = search(&space, &within(600), IN_ORDER, tuning_gives(0.1));
    assert_eq!(
        (&*choice.model, choice.fine_tuning.unwrap().epochs),
        ("large", 2)
    );
}

#[test]
fn what_the_user_has_set_is_not_searched() {
    let mut space = space();
    space.backbones.truncate(1);
    space.constraints = Constraints {
        image_size: Some(80),
        epochs: Some(4),
        may_probe: false,
        tunes_lr: false,
        tunes_hflip: false,
        ..space.constraints
    };
    let (choice, trials) = search(&space, &ON_GPU, IN_ORDER, tuning_gives(9.0));
    let tuning = FineTuning {
        epochs: 4,
        lr: 3e-4,
        hflip: false,
        vflip: false,
    };
    assert_eq!((choice.image_size, choice.fine_tuning), (80, Some(tuning)));
    assert!(trials.len() == 1 && trials[0].tests_flips, "{trials:?}");
}

#[test]
fn a_plan_has_the_coordinators_schedule_and_keeps_the_users_flips() {
    let mut space = space();
    space.constraints.tunes_hflip = false;
    let tuning = FineTuning {
        epochs: 2,
        lr: 1e-3,
        hflip: false,
        vflip: true,
    };
    let choice = Choice {
        model: "small".to_owned(),
        image_size: 96,
        fine_tuning: Some(tuning),
    };
    let trial = Trial {
        choice,
        images: [96, 10],
        tests_flips: false,
    };
    let sample = Split {
        train: (0..200).collect(),
        validation: (200..250).collect(),
        test: Vec::new(),
    };
    let plan = space.plan(&trial, &sample, 1, 1);
    let setting = |(key, value): &(String, String)| format!("{key}={value}");
    let settings = Vec::from_iter(plan.training.iter().map(setting));
    assert_eq!(settings, ["hflip=0.25", "vflip=0.5"]);
    let [warmup, decay] = &plan.epochs[..] else {
        panic!("{plan:?}")
    };
    assert_eq!(warmup.lr_factors, [1.0, 2.0, 3.0]);
    assert_eq!(decay.lrs, [5e-4, 1e-3]);
    assert_ne!(warmup.samples, decay.samples);
    assert_eq!(decay.samples.iter().max(), Some(&95));
    assert_eq!(plan.validation.len(), 10);

    space.backbones[1].batch_size = 512;
    let capped = space.plan(&trial, &sample, 1, 1);
    assert_eq!(capped.batch_size, 128);
    assert_eq!(capped.epochs[1].lrs, [2.5e-4, 5e-4]);
}

proptest! {
    /// The number of workers decides only in which order trials end.
    #[test]
    fn without_a_time_limit_neither_the_order_nor_the_speed_of_trials_changes_the_choice(
        seed: u64, pick in 0_usize..60, speed in 1.0..1e4, on_gpu: bool, train in 2_usize..100_000,
    ) {
        let loss = |choice: &Choice| {
            let key = Vec::from_iter(format!("{seed}{choice:?}").bytes().map(u64::from));
            (protocol::SplitMix64::keyed(&key).next_u64() % 100) as f64 / 50.0
        };
        let job = Job { on_gpu, train, sample: [train.min(840), 360], ..JOB };
        let (choice, trials) = search(&space(), &job, (pick, speed), loss);
        prop_assert_eq!(&choice, &search(&space(), &job, IN_ORDER, loss).0);
        let suits = |choice: &Choice| choice.model != "vit" || choice.image_size.is_multiple_of(14);
        prop_assert!(suits(&choice) && trials.iter().all(|trial| suits(&trial.choice)));
    }
}
