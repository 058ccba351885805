//! Tests of `--recipe auto`, against made-up losses.

mod framing;
mod growth;
mod heads;
mod portfolio;
mod pruning;
mod symmetries;

use proptest::prelude::*;

use super::*;
use crate::schedule::{Decay, GroupLrs};

pub(crate) fn backbone(model: &str, cost: f64) -> Backbone {
    Backbone {
        model: model.to_owned(),
        weights: format!("{model}.safetensors"),
        cost,
        parameters: 28_000_000,
        size_multiple: if model == "vit" { 14 } else { 1 },
        is_probed: true,
        fits_head: true,
        batch_size: 32,
        schedule: Schedule {
            per_step: true,
            warmup_epochs: 1,
            layer_decay: 0.5,
            ..Schedule::new(GroupLrs::uniform(["body", "head"], 3e-4), Decay::Cosine)
        },
        training: vec![("hflip".to_owned(), "0.25".to_owned())],
    }
}

/// Leaves everything open. The ensemble keeps the whole lineup, and `pruning` tests what is left out without it.
pub(crate) const OPEN: Constraints = Constraints {
    chooses_only_model: false,
    effort: Effort::Normal,
    image_size: None,
    tunes_resize: true,
    epochs: None,
    min_epochs: 1,
    may_probe: true,
    may_fine_tune: true,
    multilayer: Multilayer::Never,
    candidates: None,
    wants_ensemble: true,
    tunes_model: true,
    tunes_lr: true,
    tunes_head: true,
    tunes_batch: true,
    tunes_crops: true,
    tunes: Augmentations::ALL,
    compresses: None,
    stays_on_one_machine: None,
};

pub(crate) fn space(constraints: Constraints) -> Space {
    let backbones = [("large", 7.0), ("vit", 7.0), ("small", 1.7)];
    Space {
        backbones: backbones.map(|(model, cost)| backbone(model, cost)).into(),
        constraints,
    }
}

/// A data set so small that the trials use all of its training and validation images.
const SMALL: Job = Job {
    train: 320,
    validation: 80,
    test: 300,
    outputs: Outputs {
        count: 10,
        with_gaps: 0,
    },
    sample: [280, 120],
    balanced_sample: 400,
    workers: 2,
    ranks: 2,
    on_gpu: false,
    network: None,
    time: None,
};
const LARGE: Job = Job {
    train: 3600,
    validation: 400,
    test: 1000,
    sample: [840, 360],
    ..SMALL
};
const ON_GPU: Job = Job {
    on_gpu: true,
    ..LARGE
};

fn within(seconds: u64) -> Job {
    let total = Duration::from_secs(seconds);
    let time = TimeLimit {
        total,
        left: total.mul_f64(0.8),
    };
    Job {
        time: Some(time),
        ..LARGE
    }
}

/// What the trials find on a made-up data set. The losses are shares of the baseline's.
#[derive(Clone, Copy)]
struct Data {
    baseline: f64,
    /// The loss of an ordinary linear probe.
    loss: fn(&Choice) -> f64,
    all_stages: f64,
    ablation: Ablation,
    reversals: Option<Reversals>,
    file_side: u32,
    aspect_ratios: Option<AspectRatios>,
    /// The work that the workers do in a second.
    speed: f64,
}

/// A data set on which neither a linear probe nor fine-tuning is clearly ahead.
const CLOSE: Data = Data {
    baseline: 2.0,
    loss: |_| 0.3,
    all_stages: 0.3,
    ablation: Ablation {
        last_stage: 0.35,
        hflip: 0.3,
        vflip: 0.6,
        affine: 0.33,
    },
    reversals: Some(Reversals {
        hflip: 0.3,
        vflip: 0.3,
        both_flips: 0.3,
        rotation: 0.3,
    }),
    file_side: 500,
    aspect_ratios: None,
    speed: 60.0,
};

