//! Tests of `--max-time` within an epoch, and during waits.

use protocol::warning::WarningKind;

use super::*;
use crate::event::EpochPlan;

fn limited(seconds: u64, mut spec: RunSpec) -> RunSpec {
    spec.budget.time = Some(Duration::from_secs(seconds));
    spec
}

/// Returns a run of one worker that begins an epoch of 600 steps.
fn long_epoch(spec: RunSpec) -> Bench {
    let mut bench = Bench::new(Run::new(spec));
    bench.join_with(0, None, scan_of(1600));
    bench.read(0, &[]);
    bench.form_group();
    bench
}

fn plan(actions: &[Action]) -> Option<EpochPlan> {
    sent(actions)
        .into_iter()
        .find_map(|(_, command)| match command {
            Command::Plan(plan) => Some(plan.clone()),
            _ => None,
        })
}

impl Bench {
    /// Lets worker 0 take a second for each step, until it gets a new plan.
    fn step_until_cut(&mut self) -> EpochPlan {
        let mut cut = |completed| {
            self.now += Duration::from_secs(1);
            plan(&self.step(0, completed))
        };
        (1..600).find_map(&mut cut).expect("the epoch is cut")
    }

    fn follow(&mut self, id: u64, plan: &EpochPlan) -> Vec<Action> {
        self.step(id, plan.granted);
        let sum =
            |chunk: &crate::shard::Chunk| correct_chunk(chunk.index, chunk.samples.len(), 1.0);
        let report = EpochReport {
            generation: plan.generation,
            epoch: plan.epoch,
            loss_sum: 1.0,
            samples: plan.local_counts.iter().sum(),
            validation: plan.validation.iter().map(sum).collect(),
            phases: Phases::default(),
            skipped_steps: 0,
            out_of_fold: Default::default(),
        };
        self.report(id, Report::EpochDone(report))
    }
}

#[track_caller]
fn assert_stops_after_a_partial_epoch(actions: &[Action]) {
    let warns = |action: &Action| matches!(action, Action::Notify(Fact::Warning(warning)) if warning.kind == WarningKind::PartialEpoch);
    assert!(actions.iter().any(warns), "{actions:?}");
    assert!(tells(actions, Fact::Stopping(StopReason::MaxTime)));
    assert!(asks_for(actions, SaveState::Best(1)));
}

#[test]
fn a_first_epoch_ends_in_time_to_be_validated() {
    let mut bench = long_epoch(limited(200, spec(1, 0)));
    let plan = bench.step_until_cut();
    // The 200 batches of validation are expected to take 67 s.
    assert_eq!((plan.granted, plan.local_counts.len()), (134, 1));
    assert_stops_after_a_partial_epoch(&bench.follow(0, &plan));
    assert_eq!(bench.run.normal(at(1, 134)), Position::start_of(2));
}

#[test]
fn a_cut_outlasts_the_loss_of_a_worker() {
    let mut bench = long_epoch(limited(200, spec(1, 0)));
    let cut = bench.step_until_cut();
    bench.lose(0);
    let mut rejoining = scan_of(1600);
    rejoining.state.prepared = true;
    rejoining.state.retained = Some(at(1, cut.completed));
    bench.join_with(1, None, rejoining);
    let again = plan(&bench.form_group()).unwrap();
    assert_eq!((again.granted, &again.samples), (cut.granted, &cut.samples));
    assert_stops_after_a_partial_epoch(&bench.follow(1, &again));
}

#[test]
fn an_epoch_that_is_nearly_over_runs_to_its_end() {
    let mut bench = long_epoch(limited(650, spec(1, 0)));
    for completed in 1..=600 {
        bench.now += Duration::from_secs(1);
        assert_eq!(plan(&bench.step(0, completed)), None);
    }
}

#[test]
fn a_linear_probe_is_fitted_to_the_batches_that_there_is_time_for() {
    let mut spec = limited(500, spec(1, 0));
    spec.schedule.probes_first = true;
    let mut bench = long_epoch(spec);
    let mut fitted = |done: u32| {
        bench.now = Duration::from_secs(done.into());
        let worker = WorkerId(0);
        !sent(&bench.tell(Event::Preparing { worker, done })).is_empty()
    };
    assert!(!fitted(24), "too little is measured");
    assert!(fitted(25));
    bench.leave_group(0, Position::start_of(1));
    let plan = plan(&bench.form_group()).unwrap();
    assert_eq!(plan.local_counts.len(), 500 - 25 - 200);
}

#[test]
fn no_wait_for_a_worker_outlasts_the_time_limit() {
    let patient = |min_workers| RunSpec {
        min_workers,
        rejoin_timeout: Duration::from_secs(90),
        ..limited(15, spec(2, 0))
    };
    for min_workers in [1, 2] {
        let mut bench = Bench::training(patient(min_workers));
        bench.lose(1);
        bench.leave_group(0, at(1, 0));
        assert_eq!(bench.tick_after(14), []);
        let late = bench.tick_after(1);
        assert_eq!(bench.run.census().1, usize::from(min_workers == 1));
        assert_eq!(outcome(&late).is_some(), min_workers == 2);
    }
    let mut bench = Bench::new(Run::new(patient(1)));
    bench.tell(Event::Tick);
    assert_eq!(bench.tick_after(14), []);
    let error = outcome(&bench.tick_after(1)).cloned().unwrap().unwrap_err();
    assert!(error.to_string().contains("joined within --max-time 15 s"));
}
