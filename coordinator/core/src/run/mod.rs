//! The life of a run:
//!
//! ```text
//! Gathering ─all scanned─▶ Preparing ─all decoded─▶ Assembling ─▶ Forming ─all in the group─▶ Training
//!     │                        │                      ▲   ▲          │                      │   │
//!     │                        │                      │   └── lost ──┘  lost, joined, draining │   │
//!     │                        │                      └── every survivor has left the group ┘   │
//!     └─── failure, interrupt ─┴─────────────────────▶ Closed ◀───────── Finishing ◀── the rule ┘
//! ```
//!
//! With `--model auto`, `Selecting` takes the place of `Training` until a model is chosen.
//!
//! A generation is one agreed membership. When one of its members is lost, the others leave it,
//! retain their state, and the next generation continues from the furthest state that any of them
//! retains: since a step changes the parameters only after its gradients are reduced over all
//! ranks, a rank that made a step made it with the samples of all.
//!
//! Each piece of the state is owned by one of `parts`. In the other modules, one for each subject,
//! the handlers of events (`on_…`) note what happened and answer the worker. What follows for the run is
//! decided in one place, `Run::advance`, by one method for each phase.

mod decoding;
mod departure;
mod durability;
mod epoch;
mod finish;
mod launch;
mod membership;
mod parts;
mod phase;
mod recipe;
mod regroup;
mod rendezvous;
mod resume;
mod selecting;
mod stall;
mod threads;
mod training;

#[cfg(test)]
pub(crate) mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

use crate::balance::Balance;
use crate::early_stopping::Standing;
use crate::event::{
    Action, Command, Event, Fact, LossCause, Position, Report, RunError, ShutdownReason,
    StopReason, WorkerId,
};
pub use parts::{AllLimits, Files, Limits, Sets, SplitPaths, Work};
pub use recipe::{Cadence, DivisionSetting, Quarantine, Recipe};
pub use resume::{Former, Resumed, standing_after};

use crate::schedule::{Decay, SWEEP_STEPS};
use crate::selection::Selection;
use parts::{
    BestWeights, Checkpoints, Dataset, Failures, History, Hosts, Ledger, LocalWorkers, Members,
    Outage,
};
use phase::{Pause, Phase};

/// Time since the coordinator started, without those in which it was stopped.
pub type Now = Duration;

/// The state machine. The only owner of the run's truth.
#[derive(Debug)]
pub struct Run {
    recipe: Recipe,
    phase: Phase,
    members: Members,
    local_workers: LocalWorkers,
    dataset: Dataset,
    selection: Selection,
    history: History,
    /// The samples of the worst mistakes after each epoch. Those of an epoch that the run went back over
    /// are replaced when it is made again.
    mistakes: BTreeMap<u32, Vec<u32>>,
    ledger: Ledger,
    best_weights: BestWeights,
    checkpoints: Checkpoints,
    /// Since a working group was lost.
    outage: Option<Outage>,
    failures: Failures,
    hosts: Hosts,
    limits: Limits,
    balance: Balance,
    /// The live generation, or the last one.
    generation: u64,
    /// Where the generation began, or the next one begins; all epochs before are validated.
    position: Position,
    /// Why no more steps are granted.
    pause: Option<Pause>,
    /// A state exists, or has existed, so that starting afresh would lose something.
    initialized: bool,
    /// Workers have made a step, so what one cannot do, others can.
    stepped: bool,
    /// Another coordinator trained before.
    resumed: bool,
    /// When the coordinator was last stopped, and went on.
    awoke: Option<Now>,
    /// The time that former coordinators took.
    before: Duration,
    /// When the event that is taken into account came.
    now: Now,
    /// What follows from it so far.
    out: Vec<Action>,
}

