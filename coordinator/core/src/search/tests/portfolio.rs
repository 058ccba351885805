//! Tests of the candidates that `--recipe auto` lines up.

use super::*;
use crate::study::{Action, Ending, Event, Past, Study, StudySpec};

/// Returns the backbones of `--effort normal`, with their measured costs.
pub(super) fn real_space(constraints: Constraints) -> Space {
    let backbones = [
        ("convnext_tiny", 7.0, 28_000_000),
        ("vit_small_patch14_dinov2", 7.0, 22_000_000),
        ("efficientnet_b0", 1.7, 4_000_000),
        ("resnet18", 1.4, 11_000_000),
    ];
    let backbone = |(model, cost, parameters): (&str, f64, usize)| Backbone {
        parameters,
        size_multiple: if model.starts_with("vit") { 14 } else { 1 },
        is_probed: model != "resnet18",
        fits_head: model != "resnet18",
        ..backbone(model, cost)
    };
    Space {
        backbones: backbones.map(backbone).into(),
        constraints,
    }
}

const CALTECH101: Job = Job {
    train: 7316,
    validation: 1828,
    test: 0,
    workers: 8,
    ..ON_GPU
};

fn candidates(constraints: Constraints, job: &Job) -> Vec<Choice> {
    CLOSE
        .search_in(real_space(constraints), job)
        .candidates()
        .cloned()
        .collect()
}

#[test]
fn more_candidates_add_to_the_fewer_and_all_differ() {
    let mut fewer = Vec::new();
    for count in 2..=MAX_CANDIDATES {
        let constraints = Constraints {
            candidates: Some(count),
            ..OPEN
        };
        let found = candidates(constraints, &SMALL);
        let new = found
            .iter()
            .filter(|choice| !fewer.contains(*choice))
            .count();
        assert_eq!(
            (found.len(), new),
            (count, count - fewer.len()),
            "{found:#?}"
        );
        fewer = found;
    }
    assert_eq!(
        candidates(
            Constraints {
                candidates: Some(1),
                ..OPEN
            },
            &SMALL
        )
        .len(),
        1
    );
}

#[test]
fn where_probes_lead_the_second_best_is_the_fourth_candidate() {
    let photos = Data {
        loss: |probe| match &*probe.model {
            "vit_small_patch14_dinov2" => 0.1,
            "convnext_tiny" => 0.15,
            _ => 0.2,
        },
        ..CLOSE
    };
    let probes = |data: Data, candidates, job| {
        let decision = data.search_in(real_space(Constraints { candidates, ..OPEN }), job);
        let count = decision.candidates().count();
        assert!(candidates.is_none_or(|asked| asked == count) && count <= MAX_CANDIDATES);
        let probes = decision
            .candidates()
            .filter(|choice| choice.fine_tuning.is_none());
        Vec::from_iter(probes.map(|probe| probe.model.clone()))
    };
    let both = ["vit_small_patch14_dinov2", "convnext_tiny"];
    assert_eq!(probes(photos, Some(3), &SMALL), both[..1]);
    assert_eq!(probes(photos, Some(4), &SMALL), both);
    assert_eq!(probes(photos, None, &CALTECH101), both);
    assert_eq!(probes(CLOSE, Some(4), &SMALL), both[1..]);
}

#[test]
fn the_default_number_follows_the_effort_and_the_idle_workers() {
    let count = |effort, job| candidates(with_effort(effort), job).len();
    let on_cpu =
        [Effort::Quick, Effort::Normal, Effort::Thorough].map(|effort| count(effort, &SMALL));
    assert_eq!(on_cpu, [2, 3, 5]);
    assert!(count(Effort::Quick, &CALTECH101) > 8);
}

#[test]
fn the_users_settings_hold_for_every_candidate() {
    let constraints = Constraints {
        candidates: Some(MAX_CANDIDATES),
        epochs: Some(4),
        tunes_model: false,
        tunes_lr: false,
        ..OPEN
    };
    let found = candidates(constraints, &SMALL);
    assert!((3..MAX_CANDIDATES).contains(&found.len()), "{found:#?}");
    for choice in found.iter().filter(|choice| choice.fine_tuning.is_some()) {
        let tuning = choice.fine_tuning.unwrap();
        assert_eq!(
            (&*choice.model, tuning.epochs, tuning.lr),
            ("convnext_tiny", 4, 3e-4)
        );
    }
}

