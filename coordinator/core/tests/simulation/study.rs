//! Runs studies under random schedules, in which workers die, coordinators are killed, and messages are late.
//!
//! A simulated candidate needs a number of ticks on its workers, and keeps them when it starts again, as a run does by
//! its checkpoints. The invariants are asserted as the actions are performed.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use coordinator_core::event::{Now, Position};
use coordinator_core::study::*;
use protocol::SplitMix64;

#[derive(Clone, Copy, PartialEq, Debug)]
enum Kind {
    Sound,
    Diverges,
    TooLarge,
    KillsItsWorkers,
}

#[derive(Default)]
struct Attempt {
    workers: Vec<Worker>,
    is_stopped: bool,
    ticks_without_workers: u32,
}

struct World {
    random: SplitMix64,
    spec: StudySpec,
    study: Study,
    began: u64,
    now: u64,
    kinds: Vec<Kind>,
    ticks_left: Vec<u32>,
    /// What survives the coordinator: the local workers of each candidate, and whether each that ended has finished.
    pasts: Vec<Past>,
    recorded: BTreeMap<usize, bool>,
    running: BTreeMap<usize, Attempt>,
    endings: BTreeMap<usize, Ending>,
    /// The events on their way to the study, in order.
    events: VecDeque<Event>,
    sessions: BTreeSet<u64>,
    /// The remote workers that are between two sessions, each with its former candidate.
    returning: Vec<Option<usize>>,
    next_session: u64,
    /// The candidates that have got further since their last fault. Only these get another.
    has_advanced: BTreeSet<usize>,
}

impl World {
    fn new(seed: u64) -> Self {
        let mut random = SplitMix64::keyed(&[seed]);
        let (workers, candidates) = (1 + random.below(8) as usize, 1 + random.below(12) as usize);
        let remote = if random.below(2) == 0 { workers } else { 0 };
        let group = 1 + random.below(workers as u64) as usize;
        let spec = StudySpec {
            group,
            max_group: group + random.below(2) as usize,
            local_workers: (workers - remote) as u32,
            expected_workers: remote,
            max_remote_workers: remote,
            rejoin_timeout: Duration::from_secs(100),
            start_timeout: None,
            max_restarts: 3,
            deadline: None,
        };
        let kinds = [
            Kind::Sound,
            Kind::Sound,
            Kind::Sound,
            Kind::Diverges,
            Kind::TooLarge,
            Kind::KillsItsWorkers,
        ];
        let pasts = vec![
            Past::Open {
                local_workers: Vec::new()
            };
            candidates
        ];
        Self {
            study: Study::new(spec.clone(), pasts.clone()),
            kinds: (0..candidates)
                .map(|_| kinds[random.below(6) as usize])
                .collect(),
            ticks_left: (0..candidates)
                .map(|_| 1 + random.below(20) as u32)
                .collect(),
            began: 0,
            now: 0,
            recorded: BTreeMap::new(),
            running: BTreeMap::new(),
            endings: BTreeMap::new(),
            events: VecDeque::new(),
            sessions: BTreeSet::new(),
            returning: vec![None; remote],
            next_session: 0,
            has_advanced: BTreeSet::new(),
            pasts,
            spec,
            random,
        }
    }

    fn happens(&mut self, one_in: u64) -> bool {
        self.random.below(one_in) == 0
    }

    fn disconnect(&mut self, worker: Worker, former: Option<usize>) {
        if let Some(worker) = worker
            .remote()
            .filter(|worker| self.sessions.remove(worker))
        {
            self.events.push_back(Event::Left { worker });
            self.returning.push(former);
        }
    }

    fn end(&mut self, candidate: usize, ending: Ending) {
        let attempt = self.running.remove(&candidate).unwrap();
        // The end of a session may overtake the end of its run.
        let is_overtaken = self.happens(2);
        self.events
            .extend((!is_overtaken).then_some(Event::Released { candidate }));
        attempt
            .workers
            .iter()
            .for_each(|worker| self.disconnect(*worker, None));
        self.events
            .extend(is_overtaken.then_some(Event::Released { candidate }));
        self.events.push_back(Event::Ended { candidate, ending });
        self.endings.insert(candidate, ending);
    }