impl Run {
    /// A run that waits for its workers.
    pub fn new(recipe: Recipe) -> Self {
        Self {
            phase: Phase::Gathering,
            members: Members::default(),
            local_workers: LocalWorkers::new(recipe.local_ranks, recipe.max_restarts, false),
            dataset: Dataset::default(),
            history: History::new(recipe.stopping, recipe.budget, &[]),
            selection: Selection::new(recipe.candidates.clone()),
            mistakes: BTreeMap::new(),
            ledger: Ledger::default(),
            best_weights: BestWeights::new(None),
            checkpoints: Checkpoints::new(recipe.checkpoints, None),
            outage: None,
            failures: Failures::default(),
            hosts: Hosts::new(recipe.quarantine),
            limits: Limits::new(recipe.stall_timeout),
            balance: Balance::new(recipe.balance),
            generation: 0,
            position: Position::start_of(1),
            pause: None,
            initialized: false,
            stepped: false,
            resumed: false,
            awoke: None,
            before: Duration::ZERO,
            now: Now::ZERO,
            out: Vec::new(),
            recipe,
        }
    }

    /// Takes one event into account. After an [`Action::End`] every event is ignored.
    pub fn step(&mut self, now: Now, event: Event) -> Vec<Action> {
        self.now = now;
        if !matches!(self.phase, Phase::Closed) {
            // With many workers, nearly all events are heartbeats, which the next tick looks at, and steps of ranks
            // that are not the slowest: nothing follows from these.
            let is_routine = matches!(
                event,
                Event::Heartbeat { .. } | Event::Reported(_, Report::Step(_))
            );
            let before = (self.ledger.end(), self.pause);
            self.on_event(event);
            if !is_routine || before != (self.ledger.end(), self.pause) {
                self.advance();
            }
        }
        std::mem::take(&mut self.out)
    }

    /// Decides what follows from all that is noted, until nothing changes: a decision that changes
    /// something adds an action, or leads to another phase.
    fn advance(&mut self) {
        loop {
            let before = (std::mem::discriminant(&self.phase), self.out.len());
            self.ask_for_checkpoint();
            self.release_draining();
            match (&self.phase, self.pause) {
                (Phase::Gathering | Phase::Preparing, Some(Pause::Stop(reason))) => {
                    self.stop_before_training(reason);
                }
                (Phase::Gathering, _) => self.gather(),
                (Phase::Preparing, _) => self.prepare(),
                (Phase::Assembling(_), _) => self.assemble(),
                (Phase::Forming(_), _) => self.form(),
                (Phase::Selecting { .. }, _) => self.select(),
                (Phase::Training(_), _) => self.train(),
                (Phase::Finishing(_), _) => self.finish(),
                (Phase::Closed, _) => {}
            }
            if before == (std::mem::discriminant(&self.phase), self.out.len()) {
                return;
            }
        }
    }

    fn on_event(&mut self, event: Event) {
        match event {
            Event::ProcessStarted { local_rank, pid } => {
                self.local_workers.started(local_rank, pid, self.now);
            }
            Event::ProcessExited {
                local_rank,
                pid,
                status,
            } => self.on_exited(local_rank, pid, status),
            Event::LaunchFailed { local_rank, error } => {
                self.on_launch_failed(local_rank, error);
            }
            Event::Uploaded { worker } => self.on_uploaded(worker),
            Event::BestStored { epoch } => self.best_weights.store(epoch),
            Event::CheckpointStored { position } => self.on_checkpoint_stored(position),
            Event::CheckpointUnsound => self.on_checkpoint_unsound(),
            Event::CheckpointFound { position } => self.on_checkpoint_found(position),
            Event::StoreFailed { error } => self.fail(RunError::RunDirectory(error)),
            Event::Interrupt => self.stop_early(StopReason::Interrupted),
            Event::Tick => self.on_tick(),
            Event::Awoke { stopped } => {
                self.before += stopped;
                self.awoke = Some(self.now);
            }
            message => self.on_message(message),
        }
    }

