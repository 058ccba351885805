//! Tests of the choice among linear probes and multilayer heads, and of when the search skips fine-tuning.

use super::portfolio::real_space;
use super::*;

const CONVNEXT: &str = "convnext_tiny";
const VIT: &str = "vit_small_patch14_dinov2";
const DEFAULT: Constraints = Constraints {
    multilayer: Multilayer::IfCheap,
    wants_ensemble: false,
    ..OPEN
};
const ASKED: Constraints = Constraints {
    multilayer: Multilayer::Always,
    ..DEFAULT
};
const LARGER: Job = Job {
    train: LARGE_DATA,
    ..LARGE
};

/// Returns data on which the multilayer heads have this `loss`, and every linear probe has that of `last_stage`.
fn data(loss: fn(&Choice) -> f64, last_stage: f64) -> Data {
    let mut data = Data { loss, ..CLOSE };
    data.ablation.last_stage = last_stage;
    data
}

fn decide(data: Data, constraints: Constraints, job: &Job) -> Decision {
    data.search_in(real_space(constraints), job)
}

fn describe(head: &Choice) -> (&str, u32, bool) {
    (&head.model, head.image_size.side(), head.is_multilayer)
}

fn tried(decision: &Decision) -> Vec<(&str, u32, bool)> {
    Vec::from_iter(
        of_kind(decision, TrialKind::CrossValidated)
            .into_iter()
            .map(describe),
    )
}

fn fine_tunes(decision: &Decision) -> bool {
    decision
        .candidates()
        .any(|choice| choice.fine_tuning.is_some())
}

#[test]
fn a_good_head_takes_one_pass_of_two_backbones_and_no_fine_tuning() {
    let data = data(|head| if head.model == VIT { 0.1 } else { 0.2 }, 0.35);
    let decision = decide(data, DEFAULT, &SMALL);
    assert_eq!(tried(&decision), [(CONVNEXT, 224, true), (VIT, 168, true)]);
    assert_eq!(describe(&decision.choice), (VIT, 168, true));
    assert_eq!((decision.trials.len(), decision.rivals.len()), (3, 0));
}

#[test]
fn a_nearly_perfect_head_needs_no_second_backbone_unless_an_ensemble_does() {
    let perfect = data(|_| 0.04, 0.04);
    assert_eq!(
        tried(&decide(perfect, DEFAULT, &SMALL)),
        [(CONVNEXT, 224, true)]
    );
    let ensemble = Constraints {
        wants_ensemble: true,
        ..DEFAULT
    };
    assert!(tried(&decide(perfect, ensemble, &SMALL)).len() > 1);
}

#[test]
fn a_tie_goes_to_the_linear_probe_and_keeps_the_images_large() {
    let decision = decide(data(|_| 0.33, 0.35), DEFAULT, &SMALL);
    assert_eq!(tried(&decision), [(CONVNEXT, 224, true), (VIT, 224, true)]);
    assert_eq!(describe(&decision.choice), (CONVNEXT, 224, false));
    assert!(decision.rivals.is_empty());
    let both_perfect = decide(data(|_| 0.0, 0.015), DEFAULT, &SMALL);
    assert!(!both_perfect.choice.is_multilayer);
}

#[test]
fn small_files_get_small_images_only_on_cpus_and_only_while_a_multilayer_head_leads() {
    let small = |loss| Data {
        file_side: 128,
        ..data(loss, 0.35)
    };
    let (leads, ties) = (small(|_| 0.2), small(|_| 0.35));
    let sizes =
        |data, job| Vec::from_iter(tried(&decide(data, DEFAULT, job)).iter().map(|head| head.1));
    assert_eq!(sizes(leads, &SMALL), [128, 126]);
    assert_eq!(sizes(ties, &SMALL), [128, 224, 224]);
    assert_eq!(sizes(leads, &ON_GPU)[..2], [224, 224]);
}

#[test]
fn fine_tuning_on_smaller_images_challenges_the_head_where_the_last_layers_are_useless() {
    let mut data = data(|_| 0.3, 0.95);
    data.all_stages = 0.9;
    let decision = decide(data, DEFAULT, &SMALL);
    assert!(decision.choice.fine_tuning.is_some() && !decision.choice.is_multilayer);
    assert!(probe_of(&decision).is_multilayer);
    for (index, choice) in decision.candidates().enumerate() {
        assert_eq!(decision.is_challenger(index), choice.fine_tuning.is_some());
    }
}

#[test]
fn gpus_fine_tune_at_the_full_size_and_a_tie_goes_to_what_timm_loads() {
    let one_gpu = Job {
        workers: 1,
        ..ON_GPU
    };
    for (loss, is_multilayer) in [(data(|_| 0.25, 0.35), true), (data(|_| 0.35, 0.35), false)] {
        let decision = decide(loss, DEFAULT, &one_gpu);
        assert_eq!(decision.choice.image_size.side(), 224);
        assert_eq!(
            [0, 1].map(|index| decision.is_challenger(index)),
            [false, is_multilayer]
        );
    }
}

