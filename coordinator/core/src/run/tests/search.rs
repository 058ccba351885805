//! Tests of the trials of `--model auto` and `--recipe auto`, and of the fallback after fine-tuning.

use super::*;
use crate::event::ProbePlan;
use crate::search::tests::{OPEN, backbone, space};
use crate::search::{
    Augmentations, Choice, Constraints, Decision, Effort, FineTuning, Reason, Space, Strategy,
    Trial, TrialKind, TrialResult, TrialScore,
};

fn searching(space: Space) -> RunSpec {
    let mut spec = spec(2, 0);
    spec.division.test = 0.25;
    RunSpec {
        search: Some(space),
        rejoin_timeout: Duration::ZERO,
        ..spec
    }
}

/// Returns the recipe of `--model auto` with the candidates `first` and `second`.
fn model_auto() -> RunSpec {
    searching(Space {
        backbones: ["first", "second"].map(|model| backbone(model, 1.0)).into(),
        strategy: Strategy::Model { image_size: 32 },
    })
}

/// Lets two workers join `run`, and returns all actions up to the first trials.
fn start(run: Run) -> (Bench, Vec<Action>) {
    let mut bench = Bench::new(run);
    let mut actions = bench.gather(2);
    if actions.contains(&Action::FindCheckpoint) {
        bench.tell(Event::CheckpointFound { position: None });
    }
    actions.extend(bench.form_group());
    (bench, actions)
}

fn probes(actions: &[Action]) -> Vec<&ProbePlan> {
    let probes = actions.iter().filter_map(|action| match action {
        Action::Send(_, Command::Probe(plan)) => Some(plan),
        _ => None,
    });
    probes.collect()
}

fn score(bench: &mut Bench, id: u64, loss: f64) -> Vec<Action> {
    let generation = bench.run.generation;
    let score = TrialScore {
        loss,
        ..TrialScore::default()
    };
    bench.report(id, Report::TrialEnded { generation, score })
}

fn winner(actions: &[Action]) -> Option<&str> {
    actions.iter().find_map(|action| match action {
        Action::Notify(Fact::ModelSelected { model, .. }) => Some(model.as_str()),
        _ => None,
    })
}

fn decision(actions: &[Action]) -> Option<&Decision> {
    actions.iter().find_map(|action| match action {
        Action::Notify(Fact::RecipeChosen(decision)) => Some(decision),
        _ => None,
    })
}

#[test]
fn all_ranks_probe_training_images_only_and_remote_workers_outlast_the_choice() {
    let (mut bench, actions) = start(Run::new(model_auto()));
    let place = |is: fn(&Action) -> bool| actions.iter().position(is).unwrap();
    let sample = place(|action| matches!(action, Action::Notify(Fact::TrialSample(_))));
    assert!(sample < place(|action| matches!(action, Action::Notify(Fact::SplitReady { .. }))));
    let plans = probes(&actions);
    assert_eq!((plans.len(), plans[0]), (2, plans[1]));
    let mut samples = plans[0].setup.train.clone();
    let split = bench.run.dataset.split().unwrap();
    samples.sort_unstable();
    assert_eq!((&samples, split.test.len()), (&split.train, 2));
    assert_eq!(score(&mut bench, 1, 0.1), [], "only rank 0 scores");
    assert_eq!(
        probes(&score(&mut bench, 0, 0.9))[0].setup.weights,
        "second.safetensors"
    );
    let end = score(&mut bench, 0, 0.4);
    assert_eq!(winner(&end), Some("second"));
    assert_ends(&end, StopReason::ModelSelected);
    assert_eq!(sent(&end), [], "a shutdown would end them");
}

#[test]
fn a_lost_worker_costs_only_the_trial_that_is_running() {
    let (mut bench, first) = start(Run::new(model_auto()));
    score(&mut bench, 0, 0.3);
    bench.lose(0);
    bench.leave_group(1, Position::start_of(1));
    bench.tick_after(1);
    let again = bench.form_group();
    let again = probes(&again);
    assert_eq!(
        (again.len(), again[0].setup.weights.as_str()),
        (1, "second.safetensors")
    );
    assert_eq!(again[0].setup.train, probes(&first)[0].setup.train);
    assert_eq!(winner(&score(&mut bench, 1, 0.4)), Some("first"));
}

#[test]
fn a_resumed_run_repeats_no_recorded_trial_unless_their_sample_is_lost() {
    let (mut bench, _) = start(Run::new(model_auto()));
    score(&mut bench, 0, 0.9);
    let mut past = resumed(&[], None, None);
    past.search_state = bench.run.search_state;
    let (_, actions) = start(Run::resume(model_auto(), past.clone()));
    assert_eq!(probes(&actions)[0].setup.weights, "second.safetensors");
    past.search_state.sample = None;
    let (_, actions) = start(Run::resume(model_auto(), past));
    assert_eq!(probes(&actions)[0].setup.weights, "first.safetensors");
}

#[test]
fn an_interrupt_does_not_wait_for_a_trial() {
    let (mut bench, _) = start(Run::new(model_auto()));
    let actions = bench.tell(Event::Interrupt);
    assert_ends(&actions, StopReason::Interrupted);
    assert_eq!(winner(&actions), None);
}

