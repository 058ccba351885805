//! A study as a pure state machine: `Study::step(now, Event) -> Vec<Action>`.
//!
//! A study trains several *candidates* on one pool of workers. Each candidate is an ordinary [`Run`](crate::Run) with
//! fixed settings, which recovers from the loss of a worker by itself. The study only decides where and when a candidate
//! trains, and when it is given up:
//!
//! ```text
//! Waiting ──a group of workers is idle──▶ Running ──its run has ended──▶ Closing ──finished or failed──▶ Ended
//!    ▲                                                                      │
//!    └──────────────────────── interrupted, or too few workers were left ───┘
//! ```
//!
//! A candidate that starts again resumes from its checkpoint, so its result depends neither on its workers nor on the
//! other candidates. [`rank`] then orders the results.

mod folds;
mod pool;
mod ranking;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::time::Duration;

pub use folds::{FoldEpochs, pooled_epoch};
use pool::Pool;
pub use pool::Worker;
pub use ranking::{Score, Standing, rank};

use crate::event::{Now, Position};

/// The number of runs in a row that may lose their workers without progress before their candidate is given up.
const MAX_ATTEMPTS: u32 = 3;
/// The time for which a remote worker without a session counts as being between two candidates.
pub const RETURN_TIME: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StudySpec {
    /// The number of workers that train one candidate, data-parallel. They are all local or all remote.
    pub group: usize,
    /// The size to which a group of remote workers grows if further ones join and no candidate is waiting for them.
    pub max_group: usize,
    /// The number of workers that the coordinator can start on its own machine.
    pub local_workers: u32,
    /// The number of remote workers to wait for, so that each can return to the candidate whose state it retains.
    pub expected_workers: usize,
    pub max_remote_workers: usize,
    /// The time to wait for the expected workers, and for a new one after the last has left.
    pub rejoin_timeout: Duration,
    /// The time to wait for the first worker, or `None` for no limit.
    pub start_timeout: Option<Duration>,
    /// The number of times that a worker of a candidate may be replaced without progress.
    pub max_restarts: u32,
    pub deadline: Option<Deadline>,
}

/// The time limit of a whole study.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Deadline {
    pub at: Now,
    /// The number of candidates that divide the time. The others follow them, and are linear probes, which are brief.
    pub fine_tunings: usize,
}

/// What is known of a candidate when a study starts or resumes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Past {
    /// The candidate has yet to end. If it has trained on local workers, these may have survived and still hold their
    /// devices.
    Open {
        local_workers: Vec<u32>,
    },
    Ended,
}

/// How the run of a candidate has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ending {
    Finished,
    /// The candidate is at fault: it has diverged, for example.
    Failed,
    /// The candidate does not fit into the memory of its workers, or they cannot load it. Others may.
    Unfit,
    Interrupted,
    /// Too few workers were left. They or the candidate may be at fault.
    LostWorkers,
    /// Every candidate would meet the same error, such as a full disk.
    Fatal,
}