    /// A message of a worker, or an event of its session.
    fn on_message(&mut self, message: Event) {
        match message {
            Event::Joined {
                worker,
                host,
                pid,
                instance,
                local_rank,
            } => self.on_joined(worker, (host, pid, instance), local_rank),
            Event::Scanned { worker, scan } => self.on_scanned(worker, scan),
            Event::Preparing { worker, done } => self.on_preparing(worker, done),
            Event::StoreListening {
                worker,
                generation,
                address,
            } => self.on_store_listening(worker, generation, &address),
            Event::Reported(worker, report) => self.on_report(worker, report),
            Event::Heartbeat { worker, heartbeat } => self.on_heartbeat(worker, heartbeat),
            Event::Draining { worker } => self.on_draining(worker),
            Event::Lost { worker } => self.on_lost(worker, LossCause::SessionBroke),
            Event::NotReading { worker } => self.evict(worker, LossCause::NotReading),
            // All others are dealt with before.
            _ => {}
        }
    }

    fn on_report(&mut self, worker: WorkerId, report: Report) {
        match report {
            Report::Prepared(prepared) => self.on_prepared(worker, prepared),
            Report::GroupReady { generation } => self.on_group_ready(worker, generation),
            Report::Probed { generation, score } => self.on_probed(worker, generation, score),
            Report::Step(report) => self.on_step(worker, report),
            Report::Checksum(report) => self.on_checksum(worker, report),
            Report::EpochDone(report) => self.on_epoch_done(worker, report),
            Report::GenerationAborted {
                generation,
                retained,
            } => self.on_generation_aborted(worker, generation, retained),
            Report::Tested { generation, sum } => self.on_tested(worker, generation, sum),
            Report::Finished { generation, tested } => self.on_finished(worker, generation, tested),
            Report::Failed { kind, message } => self.on_failed(worker, kind, message),
        }
    }

    /// Time has passed.
    fn on_tick(&mut self) {
        self.launch_missing();
        self.evict_unresponsive();
        self.find_stall();
        self.finish_in_time();
    }

    /// Whether this worker is to upload the best weights, of this epoch.
    pub fn awaits_best(&self, worker: WorkerId, epoch: u32) -> bool {
        self.best_weights.is_upload(worker, epoch)
    }

    /// Whether this worker is to upload a checkpoint.
    pub fn awaits_checkpoint(&self, worker: WorkerId) -> bool {
        self.checkpoints.awaited.is_from(worker)
    }

    /// Whether this worker was asked for the run's predictions.
    pub fn awaits_predictions(&self, worker: WorkerId) -> bool {
        matches!(&self.phase, Phase::Finishing(finishing) if finishing.prediction_worker == Some(worker))
    }

    /// Whether this worker belongs to the run, and may read the run directory's states.
    pub fn is_member(&self, worker: WorkerId) -> bool {
        self.members.get(worker).is_some()
    }

    /// Early stopping, after the epochs so far.
    pub fn standing(&self) -> Standing {
        self.history.standing()
    }

    /// How many workers have joined, and how many of them are in the current generation.
    pub fn census(&self) -> (usize, usize) {
        (self.members.len(), self.members.world_size())
    }

    fn send(&mut self, worker: WorkerId, command: Command) {
        self.out.push(Action::Send(worker, command));
    }

    /// Ends the session of a worker.
    fn dismiss(&mut self, worker: WorkerId, reason: ShutdownReason, abort: bool) {
        self.send(worker, Command::Shutdown { reason, abort });
    }

    /// Sends the same to all ranks of the generation.
    fn send_ranks(&mut self, command: &Command) {
        let ranks = self.members.assigned();
        let sent = ranks.map(|(id, ..)| Action::Send(id, command.clone()));
        self.out.extend(sent);
    }

    fn notify(&mut self, fact: Fact) {
        self.out.push(Action::Notify(fact));
    }

    /// A sweep has the steps that it needs, whatever the size of the training set; 0 before that is known.
    fn samples_of_an_epoch(&self) -> usize {
        match self.recipe.schedule.decay {
            Decay::Sweep => SWEEP_STEPS * self.recipe.global_batch,
            Decay::Constant | Decay::Step { .. } | Decay::Cosine => self.dataset.to_train(),
        }
    }

    fn steps_of_an_epoch(&self) -> u32 {
        let samples = self.samples_of_an_epoch();
        samples.div_ceil(self.recipe.global_batch) as u32
    }
}
