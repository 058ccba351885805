//! The simulated cluster, with its virtual clock and its queue of scheduled events.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;

use coordinator_core::event::{Event, TestFigures, WorkerId};
use coordinator_core::{Command, Outcome};
use protocol::SplitMix64;

use super::disk::{Disk, Jobs, Writer};
use super::driver::Coordinator;
use super::invariants::Invariants;
use super::lineage::State;
use super::links::BrokenLink;
use super::network::Session;
use super::process::{Kind, Process};
use super::ring::{Backend, Ring};
use super::scenario::Scenario;

/// The milliseconds within which a run must end after the last fault.
const TIME_LIMIT: u64 = 600_000;
/// The milliseconds without a fault after which an operator starts the missing workers.
const OPERATOR_DELAY: u64 = 40_000;

/// An entry in the simulation's event queue.
pub(super) enum Item {
    Tick(u32),
    /// A process tries to connect to the coordinator.
    Connect(usize),
    Register(usize),
    Up(usize, Event),
    Down(usize, Command),
    /// The coordinator notices that a session is broken. `Broken` is the worker noticing the same.
    Lost(usize),
    Broken(usize),
    Blob(usize, Blob),
    /// A recorder thread of this coordinator incarnation has finished its current job.
    Written(u32, Writer),
    /// An event from the coordinator's own launcher or recorder.
    Local(u32, Event),
    Wake(usize, u64),
    Heartbeat(usize),
    Break(BrokenLink),
    /// The worker of a session has found out whether it reaches this peer.
    Checked(usize, WorkerId, bool),
    /// A process times out while it reconnects, or while it waits to be released from a drain.
    Expire(usize, u64),
    Begin,
    /// This coordinator incarnation continues after being suspended for this many milliseconds.
    Awake(u32, u64),
    Supervise,
    Rogue(usize),
}

impl Item {
    fn is_for_the_coordinator(&self) -> bool {
        use Item::{Blob, Local, Lost, Register, Tick, Up, Written};
        matches!(
            self,
            Tick(_) | Register(_) | Up(..) | Lost(_) | Blob(..) | Written(..) | Local(..)
        )
    }
}

#[derive(Clone)]
pub(super) enum Blob {
    Best(u32, u64),
    Checkpoint(State),
    Predictions,
}

/// A suspension that a test schedules, in addition to the scenario's faults.
#[derive(Debug, Clone, Copy)]
pub(super) struct Pause {
    pub(super) target: Target,
    /// The number of the event before which it begins.
    pub(super) before: u64,
    pub(super) milliseconds: u64,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Target {
    Coordinator,
    Workers,
}

pub(super) struct Cluster {
    pub(super) seed: u64,
    pub(super) verbose: bool,
    random: SplitMix64,
    pub(super) now: u64,
    /// The scheduled items, ordered by due time and then by insertion.
    queue: BTreeMap<(u64, u64), Item>,
    number: u64,
    pub(super) events: u64,
    pub(super) scenario: Scenario,
    pub(super) coordinator: Option<Coordinator>,
    pub(super) incarnations: u32,
    /// The items that arrived while the coordinator is suspended, or `None` if it is not suspended.
    pub(super) unread: Option<Vec<Item>>,
    pub(super) pause: Option<Pause>,
    pub(super) disk: Disk,
    pub(super) jobs: Jobs,
    pub(super) processes: Vec<Process>,
    pub(super) sessions: Vec<Session>,
    pub(super) backend: Backend,
    pub(super) rings: Vec<Ring>,
    pub(super) broken_links: Vec<BrokenLink>,
    /// The world size of each group that has formed.
    pub(super) groups: Vec<usize>,
    pub(super) caches: BTreeMap<u64, BTreeSet<u32>>,
    /// The time until which the GPU of each local rank is unusable.
    pub(super) resetting: BTreeMap<u32, u64>,
    pub(super) invariants: Invariants,
    /// Counts of the situations that the schedules are meant to cover.
    pub(super) tally: BTreeMap<&'static str, u64>,
    pub(super) outcome: Option<Outcome>,
    /// The number of the event at which the current coordinator began to evaluate the test set.
    pub(super) testing_at: Option<u64>,
    /// The test set metrics that the current coordinator has reported.
    pub(super) tested: Option<TestFigures>,
    /// The number of faults injected so far.
    pub(super) injected: usize,
    pub(super) last_fault: u64,
    /// The time at which the recorder's latest answer reaches the coordinator.
    pub(super) last_answer_at: u64,
    pub(super) record: Vec<Event>,
}

impl Cluster {
    pub(super) fn new(seed: u64, quiet: bool, verbose: bool) -> Self {
        Self::of(seed, Scenario::new(seed, quiet), verbose)
    }

