//! The state machine of a run, and its phases:
//!
//! ```text
//! Gathering ─all scanned─▶ Preparing ─all decoded─▶ Assembling ─▶ Forming ─all in the group─▶ Training
//!     │                        │                      ▲   ▲          │                      │   │
//!     │                        │                      │   └── lost ──┘  lost, joined, draining │   │
//!     │                        │                      └── every survivor has left the group ┘   │
//!     └─── failure, interrupt ─┴─────────────────────▶ Closed ◀───────── Finishing ◀── the rule ┘
//! ```
//!
//! With `--model auto` or `--recipe auto`, `Searching` takes the place of `Training` until the search has chosen.
//! `Timing` precedes training, or interrupts a search, once after each start or resume of a run that is long or spans machines.
//!
//! A generation is one process group with a fixed membership. When a member is lost, the others leave the
//! group and retain their state. The next generation continues from the most advanced retained state. That is
//! safe because a step changes the parameters only after the all-reduce of its gradients, so every completed
//! step includes the samples of all ranks.
//!
//! Each piece of the state is owned by a type in `parts`. The other modules each cover one topic, and their
//! event handlers (`on_…`) record what happened and answer the worker. Phase transitions are decided in
//! `Run::advance`, which calls one method per phase.

mod copies;
mod decoding;
mod departure;
mod duplicates;
mod durability;
mod epoch;
mod finish;
mod launch;
mod links;
mod membership;
mod parts;
mod peer_to_peer;
mod phase;
mod ranks;
mod regroup;
mod rendezvous;
mod resume;
mod searching;
mod spec;
mod stall;
mod streaming;
mod threads;
mod time_limit;
mod timing;
mod training;
mod transport;

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

pub use durability::MAX_UNSAVED_EPOCHS;
use parts::{
    BestWeights, BrokenGroups, Checkpoints, Dataset, Failures, History, Hosts, Ledger, Links,
    LocalWorkers, Members, Outage, PeerToPeer,
};
pub use parts::{Files, Limits, Sets, SplitPaths};
use phase::{Pause, Phase};
pub use resume::{Former, Resumed, early_stopping_after};
pub use spec::{Cadence, NetworkTiming, PreciseBatchNorm, Quarantine, RunSpec, Scope};
use timing::Timer;

use crate::balance::Balance;
use crate::early_stopping::EarlyStoppingState;
use crate::event::{
    Action, Command, Event, Fact, LossCause, Now, Obstacle, Position, Report, RunError,
    ShutdownReason, Work, WorkerId,
};
use crate::schedule::{Decay, SWEEP_STEPS};
use crate::search::SearchState;

/// The coordinator's state machine, and the single source of truth about a run.
#[derive(Debug)]
pub struct Run {
    spec: RunSpec,
    phase: Phase,
    members: Members,
    local_workers: LocalWorkers,
    dataset: Dataset,
    /// The sets that replace a provisional split, once all ranks have left the generation that trained on it.
    redrawn: Option<Sets>,
    search_state: SearchState,
    /// The images of the trial that needs all classes. They follow from the split, so they are not recorded.
    balanced_sample: Vec<u32>,
    history: History,
    /// The samples with the worst validation mistakes, by epoch. An epoch's entry is replaced when the epoch
    /// is repeated after a rollback.
    mistakes: BTreeMap<u32, Vec<u32>>,
    /// The current epoch, with the generation that has begun it and the time of that.
    epoch_began: Option<(u32, u64, Now)>,
    ledger: Ledger,
    best_weights: BestWeights,
    checkpoints: Checkpoints,
    /// The current outage, from the loss of a process group until the next group has formed.
    outage: Option<Outage>,
    /// The time since which too few workers have been present for training to start.
    short_since: Option<Now>,
    failures: Failures,
    broken_groups: BrokenGroups,
    hosts: Hosts,
    links: Links,
    /// The obstacles between GPUs that the run has warned of.
    obstacles: BTreeSet<Obstacle>,
    peer_to_peer: PeerToPeer,
    limits: Limits,
    balance: Balance,
    timer: Timer,
    /// The number of the current generation, or of the last one if none is active.
    generation: u64,
    /// The position at which the current generation started, or the next will start. All earlier epochs are
    /// validated.
    position: Position,
    /// The position at which the time limit ends an epoch early.
    cut: Option<Position>,
    /// The reason why no more steps are granted, if training is pausing.
    pause: Option<Pause>,
    /// Whether a training state exists or has existed, so that starting afresh would lose progress.
    initialized: bool,
    /// Whether any worker has completed a step, which shows that a later failure is specific to one worker.
    stepped: bool,
    /// Whether the current generation has completed a step or a trial.
    generation_stepped: bool,
    /// Whether this run resumes the training of a previous coordinator.
    resumed: bool,
    /// The time at which the coordinator last continued after being suspended.
    awoke: Option<Now>,
    /// The run's elapsed time that `now` excludes: that of previous coordinators and of suspensions.
    before: Duration,
    /// The arrival time of the event that is being handled.
    now: Now,
    /// The actions that the current event has produced so far.
    out: Vec<Action>,
}