#[test]
fn a_large_data_set_trains_one_candidate_on_all_workers() {
    let mut space = real_space(OPEN);
    space
        .backbones
        .iter_mut()
        .for_each(|backbone| backbone.batch_size = 256);
    let decision = CLOSE.search_in(
        space,
        &Job {
            train: 500_000,
            ..CALTECH101
        },
    );
    let fine_tunings = decision
        .candidates()
        .filter(|choice| choice.fine_tuning.is_some());
    assert_eq!(
        (fine_tunings.count(), decision.workers_per_candidate),
        (1, 8)
    );
}

#[test]
fn eight_gpus_are_busy_for_four_fifths_of_a_job_on_caltech101() {
    /// The work per second of a GPU that trains ConvNeXt-T at 224 px on 1,000 images per second.
    const SPEED: f64 = 17_000.0;
    /// The idle seconds in which a worker starts.
    const START: f64 = 5.0;
    let (space, job) = (real_space(OPEN), CALTECH101);
    let decision = CLOSE.search_in(space.clone(), &job);
    let seconds = Vec::from_iter(
        decision
            .candidates()
            .map(|choice| space.backbone(choice).work(&job, choice) / SPEED),
    );
    let spec = StudySpec {
        deadline: None,
        group: decision.workers_per_candidate,
        max_group: 1,
        local_workers: 8,
        expected_workers: 0,
        max_remote_workers: 0,
        rejoin_timeout: Duration::ZERO,
        start_timeout: None,
        max_restarts: 0,
    };
    let mut study = Study::new(
        spec,
        vec![
            Past::Open {
                local_workers: Vec::new()
            };
            seconds.len()
        ],
    );
    let (mut now, mut event, mut ends, mut widest) = (0.0, Some(Event::Tick), Vec::new(), 0);
    while let Some(next) = event {
        for action in study.step(Duration::from_secs_f64(now), next) {
            if let Action::Start { candidate, .. } = action {
                ends.push((now + START + seconds[candidate], candidate));
            }
        }
        widest = widest.max(ends.len());
        ends.sort_by(|one, other| other.0.total_cmp(&one.0));
        event = ends.pop().map(|(end, candidate)| {
            now = end;
            Event::Ended {
                candidate,
                ending: Ending::Finished,
            }
        });
    }
    // The trials before the study and the winner's last stage count as idle.
    let busy = seconds.iter().sum::<f64>() / (8.0 * (now + 3.0 * START));
    assert!(widest == 8 && busy >= 0.8, "{busy} of {now} s: {seconds:?}");
}

#[test]
fn the_network_decides_whether_machines_share_a_model_or_train_separate_ones() {
    let decide = |megabits| {
        let network = Some(crate::scaling::tests::network(megabits));
        let decision = CLOSE.search_in(
            real_space(Constraints {
                effort: Effort::Quick,
                ..OPEN
            }),
            &Job { network, ..SMALL },
        );
        let tunings = Vec::from_iter(
            decision
                .candidates()
                .filter_map(|choice| choice.fine_tuning),
        );
        let exchange = tunings[0].exchange;
        assert!(tunings.iter().all(|tuning| tuning.exchange == exchange));
        (
            tunings.len() > 1,
            decision.workers_per_candidate,
            exchange.compresses,
            exchange.stays_on_one_machine,
        )
    };
    assert_eq!(decide(1e4), (false, 2, false, false));
    assert_eq!(decide(1e3), (false, 2, true, false));
    assert_eq!(decide(1e2), (true, 1, false, true));
}

#[test]
fn a_slow_network_doubles_the_batch_of_a_shared_model_on_a_large_data_set() {
    let first = |train, constraints| {
        let job = Job {
            network: Some(crate::scaling::tests::network(7e2)),
            train,
            ..SMALL
        };
        let decision = CLOSE.search_in(
            real_space(Constraints {
                effort: Effort::Quick,
                ..constraints
            }),
            &job,
        );
        let tuning = decision.choice.fine_tuning.unwrap();
        assert_eq!(decision.workers_per_candidate, 2);
        (tuning.batch_size, tuning.lr)
    };
    let (usual, lr) = first(8000, OPEN);
    let (doubled, higher) = first(20_000, OPEN);
    assert_eq!((usual, doubled), (None, Some(64)));
    assert!((higher / lr - 1.4).abs() < 0.05, "{higher} after {lr}");
    assert_eq!(
        first(
            20_000,
            Constraints {
                tunes_batch: false,
                ..OPEN
            }
        ),
        (None, lr)
    );
}
