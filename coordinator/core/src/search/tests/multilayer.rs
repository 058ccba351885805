//! `--head multilayer`: its rules, and the hint that names it.

use super::*;

const VIT: &str = "vit_small_patch14_dinov2";
const ALONE: Constraints = Constraints {
    wants_ensemble: false,
    ..OPEN
};
const MULTILAYER: Constraints = Constraints {
    tries_multilayer: true,
    ..ALONE
};

fn with_transformer(constraints: Constraints) -> Space {
    let mut space = space(constraints);
    space.backbones[1].model = VIT.to_owned();
    space
}

fn head_of(decision: &Decision) -> (&str, u32, bool) {
    let head = probe_of(decision);
    (&head.model, head.image_size.side(), head.is_multilayer)
}

#[test]
fn a_good_head_takes_one_trial_and_no_fine_tuning() {
    let decision = CLOSE.search_in(with_transformer(MULTILAYER), &SMALL);
    assert_eq!(head_of(&decision), (VIT, 168, true));
    assert_eq!((decision.trials.len(), decision.rivals.len()), (2, 0));
}

#[test]
fn small_files_or_a_missing_transformer_leave_the_preferred_backbone() {
    let small = Data {
        file_side: 128,
        ..CLOSE
    };
    let decision = small.search_in(with_transformer(MULTILAYER), &SMALL);
    assert_eq!(head_of(&decision), ("large", 128, true));
    assert_eq!(
        head_of(&CLOSE.search(MULTILAYER, &SMALL)),
        ("large", 224, true)
    );
}

#[test]
fn the_last_layer_wins_if_its_loss_is_lower() {
    let mut data = CLOSE;
    data.ablation.last_stage = 0.25;
    let decision = data.search_in(with_transformer(MULTILAYER), &SMALL);
    assert_eq!(head_of(&decision), (VIT, 168, false));
}

#[test]
fn fine_tuning_competes_with_a_weak_head_and_on_large_data() {
    let mut weak = Data {
        loss: |_| 0.8,
        ..CLOSE
    };
    weak.ablation.last_stage = 0.9;
    let large = Job {
        train: LARGE_DATA,
        ..LARGE
    };
    for (data, job) in [(weak, SMALL), (CLOSE, large)] {
        let decision = data.search(MULTILAYER, &job);
        assert!(decision.choice.fine_tuning.is_some() && !decision.choice.is_multilayer);
        assert!(probe_of(&decision).is_multilayer);
    }
}

#[test]
fn a_short_time_limit_shrinks_the_images() {
    let decision = CLOSE.search_in(with_transformer(MULTILAYER), &within(200));
    assert!(probe_of(&decision).image_size.side() < 168);
}

#[test]
fn the_hint_needs_cpus_an_open_head_and_minutes_to_save() {
    let hint = |constraints, job: &Job, speed| {
        let space = with_transformer(constraints);
        let Step::Run(trial) = next(&space, job, &[]) else {
            panic!("there is no pilot");
        };
        let score = Data { speed, ..CLOSE }.score(&space, &trial);
        let overview = overview(&space, job, &TrialResult { trial, score }).unwrap();
        overview
            .multilayer_seconds
            .map(|seconds| seconds / overview.seconds)
    };
    assert!(hint(ALONE, &LARGE, 60.0).is_some_and(|share| share < 0.5));
    assert_eq!(hint(ALONE, &SMALL, 6000.0), None);
    assert_eq!(hint(ALONE, &ON_GPU, 60.0), None);
    assert_eq!(hint(MULTILAYER, &LARGE, 60.0), None);
    let named = Constraints {
        tunes_head: false,
        ..ALONE
    };
    assert_eq!(hint(named, &LARGE, 60.0), None);
}
