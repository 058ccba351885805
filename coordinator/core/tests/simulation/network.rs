//! Simulated sessions: an ordered stream in each direction, which has random delays and may break at any
//! time.

use coordinator_core::Command;
use coordinator_core::event::{Event, Heartbeat, Report, WorkerId};
use worker_control::{Effect, Session as Link};

use super::cluster::{Cluster, Item};
use super::process::{Doing, Kind};
use super::wire;

/// The milliseconds for which a worker tries to reconnect to the coordinator.
const HOLD: u64 = 30_000;

#[derive(Default)]
pub(super) struct Session {
    pub(super) pid: usize,
    pub(super) incarnation: u32,
    pub(super) worker: Option<WorkerId>,
    /// Whether the coordinator still reads this session.
    pub(super) heard: bool,
    /// Whether the connection is cut, so that messages in flight are lost.
    pub(super) cut: bool,
    /// Whether the worker has received an answer to its registration.
    answered: bool,
    last_up: u64,
    last_down: u64,
    pub(super) last_upload: u64,
    /// Whether the core has received this worker's scan, which says what state it retains.
    pub(super) scanned: bool,
    pub(super) prepared: bool,
}

impl Cluster {
    pub(super) fn session_of(&self, pid: usize) -> Option<&Session> {
        Some(&self.sessions[self.processes[pid].session?])
    }

    /// Returns the milliseconds of silence after which either side closes a session: a ping is sent after 2 s.
    pub(super) fn longest_silence(&self) -> u64 {
        2_000 + self.scenario.spec.grace.as_millis() as u64
    }

    fn delay(&mut self) -> u64 {
        match self.between(0, 39) {
            0 => self.between(0, 2_000),
            1..4 => self.between(0, 200),
            _ => self.between(0, 15),
        }
    }

    pub(super) fn connect(&mut self, pid: usize) {
        let process = &self.processes[pid];
        if !process.alive || process.session.is_some() {
            return;
        }
        let Some(incarnation) = self.incarnation() else {
            return self.after_between(100, 400, Item::Connect(pid));
        };
        let (sid, last_up) = (self.sessions.len(), self.now + self.delay());
        self.sessions.push(Session {
            pid,
            incarnation,
            heard: true,
            last_up,
            ..Session::default()
        });
        self.processes[pid].session = Some(sid);
        self.at(last_up, Item::Register(sid));
    }

    pub(super) fn register(&mut self, sid: usize) {
        let session = &self.sessions[sid];
        if session.cut || Some(session.incarnation) != self.incarnation() {
            return;
        }
        let pid = session.pid;
        let local_rank = self.processes[pid].local_rank;
        let coordinator = self.coordinator.as_mut().unwrap();
        let worker = WorkerId(coordinator.next_name);
        coordinator.next_name += 1;
        coordinator.sessions.insert(worker, sid);
        self.sessions[sid].worker = Some(worker);
        // A rogue client may claim another worker's local rank.
        self.submit(Event::Joined {
            worker,
            host: format!("host-{}", pid % 3),
            pid: pid as u32,
            instance: pid as u64,
            local_rank,
        });
    }

    /// Sends an event from a process to the coordinator, after a random delay.
    pub(super) fn up(&mut self, pid: usize, event: impl FnOnce(WorkerId) -> Event) {
        let Some(sid) = self.processes[pid].session else {
            return;
        };
        let delay = self.delay();
        let session = &mut self.sessions[sid];
        let Some(worker) = session.worker else {
            return;
        };
        session.last_up = session.last_up.max(self.now + delay);
        let at = session.last_up;
        self.at(at, Item::Up(sid, event(worker)));
    }

    pub(super) fn receive_up(&mut self, sid: usize, event: Event) {
        let session = &mut self.sessions[sid];
        if session.cut || !session.heard || Some(session.incarnation) != self.incarnation() {
            return;
        }
        let scanned = matches!(event, Event::Scanned { .. });
        let prepared = matches!(event, Event::Reported(_, Report::Prepared(_)))
            || matches!(&event, Event::Scanned { scan, .. }
                if scan.state.prepared && scan.state.retained.is_some());
        self.record(&event);
        self.inject_due(&event);
        let session = &mut self.sessions[sid];
        session.scanned |= scanned;
        session.prepared |= prepared;
        self.deliver(event);
        if self.scenario.redelivers && self.one_in(8) {
            self.repeat_an_old_message();
        }
    }

    pub(super) fn down(&mut self, sid: usize, command: Command) {
        let delay = self.delay();
        let session = &mut self.sessions[sid];
        session.last_down = session.last_down.max(self.now + delay);
        let at = session.last_down;
        self.at(at, Item::Down(sid, command));
    }