impl Run {
    /// Creates a new run that waits for its workers.
    pub fn new(spec: RunSpec) -> Self {
        Self {
            phase: Phase::Gathering,
            members: Members::default(),
            local_workers: LocalWorkers::new(spec.local_ranks, spec.max_restarts, false),
            dataset: Dataset::default(),
            redrawn: None,
            history: History::new(spec.stopping, spec.budget, &[]),
            search_state: SearchState::default(),
            balanced_sample: Vec::new(),
            mistakes: BTreeMap::new(),
            epoch_began: None,
            ledger: Ledger::default(),
            best_weights: BestWeights::new(None),
            checkpoints: Checkpoints::new(spec.checkpoints, None),
            outage: None,
            short_since: None,
            failures: Failures::default(),
            broken_groups: BrokenGroups::default(),
            hosts: Hosts::new(spec.quarantine),
            links: Links::default(),
            obstacles: BTreeSet::new(),
            peer_to_peer: PeerToPeer::default(),
            limits: Limits::new(spec.stall_timeout, spec.grace),
            balance: Balance::new(spec.balance),
            timer: Timer::new(None, String::new()),
            generation: 0,
            position: Position::start_of(1),
            cut: None,
            pause: None,
            initialized: false,
            stepped: false,
            generation_stepped: false,
            resumed: false,
            awoke: None,
            before: Duration::ZERO,
            now: Now::ZERO,
            out: Vec::new(),
            spec,
        }
    }

    /// Handles one event, and returns the actions to perform. After an [`Action::End`], all events are
    /// ignored.
    ///
    /// # Examples
    ///
    /// The caller owns the clock, the processes and the network. It reports what has happened, and is told what to do.
    ///
    /// ```standalone_crate
    /// # use coordinator_core::{budget, early_stopping, event, run, schedule, split};
    /// # #[path = "../fixtures.rs"]
    /// # mod fixtures;
    /// use coordinator_core::event::{Now, ProcessStatus, StopReason};
    /// use coordinator_core::{Action, Command, Event, Run, WorkerId};
    ///
    /// # fn main() {
    /// # let one_local_worker = fixtures::spec(1, 1);
    /// let mut run = Run::new(one_local_worker);
    /// let local_rank = 0;
    /// let pid = 100;
    ///
    /// // On the first tick, the run asks for a worker process.
    /// let actions = run.step(Now::ZERO, Event::Tick);
    /// assert_eq!(actions, [Action::Launch { local_rank }]);
    /// run.step(Now::ZERO, Event::ProcessStarted { local_rank, pid });
    ///
    /// // The worker connects, and is admitted.
    /// let worker = WorkerId(1);
    /// let host = "localhost".to_owned();
    /// let joined = Event::Joined { worker, host, pid, instance: 1, local_rank: Some(local_rank) };
    /// let actions = run.step(Now::from_secs(1), joined);
    /// assert!(actions.contains(&Action::Send(worker, Command::Registered)));
    ///
    /// // Its process is killed, so the run asks for another.
    /// let status = ProcessStatus::Signal(9);
    /// let actions = run.step(Now::from_secs(2), Event::ProcessExited { local_rank, pid, status });
    /// assert!(actions.contains(&Action::Launch { local_rank }));
    ///
    /// // Nothing has trained yet, so Ctrl-C ends the run at once.
    /// let actions = run.step(Now::from_secs(3), Event::Interrupt);
    /// assert_eq!(actions.last(), Some(&Action::End(Ok(StopReason::Interrupted))));
    /// # }
    /// ```
    pub fn step(&mut self, now: Now, event: Event) -> Vec<Action> {
        self.now = now;
        if !matches!(self.phase, Phase::Closed) {
            // With many workers, nearly all events are heartbeats, which the next tick examines, or steps of
            // ranks other than the slowest. Neither requires a decision.
            let is_routine = matches!(
                event,
                Event::Heartbeat { .. } | Event::Reported(_, Report::Step(_) | Report::Decoded(_))
            );
            let state = |run: &Self| (run.ledger.end(), run.pause, run.members.len());
            let before = state(self);
            self.on_event(event);
            if !is_routine || before != state(self) {
                self.advance();
            }
        }
        std::mem::take(&mut self.out)
    }