    pub(super) fn of(seed: u64, scenario: Scenario, verbose: bool) -> Self {
        let mut cluster = Self {
            seed,
            verbose,
            random: SplitMix64::keyed(&[seed, 0x436c_7573]),
            now: 0,
            queue: BTreeMap::new(),
            number: 0,
            events: 0,
            scenario,
            coordinator: None,
            incarnations: 0,
            unread: None,
            pause: None,
            disk: Disk::default(),
            jobs: Jobs::default(),
            processes: Vec::new(),
            sessions: Vec::new(),
            backend: [Backend::Gloo, Backend::Nccl][SplitMix64::keyed(&[seed]).below(2) as usize],
            rings: Vec::new(),
            broken_links: Vec::new(),
            groups: Vec::new(),
            caches: BTreeMap::new(),
            resetting: BTreeMap::new(),
            invariants: Invariants::default(),
            tally: BTreeMap::new(),
            outcome: None,
            testing_at: None,
            tested: None,
            injected: 0,
            last_fault: 0,
            last_answer_at: 0,
            record: Vec::new(),
        };
        if verbose {
            eprintln!("seed {seed}: {:#?}", cluster.scenario.spec);
        }
        cluster.begin();
        cluster.start_by_hand();
        cluster
    }

    /// Simulates the run to its end. If it did not complete, it is resumed once, without faults.
    pub(super) fn play(&mut self) {
        self.play_on();
        if self.is_unfinished() {
            self.log(|| "all processes are killed, and the run is resumed".to_owned());
            self.power_off();
            self.resetting.clear();
            self.broken_links.clear();
            self.begin();
            self.play_on();
            let invariant = "a resumed run without faults is completed";
            self.check(!self.is_unfinished(), invariant, &self.outcome);
        }
    }

    fn play_on(&mut self) {
        let mut intervened = false;
        while self.outcome.is_none() {
            let Some(((now, _), item)) = self.queue.pop_first() else {
                self.fail("a run always ends", "nothing is scheduled any more");
            };
            self.now = now;
            if self.has_faults_left() {
                self.last_fault = self.now;
            }
            let idle = self.now - self.last_fault;
            if idle > OPERATOR_DELAY && !intervened {
                intervened = true;
                self.intervene();
            }
            let what = "it has not ended ten minutes after the last fault";
            self.check(idle <= TIME_LIMIT, "a run always ends", what);
            self.dispatch(item);
        }
    }

    /// Starts the missing workers, as an operator would. Hung workers are left to the coordinator.
    fn intervene(&mut self) {
        for pid in 0..self.processes.len() {
            // A resumed run does not know its device type, so the first worker may have set the wrong one.
            if self.processes[pid].kind == Kind::OtherDevice {
                self.end_process(pid, true);
            }
        }
        for _ in 0..self.scenario.spec.workers {
            self.supervise();
        }
        // Workers that hang are evicted later, after ten stall timeouts at most.
        for half_minute in 1..=6 {
            self.after(30_000 * half_minute, Item::Supervise);
        }
    }

