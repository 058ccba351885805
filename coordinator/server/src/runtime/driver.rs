//! The driver, the only task with access to the run's state machine. It feeds inputs to the core and has
//! [`Effects`] perform the resulting actions. It never blocks on a disk, a process or a worker.

use std::time::{Duration, Instant};

use coordinator_core::event::{Event, Outcome};
use coordinator_core::{Action, Fact, Run, WorkerId};
use rundir::{Job, LargeFile, MISTAKES, Recorded, RecorderError, RunStore};
use tokio::sync::mpsc;
use tokio::time::MissedTickBehavior;

use super::channels::Inbox;
use super::clock::{Clock, boot_time};
use super::effects::Effects;
use super::input::{DriverInput, Upload};
use crate::launcher::{Launcher, LauncherEvent};
use crate::observe::{Observers, Prediction, mistakes};

const TICK: Duration = Duration::from_millis(200);

/// The driver's input channels. Each kind of input has its own, so that a flood of worker messages cannot
/// delay a signal, a process exit or a recorder result.
pub struct Inputs {
    pub inbox: Inbox,
    /// The launcher's reports of worker processes that started, failed to start or exited.
    pub processes: mpsc::UnboundedReceiver<LauncherEvent>,
    pub recorded: mpsc::UnboundedReceiver<Recorded>,
    /// Requests to stop the run at the next step boundary, such as Ctrl-C.
    pub interrupts: mpsc::UnboundedReceiver<()>,
}

enum Input {
    Session(DriverInput),
    Process(LauncherEvent),
    Recorded(Recorded),
    Event(Event),
}

pub struct Driver {
    run: Run,
    clock: Clock,
    next_worker: u64,
    effects: Effects,
    /// The number of inputs processed since the metrics were last updated, excluding ticks.
    taken: u64,
    /// The pictures of the worst mistakes so far, to which those of the test set are added.
    mistakes: Vec<Prediction>,
    /// The run's outcome, once it has ended.
    outcome: Option<Outcome>,
}

impl Driver {
    pub fn new(run: Run, effects: Effects) -> Self {
        Self {
            run,
            clock: Clock::start(boot_time()),
            next_worker: 0,
            effects,
            taken: 0,
            mistakes: Vec::new(),
            outcome: None,
        }
    }

