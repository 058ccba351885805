//! The simulated run directory and the recorder that writes it. One thread writes records in order, and
//! another writes large files in order. A crash loses whatever is not yet written.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use coordinator_core::budget::ValidatedEpoch;
use coordinator_core::event::{Event, ListedFile, Position};
use coordinator_core::run::{Former, Resumed, SplitPaths};

use super::cluster::{Blob, Cluster, Item};
use super::lineage::State;

/// The number of checkpoints to keep.
const KEEP: usize = 2;

#[derive(Default)]
pub(super) struct Disk {
    pub(super) files: Option<Vec<ListedFile>>,
    pub(super) split: Option<SplitPaths>,
    pub(super) epochs: Vec<ValidatedEpoch>,
    /// The milliseconds that earlier coordinators ran, according to their journal.
    pub(super) before: u64,
    pub(super) generation: u64,
    /// The epoch and the mark (a hash of all steps) of the stored best weights.
    pub(super) best: Option<(u32, u64)>,
    /// The stored checkpoints that are not corrupt.
    pub(super) checkpoints: BTreeMap<Position, State>,
    pub(super) was_corrupt: bool,
}

/// A job for the simulated recorder.
pub(super) enum Job {
    Files(Vec<ListedFile>),
    Split(SplitPaths),
    /// Records an epoch and the generation that completed it.
    Epoch(ValidatedEpoch, u64),
    /// Discards the checkpoints and epoch records after this position.
    RollBack(Position),
    Best(u32, u64),
    Checkpoint(State),
    Find,
}

impl Job {
    fn is_large_file(&self) -> bool {
        matches!(self, Self::Best(..) | Self::Checkpoint(_))
    }

    /// Whether this job must wait until all earlier large files are durable.
    fn waits_for_files(&self) -> bool {
        matches!(self, Self::RollBack(_) | Self::Find)
    }
}

/// One of the recorder's two writer threads.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Writer {
    Records,
    LargeFiles,
}

/// The recorder's queues of unwritten jobs.
#[derive(Default)]
pub(super) struct Jobs {
    /// The jobs in arrival order, including large files that have not yet moved to `files`.
    records: VecDeque<Job>,
    files: VecDeque<Job>,
    /// Whether the records thread is writing the first job of its queue.
    records_busy: bool,
    files_busy: bool,
}

impl Jobs {
    /// Moves large files from the front of `records` to `files`, and returns the threads that start a job.
    fn begin(&mut self) -> Vec<Writer> {
        while !self.records_busy
            && let Some(job) = self.records.pop_front_if(|job| job.is_large_file())
        {
            self.files.push_back(job);
        }
        let mut begin = Vec::new();
        if !self.files_busy && !self.files.is_empty() {
            self.files_busy = true;
            begin.push(Writer::LargeFiles);
        }
        let ready = |job: &Job| !job.waits_for_files() || self.files.is_empty();
        if !self.records_busy && self.records.front().is_some_and(ready) {
            self.records_busy = true;
            begin.push(Writer::Records);
        }
        begin
    }

    /// Marks a thread as idle, and returns the job that it has finished.
    fn end(&mut self, writer: Writer) -> Option<Job> {
        let (busy, jobs) = match writer {
            Writer::Records => (&mut self.records_busy, &mut self.records),
            Writer::LargeFiles => (&mut self.files_busy, &mut self.files),
        };
        *busy = false;
        jobs.pop_front()
    }

    /// Removes and returns all remaining jobs. Large files come first, since records may wait for them.
    pub(super) fn take(&mut self) -> impl Iterator<Item = Job> + use<> {
        let Self { records, files, .. } = std::mem::take(self);
        files.into_iter().chain(records)
    }

    pub(super) fn in_progress(&mut self) -> Vec<Job> {
        let file = self.files.pop_front_if(|_| self.files_busy);
        let record = self.records.pop_front_if(|_| self.records_busy);
        (self.files_busy, self.records_busy) = (false, false);
        file.into_iter().chain(record).collect()
    }
}

impl Disk {
    pub(super) fn newest(&self) -> Option<Position> {
        self.checkpoints.keys().next_back().copied()
    }

    /// Returns what the journal says about earlier coordinators. In the simulation, none ended in order.
    pub(super) fn former(&self) -> Former {
        Former {
            taken: Duration::from_millis(self.before),
            ended: false,
        }
    }