impl Data {
    fn score(&self, space: &Space, trial: &Trial) -> TrialScore {
        let (choice, has_stages) = (&trial.choice, trial.kind == TrialKind::AllStages);
        let Ablation {
            last_stage,
            hflip,
            vflip,
            affine,
        } = self.ablation;
        let [last_stage, hflip, vflip, affine] =
            [last_stage, hflip, vflip, affine].map(|loss| loss * self.baseline);
        TrialScore {
            loss: self.baseline
                * if has_stages {
                    self.all_stages
                } else {
                    (self.loss)(choice)
                },
            metric: 0.5,
            baseline_loss: self.baseline,
            ablation: (has_stages || choice.is_multilayer).then_some(Ablation {
                last_stage,
                hflip,
                vflip,
                affine,
            }),
            reversals: self
                .reversals
                .filter(|_| trial.kind == TrialKind::Symmetries),
            images_per_second: self.speed
                / space.backbone(choice).forward(choice.image_size.side()),
            file_side: self.file_side,
            aspect_ratios: self.aspect_ratios,
        }
    }

    /// Runs a search to its end.
    fn search_in(&self, space: Space, job: &Job) -> Decision {
        let mut results = Vec::<TrialResult>::new();
        loop {
            let expected = expected_trials(&space, job, &results);
            let trial = match next(&space, job, &results) {
                Step::Choose(decision) => {
                    assert_eq!(expected, results.len());
                    assert_eq!(decision.trials.len(), results.len(), "every trial counts");
                    return decision;
                }
                Step::Run(trial) => trial,
            };
            assert!(
                results.iter().all(|result| result.trial != trial),
                "{trial:?} runs twice"
            );
            assert!(expected > results.len());
            let score = self.score(&space, &trial);
            results.push(TrialResult { trial, score });
        }
    }

    fn search(&self, constraints: Constraints, job: &Job) -> Decision {
        self.search_in(space(constraints), job)
    }

    fn fine_tuning(&self, constraints: Constraints, job: &Job) -> (u32, FineTuning) {
        let choice = self.search(constraints, job).choice;
        (choice.image_size.side(), choice.fine_tuning.unwrap())
    }
}

fn of_kind(decision: &Decision, kind: TrialKind) -> Vec<&Choice> {
    let trials = decision.trials.iter().map(|result| &result.trial);
    trials
        .filter(|trial| trial.kind == kind)
        .map(|trial| &trial.choice)
        .collect()
}

fn with_effort(effort: Effort) -> Constraints {
    Constraints { effort, ..OPEN }
}

fn probe_of(decision: &Decision) -> &Choice {
    decision
        .candidates()
        .find(|choice| choice.fine_tuning.is_none())
        .unwrap()
}

#[test]
fn a_close_call_is_left_to_a_study_of_the_finished_models() {
    let provisional = CLOSE.search(OPEN, &SMALL);
    let probe = probe_of(&provisional).clone();
    assert_eq!(
        (provisional.reason, probe.image_size.side()),
        (Reason::Provisional, 224)
    );
    for (winner, expected) in [(0, &provisional.choice), (provisional.rivals.len(), &probe)] {
        let decision = provisional.clone().conclude(winner).unwrap();
        assert_eq!((&decision.choice, decision.rivals.len()), (expected, 0));
    }
}

#[test]
fn a_probe_that_is_clearly_ahead_rules_out_fine_tuning() {
    let data = Data {
        loss: |choice| if choice.model == "vit" { 0.05 } else { 0.06 },
        ..CLOSE
    };
    let alone = Constraints {
        wants_ensemble: false,
        ..OPEN
    };
    let decision = data.search(alone, &SMALL);
    let Choice {
        model,
        image_size,
        fine_tuning,
        ..
    } = &decision.choice;
    assert_eq!(
        (model.as_str(), image_size.side(), *fine_tuning),
        ("vit", 224, None)
    );
    assert_eq!(decision.reason, Reason::Trials);
}

#[test]
fn a_second_backbone_is_probed_if_the_effort_pays_for_it() {
    let ahead = Data {
        loss: |choice| if choice.model == "vit" { 0.2 } else { 0.28 },
        ..CLOSE
    };
    let decision = ahead.search(OPEN, &SMALL);
    assert_eq!(probe_of(&decision).model, "vit");
    let quick = ahead.search(with_effort(Effort::Quick), &SMALL);
    assert_eq!(probe_of(&quick).model, "large");
}

#[test]
fn a_large_gain_from_the_earlier_stages_keeps_fine_tuning_in_the_race() {
    let mut data = Data {
        loss: |_| 0.06,
        ..CLOSE
    };
    data.ablation.last_stage = 0.6;
    assert_eq!(data.search(OPEN, &SMALL).reason, Reason::Provisional);
}

