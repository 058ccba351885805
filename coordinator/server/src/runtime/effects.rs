//! Performs the core's actions: sends commands to workers, passes facts to the recorder and the observers,
//! and launches processes. Nothing here blocks: slow work goes to another task or thread, which replies with
//! an event. This module makes no decisions about the run.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use coordinator_core::event::{Event, NcclFeature, Outcome, StopReason};
use coordinator_core::{Command, Fact, WorkerId};
use rundir::record::{JournalEntry, JournalLine};
use rundir::{Job, LargeFile, PREDICTIONS, Recorded, Recorder, RunStore};
use tokio::sync::mpsc;

use super::channels::{NotReading, Outbox};
use crate::launcher::Launcher;
use crate::observe::Observers;

/// The features of NCCL that the GPUs of this machine have had to give up. All clones share them.
#[derive(Debug, Clone, Default)]
pub struct GivenUp(Arc<Mutex<BTreeSet<NcclFeature>>>);

impl GivenUp {
    fn features(&self) -> MutexGuard<'_, BTreeSet<NcclFeature>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the environment variables that turn them off.
    pub fn environment(&self) -> Vec<(&'static str, &'static str)> {
        self.features()
            .iter()
            .map(|feature| feature.off())
            .collect()
    }
}

pub struct Effects {
    pub(super) sessions: HashMap<WorkerId, Outbox>,
    /// The launcher of the local workers, which may outlive the run, or `None` if they are started externally.
    pub(super) launcher: Option<Launcher>,
    /// The task that reads the coordinator's own copy of the data, once that is listed.
    pub(super) reader: Option<mpsc::UnboundedSender<Vec<u32>>>,
    /// The recorder, or `None` once the run is over.
    recorder: Option<Recorder>,
    /// The store that the recorder returns on closing, which keeps the run directory locked until the process
    /// exits.
    pub(super) closed: Option<RunStore>,
    pub(super) observers: Observers,
    pub given_up: GivenUp,
    /// The corrupt checkpoint messages already reported, so that each is reported only once.
    corrupt: BTreeSet<String>,
    /// Events for the core that result from failed actions.
    events: VecDeque<Event>,
}

impl Effects {
    pub fn new(launcher: Option<Launcher>, recorder: Recorder, observers: Observers) -> Self {
        Self {
            sessions: HashMap::new(),
            launcher,
            reader: None,
            recorder: Some(recorder),
            closed: None,
            observers,
            given_up: GivenUp::default(),
            corrupt: BTreeSet::new(),
            events: VecDeque::new(),
        }
    }

    pub(super) fn take_event(&mut self) -> Option<Event> {
        self.events.pop_front()
    }

    pub(super) fn send(&mut self, worker: WorkerId, command: Command) {
        let last = matches!(command, Command::Shutdown { .. });
        // Drop the command if the worker's session has ended.
        let Some(outbox) = self.sessions.get(&worker) else {
            return;
        };
        let sent = outbox.send(command);
        if sent.is_ok() && !last {
            return;
        }
        let ended = self.sessions.remove(&worker);
        if let Some(outbox) = ended
            && sent == Err(NotReading)
        {
            outbox.evict();
            self.events.push_back(Event::NotReading { worker });
        }
    }

    pub(super) fn publish(&mut self, fact: Fact) {
        if let Fact::WithoutNcclFeature {
            feature,
            is_local: true,
            ..
        } = fact
        {
            self.given_up.features().insert(feature);
        }
        if let Some(job) = Job::of(&fact) {
            self.record(job);
        }
        if let Some(entry) = JournalEntry::of(&fact)
            && !self.observers.is_repeated(&entry)
        {
            self.happened(entry);
        }
        let entries = self.observers.apply(&fact);
        if !entries.is_empty() {
            self.record(Job::File(LargeFile::Events(entries)));
        }
        if let Some(plan) = self.observers.report(&fact) {
            self.record(Job::Plan(plan));
        }
    }

    pub(super) fn record(&mut self, job: Job) {
        let Some(recorder) = &self.recorder else {
            return tracing::debug!(target: "coordinator::runtime::effects", "the run is over, and the recorder closed");
        };
        if let Err(error) = recorder.hand_over(job) {
            let error = error.to_string();
            self.events.push_back(Event::StoreFailed { error });
        }
    }

    pub(super) fn read_files(&self, samples: Vec<u32>) {
        if let Some(reader) = &self.reader {
            // Sending fails only once the run is over.
            let _ = reader.send(samples);
        }
    }

    pub(super) fn recorder_queue(&self) -> usize {
        self.recorder.as_ref().map_or(0, Recorder::waiting)
    }

    /// Timestamps an event, writes it to the journal and shows it in the status immediately.
    fn happened(&mut self, entry: JournalEntry) {
        let line = JournalLine::now(entry);
        self.record(Job::Event(line.clone()));
        self.observers.happened(line);
    }

    pub fn corrupt_checkpoint(&mut self, reason: &str) {
        if self.corrupt.insert(reason.to_owned()) {
            self.observers.say(reason);
            let reason = reason.to_owned();
            self.happened(JournalEntry::CorruptCheckpoint { reason });
        }
    }

    /// Asks the launcher to start a worker process. The result arrives as a launcher event.
    pub(super) fn launch(&mut self, local_rank: u32) {
        match &mut self.launcher {
            Some(launcher) => launcher.launch(local_rank),
            None => self.events.push_back(Event::LaunchFailed {
                local_rank,
                error: "this coordinator starts no workers (--no-spawn)".to_owned(),
            }),
        }
    }

    pub(super) fn recorded(&mut self, recorded: Recorded) -> Option<Event> {
        match recorded {
            Recorded::Validated(epoch, breakdown) => {
                self.observers.validation_stored(epoch, *breakdown);
                None
            }
            Recorded::Tested(figures) => {
                self.observers.test_stored(*figures);
                None
            }
            Recorded::Best { epoch } => Some(Event::BestStored { epoch }),
            Recorded::Checkpoint {
                position,
                bytes,
                seconds,
            } => {
                self.happened(JournalEntry::Checkpoint {
                    position,
                    bytes,
                    seconds,
                });
                self.observers.checkpoint(position, bytes);
                Some(Event::CheckpointStored { position })
            }
            Recorded::NonFinite { position, tensor } => {
                self.observers.say(&format!(
                    "the checkpoint at {position} was not saved: {tensor} contains NaN or infinite values"
                ));
                Some(Event::CheckpointUnsound)
            }
            Recorded::Found(newest) => {
                for corrupt in &newest.corrupt {
                    self.corrupt_checkpoint(corrupt);
                }
                Some(Event::CheckpointFound {
                    position: newest.checkpoint,
                })
            }
            Recorded::Image { image, at } => {
                if image == PREDICTIONS {
                    self.observers.predictions_drawn(at);
                }
                None
            }
            Recorded::Skipped(message) => {
                self.observers.say(&message);
                None
            }
            Recorded::Failed(error) => Some(Event::StoreFailed {
                error: error.to_string(),
            }),
            Recorded::Closed(store) => {
                self.closed = Some(store);
                None
            }
        }
    }

    /// Records the end of the run. Nothing is recorded after it.
    pub(super) fn end(&mut self, outcome: &Outcome) {
        for job in self.observers.final_files(outcome) {
            self.record(job);
        }
        if let Some(plan) = self.observers.report_end(outcome) {
            self.record(Job::Plan(plan));
        }
        if *outcome != Ok(StopReason::ModelSelected) {
            self.happened(JournalEntry::ended(outcome));
        }
        self.recorder = None;
    }
}