    pub(super) fn resumed(&self) -> Option<Resumed> {
        Some(Resumed {
            fingerprint: "same".to_owned(),
            split: self.split.clone()?,
            files: self.files.clone(),
            epochs: self.epochs.clone(),
            best_epoch: self.best.map(|(epoch, _)| epoch),
            checkpoint: self.newest(),
            generation: self.generation,
            former: self.former(),
            ..Resumed::default()
        })
    }
}

impl Cluster {
    /// Handles an uploaded blob. The coordinator drops a blob that it is not waiting for.
    pub(super) fn receive(&mut self, sid: usize, blob: Blob) {
        let session = &self.sessions[sid];
        let pid = session.pid;
        let alive = self.processes[pid].alive && self.processes[pid].session == Some(sid);
        if session.cut || !alive || Some(session.incarnation) != self.incarnation() {
            return;
        }
        let (Some(worker), Some(coordinator)) = (session.worker, &self.coordinator) else {
            return;
        };
        let job = match blob {
            Blob::Best(epoch, mark) if coordinator.run.awaits_best(worker, epoch) => {
                Some(Job::Best(epoch, mark))
            }
            Blob::Checkpoint(state) if coordinator.run.awaits_checkpoint(worker) => {
                Some(Job::Checkpoint(state))
            }
            _ => None,
        };
        self.log(|| format!("a blob of {worker} arrives, wanted: {}", job.is_some()));
        self.processes[pid].uploads -= 1;
        if let Some(job) = job {
            self.order(job);
            self.submit(Event::Uploaded { worker });
        }
        self.settled(pid);
    }

    pub(super) fn order(&mut self, job: Job) {
        self.jobs.records.push_back(job);
        self.begin_writing();
    }

    fn begin_writing(&mut self) {
        for writer in self.jobs.begin() {
            let delay = match self.between(0, 19) {
                // The disk may stall for longer than an epoch takes.
                0 => self.between(0, 2_000),
                1..6 => self.between(0, 500),
                _ => self.between(0, 60),
            };
            let slowness = match writer {
                Writer::Records => 0,
                Writer::LargeFiles => self.scenario.slow_writes,
            };
            self.after(delay + slowness, Item::Written(self.incarnations, writer));
        }
    }

    pub(super) fn written(&mut self, incarnation: u32, writer: Writer) {
        if Some(incarnation) != self.incarnation() {
            return;
        }
        let Some(job) = self.jobs.end(writer) else {
            return;
        };
        let answer = self.write(job);
        self.begin_writing();
        if let Some(event) = answer {
            let delay = self.between(0, 20);
            self.last_answer_at = self.last_answer_at.max(self.now + delay);
            self.at(self.last_answer_at, Item::Local(incarnation, event));
        }
    }

    /// Writes one job to the disk, and returns the event that answers the core, if there is one.
    pub(super) fn write(&mut self, job: Job) -> Option<Event> {
        let before = (self.disk.newest(), self.disk.best);
        let answer = self.apply(job);
        self.check_nothing_is_lost(before);
        answer
    }

    fn apply(&mut self, job: Job) -> Option<Event> {
        match job {
            Job::Files(files) => self.disk.files = Some(files),
            Job::Split(split) => self.disk.split = Some(split),
            Job::Epoch(epoch, generation) => {
                self.disk.epochs.push(epoch);
                self.disk.generation = generation;
            }
            Job::RollBack(position) => {
                self.disk.checkpoints.retain(|at, _| *at <= position);
                self.disk.epochs.truncate(position.epoch as usize - 1);
            }
            Job::Best(epoch, mark) => {
                self.disk.best = Some((epoch, mark));
                self.invariants.best_asked = None;
                return Some(Event::BestStored { epoch });
            }
            Job::Checkpoint(state) => {
                let position = state.position;
                self.disk.checkpoints.insert(position, state);
                while self.disk.checkpoints.len() > KEEP {
                    self.disk.checkpoints.pop_first();
                }
                return Some(Event::CheckpointStored { position });
            }
            Job::Find => {
                let position = self.disk.newest();
                return Some(Event::CheckpointFound { position });
            }
        }
        None
    }
}