#[test]
fn the_probe_competes_even_with_fine_tuning_that_is_clearly_ahead() {
    let data = Data {
        loss: |_| 0.8,
        ..CLOSE
    };
    for job in [SMALL, LARGE] {
        let decision = data.search(OPEN, &job);
        assert!(decision.choice.fine_tuning.is_some());
        assert_eq!(probe_of(&decision).image_size.side(), 224);
    }
}

#[test]
fn an_augmentation_is_used_only_if_a_probe_that_can_tell_is_indifferent_to_it() {
    let used = |data: Data| data.fine_tuning(OPEN, &SMALL).1.augmentations;
    let upright = Augmentations {
        vflip: false,
        ..Augmentations::ALL
    };
    assert_eq!(used(CLOSE), upright);
    let mut aligned = CLOSE;
    aligned.ablation.affine = 0.8;
    assert_eq!(
        used(aligned),
        Augmentations {
            affine: false,
            ..upright
        }
    );
    let at_chance = Data {
        loss: |_| 1.0,
        all_stages: 1.0,
        ablation: Ablation {
            last_stage: 1.0,
            hflip: 1.0,
            vflip: 1.0,
            affine: 1.0,
        },
        ..CLOSE
    };
    assert_eq!(used(at_chance), Augmentations::default());
}

#[test]
fn the_small_losses_of_sparse_labels_lead_to_the_same_choices() {
    for loss in [|_: &Choice| 0.06, |_: &Choice| 0.3] {
        let [usual, sparse] = [2.0, 0.01].map(|baseline| {
            Data {
                baseline,
                loss,
                ..CLOSE
            }
            .search(OPEN, &SMALL)
        });
        assert_eq!((sparse.choice, sparse.reason), (usual.choice, usual.reason));
    }
}

#[test]
fn the_users_epochs_do_not_shrink_the_images_without_a_time_limit() {
    for (job, size) in [(ON_GPU, 224), (LARGE, 64)] {
        for epochs in [2, 15, 100] {
            let (found, tuning) = CLOSE.fine_tuning(
                Constraints {
                    epochs: Some(epochs),
                    ..OPEN
                },
                &job,
            );
            assert_eq!((found, tuning.epochs), (size, epochs));
        }
    }
}

#[test]
fn more_effort_buys_more_epochs_and_then_larger_images() {
    let efforts = [Effort::Quick, Effort::Normal, Effort::Thorough];
    let [quick, normal, thorough] =
        efforts.map(|effort| CLOSE.fine_tuning(with_effort(effort), &SMALL));
    assert_eq!((quick.0, normal.0), (64, 64));
    assert!(
        quick.1.epochs < normal.1.epochs && thorough.0 > 64,
        "{quick:?} {normal:?} {thorough:?}"
    );
}

#[test]
fn only_a_thorough_search_goes_beyond_224_px_and_only_as_far_as_the_files_do() {
    for (effort, file_side, size) in [
        (Effort::Normal, 2000, 224),
        (Effort::Thorough, 2000, 448),
        (Effort::Thorough, 400, 320),
        (Effort::Thorough, 100, 224),
    ] {
        let loss = |choice: &Choice| 5.0 / f64::from(choice.image_size.side() / 32 * 32);
        let decision = Data {
            loss,
            file_side,
            ..CLOSE
        }
        .search(with_effort(effort), &SMALL);
        assert_eq!(
            (
                decision.choice.image_size.side(),
                decision.choice.fine_tuning
            ),
            (size, None)
        );
    }
}

#[test]
fn a_tiny_data_set_gets_enough_steps() {
    let job = Job {
        train: 64,
        validation: 16,
        sample: [56, 24],
        ..SMALL
    };
    assert_eq!(CLOSE.fine_tuning(OPEN, &job).1.epochs, 30);
}

#[test]
fn a_time_limit_decides_how_much_the_search_spends() {
    let [short, medium, long] =
        [30, 1800, 36_000].map(|seconds| CLOSE.search(OPEN, &within(seconds)));
    assert_eq!(
        (
            short.reason,
            short.choice.fine_tuning,
            short.choice.image_size.side()
        ),
        (Reason::Time, None, 64)
    );
    assert!(
        medium.choice.fine_tuning.is_some()
            && medium.choice.image_size.side() < 224
            && long.choice.image_size.side() == 224
    );
}

