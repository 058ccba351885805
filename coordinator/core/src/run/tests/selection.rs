//! Tests of model selection with `--model auto`.

use super::*;
use crate::event::{ProbeModel, ProbeScore};
use crate::selection::Candidate;

/// Returns a run with two workers and a test set, and the actions with which it starts to probe the candidate
/// models `first` and `second`.
fn selecting() -> (Bench, Vec<Action>) {
    let mut recipe = recipe(2, 0);
    recipe.division.test = 0.25;
    recipe.rejoin_timeout = Duration::ZERO;
    let candidate = |model: &str| Candidate {
        model: model.to_owned(),
        weights: format!("{model}.safetensors"),
        cost: 1.0,
    };
    recipe.candidates = vec![candidate("first"), candidate("second")];
    let mut bench = Bench::new(Run::new(recipe));
    bench.gather(2);
    let actions = bench.form_group();
    (bench, actions)
}

fn probes(actions: &[Action]) -> Vec<&ProbeModel> {
    let probes = actions.iter().filter_map(|action| match action {
        Action::Send(_, Command::Probe(order)) => Some(order),
        _ => None,
    });
    probes.collect()
}

fn score(bench: &mut Bench, id: u64, loss: f64) -> Vec<Action> {
    let (generation, metric, seconds) = (bench.run.generation, 0.5, 1.0);
    let score = ProbeScore {
        loss,
        metric,
        seconds,
    };
    bench.report(id, Report::Probed { generation, score })
}

fn winner(actions: &[Action]) -> Option<&str> {
    actions.iter().find_map(|action| match action {
        Action::Notify(Fact::ModelSelected { model, .. }) => Some(model.as_str()),
        _ => None,
    })
}

#[test]
fn all_ranks_probe_training_images_only_and_remote_workers_outlast_the_choice() {
    let (mut bench, actions) = selecting();
    let orders = probes(&actions);
    assert_eq!((orders.len(), orders[0]), (2, orders[1]));
    let mut samples = orders[0].samples.clone();
    let split = bench.run.dataset.split().unwrap();
    samples.sort_unstable();
    assert_eq!((&samples, split.test.len()), (&split.train, 2));
    assert_eq!(score(&mut bench, 1, 0.1), [], "only rank 0 scores");
    assert_eq!(probes(&score(&mut bench, 0, 0.9))[0].model, "second");
    let end = score(&mut bench, 0, 0.4);
    assert_eq!(winner(&end), Some("second"));
    assert_ends(&end, StopReason::ModelSelected);
    assert_eq!(sent(&end), [], "a shutdown would end them");
}

#[test]
fn a_lost_worker_costs_only_the_probe_that_is_under_way() {
    let (mut bench, first) = selecting();
    score(&mut bench, 0, 0.3);
    bench.lose(0);
    bench.leave_group(1, Position::start_of(1));
    bench.tick_after(1);
    let again = bench.form_group();
    let again = probes(&again);
    assert_eq!((again.len(), again[0].model.as_str()), (1, "second"));
    assert_eq!(again[0].samples, probes(&first)[0].samples);
    assert_eq!(winner(&score(&mut bench, 1, 0.4)), Some("first"));
}

#[test]
fn an_interrupt_does_not_wait_for_a_probe() {
    let (mut bench, _) = selecting();
    let actions = bench.tell(Event::Interrupt);
    assert_ends(&actions, StopReason::Interrupted);
    assert_eq!(winner(&actions), None);
}

#[test]
fn the_last_worker_to_drain_saves_no_checkpoint_of_its_placeholder() {
    let (mut bench, _) = selecting();
    let mut actions = [bench.drain(0), bench.drain(1)].concat();
    for id in 0..2 {
        actions.extend(bench.leave_group(id, Position::start_of(1)));
    }
    assert!(!asks_for(&actions, SaveState::Checkpoint), "{actions:?}");
    let is_shutdown = |(_, command): &(u64, &Command)| matches!(command, Command::Shutdown { .. });
    assert_eq!(sent(&actions).into_iter().filter(is_shutdown).count(), 2);
}

#[test]
fn a_linear_probe_waits_beyond_the_grace_for_its_large_weights() {
    for probes_first in [true, false] {
        let mut recipe = recipe(1, 0);
        (recipe.schedule.probes_first, recipe.budget.epochs) = (probes_first, 1);
        let grace = recipe.grace.as_secs();
        let mut bench = Bench::training(recipe);
        assert!(asks_for(&bench.epoch(1.0), SaveState::Best(1)));
        let actions = bench.tick_after(grace + 1);
        assert_eq!(outcome(&actions).is_none(), probes_first, "{actions:?}");
    }
}
