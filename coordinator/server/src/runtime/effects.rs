//! Performs the core's actions: sends commands to workers, passes facts to the recorder and the observers,
//! and launches processes. Nothing here blocks: slow work goes to another task or thread, which replies with
//! an event. This module makes no decisions about the run.

use std::collections::{BTreeSet, HashMap, VecDeque};

use coordinator_core::event::{Event, Outcome, StopReason};
use coordinator_core::{Command, Fact, WorkerId};
use rundir::record::{JournalEntry, JournalLine};
use rundir::{CURVES, Job, LR_FINDER, LargeFile, PREDICTIONS, Recorded, Recorder, RunStore};
use tokio::sync::mpsc;

use super::channels::{NotReading, Outbox, Outgoing};
use crate::launcher::Launcher;
use crate::launcher::shared_cache::CacheFile;
use crate::observe::Observers;

pub(super) type CacheResult = Result<CacheFile, String>;

pub(super) struct Effects {
    pub(super) sessions: HashMap<WorkerId, Outbox>,
    cache: Cache,
    caches: mpsc::UnboundedSender<CacheResult>,
    image_bytes: u64,
    pub(super) launcher: Option<Launcher>,
    /// The recorder, or `None` once the run is over.
    recorder: Option<Recorder>,
    /// The store that the recorder returns on closing, which keeps the run directory locked until the process
    /// exits.
    pub(super) closed: Option<RunStore>,
    pub(super) observers: Observers,
    /// The corrupt checkpoint messages already reported, so that each is reported only once.
    corrupt: BTreeSet<String>,
    /// Events for the core that result from failed actions.
    events: VecDeque<Event>,
}

enum Cache {
    None,
    /// The image cache is being created, and these commands wait for it in order.
    Creating(Vec<(WorkerId, Command)>),
    Ready(CacheFile),
}

impl Effects {
    /// Creates the effects, and the channel that delivers the shared image cache once it has been created.
    pub(super) fn new(
        launcher: Option<Launcher>,
        recorder: Recorder,
        observers: Observers,
        image_bytes: u64,
    ) -> (Self, mpsc::UnboundedReceiver<CacheResult>) {
        let (caches, created) = mpsc::unbounded_channel();
        let effects = Self {
            sessions: HashMap::new(),
            cache: Cache::None,
            caches,
            image_bytes,
            launcher,
            recorder: Some(recorder),
            closed: None,
            observers,
            corrupt: BTreeSet::new(),
            events: VecDeque::new(),
        };
        (effects, created)
    }

    pub(super) fn take_event(&mut self) -> Option<Event> {
        self.events.pop_front()
    }

    /// Sends a command to `worker`, preserving the order of its commands even while one waits for the image
    /// cache.
    pub(super) fn send(&mut self, worker: WorkerId, command: Command) {
        let needs_cache = matches!(command, Command::Prepare { shared: true, .. });
        match &mut self.cache {
            Cache::None if needs_cache => {
                self.create_cache(&command);
                self.cache = Cache::Creating(vec![(worker, command)]);
            }
            Cache::Creating(waiting)
                if needs_cache || waiting.iter().any(|(of, _)| *of == worker) =>
            {
                // A run that fails in the meantime shuts down without waiting for the cache.
                if matches!(command, Command::Shutdown { .. }) {
                    return self.send_now(worker, command);
                }
                waiting.push((worker, command));
            }
            _ => self.send_now(worker, command),
        }
    }

    fn send_now(&mut self, worker: WorkerId, command: Command) {
        let last = matches!(command, Command::Shutdown { .. });
        let cache_file = match (&command, &self.cache) {
            (Command::Prepare { shared: true, .. }, Cache::Ready(cache)) => Some(cache.path()),
            _ => None,
        };
        let outgoing = Outgoing {
            command,
            cache_file,
        };
        // Drop the command if the worker's session has ended.
        let Some(outbox) = self.sessions.get(&worker) else {
            return;
        };
        let sent = outbox.send(outgoing);
        if (last || sent.is_err())
            && let Some(outbox) = self.sessions.remove(&worker)
            && sent == Err(NotReading)
        {
            outbox.evict();
            self.events.push_back(Event::NotReading { worker });
        }
    }

    /// Creates the shared image cache on a blocking thread, because a file of many GiB can take a while.
    fn create_cache(&self, prepare: &Command) {
        let Command::Prepare { images, .. } = prepare else {
            return;
        };
        let bytes = *images as u64 * self.image_bytes;
        let directory = self.observers.run_dir().to_owned();
        let caches = self.caches.clone();
        tokio::task::spawn_blocking(move || {
            let created = CacheFile::create(bytes, &directory).map_err(|error| {
                let directory = directory.display();
                format!("cannot create the shared image cache in {directory}: {error}")
            });
            // Sending fails if the run is over.
            let _ = caches.send(created);
        });
    }

    /// Handles the result of creating the shared image cache: sends the waiting commands, or reports the
    /// failure.
    pub(super) fn cache_created(&mut self, created: CacheResult) -> Option<Event> {
        let cache = match created {
            Ok(cache) => cache,
            Err(error) => {
                self.cache = Cache::None;
                return Some(Event::StoreFailed { error });
            }
        };
        if let Cache::Creating(waiting) = std::mem::replace(&mut self.cache, Cache::Ready(cache)) {
            for (worker, command) in waiting {
                self.send_now(worker, command);
            }
        }
        self.take_event()
    }

    pub(super) fn publish(&mut self, fact: Fact) {
        if let Some(job) = Job::of(&fact) {
            self.record(job);
        }
        if let Some(entry) = JournalEntry::of(&fact) {
            self.happened(entry);
        }
        self.observers.apply(&fact);
        self.show();
    }

    pub(super) fn show(&mut self) {
        let entries = self.observers.take_entries();
        if !entries.is_empty() {
            self.record(Job::File(LargeFile::Events(entries)));
        }
    }

    pub(super) fn record(&mut self, job: Job) {
        let Some(recorder) = &self.recorder else {
            return tracing::debug!("the run is over, and the recorder closed");
        };
        if let Err(error) = recorder.hand_over(job) {
            let error = error.to_string();
            self.events.push_back(Event::StoreFailed { error });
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

    pub(super) fn corrupt_checkpoint(&mut self, reason: &str) {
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
            Recorded::Best { epoch } => Some(Event::BestStored { epoch }),
            Recorded::Checkpoint {
                position,
                bytes,
                seconds,
            } => {
                self.happened(JournalEntry::Checkpoint {
                    epoch: position.epoch,
                    completed: position.completed,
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
                    self.corrupt_checkpoint(&corrupt.to_string());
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
            // A missing image does not fail the run.
            Recorded::NoImage { image, reason } => {
                self.observers
                    .say(&format!("cannot create {image}: {reason}"));
                None
            }
            Recorded::NoEvents { reason } => {
                self.observers.say(&format!(
                    "stopped writing TensorBoard event files: {reason}"
                ));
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
        if let Some(render) = self.observers.draw_curves(outcome) {
            self.record(Job::File(LargeFile::Image(CURVES, render)));
        }
        if let Some(render) = self.observers.draw_lr_finder() {
            self.record(Job::File(LargeFile::Image(LR_FINDER, render)));
        }
        for (name, text) in self.observers.descriptions(outcome) {
            self.record(Job::Description(name, text));
        }
        if *outcome != Ok(StopReason::ModelSelected) {
            self.happened(JournalEntry::ended(outcome));
        }
        self.recorder = None;
    }
}