#[test]
fn a_good_head_does_not_replace_the_fine_tuning_that_the_settings_ask_for() {
    let good = data(|_| 0.25, 0.35);
    assert!(!fine_tunes(&decide(good, DEFAULT, &SMALL)));
    for constraints in [
        Constraints {
            tunes_lr: false,
            ..DEFAULT
        },
        Constraints {
            tunes_model: false,
            ..DEFAULT
        },
        Constraints {
            candidates: Some(2),
            ..DEFAULT
        },
        Constraints {
            effort: Effort::Thorough,
            ..DEFAULT
        },
        Constraints {
            multilayer: Multilayer::Never,
            ..DEFAULT
        },
    ] {
        assert!(
            fine_tunes(&decide(good, constraints, &SMALL)),
            "{constraints:?}"
        );
    }
    let named = Constraints {
        tunes_model: false,
        ..ASKED
    };
    assert!(!fine_tunes(&decide(good, named, &SMALL)));
}

#[test]
fn large_data_is_fine_tuned_and_gets_a_multilayer_head_only_on_request() {
    for (constraints, is_multilayer) in [(DEFAULT, false), (ASKED, true)] {
        let decision = decide(data(|_| 0.25, 0.35), constraints, &LARGER);
        assert!(fine_tunes(&decision));
        assert_eq!(probe_of(&decision).is_multilayer, is_multilayer);
    }
}

#[test]
fn many_outputs_or_many_with_unknown_targets_get_no_multilayer_head_unasked() {
    for (count, with_gaps, is_tried) in [(256, 8, true), (257, 0, false), (20, 9, false)] {
        let job = Job {
            outputs: Outputs { count, with_gaps },
            ..SMALL
        };
        assert_eq!(tried(&decide(CLOSE, DEFAULT, &job))[0].2, is_tried);
    }
    let file = |targets: &[(u32, f32)]| DataFile {
        targets: targets.iter().copied().collect(),
        ..DataFile::default()
    };
    let files = [
        file(&[(0, f32::NAN), (1, 1.0)]),
        file(&[(0, f32::NAN), (2, f32::NAN)]),
    ];
    assert_eq!(Outputs::of(&[], &files).with_gaps, 2);
}

#[test]
fn one_candidate_with_a_multilayer_head_is_that_head_even_if_it_is_weak() {
    let one = Constraints {
        candidates: Some(1),
        ..ASKED
    };
    assert!(
        decide(data(|_| 0.7, 0.95), one, &SMALL)
            .choice
            .is_multilayer
    );
}

#[test]
fn a_multilayer_head_that_runs_out_of_memory_leaves_the_linear_probe() {
    let (space, mut results) = (real_space(DEFAULT), Vec::new());
    let decision = loop {
        match next(&space, &SMALL, &results) {
            Step::Run(trial) => {
                let failed = TrialScore {
                    loss: f64::NAN,
                    ..TrialScore::default()
                };
                let score = if trial.choice.is_multilayer {
                    failed
                } else {
                    CLOSE.score(&space, &trial)
                };
                results.push(TrialResult { trial, score });
            }
            Step::Choose(decision) => break decision,
        }
    };
    assert_eq!(describe(probe_of(&decision)), (CONVNEXT, 224, false));
}

#[test]
fn a_short_time_limit_shrinks_the_images() {
    let decision = decide(CLOSE, DEFAULT, &within(200));
    assert!(probe_of(&decision).image_size.side() < 168);
}

/// Returns the model that `--model auto` selects among three backbones, and the number that it has probed.
fn select(loss: fn(&Choice) -> f64, job: &Job) -> (String, usize) {
    let backbones = [("small", 1.0), ("medium", 2.0), ("large", 8.0)];
    let space = Space {
        backbones: backbones.map(|(model, cost)| backbone(model, cost)).into(),
        constraints: Constraints::only_model(224.into()),
    };
    let mut results = Vec::new();
    loop {
        match next(&space, job, &results) {
            Step::Run(trial) => {
                let score = Data { loss, ..CLOSE }.score(&space, &trial);
                results.push(TrialResult { trial, score });
            }
            Step::Choose(decision) => return (decision.choice.model, results.len() - 1),
        }
    }
}

#[test]
fn model_auto_selects_the_lowest_loss_among_the_backbones_that_fit_into_the_time() {
    let by_length = |probe: &Choice| 1.0 / probe.model.len() as f64;
    let largest = |probe: &Choice| if probe.model == "large" { 0.1 } else { 0.2 };
    let broken = |probe: &Choice| {
        if probe.model == "small" {
            f64::NAN
        } else {
            0.2
        }
    };
    assert_eq!(select(by_length, &LARGE), ("medium".to_owned(), 3));
    assert_eq!(select(largest, &LARGE), ("large".to_owned(), 3));
    assert_eq!(select(broken, &LARGE), ("medium".to_owned(), 3));
    assert_eq!(select(largest, &within(1000)), ("small".to_owned(), 2));
    assert_eq!(select(largest, &within(1)), ("small".to_owned(), 1));
}
