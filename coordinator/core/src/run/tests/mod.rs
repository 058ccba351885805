//! Unit tests of the run's state machine, for rules that the simulation's invariants do not cover.

mod checkpoints;
mod copies;
mod data;
mod duplicates;
mod end;
mod links;
mod peer_to_peer;
mod plans;
mod search;
mod time_limit;
mod timing;
mod workers;

use super::*;
use crate::budget::ValidatedEpoch;
use crate::event::{
    Activity, Checksum, EpochReport, FailureKind, Heartbeat, ListedFile, Outcome, Phases,
    Precision, Prepared, ProcessStatus, Report, SaveState, Scan, StepReport, StopReason,
};
use crate::fixtures::{at, correct_chunk, data_file, listed_file, spec};

/// Returns the scan of a new worker, which retains no state.
fn scan() -> Scan {
    scan_of(8)
}

/// Returns the scan of a worker that retains the state at the start of `epoch`.
fn retaining(epoch: u32) -> Scan {
    let mut scan = scan();
    scan.state.retained = Some(Position::start_of(epoch));
    scan
}

fn scan_of(files: u32) -> Scan {
    let file = |n| data_file(format!("a/{n}.jpg"), 0, None);
    Scan {
        fingerprint: "same".to_owned(),
        classes: vec!["a".to_owned()],
        files: (0..files).map(file).collect(),
        ..Scan::default()
    }
}

/// Returns the contents of a run directory whose epochs had these validation losses.
fn resumed(losses: &[f64], best_epoch: Option<u32>, checkpoint: Option<Position>) -> Resumed {
    let paths = |set: std::ops::Range<u32>| set.map(|n| format!("a/{n}.jpg")).collect();
    let epoch = |loss: &f64| ValidatedEpoch {
        validation_loss: *loss,
        scaled_loss: *loss,
        ..ValidatedEpoch::default()
    };
    Resumed {
        fingerprint: "same".to_owned(),
        split: SplitPaths {
            train: paths(0..6),
            validation: paths(6..8),
            ..SplitPaths::default()
        },
        epochs: losses.iter().map(epoch).collect(),
        best_epoch,
        checkpoint,
        generation: 3,
        ..Resumed::default()
    }
}

struct Bench {
    run: Run,
    now: Now,
    /// The training loss that each step reports.
    loss: f64,
}

impl Bench {
    fn new(run: Run) -> Self {
        Self {
            run,
            now: Now::ZERO,
            loss: 1.0,
        }
    }

    /// Returns a run whose two manually started workers have been told to form a process group.
    fn forming() -> Self {
        let mut bench = Self::new(Run::new(spec(2, 0)));
        bench.gather(2);
        bench
    }

    /// Returns a run in which all workers of `spec` have formed a process group and begun training.
    fn training(spec: RunSpec) -> Self {
        let (workers, launched) = (spec.wanted() as u64, spec.local_ranks > 0);
        let mut bench = Self::new(Run::new(spec));
        bench.tell(Event::Tick);
        for id in 0..workers {
            if launched {
                bench.started(id as u32, 100 + id as u32);
            }
            bench.join(id, launched.then_some(id as u32));
        }
        for id in 0..workers {
            bench.read(id, &[]);
        }
        bench.form_group();
        assert!(matches!(bench.run.phase, Phase::Training(_)));
        bench
    }

    /// Lets `workers` external workers join and decode their images.
    fn gather(&mut self, workers: u64) -> Vec<Action> {
        let mut actions = Vec::from_iter((0..workers).flat_map(|id| self.join(id, None)));
        actions.extend((0..workers).flat_map(|id| self.read(id, &[])));
        actions
    }

    fn drain(&mut self, id: u64) -> Vec<Action> {
        let worker = WorkerId(id);
        self.tell(Event::Draining { worker })
    }

    /// Reports that a worker has opened the rendezvous store.
    fn listen(&mut self, id: u64) -> Vec<Action> {
        self.tell(Event::StoreListening {
            worker: WorkerId(id),
            generation: self.run.generation,
            address: "host:1".to_owned(),
        })
    }

    fn tell(&mut self, event: Event) -> Vec<Action> {
        self.run.step(self.now, event)
    }

    fn tick_after(&mut self, seconds: u64) -> Vec<Action> {
        self.now += Duration::from_secs(seconds);
        self.tell(Event::Tick)
    }

    fn started(&mut self, local_rank: u32, pid: u32) {
        self.tell(Event::ProcessStarted { local_rank, pid });
    }

    fn killed(&mut self, local_rank: u32, pid: u32) -> Vec<Action> {
        self.tell(Event::ProcessExited {
            local_rank,
            pid,
            status: ProcessStatus::Signal(9),
        })
    }

    fn join(&mut self, id: u64, local_rank: Option<u32>) -> Vec<Action> {
        self.join_with(id, local_rank, scan())
    }