    /// Runs the current phase's decision logic until it reaches a fixed point, where it neither adds an
    /// action nor changes the phase.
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
                (Phase::Timing { .. }, _) => self.time(),
                (Phase::Searching(_), _) => self.search(),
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
            Event::UploadDelayed { worker, by } => self.on_upload_delayed(worker, by),
            Event::Uploaded { worker } => self.on_uploaded(worker),
            Event::BestStored { epoch } => self.on_best_stored(epoch),
            Event::CheckpointStored { position } => self.on_checkpoint_stored(position),
            Event::CheckpointUnsound => self.on_checkpoint_unsound(),
            Event::CheckpointFound { position } => self.on_checkpoint_found(position),
            Event::StoreFailed { error } => self.fail(RunError::RunDirectory(error)),
            Event::Interrupt => self.on_interrupt(),
            Event::Tick => self.on_tick(),
            Event::Awoke { stopped } => {
                self.before += stopped;
                self.awoke = Some(self.now);
            }
            Event::Joined {
                worker,
                host,
                pid,
                instance,
                local_rank,
            } => self.on_joined(worker, (host, pid, instance), local_rank),
            Event::Scanned { worker, scan } => self.on_scanned(worker, *scan),
            Event::Listed(listing) => self.dataset.list(listing),
            Event::FilesRead(read) => self.on_files_read(&read),
            Event::Preparing { worker, done } => self.on_preparing(worker, done),
            Event::StoreListening {
                worker,
                generation,
                address,
            } => self.on_store_listening(worker, generation, &address),
            Event::LinksChecked { worker, reached } => self.on_links_checked(worker, reached),
            Event::Reported(worker, report) => self.on_report(worker, report),
            Event::Heartbeat { worker, heartbeat } => self.on_heartbeat(worker, heartbeat),
            Event::Draining { worker } => self.on_draining(worker),
            Event::Lost { worker } => self.on_lost(worker, LossCause::SessionBroke),
            Event::NotReading { worker } => self.evict(worker, LossCause::NotReading),
        }
    }

    fn on_report(&mut self, worker: WorkerId, report: Report) {
        match report {
            Report::Prepared(prepared) => self.on_prepared(worker, prepared),
            Report::Decoded(decoded) => self.on_decoded(worker, decoded),
            Report::Signed(signatures) => self.on_signed(worker, signatures),
            Report::GroupReady { generation } => self.on_group_ready(worker, generation),
            Report::TrialEnded { generation, score } => {
                self.on_trial_ended(worker, generation, score)
            }
            Report::Timed { generation, timing } => self.on_timed(worker, generation, timing),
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

    /// Starts missing local workers and checks all timeouts.
    fn on_tick(&mut self) {
        self.launch_missing();
        self.recheck_links();
        self.evict_unresponsive();
        self.find_stall();
        self.end_at_deadline();
        self.start_in_time();
    }

    /// Returns whether `worker` was asked to upload the best weights of `epoch`.
    pub fn awaits_best(&self, worker: WorkerId, epoch: u32) -> bool {
        self.best_weights.is_upload(worker, epoch)
    }

    /// Returns whether `worker` was asked to upload a checkpoint.
    pub fn awaits_checkpoint(&self, worker: WorkerId) -> bool {
        self.checkpoints.awaited.is_from(worker)
    }

    /// Returns whether `worker` was asked to upload the run's sample predictions.
    pub fn awaits_predictions(&self, worker: WorkerId) -> bool {
        matches!(&self.phase, Phase::Finishing(finishing) if finishing.prediction_worker == Some(worker))
    }

    /// Returns whether `worker` is a member of the run, and so may download weights and checkpoints.
    pub fn is_member(&self, worker: WorkerId) -> bool {
        self.members.get(worker).is_some()
    }

    /// Returns the early stopping state after the epochs validated so far.
    pub fn early_stopping(&self) -> EarlyStoppingState {
        self.history.early_stopping()
    }

    pub fn scope(&self) -> Scope {
        self.spec.scope
    }

    /// Returns the cross-validation fold of each training and validation image, in the order of their paths, once the
    /// data set is split.
    pub fn folds(&self, folds: usize) -> Option<Vec<usize>> {
        self.dataset.folds(folds, self.spec.seed)
    }

    /// Returns whether every worker that has reported its device has a GPU.
    pub fn is_on_gpus(&self) -> bool {
        let mut scans = self
            .members
            .values()
            .filter_map(|member| member.scan.as_ref());
        scans.all(|scan| scan.on_gpu)
    }

    /// Returns the number of members, and the number of them that have a rank in the current generation.
    pub fn census(&self) -> (usize, usize) {
        (self.members.len(), self.members.world_size())
    }

    /// Records a completed step or trial, which shows that the workers and their connections work.
    fn mark_stepped(&mut self) {
        if !self.generation_stepped {
            for member in self.members.values_mut().filter(|m| m.is_assigned()) {
                (member.has_trained, member.strikes) = (true, 0);
            }
            self.conclude_trial();
        }
        self.stepped = true;
        self.generation_stepped = true;
        self.forget_broken_groups();
        self.peer_to_peer.stepped();
    }

    fn send(&mut self, worker: WorkerId, command: Command) {
        self.out.push(Action::Send(worker, command));
    }

    /// Tells a worker to shut down, which ends its session.
    fn dismiss(&mut self, worker: WorkerId, reason: ShutdownReason, abort: bool) {
        self.send(worker, Command::Shutdown { reason, abort });
    }

    /// Sends `command` to every rank of the current generation.
    fn send_ranks(&mut self, command: &Command) {
        let ranks = self.members.assigned();
        let sent = ranks.map(|(id, ..)| Action::Send(id, command.clone()));
        self.out.extend(sent);
    }

    fn notify(&mut self, fact: Fact) {
        self.out.push(Action::Notify(fact));
    }

    fn notify_all(&mut self, facts: impl IntoIterator<Item = Fact>) {
        self.out.extend(facts.into_iter().map(Action::Notify));
    }

    /// Returns the number of training samples per epoch, or 0 before the split is known. A learning rate
    /// sweep has a fixed number of steps, whatever the size of the training set.
    fn samples_of_an_epoch(&self) -> usize {
        match self.spec.schedule.decay {
            Decay::Sweep => SWEEP_STEPS * self.spec.global_batch,
            Decay::Constant | Decay::Step { .. } | Decay::Cosine => self.dataset.train_len(),
        }
    }

    /// Returns the number of steps that the linear probe is fitted to, if `epoch` is the probe's.
    fn steps_of_probe(&self, epoch: u32) -> Option<u32> {
        let steps =
            protocol::steps_of_head(self.steps_of_an_epoch() as usize, self.spec.global_batch);
        (epoch == 1 && self.spec.schedule.probes_first).then_some(steps as u32)
    }

    fn samples_of_this_epoch(&self) -> usize {
        let cut = self
            .cut_steps()
            .map(|steps| steps as usize * self.spec.global_batch);
        self.samples_unless_cut().min(cut.unwrap_or(usize::MAX))
    }

    /// Returns the number of training samples in the current epoch. That of a linear probe ends with the last
    /// fitted image, unless a time limit needs its duration to plan further epochs, or a stored run is past that image.
    fn samples_unless_cut(&self) -> usize {
        let (all, budget) = (self.samples_of_an_epoch(), self.spec.budget);
        let is_timed = budget.time.is_some() && budget.epochs > 1;
        match self.steps_of_probe(self.position.epoch) {
            Some(steps) if !is_timed && self.position.completed <= steps => {
                all.min(steps as usize * self.spec.global_batch)
            }
            _ => all,
        }
    }

    fn steps_of_an_epoch(&self) -> u32 {
        let samples = self.samples_of_an_epoch();
        samples.div_ceil(self.spec.global_batch) as u32
    }
}