    fn train(&mut self, candidate: usize) {
        let is_hit = self.happens(15) && self.has_advanced.remove(&candidate);
        let (attempt, kind) = (
            self.running.get_mut(&candidate).unwrap(),
            self.kinds[candidate],
        );
        let Some(last) = attempt.workers.last().copied() else {
            attempt.ticks_without_workers += 1;
            if attempt.is_stopped || attempt.ticks_without_workers > 50 {
                self.end(candidate, Ending::LostWorkers);
            }
            return;
        };
        if attempt.is_stopped {
            self.end(candidate, Ending::Interrupted);
        } else if (is_hit || kind == Kind::KillsItsWorkers) && last.local().is_some() {
            self.end(candidate, Ending::LostWorkers);
        } else if is_hit || kind == Kind::KillsItsWorkers {
            attempt.workers.pop();
            self.disconnect(last, None);
        } else if kind == Kind::TooLarge {
            self.end(candidate, Ending::Unfit);
        } else if self.ticks_left[candidate] == 0 {
            self.end(
                candidate,
                if kind == Kind::Sound {
                    Ending::Finished
                } else {
                    Ending::Failed
                },
            );
        } else {
            self.ticks_left[candidate] -= 1;
            self.has_advanced.insert(candidate);
            let position = Position::start_of(100 - self.ticks_left[candidate]);
            self.events.push_back(Event::Reached {
                candidate,
                position,
            });
        }
    }

    fn restart_coordinator(&mut self) {
        for (candidate, attempt) in std::mem::take(&mut self.running) {
            attempt
                .workers
                .iter()
                .for_each(|worker| self.disconnect(*worker, Some(candidate)));
        }
        self.returning
            .extend(std::mem::take(&mut self.sessions).iter().map(|_| None));
        self.events.clear();
        (self.study, self.began) = (Study::new(self.spec.clone(), self.pasts.clone()), self.now);
    }

    fn give(&mut self, candidate: usize, worker: Worker) {
        let mut busy = self.running.values().flat_map(|attempt| &attempt.workers);
        assert!(
            !busy.any(|other| *other == worker),
            "{worker:?} has two candidates"
        );
        match self.running.get_mut(&candidate) {
            _ if worker
                .remote()
                .is_some_and(|session| !self.sessions.contains(&session)) => {}
            Some(attempt) => {
                attempt.workers.push(worker);
                assert!(attempt.workers.len() <= self.spec.max_group);
            }
            None => self.disconnect(worker, None),
        }
    }

    /// Returns whether the study is complete.
    fn perform(&mut self, action: Action) -> bool {
        match action {
            Action::Start {
                candidate, workers, ..
            } => {
                assert!(
                    !self.recorded.contains_key(&candidate),
                    "{candidate} starts after its end"
                );
                assert!(self.running.insert(candidate, Attempt::default()).is_none());
                let local_workers = workers.iter().filter_map(Worker::local).collect();
                self.pasts[candidate] = Past::Open { local_workers };
                workers
                    .into_iter()
                    .for_each(|worker| self.give(candidate, worker));
            }
            Action::Assign { candidate, worker } => self.give(candidate, Worker::Remote(worker)),
            Action::Refuse { worker } => panic!("{worker} is one of the expected workers"),
            Action::Stop { candidate } => {
                self.running
                    .entry(candidate)
                    .and_modify(|attempt| attempt.is_stopped = true);
            }
            Action::Record { candidate } => {
                let has_finished = self.endings[&candidate] == Ending::Finished;
                assert_eq!(self.recorded.insert(candidate, has_finished), None);
                self.pasts[candidate] = Past::Ended;
            }
            Action::End(end) => {
                assert!(
                    self.running.is_empty(),
                    "the study has ended before its candidates"
                );
                match end {
                    StudyEnd::Complete => return true,
                    StudyEnd::Interrupted => self.restart_coordinator(),
                    end => panic!("{end:?}"),
                }
            }
        }
        false
    }

    /// Returns whether the study is complete.
    fn tick(&mut self) -> bool {
        self.now += 1;
        if self.happens(150) {
            self.restart_coordinator();
        } else if self.happens(150) {
            self.events.push_back(Event::Interrupt);
        }
        for former in std::mem::take(&mut self.returning) {
            if self.happens(2) {
                self.returning.push(former);
            } else {
                self.next_session += 1;
                self.sessions.insert(self.next_session);
                self.events.push_back(Event::Joined {
                    worker: self.next_session,
                    process: self.random.below(self.spec.max_remote_workers as u64),
                    machine: self.next_session % 2,
                    former,
                });
            }
        }
        Vec::from_iter(self.running.keys().copied())
            .into_iter()
            .for_each(|candidate| self.train(candidate));
        self.events.push_back(Event::Tick);
        while !self.happens(20)
            && let Some(event) = self.events.pop_front()
        {
            let actions = self
                .study
                .step(Now::from_secs(self.now - self.began), event);
            if actions.into_iter().any(|action| self.perform(action)) {
                return true;
            }
        }
        false
    }
}

#[test]
fn in_every_schedule_exactly_the_sound_candidates_finish() {
    for seed in 0..2000 {
        let mut world = World::new(seed);
        assert!((0..100_000).any(|_| world.tick()), "seed {seed} hangs");
        let sound = world.kinds.iter().map(|kind| *kind == Kind::Sound);
        assert_eq!(
            Vec::from_iter(world.recorded.into_values()),
            Vec::from_iter(sound),
            "seed {seed}"
        );
    }
}