    fn join_with(&mut self, id: u64, local_rank: Option<u32>, scan: Scan) -> Vec<Action> {
        let worker = WorkerId(id);
        let mut actions = self.tell(Event::Joined {
            worker,
            host: "host".to_owned(),
            pid: 100 + id as u32,
            instance: id,
            local_rank,
        });
        // Local workers share the cache 0. Any other worker has its own, unless the test gives it one.
        let cache = match (scan.cache, local_rank) {
            (0, None) => 100 + id,
            (cache, _) => cache,
        };
        let scan = Box::new(Scan { cache, ..scan });
        actions.extend(self.tell(Event::Scanned { worker, scan }));
        actions
    }

    fn report(&mut self, id: u64, report: Report) -> Vec<Action> {
        self.tell(Event::Reported(WorkerId(id), report))
    }

    /// Reports that a worker has decoded its samples, whose files have these checksums.
    fn read(&mut self, id: u64, checksums: &[u64]) -> Vec<Action> {
        let prepared = Prepared {
            checksums: checksums.iter().copied().map(Checksum::new).collect(),
            ..Prepared::default()
        };
        self.report(id, Report::Prepared(prepared))
    }

    /// Forms the process group: rank 0 opens the rendezvous store, and all ranks join.
    fn form_group(&mut self) -> Vec<Action> {
        let generation = self.run.generation;
        let ranks: Vec<WorkerId> = self.run.members.assigned_ids().collect();
        let mut actions = self.listen(ranks[0].0);
        for worker in ranks {
            actions.extend(self.report(worker.0, Report::GroupReady { generation }));
        }
        actions
    }

    fn leave_group(&mut self, id: u64, retained: Position) -> Vec<Action> {
        let aborted = Report::GenerationAborted {
            generation: self.run.generation,
            retained: Some(retained),
        };
        self.report(id, aborted)
    }

    fn step(&mut self, id: u64, completed: u32) -> Vec<Action> {
        let report = StepReport {
            generation: self.run.generation,
            epoch: self.run.position.epoch,
            completed,
            loss_sum: self.loss,
            samples: 1,
            micro_batch: 1,
            seconds: 1.0,
            phases: Phases::default(),
        };
        self.report(id, Report::Step(report))
    }

    /// Lets worker 0 run the remaining steps of the epoch and report `loss` as the validation loss.
    fn epoch(&mut self, loss: f64) -> Vec<Action> {
        let done = self.run.position.completed;
        for completed in done + 1..=3 {
            self.step(0, completed);
        }
        let report = EpochReport {
            generation: self.run.generation,
            epoch: self.run.position.epoch,
            loss_sum: 1.0,
            samples: 2 * (3 - done),
            validation: vec![correct_chunk(0, 2, loss)],
            phases: Phases::default(),
            skipped_steps: 0,
            out_of_fold: Default::default(),
        };
        self.report(0, Report::EpochDone(report))
    }

    fn fail(&mut self, id: u64, kind: FailureKind, message: &str) -> Vec<Action> {
        let message = message.to_owned();
        self.report(id, Report::Failed { kind, message })
    }

    fn lose(&mut self, id: u64) -> Vec<Action> {
        let worker = WorkerId(id);
        self.tell(Event::Lost { worker })
    }

    /// Sends a heartbeat of the first generation, with the worker's activity and how long it has lasted.
    fn beat(&mut self, id: u64, position: Position, activity: Activity, seconds: f64) {
        let heartbeat = Heartbeat {
            generation: 1,
            position,
            activity,
            seconds,
            gpu: None,
        };
        let worker = WorkerId(id);
        self.tell(Event::Heartbeat { worker, heartbeat });
    }

    /// Answers a `Finish`. `tested` says whether that had chunks of the test set.
    fn finished(&mut self, id: u64, tested: bool) -> Vec<Action> {
        let generation = self.run.generation;
        self.report(id, Report::Finished { generation, tested })
    }
}

fn sent(actions: &[Action]) -> Vec<(u64, &Command)> {
    let sent = |action| match action {
        &Action::Send(worker, ref command) => Some((worker.0, command)),
        _ => None,
    };
    actions.iter().filter_map(sent).collect()
}

fn asks_for(actions: &[Action], state: SaveState) -> bool {
    let order = Command::SaveState(state);
    sent(actions).iter().any(|(_, command)| **command == order)
}

fn tells(actions: &[Action], fact: Fact) -> bool {
    actions.contains(&Action::Notify(fact))
}

fn launched(actions: &[Action]) -> Vec<u32> {
    let launched = |action: &Action| match action {
        Action::Launch { local_rank } => Some(*local_rank),
        _ => None,
    };
    actions.iter().filter_map(launched).collect()
}

#[track_caller]
fn assert_ends(actions: &[Action], reason: StopReason) {
    assert_eq!(outcome(actions), Some(&Ok(reason)));
}

fn outcome(actions: &[Action]) -> Option<&Outcome> {
    match actions.last() {
        Some(Action::End(outcome)) => Some(outcome),
        _ => None,
    }
}