    /// Delivers a command from the coordinator to a worker's agent.
    pub(super) fn receive_down(&mut self, sid: usize, command: Command) {
        let session = &mut self.sessions[sid];
        let pid = session.pid;
        if session.cut || !self.processes[pid].alive || self.processes[pid].session != Some(sid) {
            return;
        }
        let first = !std::mem::replace(&mut session.answered, true);
        let process = &mut self.processes[pid];
        if process.kind == Kind::Rogue {
            if first && command == Command::Registered {
                self.after(1, Item::Rogue(sid));
            } else if matches!(command, Command::Shutdown { .. }) {
                self.end_process(pid, false);
            }
            return;
        }
        if first {
            if command != Command::Registered {
                return self.end_process(pid, false);
            }
            process.link = Some(Link::open(&mut process.inbox));
            self.after(1_000, Item::Heartbeat(sid));
            return self.notify(pid);
        }
        if let Command::CheckLinks(peers) = command {
            return self.check_links(sid, peers);
        }
        let (Some(link), Some(message)) = (&mut process.link, wire::message(command)) else {
            return;
        };
        let effect = link.receive(message, &mut process.inbox);
        self.follow(pid, effect);
    }

    /// Performs an effect that a worker's session has requested.
    fn follow(&mut self, pid: usize, effect: Effect) {
        match effect {
            Effect::None => {}
            Effect::AbortCollectives => self.abort(pid),
            Effect::Exit => return self.end_process(pid, false),
            Effect::Drain => {
                self.up(pid, |worker| Event::Draining { worker });
                self.after(20_000, Item::Expire(pid, 0));
            }
        }
        self.notify(pid);
    }

    /// Asks a process to end, as SIGTERM does.
    pub(super) fn ask_to_end(&mut self, pid: usize) {
        match self.processes[pid].link.as_mut().map(Link::asked_to_end) {
            Some(effect) => self.follow(pid, effect),
            None => self.end_process(pid, false),
        }
    }

    /// Cuts a session's connection. The two sides notice at different times.
    pub(super) fn cut(&mut self, sid: usize) {
        self.sessions[sid].cut = true;
        self.after_between(0, 3_000, Item::Lost(sid));
        self.after_between(0, 3_000, Item::Broken(sid));
    }

    /// Closes the worker's side of a session. If `heard`, messages already sent still arrive.
    pub(super) fn close_session(&mut self, sid: usize, heard: bool) {
        self.sessions[sid].cut |= !heard;
        let delay = self.between(0, 50);
        let at = self.sessions[sid].last_up.max(self.now) + delay;
        self.at(at, Item::Lost(sid));
    }

    /// Lets the coordinator notice that a session is broken.
    pub(super) fn session_lost(&mut self, sid: usize) {
        let session = &mut self.sessions[sid];
        if !std::mem::replace(&mut session.heard, false) {
            return;
        }
        let (worker, incarnation, pid) = (session.worker, session.incarnation, session.pid);
        // A stream that is closed on one side is closed on the other.
        if self.processes[pid].session == Some(sid) {
            self.after_between(0, 100, Item::Broken(sid));
        }
        if let (Some(coordinator), Some(worker)) = (&mut self.coordinator, worker)
            && coordinator.incarnation == incarnation
        {
            coordinator.sessions.remove(&worker);
            self.submit(Event::Lost { worker });
        }
    }

    /// Lets a worker notice that its session is broken. It leaves its process group and reconnects.
    pub(super) fn session_broken(&mut self, sid: usize) {
        let pid = self.sessions[sid].pid;
        if !self.processes[pid].alive || self.processes[pid].session != Some(sid) {
            return;
        }
        self.sessions[sid].cut = true;
        let process = &mut self.processes[pid];
        (process.session, process.uploads, process.finished) = (None, 0, Vec::new());
        if process.kind == Kind::Rogue {
            return self.end_process(pid, false);
        }
        if let Some(link) = process.link.take() {
            let effect = link.broken(&mut process.inbox);
            self.settled(pid);
            self.follow(pid, effect);
            if effect == Effect::Exit {
                return;
            }
        }
        self.processes[pid].breaks += 1;
        let breaks = self.processes[pid].breaks;
        self.after(HOLD, Item::Expire(pid, breaks));
        let delay = match self.between(0, 9) {
            0 => return,
            1..4 => self.between(0, 6_000),
            _ => self.between(0, 300),
        };
        self.after(delay, Item::Connect(pid));
    }

    /// Ends a worker that could not reconnect in time, or that the coordinator did not release from its
    /// drain.
    pub(super) fn expire(&mut self, pid: usize, breaks: u64) {
        let process = &self.processes[pid];
        let unconnected = process.session.is_none() && process.breaks == breaks;
        if process.alive && (unconnected || process.is_draining()) {
            self.end_process(pid, false);
        }
    }

    pub(super) fn heartbeat(&mut self, sid: usize) {
        let pid = self.sessions[sid].pid;
        let process = &self.processes[pid];
        if !process.alive || process.session != Some(sid) {
            return;
        }
        // Each received chunk of a download counts as progress.
        let since = match process.doing {
            Doing::Fetching if !process.hung => self.now,
            _ => process.since,
        };
        let heartbeat = Heartbeat {
            generation: process.place.0,
            position: process.place.1,
            activity: process.activity(),
            seconds: (self.now - since) as f64 / 1_000.0,
            gpu: None,
        };
        self.up(pid, |worker| Event::Heartbeat { worker, heartbeat });
        self.after(1_000, Item::Heartbeat(sid));
    }
}
