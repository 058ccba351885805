//! Tests of the augmentations that turn one class into another, but hardly raise the mean loss.

use super::*;

/// Returns the data set on which every augmentation passes the ablation, and has these reversals.
fn indifferent([hflip, vflip, both_flips, rotation]: [f64; 4]) -> Data {
    let mut data = CLOSE;
    data.ablation.vflip = data.ablation.hflip;
    data.reversals = Some(Reversals {
        hflip,
        vflip,
        both_flips,
        rotation,
    });
    data
}

fn used(data: Data) -> [bool; 3] {
    let used = data.fine_tuning(OPEN, &SMALL).1.augmentations;
    [used.hflip, used.vflip, used.affine]
}

#[test]
fn each_transform_that_reverses_two_classes_is_ruled_out() {
    for (reversals, expected) in [
        ([0.5, 0.5, 0.5, 0.3], [true, true, true]),
        ([0.8, 0.0, 0.0, 0.0], [false, true, true]),
        ([0.0, 0.8, 0.0, 0.0], [true, false, true]),
        ([0.0, 0.0, 0.8, 0.0], [true, false, true]),
        ([0.8, 0.0, 0.8, 0.0], [false, true, true]),
        ([0.0, 0.0, 0.0, 0.5], [true, true, false]),
    ] {
        assert_eq!(used(indifferent(reversals)), expected, "{reversals:?}");
    }
}

#[test]
fn no_candidate_flips_one_class_into_another() {
    let constraints = Constraints {
        tunes_model: false,
        ..OPEN
    };
    let decision = indifferent([0.8, 0.0, 0.0, 0.0]).search(constraints, &SMALL);
    let tunings = Vec::from_iter(
        decision
            .candidates()
            .filter_map(|choice| choice.fine_tuning),
    );
    assert!(tunings.len() > 1 && tunings.iter().all(|tuning| !tuning.augmentations.hflip));
}

#[test]
fn a_test_without_a_result_allows_nothing() {
    let failed = Data {
        reversals: None,
        ..CLOSE
    };
    assert_eq!(used(failed), [false; 3]);
}

#[test]
fn the_test_runs_only_for_an_augmentation_that_is_left_and_takes_no_epoch() {
    let mut harmed = CLOSE;
    harmed.ablation.hflip = 0.9;
    harmed.ablation.affine = 0.9;
    let tests = |data: Data| of_kind(&data.search(OPEN, &SMALL), TrialKind::Symmetries).len();
    assert_eq!([tests(CLOSE), tests(harmed)], [1, 0]);
    let epochs = |data: Data| data.fine_tuning(OPEN, &SMALL).1.epochs;
    assert_eq!(epochs(CLOSE), epochs(harmed));
}

#[test]
fn a_time_limit_shortens_the_test() {
    let images = |seconds| {
        let job = Job {
            balanced_sample: 3000,
            ..within(seconds)
        };
        let trials = CLOSE.search(OPEN, &job).trials;
        let test = trials
            .iter()
            .find(|result| result.trial.kind == TrialKind::Symmetries);
        test.unwrap().trial.images[0]
    };
    assert!(images(1800) < images(36_000));
}