    pub async fn drive(&mut self, inputs: &mut Inputs) -> Outcome {
        let mut ticks = tokio::time::interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            if let Some(outcome) = self.outcome.take() {
                return outcome;
            }
            let input = tokio::select! {
                // Poll in this order, so that a process's start is handled before its worker registers.
                biased;
                Some(()) = inputs.interrupts.recv() => Input::Event(Event::Interrupt),
                Some(event) = inputs.processes.recv() => Input::Process(event),
                Some(recorded) = inputs.recorded.recv() => Input::Recorded(recorded),
                _ = ticks.tick() => Input::Event(Event::Tick),
                Some(input) = inputs.inbox.recv() => Input::Session(input),
            };
            let began = Instant::now();
            let ticks = matches!(input, Input::Event(Event::Tick));
            if ticks {
                self.catch_up(inputs);
            }
            self.take(input);
            if ticks {
                let (joined, healthy) = self.run.census();
                self.effects.observers.tick(joined, healthy);
                let waiting = self.effects.recorder_queue();
                self.effects.observers.metrics.set_recorder_queue(waiting);
            }
            let (taken, waiting) = (std::mem::take(&mut self.taken), inputs.inbox.len());
            let seconds = began.elapsed().as_secs_f64();
            let metrics = &self.effects.observers.metrics;
            metrics.record_driver_work(taken, seconds, waiting);
        }
    }

    /// Ends the sessions. Returns the state machine, and its directory if [`Self::flush`] has succeeded.
    pub fn into_parts(self) -> (Run, Option<RunStore>) {
        (self.run, self.effects.closed)
    }

    /// Returns the launcher of the local worker processes, which may outlive the run.
    pub fn launcher(&mut self) -> Option<&mut Launcher> {
        self.effects.launcher.as_mut()
    }

    pub fn observers(&mut self) -> &mut Observers {
        &mut self.effects.observers
    }

    /// Records how the run ended and waits until everything is durable.
    pub async fn flush(
        &mut self,
        outcome: &Outcome,
        recorded: &mut mpsc::UnboundedReceiver<Recorded>,
    ) -> Result<(), String> {
        self.effects.end(outcome);
        let mut first = Ok(());
        let mut look = |event: Option<Event>| {
            if let Some(Event::StoreFailed { error }) = event
                && first.is_ok()
            {
                first = Err(error);
            }
        };
        look(self.effects.take_event());
        while let Some(recorded) = recorded.recv().await {
            look(self.effects.recorded(recorded));
        }
        if self.effects.closed.is_some() {
            first
        } else {
            first.and(Err(RecorderError::Gone.to_string()))
        }
    }

    /// Processes the queued inputs before a tick, because the core checks for unresponsive workers on a tick.
    fn catch_up(&mut self, inputs: &mut Inputs) {
        for _ in 0..inputs.inbox.len() {
            if self.outcome.is_some() {
                return;
            }
            while let Ok(event) = inputs.processes.try_recv() {
                self.take(Input::Process(event));
            }
            if let Some(input) = inputs.inbox.try_recv() {
                self.take(Input::Session(input));
            }
        }
    }

    fn take(&mut self, input: Input) {
        self.taken += u64::from(!matches!(input, Input::Event(Event::Tick)));
        let event = match input {
            Input::Session(input) => self.session(input),
            Input::Process(event) => self.process(event),
            Input::Recorded(recorded) => self.effects.recorded(recorded),
            Input::Event(event) => Some(event),
        };
        if let Some(event) = event {
            self.step(event);
        }
    }

    /// Feeds `event` to the core and performs the resulting actions, first reporting any suspension of this
    /// process.
    fn step(&mut self, event: Event) {
        if let Some(stopped) = self.clock.advance(boot_time()) {
            self.effects.observers.say(&format!(
                "the coordinator did not run for {:.0} s, because it was stopped or its machine was \
                 busy or asleep; this time does not count towards timeouts",
                stopped.as_secs_f64()
            ));
            self.perform(Event::Awoke { stopped });
        }
        self.perform(event);
    }

    fn perform(&mut self, event: Event) {
        let mut next = Some(event);
        while let Some(event) = next {
            let actions = self.run.step(self.clock.now(), event);
            // The search for duplicates can take seconds. They must not count towards timeouts, but they are
            // no suspension to tell the user about.
            let is_split = |action: &Action| {
                matches!(
                    action,
                    Action::Notify(Fact::SplitReady { .. } | Fact::SplitNote(_))
                )
            };
            let has_split = actions.iter().any(is_split);
            let busy = has_split.then(|| self.clock.advance(boot_time()));
            for action in actions {
                match action {
                    Action::Send(worker, command) => self.effects.send(worker, command),
                    Action::Notify(fact) => self.effects.publish(fact),
                    Action::Launch { local_rank } => self.effects.launch(local_rank),
                    Action::ReadFiles(samples) => self.effects.read_files(samples),
                    Action::FindCheckpoint => self.effects.record(Job::FindCheckpoint),
                    Action::End(outcome) => self.outcome = Some(outcome),
                }
            }
            let awoke = busy.flatten().map(|stopped| Event::Awoke { stopped });
            next = awoke.or_else(|| self.effects.take_event());
        }
    }

    fn session(&mut self, input: DriverInput) -> Option<Event> {
        match input {
            DriverInput::Register {
                registration,
                outbox,
                reply,
            } => {
                let worker = WorkerId(self.next_worker);
                self.next_worker += 1;
                self.effects.sessions.insert(worker, outbox);
                // Sending fails only if the server is shutting down at the end of the run.
                let _ = reply.send(worker);
                Some(Event::Joined {
                    worker,
                    host: registration.host,
                    pid: registration.pid,
                    instance: registration.instance,
                    local_rank: registration.local_rank,
                })
            }
            DriverInput::Event(event) => {
                match event {
                    Event::Lost { worker } => {
                        self.effects.sessions.remove(&worker);
                    }
                    Event::Heartbeat { worker, heartbeat } => {
                        self.effects.observers.heard(worker, heartbeat.gpu)
                    }
                    _ => {}
                }
                Some(event)
            }
            DriverInput::Listed { listing, reader } => {
                self.effects.reader = Some(reader);
                Some(Event::Listed(listing))
            }
            DriverInput::Upload { worker, upload } => self.keep(worker, upload),
            DriverInput::Download { worker, reply } => {
                // Sending fails if the worker has disconnected.
                let _ = reply.send(self.run.is_member(worker));
                None
            }
        }
    }

    /// Saves an upload to the run directory if the core expects it from `worker`, and ignores it otherwise.
    fn keep(&mut self, worker: WorkerId, upload: Upload) -> Option<Event> {
        match upload {
            Upload::Best { epoch, weights } if self.run.awaits_best(worker, epoch) => {
                let best = LargeFile::Best { epoch, weights };
                self.effects.record(Job::File(best));
            }
            Upload::Checkpoint { position, state } if self.run.awaits_checkpoint(worker) => {
                let checkpoint = LargeFile::Checkpoint { position, state };
                self.effects.record(Job::File(checkpoint));
            }
            Upload::Predictions(mut all) if self.run.awaits_test_mistakes(worker) => {
                all.predictions.splice(..0, self.mistakes.iter().cloned());
                let file = LargeFile::Image(MISTAKES, Box::new(move || mistakes::encode(&all)));
                self.effects.record(Job::File(file));
                return None;
            }
            Upload::Predictions(shown) if self.run.awaits_predictions(worker) => {
                let worst = self.run.worst_mistakes().len();
                let first = shown.predictions.len().saturating_sub(worst);
                self.mistakes = shown.predictions[first..].to_vec();
                for file in self.effects.observers.prediction_files(shown, worst) {
                    self.effects.record(Job::File(file));
                }
                return None;
            }
            upload => {
                tracing::debug!(target: "coordinator::runtime::driver", %worker, ?upload, "ignored an upload that was not asked for");
                return None;
            }
        }
        Some(Event::Uploaded { worker })
    }

    fn process(&mut self, event: LauncherEvent) -> Option<Event> {
        Some(match event {
            LauncherEvent::Started { local_rank, pid } => {
                self.effects.observers.started(local_rank);
                Event::ProcessStarted { local_rank, pid }
            }
            LauncherEvent::Failed { local_rank, error } => Event::LaunchFailed {
                local_rank,
                error: error.to_string(),
            },
            LauncherEvent::Exited(exit) => {
                let event = Event::ProcessExited {
                    local_rank: exit.local_rank,
                    pid: exit.pid,
                    status: exit.status,
                };
                // If the launcher stopped the process, the core requested that and needs no event.
                let news = !exit.stopped;
                self.effects.observers.exited(exit);
                return news.then_some(event);
            }
        })
    }
}
