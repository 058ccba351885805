//! Simulates resuming a run from its directory, with one worker that holds no state.

use std::time::Duration;

use coordinator_core::budget::Budget;
use coordinator_core::event::{
    Command, DataFile, Event, Origin, Position, Prepared, Report, Scan, WorkerId,
};
use coordinator_core::run::Cadence;
use coordinator_core::schedule::{Decay, GroupLrs, Schedule};
use coordinator_core::split::{Division, Method};
use coordinator_core::{Action, Run, RunSpec};

use super::script::{RULE, split};
use crate::{RunHistory, Split};

/// Returns the recipe of a run with one externally started worker and the script's early stopping rule.
fn spec() -> RunSpec {
    RunSpec {
        workers: 1,
        local_ranks: 0,
        grouping: coordinator_core::shard::Grouping::SAMPLES,
        min_workers: 1,
        max_workers: 1,
        spares: 0,
        start_timeout: None,
        rejoin_timeout: Duration::ZERO,
        hold_timeout: Duration::ZERO,
        quarantine: None,
        max_restarts: 0,
        stall_timeout: Duration::from_secs(60),
        checkpoints: Cadence::EpochsOnly,
        exchange: Default::default(),
        network: coordinator_core::run::NetworkTiming::Report,
        has_uniform_steps: true,
        grace: Duration::from_secs(20),
        global_batch: 2,
        division: Division {
            method: Method::Stratified,
            validation: 0.2,
            test: 0.0,
        },
        inherited: Default::default(),
        division_asked: Vec::new(),
        is_fold: false,
        metric: None,
        compares_calibrated_loss: false,
        min_recall: Vec::new(),
        limited_outputs: Vec::new(),
        unlabelled: 0,
        balance: false,
        objective: Default::default(),
        balance_classes: false,
        precise_batch_norm: None,
        optional_flips: Vec::new(),
        validation_chunk: 64,
        seed: 42,
        search: None,
        schedule: Schedule::new(GroupLrs::uniform(["stem", "fc"], 1e-3), Decay::Constant),
        budget: Budget {
            epochs: 99,
            time: None,
        },
        stopping: RULE,
        strict_data: false,
        streams_from: usize::MAX,
        precision: None,
        scope: coordinator_core::run::Scope::Whole,
        max_threads: u32::MAX,
        threads_per_worker: None,
    }
}

fn scan(split: &Split) -> Scan {
    let files = split.train.iter().chain(&split.validation);
    Scan {
        fingerprint: split.fingerprint.clone(),
        classes: split.classes.clone(),
        files: files
            .map(|path| DataFile {
                path: path.clone(),
                ..DataFile::default()
            })
            .collect(),
        device: "cpu".to_owned(),
        ..Scan::default()
    }
}

/// Returns the origin and position of a resumed run's initial state when no worker holds a state.
pub(super) fn goes_on(history: &RunHistory) -> (Origin, Position) {
    let scan = scan(&split());
    let mut run = Run::resume(spec(), history.resumed.clone().unwrap());
    let worker = WorkerId(0);
    let mut events = vec![
        Event::Reported(worker, Report::Prepared(Prepared::default())),
        Event::Scanned {
            worker,
            scan: Box::new(scan),
        },
        Event::Joined {
            worker,
            host: "host".to_owned(),
            pid: 1,
            instance: 1,
            local_rank: None,
        },
    ];
    while let Some(event) = events.pop() {
        for action in run.step(Duration::ZERO, event) {
            match action {
                Action::FindCheckpoint => events.push(Event::CheckpointFound {
                    position: history.checkpoint,
                }),
                Action::Send(_, Command::Assign(to)) => return (to.origin, to.position),
                Action::End(outcome) => panic!("{outcome:?}"),
                _ => {}
            }
        }
    }
    panic!("no generation was formed");
}