/// Candidates are identified by their index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Event {
    /// A remote worker has opened a session. It may retain the state of its `former` candidate.
    Joined {
        worker: u64,
        /// What all sessions of the worker have in common.
        process: u64,
        /// What the workers of one machine have in common.
        machine: u64,
        former: Option<usize>,
    },
    /// The session of a remote worker has ended, which it also does after each candidate.
    Left {
        worker: u64,
    },
    Reached {
        candidate: usize,
        position: Position,
    },
    /// A candidate's run needs its workers no longer, but may still be writing its results.
    Released {
        candidate: usize,
    },
    Ended {
        candidate: usize,
        ending: Ending,
    },
    Interrupt,
    Tick,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Start or resume the run of a candidate.
    Start {
        candidate: usize,
        workers: Vec<Worker>,
        /// The time that this run may take, so that it and the waiting candidates end by the deadline.
        time: Option<Duration>,
    },
    /// Give a running candidate a further remote worker.
    Assign { candidate: usize, worker: u64 },
    /// Send a remote worker away, because the study has enough.
    Refuse { worker: u64 },
    /// Interrupt the run of a candidate.
    Stop { candidate: usize },
    /// The last ending of a candidate is final. Unless that was [`Ending::Finished`], the candidate has failed.
    Record { candidate: usize },
    /// No candidate is running, and none will start.
    End(StudyEnd),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StudyEnd {
    /// Every candidate has finished or failed.
    Complete,
    Interrupted,
    NoWorkers,
    /// The run of this candidate had a [fatal](Ending::Fatal) error.
    Fatal {
        candidate: usize,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CandidateState {
    Waiting,
    Running { is_remote: bool },
    Closing,
    Ended,
}

#[derive(Debug)]
struct Candidate {
    state: CandidateState,
    /// The local workers of its last run.
    local_workers: Vec<u32>,
    /// The local workers on which its runs have failed. Their devices may be broken.
    avoided: BTreeSet<u32>,
    /// The same two for the processes of remote workers.
    processes: Vec<u64>,
    avoided_processes: BTreeSet<u64>,
    was_unfit: bool,
    furthest: Option<Position>,
    /// The remote workers and the runs that it has lost since it last got further.
    lost_workers: u32,
    lost_runs: u32,
    /// Whether its run is being stopped because it keeps losing workers.
    is_given_up: bool,
}

#[derive(Debug)]
pub struct Study {
    spec: StudySpec,
    candidates: Vec<Candidate>,
    pool: Pool,
    /// Whether the wait for the expected workers is over.
    has_gathered: bool,
    /// The last time at which the pool had a worker.
    last_staffed: Option<Now>,
    /// The remote processes that candidates have released. They enlarge no group, or its result would depend on the
    /// order in which the candidates finish.
    released: BTreeSet<u64>,
    /// The time until which the last released workers are expected back.
    returning_until: Now,
    /// The reason why the study ends before all its candidates have.
    stopping: Option<StudyEnd>,
    is_over: bool,
    out: Vec<Action>,
}

impl Study {
    pub fn new(spec: StudySpec, candidates: impl IntoIterator<Item = Past>) -> Self {
        let candidate = |past| {
            let (state, local_workers) = match past {
                Past::Open { local_workers } => (CandidateState::Waiting, local_workers),
                Past::Ended => (CandidateState::Ended, Vec::new()),
            };
            Candidate {
                state,
                local_workers,
                avoided: BTreeSet::new(),
                processes: Vec::new(),
                avoided_processes: BTreeSet::new(),
                was_unfit: false,
                furthest: None,
                lost_workers: 0,
                lost_runs: 0,
                is_given_up: false,
            }
        };
        Self {
            candidates: candidates.into_iter().map(candidate).collect(),
            pool: Pool::new(spec.local_workers),
            has_gathered: false,
            last_staffed: None,
            released: BTreeSet::new(),
            returning_until: Now::ZERO,
            stopping: None,
            is_over: false,
            out: Vec::new(),
            spec,
        }
    }

    /// Handles one event, and returns the actions to perform. After an [`Action::End`], all events are ignored.
    pub fn step(&mut self, now: Now, event: Event) -> Vec<Action> {
        if !self.is_over {
            self.on_event(now, event);
            self.watch_pool(now);
            if self.has_gathered && self.stopping.is_none() {
                // A running candidate gets replacements before a new one gets workers.
                self.fill_groups(self.spec.group);
                self.start_candidates(now);
                if self
                    .with(|state| state == CandidateState::Waiting)
                    .is_empty()
                {
                    self.fill_groups(self.spec.max_group);
                }
            }
            self.end_if_idle();
        }
        std::mem::take(&mut self.out)
    }

    fn on_event(&mut self, now: Now, event: Event) {
        match event {
            Event::Joined { worker, .. } if self.pool.remote() >= self.spec.max_remote_workers => {
                self.out.push(Action::Refuse { worker });
            }
            Event::Joined {
                worker,
                process,
                machine,
                former,
            } => self.pool.join(worker, process, machine, former),
            Event::Left { worker } => {
                if let Some(candidate) = self.pool.leave(worker) {
                    self.on_lost_worker(candidate);
                }
            }
            Event::Reached {
                candidate,
                position,
            } => {
                let candidate = &mut self.candidates[candidate];
                if Some(position) > candidate.furthest {
                    candidate.furthest = Some(position);
                    (candidate.lost_workers, candidate.lost_runs) = (0, 0);
                }
            }
            Event::Released { candidate } => {
                self.candidates[candidate].state = CandidateState::Closing;
                self.release(now, candidate);
            }
            Event::Ended { candidate, ending } => {
                self.release(now, candidate);
                self.on_ended(candidate, ending);
            }
            Event::Interrupt => self.stop(StudyEnd::Interrupted),
            Event::Tick => {}
        }
    }

    /// A candidate that kills its workers, as by exhausting their memory, must not get new ones for ever.
    fn on_lost_worker(&mut self, index: usize) {
        // The workers also leave once when the run ends in order.
        let limit = (self.spec.max_restarts + 1) * self.spec.max_group as u32;
        let candidate = &mut self.candidates[index];
        candidate.lost_workers += 1;
        if candidate.lost_workers > limit && self.stopping.is_none() && !candidate.is_given_up {
            candidate.is_given_up = true;
            self.out.push(Action::Stop { candidate: index });
        }
    }

    fn release(&mut self, now: Now, index: usize) {
        self.pool.release(index);
        self.released.extend(&self.candidates[index].processes);
        self.returning_until = now + RETURN_TIME;
    }

    fn on_ended(&mut self, index: usize, ending: Ending) {
        let has_others =
            self.spec.local_workers as usize + self.spec.max_remote_workers > self.spec.group;
        let candidate = &mut self.candidates[index];
        if matches!(ending, Ending::LostWorkers | Ending::Unfit) && self.stopping.is_none() {
            candidate.lost_runs += u32::from(ending == Ending::LostWorkers);
            candidate.avoided.extend(candidate.local_workers.drain(..));
            candidate
                .avoided_processes
                .extend(candidate.processes.drain(..));
        }
        let is_final = match ending {
            Ending::Finished | Ending::Failed => true,
            // A device whose memory another program holds would otherwise fail one candidate after another.
            Ending::Unfit => std::mem::replace(&mut candidate.was_unfit, true) || !has_others,
            Ending::Interrupted | Ending::LostWorkers => {
                candidate.is_given_up || candidate.lost_runs >= MAX_ATTEMPTS
            }
            Ending::Fatal => false,
        };
        candidate.state = if is_final {
            CandidateState::Ended
        } else {
            CandidateState::Waiting
        };
        if is_final {
            self.out.push(Action::Record { candidate: index });
        } else if ending == Ending::Fatal {
            self.stop(StudyEnd::Fatal { candidate: index });
        }
    }

    fn stop(&mut self, end: StudyEnd) {
        if self.stopping.is_none() {
            self.stopping = Some(end);
            let running = self.with(|state| {
                matches!(
                    state,
                    CandidateState::Running { .. } | CandidateState::Closing
                )
            });
            self.out.extend(
                running
                    .into_iter()
                    .map(|candidate| Action::Stop { candidate }),
            );
        }
    }

    /// Ends the wait for the expected workers, or the study if it has been without any for too long.
    fn watch_pool(&mut self, now: Now) {
        self.has_gathered |=
            self.pool.remote() >= self.spec.expected_workers || now >= self.spec.rejoin_timeout;
        let deadline = match self.last_staffed {
            Some(time) => Some(time + self.spec.rejoin_timeout),
            None => self.spec.start_timeout,
        };
        if self.spec.local_workers > 0 || self.pool.remote() > 0 {
            self.last_staffed = Some(now);
        } else if deadline.is_some_and(|deadline| now >= deadline) {
            self.stop(StudyEnd::NoWorkers);
        }
    }

    /// Gives idle remote workers to the running candidates that have fewer than `size`.
    fn fill_groups(&mut self, size: usize) {
        for index in self.with(|state| state == CandidateState::Running { is_remote: true }) {
            for worker in self.pool.idle_remote(index) {
                let (candidate, present) =
                    (&mut self.candidates[index], self.pool.working_for(index));
                let Some(process) = self.pool.process_of(worker) else {
                    continue;
                };
                let is_unwanted = candidate.avoided_processes.contains(&process)
                    || present >= self.spec.group && self.released.contains(&process);
                let is_welcome = !is_unwanted || candidate.processes.contains(&process);
                if present < size && is_welcome && !candidate.is_given_up {
                    candidate.processes.push(process);
                    self.pool.assign(Worker::Remote(worker), index);
                    self.out.push(Action::Assign {
                        candidate: index,
                        worker,
                    });
                }
            }
        }
    }

    fn start_candidates(&mut self, now: Now) {
        let mut waiting = self.with(|state| state == CandidateState::Waiting);
        // Those whose workers may have survived choose first.
        waiting.sort_by_key(|index| {
            self.candidates[*index].local_workers.is_empty() && !self.pool.retains(*index)
        });
        for index in waiting {
            let Some(workers) = self
                .local_group(index)
                .or_else(|| self.remote_group(now, index))
            else {
                continue;
            };
            let time = self.time_for(now, index);
            let candidate = &mut self.candidates[index];
            candidate.local_workers = workers.iter().filter_map(Worker::local).collect();
            let process = |worker: &Worker| self.pool.process_of(worker.remote()?);
            candidate.processes = workers.iter().filter_map(process).collect();
            let is_remote = candidate.local_workers.is_empty();
            candidate.state = CandidateState::Running { is_remote };
            workers
                .iter()
                .for_each(|worker| self.pool.assign(*worker, index));
            self.out.push(Action::Start {
                candidate: index,
                workers,
                time,
            });
        }
    }

    /// Divides the time that is left by the number of times that the pool must be filled with waiting candidates.
    fn time_for(&self, now: Now, index: usize) -> Option<Duration> {
        let deadline = self
            .spec
            .deadline
            .filter(|deadline| index < deadline.fine_tunings)?;
        let mut waiting = self.with(|state| state == CandidateState::Waiting);
        waiting.retain(|other| *other < deadline.fine_tunings);
        let returning = if now < self.returning_until {
            self.spec.expected_workers
        } else {
            0
        };
        let workers = self.spec.local_workers as usize + self.pool.remote().max(returning);
        let places = (workers / self.spec.group).max(1);
        Some(deadline.at.saturating_sub(now) / waiting.len().div_ceil(places) as u32)
    }

    fn local_group(&self, index: usize) -> Option<Vec<Worker>> {
        let (candidate, all) = (&self.candidates[index], self.spec.local_workers as usize);
        let size = self.spec.group.min(all).max(1);
        let mut idle = self.pool.idle_local();
        if all - candidate.avoided.len() >= size {
            idle.retain(|worker| !candidate.avoided.contains(worker));
        }
        idle.sort_by_key(|worker| !candidate.local_workers.contains(worker));
        Some(
            idle.get(..size)?
                .iter()
                .copied()
                .map(Worker::Local)
                .collect(),
        )
    }

    /// Returns a whole group, or a part of one if nothing else is running. The rest may be about to return.
    fn remote_group(&self, now: Now, index: usize) -> Option<Vec<Worker>> {
        let (mut idle, avoided) = (
            self.pool.idle_remote(index),
            &self.candidates[index].avoided_processes,
        );
        let is_suspect = |worker: &u64| {
            self.pool
                .process_of(*worker)
                .is_some_and(|process| avoided.contains(&process))
        };
        let others_will_return = now < self.returning_until
            || !self
                .with(|state| {
                    matches!(
                        state,
                        CandidateState::Running { .. } | CandidateState::Closing
                    )
                })
                .is_empty();
        if others_will_return || !idle.iter().all(is_suspect) {
            idle.retain(|worker| !is_suspect(worker));
        }
        let is_alone = self
            .with(|state| matches!(state, CandidateState::Running { .. }))
            .is_empty();
        let fewest = if is_alone { 1 } else { self.spec.group };
        let workers = idle
            .iter()
            .take(self.spec.group)
            .copied()
            .map(Worker::Remote);
        (idle.len() >= fewest).then(|| workers.collect())
    }

    fn end_if_idle(&mut self) {
        let open = self.with(|state| state != CandidateState::Ended).len();
        let is_idle = open == self.with(|state| state == CandidateState::Waiting).len();
        let end = match self.stopping {
            // An interrupt also holds for what follows the study.
            None | Some(StudyEnd::NoWorkers) if open == 0 => Some(StudyEnd::Complete),
            stopping => stopping.filter(|_| is_idle),
        };
        self.is_over = end.is_some();
        self.out.extend(end.map(Action::End));
    }

    /// Returns the indices of the candidates whose state `matches`.
    fn with(&self, matches: impl Fn(CandidateState) -> bool) -> Vec<usize> {
        let all = 0..self.candidates.len();
        all.filter(|index| matches(self.candidates[*index].state))
            .collect()
    }
}
