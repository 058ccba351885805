//! The only task with access to a study's state machine. It feeds it with what the lobby and the candidates report, and
//! performs its actions. It never blocks on a disk or a worker.

use std::collections::BTreeMap;
use std::panic::resume_unwind;
use std::sync::Arc;
use std::time::{Duration, Instant};

use coordinator_core::event::Position;
use coordinator_core::study::{Action, Event, Past, Study, StudyEnd, StudySpec, Worker};
use coordinator_server::observe::Dashboard;
use coordinator_server::observe::study::StudyObservers;
use coordinator_server::rpc::lobby::{LobbyControl, Order, Visit};
use coordinator_server::rpc::run_service::RunService;
use report::scores::{format_value, loss};
use rundir::record::JournalEntry;
use rundir::study::{CandidateRecord, CandidateResult, StudyRecord};
use scoring::Metric;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::MissedTickBehavior;

use super::attempt::{Attempt, AttemptResult, Report};
use super::lineup::Lineup;
use super::publisher::Update;
use super::remote_workers::RemoteWorkers;

const TICK: Duration = Duration::from_millis(200);
/// The most of a time limit that a kill can leave uncounted.
const TIME_RECORD_INTERVAL: Duration = Duration::from_secs(5);

pub(crate) struct StudyDriver {
    pub(crate) record: StudyRecord,
    pub(crate) observers: StudyObservers,
    /// What each candidate's last attempt gives as its result.
    pub(crate) last_results: BTreeMap<usize, CandidateResult>,
    study: Study,
    lineup: Arc<Lineup>,
    began: Instant,
    /// The time up to which the record counts what the job has taken of its limit.
    counted_until: Instant,
    lobby: LobbyControl,
    workers: RemoteWorkers,
    running: BTreeMap<usize, AttemptHandle>,
    dashboards: BTreeMap<usize, Dashboard>,
    attempts: JoinSet<(usize, AttemptResult)>,
    reports: mpsc::UnboundedReceiver<(usize, Report)>,
    reporter: mpsc::UnboundedSender<(usize, Report)>,
    end: Option<StudyEnd>,
}

/// The driver's end of an attempt.
struct AttemptHandle {
    stop: mpsc::UnboundedSender<()>,
    service: Option<RunService>,
    /// The remote workers that join once the run has its `service`.
    waiting: Vec<u64>,
}

type Updates = mpsc::UnboundedSender<Update>;

impl StudyDriver {
    pub(crate) fn new(
        record: StudyRecord,
        lineup: Arc<Lineup>,
        lobby: LobbyControl,
        observers: StudyObservers,
    ) -> Self {
        let config = &lineup.config;
        let spec = StudySpec {
            group: lineup.group(),
            max_group: lineup.max_group,
            local_workers: config.local_workers() as u32,
            expected_workers: if config.no_spawn { config.workers } else { 0 },
            max_remote_workers: config.max_workers + config.all_spares() - config.local_workers(),
            rejoin_timeout: config.rejoin_timeout.max(config.grace),
            start_timeout: config.start_timeout,
            max_restarts: config.max_restarts,
            deadline: record
                .seconds_taken
                .and_then(|taken| lineup.deadline(Duration::from_secs(taken))),
        };
        let past = |candidate: &CandidateRecord| match candidate.result {
            Some(_) => Past::Ended,
            None => Past::Open {
                local_workers: candidate.local_workers.clone(),
            },
        };
        let (reporter, reports) = mpsc::unbounded_channel();
        Self {
            study: Study::new(spec, record.candidates.iter().map(past)),
            record,
            observers,
            last_results: BTreeMap::new(),
            lineup,
            began: Instant::now(),
            counted_until: Instant::now(),
            lobby,
            workers: RemoteWorkers::default(),
            running: BTreeMap::new(),
            dashboards: BTreeMap::new(),
            attempts: JoinSet::new(),
            reports,
            reporter,
            end: None,
        }
    }

