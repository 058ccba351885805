//! Tests of the trials of `--recipe auto`.

use super::*;
use crate::event::TrialPlan;
use crate::search::TrialScore;

fn searching() -> Recipe {
    let mut space = crate::search::tests::space();
    space.backbones.truncate(2);
    // The data set is too small to fine-tune, and tiny images make a trial of both probes affordable.
    space.constraints.image_size = Some(32);
    Recipe {
        search: Some(space),
        rejoin_timeout: Duration::ZERO,
        ..recipe(2, 0)
    }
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

fn trials(actions: &[Action]) -> Vec<(u64, &str)> {
    let trial = |(worker, command)| match command {
        &Command::Trial(TrialPlan { ref weights, .. }) => Some((worker, weights.as_str())),
        _ => None,
    };
    sent(actions).into_iter().filter_map(trial).collect()
}

fn score(bench: &mut Bench, id: u64, loss: f64) -> Vec<Action> {
    let generation = bench.run.generation;
    let score = TrialScore {
        loss,
        ..TrialScore::default()
    };
    bench.report(id, Report::TrialEnded { generation, score })
}

fn chosen(actions: &[Action]) -> Option<&str> {
    actions.iter().find_map(|action| match action {
        Action::Notify(Fact::RecipeChosen { choice, .. }) => Some(choice.model.as_str()),
        _ => None,
    })
}

#[test]
fn each_rank_runs_another_trial_and_the_sample_is_recorded_before_the_split() {
    let (mut bench, actions) = start(Run::new(searching()));
    assert_eq!(
        trials(&actions),
        [(0, "large.safetensors"), (1, "small.safetensors")]
    );
    let place = |is: fn(&Action) -> bool| actions.iter().position(is).unwrap();
    let sample = place(|action| matches!(action, Action::Notify(Fact::TrialSample(_))));
    assert!(sample < place(|action| matches!(action, Action::Notify(Fact::SplitReady { .. }))));
    assert_eq!(chosen(&score(&mut bench, 1, 0.2)), None);
    assert_eq!(score(&mut bench, 1, 0.0), [], "this rank has no trial");
    let end = score(&mut bench, 0, 0.9);
    assert_eq!(chosen(&end), Some("small"));
    assert_ends(&end, StopReason::ModelSelected);
}

#[test]
fn a_lost_worker_costs_only_the_trials_that_are_running() {
    let (mut bench, _) = start(Run::new(searching()));
    score(&mut bench, 1, 0.9);
    bench.lose(0);
    bench.leave_group(1, Position::start_of(1));
    bench.tick_after(1);
    assert_eq!(trials(&bench.form_group()), [(1, "large.safetensors")]);
    assert_eq!(chosen(&score(&mut bench, 1, 0.5)), Some("large"));
}

#[test]
fn a_resumed_run_repeats_no_recorded_trial_unless_their_sample_is_lost() {
    let (mut bench, _) = start(Run::new(searching()));
    score(&mut bench, 0, 0.9);
    let mut past = resumed(&[], None, None);
    past.search_state = bench.run.search_state;
    let (_, actions) = start(Run::resume(searching(), past.clone()));
    assert_eq!(trials(&actions), [(0, "small.safetensors")]);
    past.search_state.sample = None;
    let (_, actions) = start(Run::resume(searching(), past));
    assert_eq!(trials(&actions).len(), 2);
}

#[test]
fn an_interrupt_does_not_wait_for_a_trial() {
    let (mut bench, _) = start(Run::new(searching()));
    let actions = bench.tell(Event::Interrupt);
    assert_eq!(chosen(&actions), None);
    assert_ends(&actions, StopReason::Interrupted);
}