    pub(super) fn dispatch(&mut self, item: Item) {
        let addressee = match &item {
            Item::Connect(pid) | Item::Wake(pid, _) | Item::Expire(pid, _) => Some(*pid),
            Item::Down(sid, _)
            | Item::Broken(sid)
            | Item::Heartbeat(sid)
            | Item::Checked(sid, ..) => Some(self.sessions[*sid].pid),
            _ => None,
        };
        let frozen = addressee.and_then(|pid| self.processes[pid].frozen);
        if let Some(until) = frozen.filter(|until| *until > self.now) {
            if until != u64::MAX {
                self.at(until, item);
            }
            return;
        }
        if item.is_for_the_coordinator()
            && let Some(unread) = &mut self.unread
        {
            return unread.push(item);
        }
        match item {
            Item::Tick(incarnation) if self.incarnation() == Some(incarnation) => {
                self.after(200, Item::Tick(incarnation));
                self.submit(Event::Tick);
            }
            Item::Connect(pid) => self.connect(pid),
            Item::Register(sid) => self.register(sid),
            Item::Up(sid, event) => self.receive_up(sid, event),
            Item::Down(sid, command) => self.receive_down(sid, command),
            Item::Lost(sid) => self.session_lost(sid),
            Item::Broken(sid) => self.session_broken(sid),
            Item::Blob(sid, blob) => self.receive(sid, blob),
            Item::Written(incarnation, writer) => self.written(incarnation, writer),
            Item::Local(incarnation, event) if self.incarnation() == Some(incarnation) => {
                self.submit(event)
            }
            Item::Wake(pid, token) if self.processes[pid].awaits(token) => self.wake(pid),
            Item::Tick(_) | Item::Local(..) | Item::Wake(..) => {}
            Item::Heartbeat(sid) => self.heartbeat(sid),
            Item::Break(link) => self.break_link(link),
            Item::Checked(sid, peer, works) => self.report_link(sid, peer, works),
            Item::Expire(pid, token) => self.expire(pid, token),
            Item::Begin => self.begin(),
            Item::Awake(incarnation, stopped) => self.wake_coordinator(incarnation, stopped),
            Item::Supervise => self.supervise(),
            Item::Rogue(sid) => self.send_rogue_message(sid),
        }
    }

    /// Whether the scenario has faults that are not yet injected.
    pub(super) fn has_faults_left(&self) -> bool {
        self.injected < self.scenario.faults.len()
    }

    pub(super) fn at(&mut self, at: u64, item: Item) {
        self.number += 1;
        self.queue.insert((at, self.number), item);
    }

    pub(super) fn after(&mut self, delay: u64, item: Item) {
        self.at(self.now + delay, item);
    }

    /// Returns a random number from `low` to `high`, inclusive.
    pub(super) fn between(&mut self, low: u64, high: u64) -> u64 {
        low + self.random.below(high - low + 1)
    }

    /// Schedules `item` after a random delay from `low` to `high` milliseconds.
    pub(super) fn after_between(&mut self, low: u64, high: u64, item: Item) {
        let delay = self.between(low, high);
        self.after(delay, item);
    }

    /// Returns a random delay that lies in the `rare` range once in four times, and otherwise in the `usual` one.
    pub(super) fn mostly(&mut self, usual: (u64, u64), rare: (u64, u64)) -> u64 {
        let (low, high) = if self.one_in(4) { rare } else { usual };
        self.between(low, high)
    }

    pub(super) fn one_in(&mut self, chances: u64) -> bool {
        self.random.below(chances) == 0
    }

    pub(super) fn count(&mut self, what: &'static str) {
        *self.tally.entry(what).or_default() += 1;
    }

    pub(super) fn log(&self, line: impl FnOnce() -> String) {
        if self.verbose {
            eprintln!("{:>8} ms  #{:<5} {}", self.now, self.events, line());
        }
    }

    /// Asserts that an invariant holds. `what` describes the violation.
    pub(super) fn check(&self, holds: bool, invariant: &str, what: impl Debug) {
        if !holds {
            self.fail(invariant, what);
        }
    }

    /// Panics with the violated invariant and the seed that reproduces it.
    pub(super) fn fail(&self, invariant: &str, what: impl Debug) -> ! {
        panic!(
            "violated after event {} of seed {}: {invariant}: {what:?}\n\
             reproduce: SIMULATION_SEED={} cargo test -p coordinator-core --test simulation one_seed -- --nocapture",
            self.events, self.seed, self.seed
        )
    }
}