    /// Runs the study until it ends. It stops early if the `publisher` does.
    pub(crate) async fn drive(
        &mut self,
        interrupts: &mut mpsc::UnboundedReceiver<()>,
        publisher: Updates,
    ) -> StudyEnd {
        let entry = JournalEntry::Study {
            candidates: self.record.candidates.len(),
            workers_per_candidate: self.lineup.group(),
        };
        self.happened(entry, &publisher);
        let mut ticks = tokio::time::interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let events = tokio::select! {
                // An attempt's reports come before its end.
                biased;
                Some(()) = interrupts.recv() => vec![Event::Interrupt],
                Some((index, report)) = self.reports.recv() => self.on_report(index, report, &publisher),
                Some(ended) = self.attempts.join_next() => {
                    let (index, result) = ended.unwrap_or_else(|error| resume_unwind(error.into_panic()));
                    self.on_ended(index, result, &publisher)
                }
                Some(visit) = self.lobby.visits.recv() => self.on_visit(visit),
                _ = ticks.tick() => self.on_tick(&publisher),
            };
            for event in events {
                for action in self.study.step(self.began.elapsed(), event) {
                    self.perform(action, &publisher);
                }
            }
            if let Some(end) = self.end {
                return end;
            }
        }
    }

    /// Tells the remote workers to exit, as soon as each has come back from its last candidate.
    pub(crate) async fn dismiss_workers(&mut self) {
        while self.workers.dismiss() {
            if let Ok(Some(visit)) = tokio::time::timeout(TICK, self.lobby.visits.recv()).await {
                self.on_visit(visit);
            }
        }
    }

    fn on_tick(&mut self, publisher: &Updates) -> Vec<Event> {
        if let Some(taken) = &mut self.record.seconds_taken
            && self.counted_until.elapsed() >= TIME_RECORD_INTERVAL
        {
            *taken += TIME_RECORD_INTERVAL.as_secs();
            self.counted_until += TIME_RECORD_INTERVAL;
            send(publisher, Update::Record(self.record.clone()));
        }
        let workers = self.lineup.config.local_workers() + self.workers.count();
        self.observers.tick(&self.record, &self.dashboards, workers);
        let reached = |(index, dashboard): (&usize, &Dashboard)| {
            let status = dashboard.status.borrow();
            Event::Reached {
                candidate: *index,
                position: Position {
                    epoch: status.epoch,
                    completed: status.step as u32,
                },
            }
        };
        let last = if publisher.is_closed() {
            Event::Interrupt
        } else {
            Event::Tick
        };
        self.dashboards.iter().map(reached).chain([last]).collect()
    }

    fn on_visit(&mut self, visit: Visit) -> Vec<Event> {
        match visit {
            Visit::Arrived(arrival) => {
                let joined = Event::Joined {
                    worker: arrival.session,
                    process: arrival.process,
                    machine: arrival.machine,
                    former: arrival
                        .former
                        .as_ref()
                        .and_then(|id| self.lineup.index_of(id)),
                };
                let left = self
                    .workers
                    .arrive(arrival)
                    .map(|worker| Event::Left { worker });
                left.into_iter().chain([joined]).collect()
            }
            Visit::Left(worker) => {
                self.workers.leave(worker);
                vec![Event::Left { worker }]
            }
        }
    }

    fn on_report(&mut self, index: usize, report: Report, publisher: &Updates) -> Vec<Event> {
        match report {
            Report::Opened(service, dashboard) => {
                let id = self.lineup.run_id(index);
                self.lobby
                    .runs
                    .send_modify(|runs| drop(runs.insert(id, service.clone())));
                self.dashboards.insert(index, dashboard);
                self.running
                    .entry(index)
                    .and_modify(|handle| handle.service = Some(service));
                self.hand_out_workers(index);
                send(publisher, Update::Opened(index));
            }
            Report::Incident(entry) => self.observers.incident(index, &entry),
            Report::Released => {
                self.release(index);
                return vec![Event::Released { candidate: index }];
            }
        }
        Vec::new()
    }

    fn on_ended(
        &mut self,
        index: usize,
        (ending, result): AttemptResult,
        publisher: &Updates,
    ) -> Vec<Event> {
        self.release(index);
        self.running.remove(&index);
        if matches!(result, CandidateResult::Finished(_)) {
            send(publisher, Update::Opened(index));
        }
        self.last_results.insert(index, result);
        vec![Event::Ended {
            candidate: index,
            ending,
        }]
    }

    fn release(&mut self, index: usize) {
        let id = self.lineup.run_id(index);
        self.lobby.runs.send_modify(|runs| drop(runs.remove(&id)));
        self.dashboards.remove(&index);
        let unused = self
            .running
            .get_mut(&index)
            .map(|handle| std::mem::take(&mut handle.waiting));
        unused
            .into_iter()
            .flatten()
            .for_each(|worker| self.workers.send(worker, None));
    }

    fn hand_out_workers(&mut self, index: usize) {
        if let Some(AttemptHandle {
            service: Some(service),
            waiting,
            ..
        }) = self.running.get_mut(&index)
        {
            for worker in waiting.drain(..) {
                self.workers
                    .send(worker, Some(Order::Join(service.clone())));
            }
        }
    }

    fn perform(&mut self, action: Action, publisher: &Updates) {
        match action {
            Action::Start {
                candidate,
                workers,
                time,
            } => self.start(candidate, &workers, time, publisher),
            Action::Assign { candidate, worker } => {
                self.running
                    .entry(candidate)
                    .and_modify(|handle| handle.waiting.push(worker));
                self.hand_out_workers(candidate);
            }
            Action::Refuse { worker } => {
                let reason = "the study has all its workers; --max-workers admits more";
                self.observers
                    .progress
                    .say(&format!("refused a worker: {reason}"));
                self.workers
                    .send(worker, Some(Order::Refuse(reason.to_owned())));
            }
            Action::Stop { candidate } => {
                // Sending fails if the attempt has just ended.
                let _ = self
                    .running
                    .get(&candidate)
                    .map(|handle| handle.stop.send(()));
            }
            Action::Record { candidate } => self.record_result(candidate, publisher),
            Action::End(end) => self.end = Some(end),
        }
    }

    fn start(
        &mut self,
        index: usize,
        workers: &[Worker],
        time: Option<Duration>,
        publisher: &Updates,
    ) {
        let local_workers = Vec::from_iter(workers.iter().filter_map(Worker::local));
        let waiting = Vec::from_iter(workers.iter().filter_map(Worker::remote));
        let processors = std::thread::available_parallelism().map_or(1, usize::from);
        let max_threads = match waiting.is_empty() {
            true => (processors / self.lineup.busy_local_workers()).max(1) as u32,
            false => self.workers.max_threads(&waiting),
        };
        self.record.candidates[index]
            .local_workers
            .clone_from(&local_workers);
        send(publisher, Update::Record(self.record.clone()));
        self.happened(event(index, "started", self.record.title(index)), publisher);
        let attempt = Attempt {
            lineup: Arc::clone(&self.lineup),
            study: self.record.clone(),
            index,
            local_workers,
            max_threads,
            time,
            reports: self.reporter.clone(),
        };
        let (stop, interrupts) = mpsc::unbounded_channel();
        self.running.insert(
            index,
            AttemptHandle {
                stop,
                service: None,
                waiting,
            },
        );
        self.attempts
            .spawn(async move { (index, attempt.run(interrupts).await) });
    }

    fn record_result(&mut self, index: usize, publisher: &Updates) {
        let result = self.last_results.remove(&index);
        let entry = result.as_ref().map(|result| match result {
            CandidateResult::Failed { reason, .. } => event(index, "failed", reason.clone()),
            CandidateResult::Finished(figures) => {
                let metric = figures
                    .ranked_by
                    .unwrap_or(Metric::headline(self.lineup.config.layout.objective()));
                let (title, value) = (metric.title(), format_value(metric, figures.metric));
                event(
                    index,
                    "finished",
                    format!("validation loss {}, {title} {value}", loss(figures.loss)),
                )
            }
        });
        self.record.candidates[index].result = result;
        self.record.is_migrating &= index != 0;
        send(publisher, Update::Record(self.record.clone()));
        entry
            .into_iter()
            .for_each(|entry| self.happened(entry, publisher));
    }

    fn happened(&mut self, entry: JournalEntry, publisher: &Updates) {
        self.observers.happened(&entry);
        send(publisher, Update::Event(entry));
    }
}

pub(crate) fn event(index: usize, state: &str, text: String) -> JournalEntry {
    JournalEntry::Candidate {
        number: index + 1,
        state: state.to_owned(),
        text,
    }
}

fn send(publisher: &Updates, update: Update) {
    // If the publisher has failed, the next tick stops the study, and its error is reported.
    let _ = publisher.send(update);
}