#[test]
fn fine_tuning_and_the_probe_fit_into_the_time_that_is_left() {
    for seconds in [1500, 1800, 3600] {
        let (job, backbone) = (within(seconds), backbone("large", 7.0));
        let decision = CLOSE.search(OPEN, &job);
        let (size, epochs) = (
            decision.choice.image_size.side(),
            decision.choice.fine_tuning.unwrap().epochs,
        );
        let test = job.test as f64 * backbone.forward(probe_of(&decision).image_size.side());
        let work =
            backbone.pass(&job, size) + f64::from(epochs) * backbone.epoch(&job, size) + test;
        assert!(
            work / CLOSE.speed < job.time.unwrap().left.as_secs_f64(),
            "{seconds}"
        );
    }
}

#[test]
fn what_the_user_has_set_is_not_searched() {
    let constraints = Constraints {
        image_size: Some(ImageSize::square(84)),
        epochs: Some(4),
        may_probe: false,
        tunes_model: false,
        tunes_lr: false,
        tunes_head: false,
        tunes_crops: false,
        tunes: Augmentations::default(),
        ..OPEN
    };
    let decision = CLOSE.search(constraints, &SMALL);
    let tuning = FineTuning {
        epochs: 4,
        lr: 3e-4,
        augmentations: Augmentations::default(),
        has_random_head: false,
        has_whole_images: false,
        exchange: Default::default(),
        batch_size: None,
        follows_paper: false,
    };
    assert_eq!(
        (
            decision.choice.image_size.side(),
            decision.choice.fine_tuning
        ),
        (84, Some(tuning))
    );
    assert_eq!(
        (decision.reason, decision.trials.len()),
        (Reason::Settings, 1)
    );
    let probes = CLOSE.search(
        Constraints {
            may_fine_tune: false,
            ..OPEN
        },
        &SMALL,
    );
    assert_eq!(
        (probes.reason, probes.choice.fine_tuning),
        (Reason::Settings, None)
    );
}

#[test]
fn the_overview_follows_the_pilot_and_its_estimate_the_speed() {
    let (space, results) = (space(OPEN), CLOSE.search(OPEN, &SMALL).trials);
    assert_eq!(overview(&space, &SMALL, &results[1]), None);
    let mut pilot = results[0].clone();
    let slow = overview(&space, &SMALL, &pilot).unwrap();
    let candidates = slow
        .candidates
        .iter()
        .map(|choice| (choice.image_size.side(), choice.fine_tuning.is_some()));
    assert_eq!(Vec::from_iter(candidates), [(224, false), (64, true)]);
    pilot.score.images_per_second *= 2.0;
    let fast = overview(&space, &SMALL, &pilot).unwrap();
    assert_eq!(fast.candidates, slow.candidates);
    assert!(
        (0.5..0.6).contains(&(fast.seconds / slow.seconds)),
        "{fast:?} {slow:?}"
    );
}

proptest! {
    #[test]
    fn without_a_time_limit_neither_the_number_nor_the_speed_of_the_workers_changes_the_choice(
        all_stages in 0.0..1.0, workers in 1_usize..60, speed in 1.0..1e4, on_gpu: bool, train in 2_usize..100_000,
        effort in prop::sample::select(vec![Effort::Quick, Effort::Normal, Effort::Thorough]),
    ) {
        let loss = |choice: &Choice| {
            let key = Vec::from_iter(format!("{choice:?}").bytes().map(u64::from));
            (protocol::SplitMix64::keyed(&key).next_u64() % 100) as f64 / 100.0
        };
        let (data, constraints) = (Data { loss, all_stages, ..CLOSE }, Constraints { candidates: Some(2), ..with_effort(effort) });
        let job = Job { on_gpu, train, sample: [train.min(840), 360], ..LARGE };
        let decision = Data { speed, ..data }.search(constraints, &Job { workers, ..job });
        prop_assert!(decision.candidates().eq(data.search(constraints, &job).candidates()));
        let suits = |choice: &Choice| {
            choice.image_size.side() <= effort.max_image_size() && (choice.model != "vit" || choice.image_size.side().is_multiple_of(14))
        };
        prop_assert!(decision.candidates().all(suits) && decision.trials.iter().all(|result| suits(&result.trial.choice)));
    }
}
