//! Tests of the candidates that `--recipe auto` leaves out by default, because they are unlikely to win.

use super::portfolio::real_space;
use super::*;

const USUAL: &str = "fine-tuning of convnext_tiny";
const SECOND: &str = "fine-tuning of efficientnet_b0";
const CONVNEXT: &str = "probe of convnext_tiny";
const DINOV2: &str = "probe of vit_small_patch14_dinov2";

const PRUNED: Constraints = Constraints {
    wants_ensemble: false,
    ..OPEN
};

/// Only the second backbone's probe is far ahead of the probe on all stages.
const PROBE_LEADS: Data = Data {
    loss: |probe| {
        if probe.model.starts_with("vit") {
            0.21
        } else {
            0.28
        }
    },
    ..CLOSE
};
const STAGES_LEAD: Data = Data {
    loss: |_| 0.36,
    ..CLOSE
};

fn lineup(data: Data, constraints: Constraints, job: &Job) -> Vec<String> {
    let name = |choice: &Choice| {
        let method = choice.fine_tuning.map_or("probe", |_| "fine-tuning");
        format!("{method} of {}", choice.model)
    };
    let decision = data.search_in(real_space(constraints), job);
    decision.candidates().map(name).collect()
}

#[test]
fn neither_the_probe_nor_fine_tuning_is_left_out_for_being_a_little_behind() {
    assert_eq!(lineup(PROBE_LEADS, PRUNED, &SMALL), [USUAL, DINOV2]);
    assert_eq!(lineup(STAGES_LEAD, PRUNED, &SMALL), [USUAL, CONVNEXT]);
    assert_eq!(lineup(CLOSE, PRUNED, &SMALL), [USUAL, CONVNEXT]);
}

#[test]
fn a_second_way_to_fine_tune_competes_where_all_probes_are_weak() {
    let weak = Data {
        loss: |_| 0.9,
        all_stages: 0.9,
        ..CLOSE
    };
    assert_eq!(lineup(weak, PRUNED, &SMALL), [USUAL, SECOND, CONVNEXT]);
    let decision = weak.search_in(real_space(PRUNED), &SMALL);
    assert_eq!(
        [0, 1, 2].map(|index| decision.is_challenger(index)),
        [true, true, false]
    );
}

#[test]
fn a_second_probe_is_finished_only_for_an_ensemble() {
    let level = Data {
        loss: |_| 0.1,
        ..CLOSE
    };
    assert_eq!(lineup(level, OPEN, &SMALL), [CONVNEXT, DINOV2]);
    assert_eq!(lineup(level, PRUNED, &SMALL), [CONVNEXT]);
    assert!(level.search_in(real_space(OPEN), &SMALL).is_challenger(1));
}

#[test]
fn nothing_is_left_out_that_the_user_asks_for_or_that_idle_workers_can_train() {
    let three = Constraints {
        candidates: Some(3),
        ..PRUNED
    };
    let four_workers = Job {
        workers: 4,
        ..SMALL
    };
    for data in [PROBE_LEADS, STAGES_LEAD] {
        for (constraints, job) in [(three, SMALL), (OPEN, SMALL), (PRUNED, four_workers)] {
            let found = lineup(data, constraints, &job);
            assert!(found.len() >= 3, "{found:?}");
        }
    }
}
