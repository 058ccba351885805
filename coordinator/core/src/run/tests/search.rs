//! Tests of the trials of `--model auto` and `--recipe auto`, and of the runs of a study.

use super::*;
use crate::event::{EnvironmentError, FailureKind, ProbePlan};
use crate::search::tests::{OPEN, backbone, space};
use crate::search::{Constraints, Decision, Space, TrialScore};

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
        constraints: Constraints::only_model(32.into()),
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

/// Like [`start`], but goes on to the first trial after the pilot.
fn after_pilot(run: Run) -> (Bench, Vec<Action>) {
    let (mut bench, mut actions) = start(run);
    actions.retain(|action| !matches!(action, Action::Send(_, Command::Probe(_))));
    actions.extend(score(&mut bench, 0, 1.0));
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
fn all_ranks_probe_no_test_image_and_remote_workers_outlast_the_choice() {
    let (mut bench, actions) = after_pilot(Run::new(model_auto()));
    let place = |is: fn(&Action) -> bool| actions.iter().position(is).unwrap();
    let sample = place(|action| matches!(action, Action::Notify(Fact::TrialSample(_))));
    assert!(sample < place(|action| matches!(action, Action::Notify(Fact::SplitReady { .. }))));
    let plans = probes(&actions);
    assert_eq!((plans.len(), plans[0]), (2, plans[1]));
    let samples = &plans[0].setup.train;
    let split = bench.run.dataset.split().unwrap();
    let drawn = bench.run.search_state.sample.as_ref().unwrap();
    assert_eq!(*samples, [&drawn.train[..], &drawn.validation].concat());
    assert!(split.train.iter().all(|sample| samples.contains(sample)));
    assert!(samples.iter().all(|sample| !split.test.contains(sample)));
    assert_eq!(split.test.len(), 2);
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
    let (mut bench, first) = after_pilot(Run::new(model_auto()));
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
    let (mut bench, _) = after_pilot(Run::new(model_auto()));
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
fn the_plan_follows_the_pilot_and_the_choice_ends_the_stage() {
    let (mut bench, _) = start(Run::new(searching(space(Constraints {
        may_probe: false,
        ..OPEN
    }))));
    let actions = score(&mut bench, 0, 1.0);
    assert!(
        actions
            .iter()
            .any(|action| matches!(action, Action::Notify(Fact::SearchPlanned(_))))
    );
    assert_eq!(decision(&actions), None);
    let end = score(&mut bench, 0, 0.9);
    assert!(decision(&end).unwrap().choice.fine_tuning.is_some());
    assert_ends(&end, StopReason::ModelSelected);
}

fn out_of_memory(bench: &mut Bench, id: u64) -> Vec<Action> {
    bench.fail(id, FailureKind::OutOfMemory, "out of memory")
}

#[test]
fn a_trial_that_runs_out_of_memory_is_recorded_and_not_repeated() {
    let (mut bench, _) = after_pilot(Run::new(model_auto()));
    score(&mut bench, 0, 0.9);
    assert_eq!(outcome(&out_of_memory(&mut bench, 0)), None);
    assert!(bench.run.search_state.results[2].score.loss.is_nan());
    bench.leave_group(1, Position::start_of(1));
    bench.tick_after(1);
    assert_eq!(winner(&bench.form_group()), Some("first"));
}

#[test]
fn a_candidate_that_runs_out_of_memory_ends_at_once() {
    let mut bench = Bench::training(RunSpec {
        scope: Scope::Candidate,
        ..spec(1, 0)
    });
    bench.epoch(1.0);
    let actions = out_of_memory(&mut bench, 0);
    let error = EnvironmentError::OutOfMemory("out of memory".to_owned());
    assert_eq!(outcome(&actions), Some(&Err(error.into())));
}

#[test]
fn the_first_stage_of_a_sweep_ends_with_the_split() {
    let mut bench = Bench::new(Run::new(RunSpec {
        scope: Scope::Split,
        ..spec(2, 0)
    }));
    assert_ends(&bench.gather(2), StopReason::ModelSelected);
    let (split, folds) = (
        bench.run.dataset.split().unwrap(),
        bench.run.folds(2).unwrap(),
    );
    assert_eq!(folds.len(), split.train.len() + split.validation.len());
    assert_eq!(folds.iter().sum::<usize>(), folds.len() / 2);
}