#[test]
fn the_last_worker_to_drain_saves_no_checkpoint_of_its_placeholder() {
    let (mut bench, _) = start(Run::new(model_auto()));
    let mut actions = [bench.drain(0), bench.drain(1)].concat();
    for id in 0..2 {
        actions.extend(bench.leave_group(id, Position::start_of(1)));
    }
    assert!(!asks_for(&actions, SaveState::Checkpoint), "{actions:?}");
    let is_shutdown = |(_, command): &(u64, &Command)| matches!(command, Command::Shutdown { .. });
    assert_eq!(sent(&actions).into_iter().filter(is_shutdown).count(), 2);
}

#[test]
fn the_plan_follows_the_pilot_and_each_rank_then_runs_another_fine_tuning_trial() {
    let mut space = space(Constraints {
        effort: Effort::Thorough,
        image_size: Some(32),
        epochs: Some(1),
        may_probe: false,
        tunes: Augmentations::default(),
        ..OPEN
    });
    space.backbones.truncate(1);
    let (mut bench, _) = start(Run::new(searching(space)));
    let lrs = |actions: &[Action]| {
        let trials = sent(actions)
            .into_iter()
            .filter_map(|(worker, command)| match command {
                Command::Trial(plan) => Some((worker, plan.epochs[0].lrs[1])),
                _ => None,
            });
        Vec::from_iter(trials)
    };
    let actions = score(&mut bench, 0, 1.0);
    assert!(
        actions
            .iter()
            .any(|action| matches!(action, Action::Notify(Fact::SearchPlanned(_))))
    );
    assert_eq!(lrs(&actions), [(0, 3e-4), (1, 1e-4)]);
    assert_eq!(lrs(&score(&mut bench, 1, 0.2)), [(1, 9e-4)]);
    assert_eq!(decision(&score(&mut bench, 1, 0.9)), None);
    assert_eq!(score(&mut bench, 1, 0.0), [], "this rank has no trial");
    let end = score(&mut bench, 0, 0.9);
    assert_eq!(decision(&end).unwrap().choice.fine_tuning.unwrap().lr, 1e-4);
    assert_ends(&end, StopReason::ModelSelected);
}

/// Returns the decision to fine-tune unless that ends above a validation loss of 0.5.
fn provisional() -> Decision {
    let choice = |fine_tuning| Choice {
        model: "net".to_owned(),
        image_size: 32,
        fine_tuning,
    };
    let trial = Trial {
        choice: choice(None),
        kind: TrialKind::Finished,
        images: [6, 2],
    };
    let score = TrialScore {
        loss: 0.5,
        ..TrialScore::default()
    };
    Decision {
        choice: choice(Some(FineTuning {
            epochs: 2,
            lr: 1e-3,
            augmentations: Augmentations::ALL,
        })),
        reason: Reason::Provisional,
        fallback_seconds: 20,
        trials: vec![TrialResult { trial, score }],
    }
}

fn two_epochs() -> RunSpec {
    let mut spec = spec(1, 0);
    spec.budget.epochs = 2;
    spec
}

#[test]
fn fine_tuning_falls_back_if_its_best_epoch_is_behind_the_probe_or_it_diverges() {
    for (losses, falls_back) in [
        ([0.4, 0.6], false),
        ([0.7, 0.6], true),
        ([0.4, f64::NAN], true),
    ] {
        let mut bench = Bench::training(two_epochs());
        bench.run.search_state.provisional = Some(provisional());
        assert_eq!(decision(&bench.epoch(losses[0])), None);
        let actions = bench.epoch(losses[1]);
        let decision = decision(&actions).unwrap();
        assert_eq!(
            (decision.reason, decision.choice.fine_tuning.is_none()),
            (Reason::FinishedModels, falls_back)
        );
        assert_eq!(
            outcome(&actions),
            falls_back.then_some(&Ok(StopReason::ModelSelected))
        );
        assert!(!bench.run.has_fallback());
    }
}

#[test]
fn an_interrupt_leaves_the_decision_provisional_and_a_resume_after_the_last_epoch_makes_it() {
    for epochs_before in 0..2 {
        let mut bench = Bench::training(two_epochs());
        bench.run.search_state.provisional = Some(provisional());
        (0..epochs_before).for_each(|_| drop(bench.epoch(1.0)));
        bench.tell(Event::Interrupt);
        assert_eq!(decision(&bench.epoch(0.9)), None);
        let Phase::Finishing(finishing) = &bench.run.phase else {
            panic!("{:?}", bench.run.phase)
        };
        assert!(finishing.reason == StopReason::Interrupted && bench.run.has_fallback());
    }

    let mut past = resumed(&[0.9, 0.8], Some(2), Some(Position::start_of(3)));
    past.search_state.provisional = Some(provisional());
    let actions = Bench::new(Run::resume(two_epochs(), past)).gather(1);
    assert_eq!(decision(&actions).unwrap().trials[1].score.loss, 0.8);
    assert_ends(&actions, StopReason::ModelSelected);
}

#[test]
fn a_provisional_choice_leaves_its_fallback_a_part_of_the_time_limit() {
    let mut spec = two_epochs();
    spec.budget.time = Some(Duration::from_secs(100));
    for (provisional, seconds) in [(None, 100), (Some(provisional()), 80)] {
        let mut past = resumed(&[], None, None);
        past.search_state.provisional = provisional;
        let run = Run::resume(spec.clone(), past);
        assert_eq!(run.spec.budget.time, Some(Duration::from_secs(seconds)));
    }
}
